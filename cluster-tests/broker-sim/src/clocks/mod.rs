//! Stories of outages and wrong wall clocks. The seed draws the clocks, how the nodes stop, and when each returns.

mod deadlines;
pub mod site;

use std::time::Duration;

use tokio::time::{sleep, timeout};
use warren_broker::clock;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicConsume, BasicQos, FieldTable, FieldValue};
use warren_proto::mqtt::{Qos, kind};

use crate::clients::{Queue, connect_without_heartbeats as connect, mqtt, publisher, short};
use crate::faults::{Fault, Order};
use crate::scripts::{confirmed, delivery};
use crate::world::{Attempt, PROGRESS_BOUND_MS, World};
use deadlines::{Deadlines, Promise, confirming, publish};
use site::Site;

const HOUR: i64 = 3_600_000;
const DAY: i64 = 24 * HOUR;
const WEEKEND: i64 = 3 * DAY;
const YEAR: i64 = 365 * DAY;
const PROGRESS_BOUND: Duration = Duration::from_millis(PROGRESS_BOUND_MS);

/// Other clocks are wrong after each outage, while those that were wrong before it have been corrected.
pub async fn minority_of_wrong_clocks(world: &World) -> Attempt {
    let mut site = Site::new(world);
    let mut deadlines = Deadlines::default();
    let mut rng = world.fork_rng();
    let mut errors = [site.in_1970(), -DAY, world.pick(&[DAY, YEAR])];
    rng.shuffle(&mut errors);

    for error_ms in errors {
        let mut nodes = site.nodes();
        rng.shuffle(&mut nodes);
        deadlines.add(&site, nodes[0], WEEKEND - HOUR).await?;
        deadlines.add(&site, nodes[0], WEEKEND + HOUR).await?;

        site.outage(WEEKEND).await;
        site.set_clocks(&nodes[..nodes.len() / 2], error_ms).await;
        // Mostly the wrong clocks come first, which is the hardest order.
        if world.one_in(3) {
            rng.shuffle(&mut nodes);
        }
        site.boot(&nodes).await;
        deadlines.check(&site, Promise::OnTime).await?;
    }
    Ok(())
}

pub async fn clock_loses_its_lead(world: &World) -> Attempt {
    let mut site = Site::new(world);
    let mut deadlines = Deadlines::default();
    deadlines.add(&site, 0, DAY).await?;

    // The lead is small enough for the clocks to agree, and longer than the reboot that corrects it.
    site.set_clocks(&[0], 55_000).await;
    site.outage(0).await;
    site.boot(&[0, 1, 2]).await;
    deadlines.check(&site, Promise::OnTime).await?;

    // Without the third node, the corrected clock is needed for a majority.
    site.outage(WEEKEND).await;
    site.boot(&[0, 1]).await;
    site.boot(&[2]).await;
    deadlines.check(&site, Promise::OnTime).await
}

pub async fn clocks_go_back(world: &World) -> Attempt {
    let mut site = Site::new(world);
    let nodes = site.nodes();
    let mut deadlines = Deadlines::default();
    deadlines.add(&site, 0, WEEKEND + DAY).await?;

    // The clocks go back while the nodes run, and are corrected during an outage.
    site.set_clocks(&nodes, world.pick(&[site.in_1970(), -YEAR])).await;
    site.outage(HOUR).await;
    site.boot(&nodes).await;
    deadlines.check(&site, Promise::NotEarly).await?;

    // They hide a weekend, which must not count against later messages.
    site.outage(WEEKEND).await;
    site.set_clocks(&nodes, world.pick(&[site.in_1970(), -WEEKEND - DAY])).await;
    site.boot(&nodes).await;
    deadlines.add(&site, 0, DAY).await?;
    for error_ms in [world.pick(&[-YEAR, 0]), 0] {
        site.outage(HOUR).await;
        site.set_clocks(&nodes, error_ms).await;
        site.boot(&nodes).await;
        deadlines.check(&site, Promise::NotEarly).await?;
    }

    // Now that the clocks are right, outages count again.
    site.outage(YEAR).await;
    site.boot(&nodes).await;
    deadlines.check(&site, Promise::OnTime).await
}

pub async fn no_majority_of_clocks(world: &World) -> Attempt {
    let mut site = Site::new(world);
    let mut deadlines = Deadlines::default();
    deadlines.add(&site, 0, WEEKEND + DAY).await?;

    site.outage(WEEKEND).await;
    site.set_clocks(&[0], world.pick(&[site.in_1970(), -2 * DAY, YEAR])).await;
    site.boot(&[0, 1]).await;
    deadlines.add(&site, 0, DAY).await?;

    // The third node returns before or after the next outage.
    if world.one_in(2) {
        site.boot(&[2]).await;
        deadlines.check(&site, Promise::NotEarly).await?;
    }
    site.outage(HOUR).await;
    site.boot(&[2, 0, 1]).await;
    deadlines.check(&site, Promise::NotEarly).await?;

    // Cluster time may be days behind the wall clocks now.
    expect_delivery_on_time(&site).await
}

