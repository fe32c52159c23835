//! Fixed stories of clients that leave.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use warren_broker::operations::Actor;
use warren_broker::operations::admin::DeleteConditions;
use warren_client::amqp091::Client;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicAck, BasicQos, QueueBind};
use warren_proto::mqtt::Qos;

use super::{ARCHIVE, PREFETCH, UPLOADS, die_while_held, fill, number_of};
use crate::clients::receiver::{Delivery, Mode, Receiver, Settlement};
use crate::clients::sender::publish;
use crate::clients::{Queue, connect, mqtt, short};
use crate::clocks::site::Site;
use crate::drawn::policy;
use crate::faults::Fault;
use crate::grey::scripts::{await_repair, inject, is_sound, unhindered};
use crate::node::{Status, ip};
use crate::notices::expect_messages;
use crate::planned::operator::restart;
use crate::routes::scripts::{NARROW, declare_exchange, roles};
use crate::world::{Attempt, TICK, World};

const JOBS: u32 = 20;
/// So many results make a node hold their client, and leave room in the socket for its close.
const BARELY_HELD: usize = 120;

/// Waits for at least `count` deliveries, and settles none.
pub async fn take(worker: &mut Receiver, count: u16) -> Attempt<Vec<Delivery>> {
    let mut jobs = Vec::new();
    while jobs.len() < count.into() {
        jobs.extend(worker.exchange(TICK).await?);
    }
    Ok(jobs)
}

/// Acknowledges jobs until it has had `count` of them, and returns their numbers.
pub async fn finish(worker: &mut Receiver, count: u32) -> Attempt<Vec<u32>> {
    let mut numbers = Vec::new();
    while numbers.len() < count as usize {
        for job in worker.exchange(TICK).await? {
            numbers.push(number_of(&job)?);
            worker.settle(job.tag, Settlement::Ack);
        }
    }
    Ok(numbers)
}

/// A new queue of each kind that promises its consumers an order.
async fn ordered_queues(world: &World) -> Attempt<[Queue; 4]> {
    policy::set(world, "mirrored", json!({"ha-mode": "all"})).await?;
    let queue = |name, kind| Queue::new(&format!("{name}@{}", world.new_id()), kind, 3);
    let single_active = |name, kind| queue(name, kind).with("x-single-active-consumer", true);
    Ok([
        single_active("quorum", QueueKind::Quorum),
        single_active("classic", QueueKind::Classic),
        single_active("mirrored", QueueKind::Classic),
        queue("groups", QueueKind::Quorum).with("x-message-groups", true).with("x-group-batch-size", 5_i64),
    ])
}

pub async fn dies_while_held(world: &World) -> Attempt {
    let [leader, home, behind] = roles(world)?;
    Queue::new(ARCHIVE, QueueKind::Classic, 1).declare_at(home).await?;

    for (mode, finished) in [(Mode::Consume, 0), (Mode::Consume, 2), (Mode::Stomp, 0), (Mode::Stomp, 2)] {
        for queue in ordered_queues(world).await? {
            fill(home, &queue, JOBS).await?;
            let mut active = Receiver::open(behind, &queue.name, mode, PREFETCH, 0).await?;
            let jobs = take(&mut active, PREFETCH).await?;
            let mut spare = Receiver::open(home, &queue.name, Mode::Consume, PREFETCH, 0).await?;

            // The worker's node holds all publishes until it has this large record.
            world.network.set_bandwidth(ip(leader), ip(behind), NARROW);
            declare_exchange(world, &mut connect(home).await?, 60_000).await?;
            die_while_held(active, 1, &jobs[..finished as usize]).await?;

            let numbers = finish(&mut spare, JOBS - finished).await?;
            assert_eq!(numbers, Vec::from_iter(finished..JOBS), "{} after a worker with {mode:?}", queue.name);
            world.network.set_bandwidth(ip(leader), ip(behind), None);
            sleep(Duration::from_secs(2)).await;
        }
    }
    dies_beside_absent_archive(world, leader, home).await
}

/// The successor does not wait for the node that its predecessor's results are for.
async fn dies_beside_absent_archive(world: &World, node: usize, archive_home: usize) -> Attempt {
    let [queue, ..] = ordered_queues(world).await?;
    fill(node, &queue, JOBS).await?;
    let mut active = Receiver::open(node, &queue.name, Mode::Consume, PREFETCH, 0).await?;
    let jobs = take(&mut active, PREFETCH).await?;
    let mut spare = Receiver::open(node, &queue.name, Mode::Consume, PREFETCH, 0).await?;

    inject(world, Fault::Pause, archive_home, 8_000).await;
    sleep(Duration::from_secs(2)).await;
    die_while_held(active, BARELY_HELD, &jobs[..2]).await?;
    assert_eq!(finish(&mut spare, JOBS - 2).await?, Vec::from_iter(2..JOBS));
    assert!(!is_sound(world), "the successor waited for the archive's node");
    await_repair(world).await;
    Ok(())
}

