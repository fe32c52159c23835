//! Publishes for which their node knows no route, while other nodes are out of its reach.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio::time::{sleep, timeout};
use warren_client::amqp091::{Client, Event};
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicAck, BasicGet, ConfirmSelect, Properties, RawPublish, TxCommit, TxSelect};
use warren_proto::mqtt::{Packet, Publish, Qos};

use super::{PATIENCE, Sensor, expect_messages};
use crate::clients::mqtt::{self, VERSION};
use crate::clients::sender::publish;
use crate::clients::{Queue, connect_without_heartbeats, short};
use crate::clocks::site::Site;
use crate::faults::Fault;
use crate::forwarding::{binding, import, parameter, queue};
use crate::grey::scripts::{await_repair, inject, unhindered};
use crate::leavers::fill;
use crate::routes::scripts::roles;
use crate::scripts::confirmed;
use crate::world::{Attempt, TICK, World};

const QUEUE: &str = "orders";
const JOBS: &str = "jobs";
const SHOVELLED: &str = "shovelled";
const PARCELS: &str = "parcels";
const CUT_OFF: usize = 2;
/// A node has noticed after this time that it reaches nobody, and the others have a leader.
const NOTICED: Duration = Duration::from_secs(4);

async fn confirming(node: usize) -> Attempt<Client> {
    let mut client = connect_without_heartbeats(node).await?;
    client.call(ConfirmSelect::default()).await?;
    Ok(client)
}

/// Publishes without the mandatory flag, so that a confirm is all that the client would get for a missing route.
fn order(client: &mut Client) {
    let publish = RawPublish { exchange: "", routing_key: QUEUE.as_bytes(), mandatory: false, immediate: false };
    client.publish(publish, |out| Properties::persistent().encode(out), &Bytes::from("order"));
}

async fn is_accepted(client: &mut Client) -> Attempt<bool> {
    loop {
        match client.events().pop_front() {
            Some(Event::Confirm { accepted, .. }) => return Ok(accepted),
            Some(other) => return Err(format!("{other:?} in place of a confirm").into()),
            None => timeout(PATIENCE, client.exchange()).await??,
        }
    }
}

async fn is_acknowledged(device: &mut mqtt::Connection) -> Attempt<bool> {
    loop {
        let Some(frame) = device.next(TICK).await? else { continue };
        if let Packet::Ack { reason, .. } = frame.packet(VERSION)? {
            return Ok(!reason.is_error());
        }
    }
}

/// The majority declares a queue that a node cannot learn of.
pub async fn unknown_queue(world: &World) -> Attempt {
    const LASTS_MS: u64 = 60_000;

    let mut worker = worker_with_job().await?;
    let mut shovelled = publisher_to_shovels(world).await?;
    let mut client = confirming(CUT_OFF).await?;
    let mut committer = connect_without_heartbeats(CUT_OFF).await?;
    committer.call(TxSelect {}).await?;
    let mut device = mqtt::Connection::open(CUT_OFF, "device", false, None).await?;
    device.endures_silence = true;

    inject(world, Fault::Isolate, CUT_OFF, LASTS_MS).await;
    let healing = sleep(Duration::from_millis(LASTS_MS));
    // The shovels get their messages in turns, and the one on this node still has its lease.
    for _ in 0..world.plan.nodes {
        publish(&mut shovelled, "", SHOVELLED, &Bytes::from("parcel"));
        confirmed(&mut shovelled).await?;
    }
    sleep(NOTICED).await;
    Queue::new(QUEUE, QueueKind::Quorum, 3).declare_at(0).await?;
    let parcels = json!({"queues": [queue(PARCELS, json!({}))], "bindings": [binding("amq.fanout", PARCELS)]});
    import(world, 0, &parcels).await?;

    order(&mut client);
    assert!(!is_accepted(&mut client).await?, "a confirm for a message that is nowhere");
    order(&mut committer);
    assert!(committer.call(TxCommit {}).await.is_err(), "a commit of a message that is nowhere");
    order(&mut worker);
    worker.send(BasicAck { delivery_tag: 1, multiple: false });
    assert!(worker.call(TxCommit {}).await.is_err(), "an atomic commit of a result that is nowhere");
    device.publish(&Publish { qos: Qos::One, packet_id: 1, topic: QUEUE, ..Publish::default() });
    assert!(!timeout(PATIENCE, is_acknowledged(&mut device)).await??, "a PUBACK for a message that is nowhere");

    let mut sensor = Sensor::Amqp091(connect_without_heartbeats(CUT_OFF).await?);
    sensor.send(QUEUE).await?;
    sensor.expect_notice("reaches no majority").await;

    // A publish shortly before the partition ends waits for the queue to become known.
    tokio::time::sleep_until(healing.deadline() - Duration::from_millis(500)).await;
    order(&mut client);
    assert!(is_accepted(&mut client).await?, "a publish was refused although the majority was back");
    await_repair(world).await;
    expect_messages(world, JOBS, 1).await?;
    expect_messages(world, PARCELS, world.plan.nodes as u64).await?;
    expect_messages(world, QUEUE, 1).await
}

/// The job's queue has one member, so that it could take a commit without the other nodes.
async fn worker_with_job() -> Attempt<Client> {
    fill(CUT_OFF, &Queue::new(JOBS, QueueKind::Quorum, 1).with("x-atomic-commit", true), 1).await?;
    let mut worker = connect_without_heartbeats(CUT_OFF).await?;
    worker.call(TxSelect {}).await?;
    worker.call(BasicGet { queue: short(JOBS), ..Default::default() }).await?;
    Ok(worker)
}

/// Gives each node a shovel to an exchange without bindings. Their source has one member, like the job's queue.
async fn publisher_to_shovels(world: &World) -> Attempt<Client> {
    Queue::new(SHOVELLED, QueueKind::Quorum, 1).declare_at(CUT_OFF).await?;
    let shovel = |node: usize| {
        let value = json!({
            "src-uri": "amqp://", "src-queue": SHOVELLED, "src-predeclared": true,
            "dest-uri": "amqp://", "dest-exchange": "amq.fanout", "reconnect-delay": 1,
        });
        parameter("shovel", &format!("s{node}"), value)
    };
    import(world, 0, &json!({"parameters": Vec::from_iter((0..world.plan.nodes).map(shovel))})).await?;
    sleep(NOTICED).await;
    confirming(CUT_OFF).await
}

/// Confirms for a missing route go on without a delay while `node` loses the metadata's leader.
async fn confirms_beside_loss(world: &World, node: usize, leader: usize) -> Attempt {
    let mut client = confirming(node).await?;
    let site = Site::new(world);
    site.stop(&[leader], false).await;
    for _ in 0..100 {
        order(&mut client);
        unhindered("a publish without a route", confirmed(&mut client)).await?;
        sleep(Duration::from_millis(100)).await;
    }
    site.boot(&[leader]).await;
    Ok(())
}

pub async fn unroutable_in_election(world: &World) -> Attempt {
    let [leader, follower, _] = roles(world)?;
    confirms_beside_loss(world, follower, leader).await
}

/// One of two nodes can declare nothing alone, so the other one has every route.
pub async fn unroutable_on_one_of_two(world: &World) -> Attempt {
    confirms_beside_loss(world, 1, 0).await
}