pub async fn leader_with_wrong_clock(world: &World) -> Attempt {
    const STREAM: &str = "events";
    let site = Site::new(world);
    let mut client = confirming(0).await?;
    Queue::new(STREAM, QueueKind::Stream, 2).declare(&mut client).await?;
    publish(&mut client, STREAM, FieldTable::new(), "before").await?;
    sleep(Duration::from_secs(2)).await;
    let since = FieldValue::Timestamp(site.true_ms() as u64 / 1000);
    publish(&mut client, STREAM, FieldTable::new(), "wanted").await?;

    for error_ms in [site.in_1970(), YEAR, 0] {
        site.set_clocks(&[0], error_ms).await;
        expect_delivery_on_time(&site).await?;
        for _ in 0..3 {
            publish(&mut client, STREAM, FieldTable::new(), "after").await?;
        }

        // The nodes have the stream's leader, its follower, and no replica.
        for node in site.nodes() {
            let mut reader = connect(node).await?;
            reader.call(BasicQos { prefetch_count: 1, ..Default::default() }).await?;
            let arguments = FieldTable::new().with("x-stream-offset", since.clone());
            reader.call(BasicConsume { queue: short(STREAM), arguments, ..Default::default() }).await?;
            assert_eq!(timeout(PROGRESS_BOUND, delivery(&mut reader)).await??.body, "wanted");

            let reported_ms = world.operate(node, |_| async { Ok::<_, !>(clock::wall_error_ms()) }).await?;
            assert!(
                reported_ms.abs_diff(if node == 0 { error_ms } else { 0 }) < 100,
                "n{node} is {reported_ms} ms off"
            );
        }
    }
    Ok(())
}

/// Sends a message with an absolute delivery time through a queue that node 0 leads.
async fn expect_delivery_on_time(site: &Site<'_>) -> Attempt {
    let name = format!("reminders-{}", site.world.new_id());
    let mut client = confirming(0).await?;
    Queue::new(&name, QueueKind::Quorum, 3).declare(&mut client).await?;
    let due_ms = site.true_ms() + 2_000;
    publish(&mut client, &name, FieldTable::new().with("x-opt-delivery-time", due_ms), "due").await?;

    client.call(BasicConsume { queue: short(&name), ..Default::default() }).await?;
    timeout(PROGRESS_BOUND, delivery(&mut client)).await.map_err(|_| "a delivery is late")??;
    assert!(site.true_ms() >= due_ms, "a delivery came {} ms early", due_ms - site.true_ms());
    Ok(())
}

pub async fn sessions_across_outages(world: &World) -> Attempt {
    /// Longer than the cluster ever runs at a stretch, and shorter than half of all its runs together.
    const BRIEF_SECONDS: u32 = 20;
    let mut site = Site::new(world);
    for (client_id, seconds) in [("meter", 3_600), ("abandoned", BRIEF_SECONDS)] {
        let mut device = mqtt::Connection::open_with(0, client_id, Some(seconds), None).await?;
        device.subscribe("orders", Qos::One).await?;
        device.disconnect().await?;
    }
    let mut client = confirming(0).await?;
    publisher::publish(&mut client, "amq.topic", "orders", &"order".into());
    confirmed(&mut client).await?;

    // Each run is long enough for a sweep. The last node misses all of them, and learns of the outages from its peers.
    for _ in 0..5 {
        site.outage(WEEKEND).await;
        site.boot(&[0, 1]).await;
        sleep(Duration::from_secs(10)).await;
    }
    assert!(world.group_at(0, "mqtt-subscription-abandonedqos1").is_none(), "restarts keep a session alive");
    site.boot(&[2]).await;

    let mut device = mqtt::Connection::open(2, "meter", true, None).await?;
    assert!(device.session_present, "the outages have ended a session");
    let frame = device.next(PROGRESS_BOUND).await?.ok_or("the session's message is gone")?;
    assert!(frame.kind & 0xf0 == kind::PUBLISH && frame.body.ends_with(b"order"), "{frame:?}");
    device.disconnect().await
}

pub async fn sessions_without_majority(world: &World) -> Attempt {
    const EXPIRY_SECONDS: u32 = 30;
    let mut site = Site::new(world);
    let visit = async |node, seconds| -> Attempt<bool> {
        let mut device = mqtt::Connection::open_with(node, "meter", Some(seconds), None).await?;
        let was_present = device.session_present;
        device.subscribe("orders", Qos::One).await?;
        device.disconnect().await?;
        // The node stores the disconnection after the client has left.
        sleep(Duration::from_secs(1)).await;
        Ok(was_present)
    };
    // The session's queue is on the node that survives, where its `x-expires` keeps running.
    visit(2, EXPIRY_SECONDS).await?;

    // One node has a battery, which runs out in the second power cut.
    for runs_out in [false, true] {
        site.switch_off(&[0, 1]).await;
        sleep(Duration::from_secs(u64::from(EXPIRY_SECONDS) + 5)).await;
        if runs_out {
            site.outage(WEEKEND).await;
            site.boot(&[2, 0, 1]).await;
        } else {
            site.boot(&[0, 1]).await;
        }
        assert!(visit(world.any_node(), EXPIRY_SECONDS).await?, "the time without a majority has ended a session");
    }

    // All nodes are suspended, so none of them sees the majority go.
    let lasts_ms = 1_000 * (u64::from(EXPIRY_SECONDS) + 5);
    for node in site.nodes() {
        world.order.set(Some(Order { fault: Fault::Pause, node, lasts_ms }));
        sleep(Duration::from_millis(2 * world.plan.step_ms)).await;
    }
    sleep(Duration::from_millis(lasts_ms + 10_000)).await;
    assert!(visit(2, EXPIRY_SECONDS).await?, "the suspension has ended a session");

    visit(2, 3).await?;
    sleep(Duration::from_secs(3)).await;
    assert!(!visit(2, 3).await?, "a session does not age although the majority is back");
    Ok(())
}