pub async fn unsubscribes_amid_deliveries(world: &World) -> Attempt {
    for queue in ordered_queues(world).await? {
        fill(0, &queue, JOBS).await?;
        let mut active = Receiver::open(1, &queue.name, Mode::Stomp, PREFETCH, 0).await?;
        let jobs = take(&mut active, PREFETCH).await?;
        let mut spare = Receiver::open(0, &queue.name, Mode::Consume, PREFETCH, 0).await?;

        // The acknowledgements bring the worker five more jobs, which it never sees.
        jobs.iter().for_each(|job| active.settle(job.tag, Settlement::Ack));
        let Receiver::Stomp(client, _) = &mut active else { unreachable!("it was opened with STOMP") };
        client.write("UNSUBSCRIBE").header("id", "0").body(&[]);
        active.exchange(TICK).await?;

        let first = u32::from(PREFETCH);
        assert_eq!(finish(&mut spare, JOBS - first).await?, Vec::from_iter(first..JOBS), "{}", queue.name);
    }
    Ok(())
}

pub async fn deletion_behind_ack(world: &World) -> Attempt {
    fill(0, &Queue::new("done", QueueKind::Quorum, 3), 1).await?;
    let mut worker = Receiver::open(0, "done", Mode::Consume, 1, 0).await?;
    finish(&mut worker, 1).await?;

    // The leader has the acknowledgement long before it is stored.
    inject(world, Fault::AllDisksSlow, 0, 2_000).await;
    worker.exchange(Duration::ZERO).await?;
    sleep(Duration::from_millis(100)).await;
    assert_eq!(world.queue_stats("done").await?.unacknowledged, 1);

    let delete = world.operate(0, |broker| async move {
        let conditions = DeleteConditions { if_empty: true, ..Default::default() };
        broker.topology().delete_queue_as(&Actor::Operator, "/", "done", conditions, Duration::from_secs(10)).await
    });
    delete.await?;
    await_repair(world).await;
    Ok(())
}

/// Takes a job from the queue `jobs`, publishes the job's result without a confirm, and acknowledges the job.
pub(super) async fn work(node: usize, mode: Mode, result_bytes: usize) -> Attempt<Client> {
    let mut worker = Receiver::open(node, "jobs", mode, 1, 0).await?;
    let job = take(&mut worker, 1).await?.remove(0);
    let (Receiver::Get(mut client, _) | Receiver::Consume(mut client)) = worker else {
        return Err("this receiver does not publish".into());
    };

    publish(&mut client, "", UPLOADS, &Bytes::from(vec![0; result_bytes]));
    client.send(BasicAck { delivery_tag: job.tag, multiple: false });
    Ok(client)
}

/// Does one job on a connection of its own.
async fn work_once(node: usize, result_bytes: usize) -> Attempt {
    work(node, Mode::Get, result_bytes).await?.close().await;
    Ok(())
}

/// Workers of one node leave more results for a restarting node than their own node has memory for. Their node is
/// restarted next, as in a rolling restart.
pub async fn connection_per_message(world: &World) -> Attempt {
    const HOLDER: usize = 1;
    const AWAY: usize = 2;
    const WORKERS: u32 = 100;
    const ROUNDS: u32 = 5;
    const RESULT_BYTES: usize = 200_000;

    Queue::new(UPLOADS, QueueKind::Classic, 1).declare_at(AWAY).await?;
    fill(0, &Queue::new("jobs", QueueKind::Quorum, 3), WORKERS * ROUNDS).await?;
    let orders = Queue::new("orders", QueueKind::Quorum, 3);
    orders.declare_at(0).await?;
    let (holder, _) = world.nodes[HOLDER].borrow().broker().ok_or("the node is down")?;
    world.nodes[AWAY].borrow().broker().ok_or("the node is down")?.0.maintenance().expect_back();
    inject(world, Fault::Stop, AWAY, 25_000).await;
    sleep(Duration::from_secs(5)).await;

    let sessions = holder.sessions().session_count();
    for _ in 0..ROUNDS {
        let mut workers = JoinSet::new();
        (0..WORKERS).for_each(|_| _ = workers.spawn_local(work_once(HOLDER, RESULT_BYTES)));
        workers.join_all().await.into_iter().collect::<Attempt>()?;
        unhindered("a publish to a healthy queue", fill(HOLDER, &orders, 1)).await?;
    }
    sleep(Duration::from_secs(1)).await;
    assert!(!is_sound(world), "the workers waited for the node");
    assert_eq!(holder.sessions().session_count(), sessions + 1, "only the backlog keeps a session");
    assert!(holder.sessions().budget().closed_channels.on_disk() > 0, "all results have fitted into memory");
    drop(holder);

    while world.nodes[AWAY].borrow().status() != Status::Ready {
        sleep(Duration::from_millis(10)).await;
    }
    restart(world, HOLDER).await?;
    assert_eq!(world.queue_stats("jobs").await?.ready, 0);
    assert_eq!(world.queue_stats(UPLOADS).await?.ready, u64::from(WORKERS * ROUNDS));
    Ok(())
}

/// Clients that connect for each message fan it out to queues of a paused node, and do not wait for their close.
pub async fn sensors_beside_pause(world: &World) -> Attempt {
    const PAUSED: usize = 2;
    const READINGS: u32 = 300;
    const QUEUES: [&str; 2] = ["readings", "audit"];

    let mut client = connect(PAUSED).await?;
    for name in QUEUES {
        Queue::new(name, QueueKind::Classic, 1).declare(&mut client).await?;
        client.call(QueueBind { queue: short(name), exchange: short("amq.fanout"), ..Default::default() }).await?;
    }
    client.close().await;
    inject(world, Fault::Pause, PAUSED, 20_000).await;
    sleep(Duration::from_secs(3)).await;

    for reading in 0..READINGS {
        let mut sensor = connect(0).await?;
        publish(&mut sensor, "amq.fanout", "", &reading.to_string().into());
        let _ = timeout(Duration::from_millis(10), sensor.close()).await;
        if !is_sound(world) {
            let (broker, _) = world.nodes[0].borrow().broker().ok_or("the node is down")?;
            assert!(broker.sessions().session_count() < 10, "closed channels keep their sessions");
        }
    }

    await_repair(world).await;
    for name in QUEUES {
        let mut consumer = Receiver::open(0, name, Mode::Consume, 100, 0).await?;
        let mut readings = finish(&mut consumer, READINGS).await?;
        readings.sort_unstable();
        assert_eq!(readings, Vec::from_iter(0..READINGS), "{name}");
    }
    Ok(())
}

/// Clients leave tiny messages for a queue without a majority.
pub async fn sensors_without_majority(world: &World) -> Attempt {
    const READINGS: u64 = 50;

    Queue::new("readings", QueueKind::Quorum, 3).declare_at(0).await?;
    let (holder, _) = world.nodes[0].borrow().broker().ok_or("the node is down")?;
    let sessions = holder.sessions().session_count();
    let site = Site::new(world);
    site.stop(&[1, 2], false).await;
    sleep(Duration::from_secs(5)).await;

    for _ in 0..READINGS {
        let mut sensor = connect(0).await?;
        publish(&mut sensor, "", "readings", &Bytes::from("1"));
        let _ = timeout(Duration::from_millis(10), sensor.close()).await;
        assert!(holder.sessions().session_count() < sessions + 5, "closed channels keep their sessions");
    }

    site.boot(&[1, 2]).await;
    assert_eq!(holder.sessions().dropped_publishes(), 0);
    expect_messages(world, "readings", READINGS).await
}

/// Clients that connect for each message publish to the stored QoS 0 subscription of a paused node.
pub async fn qos_0_beside_pause(world: &World) -> Attempt {
    const PAUSED: usize = 2;
    const READINGS: u64 = 20;
    const TOPIC: &str = "meters";

    let report = |sensor: &mut _| publish(sensor, "amq.topic", TOPIC, &Bytes::from("reading"));
    let close = |sensor: Client| {
        unhindered("a sensor's close", async {
            sensor.close().await;
            Ok(())
        })
    };
    let mut subscriber = mqtt::Connection::open(PAUSED, "display", true, None).await?;
    subscriber.subscribe(TOPIC, Qos::Zero).await?;
    drop(subscriber);
    sleep(Duration::from_secs(1)).await;

    // This reading is sent before the node is suspected, so its own session has to keep it.
    let mut early = connect(0).await?;
    inject(world, Fault::Pause, PAUSED, 20_000).await;
    report(&mut early);
    early.call(BasicQos::default()).await?;
    sleep(Duration::from_secs(3)).await;
    close(early).await?;

    for _ in 1..READINGS {
        let mut sensor = connect(0).await?;
        report(&mut sensor);
        close(sensor).await?;
    }

    await_repair(world).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(world.queue_stats("mqtt-subscription-displayqos0").await?.ready, READINGS);
    Ok(())
}
