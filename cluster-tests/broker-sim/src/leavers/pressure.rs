//! Fixed stories of backlogs and workers that meet an alarm or a drain.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use warren_broker::HoldReason;
use warren_management::Actor;
use warren_management::maintenance::{self, BlockedClients};
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::BasicQos;

use super::{UPLOADS, fill, scripts};
use crate::clients::receiver::Mode;
use crate::clients::sender::publish;
use crate::clients::{Queue, connect_without_heartbeats};
use crate::faults::Fault;
use crate::grey::scripts::inject;
use crate::node::Status;
use crate::planned::operator::drain;
use crate::world::{Attempt, TICK, World};

const JOBS: &str = "jobs";
const HOLDER: usize = 0;
const AWAY: usize = 2;
const RESULTS: u32 = 10;

/// Returns once the holder knows of another node's disk alarm.
async fn raise_alarm(world: &World, lasts_ms: u64) -> Attempt {
    inject(world, Fault::DiskAlarm, 1, lasts_ms).await;
    await_alarm(world, true).await
}

async fn await_alarm(world: &World, is_set: bool) -> Attempt {
    let (broker, _) = world.nodes[HOLDER].borrow().broker().ok_or("the node is down")?;
    while broker.alarms().now().is_empty() == is_set {
        sleep(TICK).await;
    }
    Ok(())
}

/// Stops the node of the uploads as for a planned restart.
async fn restart_uploads(world: &World, lasts_ms: u64) -> Attempt {
    Queue::new(UPLOADS, QueueKind::Classic, 1).declare_at(AWAY).await?;
    fill(HOLDER, &Queue::new(JOBS, QueueKind::Quorum, 3), RESULTS).await?;
    world.nodes[AWAY].borrow().broker().ok_or("the node is down")?.0.maintenance().expect_back();
    inject(world, Fault::Stop, AWAY, lasts_ms).await;
    sleep(Duration::from_secs(5)).await;
    Ok(())
}

/// A drain refuses to close a client whose further publishes wait behind those for a restarting node.
pub async fn drain_beside_held_client(world: &World) -> Attempt {
    const UPLOAD_COUNT: u64 = 25;
    restart_uploads(world, 25_000).await?;

    // This client stays connected, with more than its node takes for an absent queue.
    let mut steady = connect_without_heartbeats(HOLDER).await?;
    (0..UPLOAD_COUNT).for_each(|_| publish(&mut steady, "", UPLOADS, &vec![0; 100_000].into()));
    assert!(timeout(Duration::from_secs(1), steady.call(BasicQos::default())).await.is_err(), "it was not held");
    let refusal = drain(world, HOLDER).await.err().ok_or("the node was drained with a held client")?.to_string();
    assert!(refusal.contains("wait for an unavailable queue"), "{refusal}");
    assert_eq!(world.nodes[HOLDER].borrow().status(), Status::Ready);

    steady.call(BasicQos::default()).await?;
    sleep(Duration::from_secs(3)).await;
    assert_eq!(world.queue_stats(UPLOADS).await?.ready, UPLOAD_COUNT);
    Ok(())
}

/// A drain refuses to close a client that an alarm blocks, and succeeds once the node has taken its publishes.
pub async fn drain_beside_blocked_client(world: &World) -> Attempt {
    const UPLOAD_COUNT: u64 = 25;
    Queue::new(UPLOADS, QueueKind::Classic, 1).declare_at(AWAY).await?;
    raise_alarm(world, 25_000).await?;

    let mut blocked = connect_without_heartbeats(HOLDER).await?;
    (0..UPLOAD_COUNT).for_each(|_| publish(&mut blocked, "", UPLOADS, &"upload".into()));
    assert!(timeout(Duration::from_secs(1), blocked.call(BasicQos::default())).await.is_err(), "it was not blocked");
    let refusal = drain(world, HOLDER).await.err().ok_or("the node was drained with a blocked client")?.to_string();
    assert!(refusal.contains("an alarm or a quota blocks 1 "), "{refusal}");

    await_alarm(world, false).await?;
    drain(world, HOLDER).await?;
    let listeners = world.nodes[HOLDER].borrow().listeners().ok_or("the node is down")?;
    world.operate(HOLDER, |_| async move { maintenance::revive(&*listeners, &Actor::Operator).await }).await?;
    assert_eq!(world.queue_stats(UPLOADS).await?.ready, UPLOAD_COUNT);
    Ok(())
}

/// One client has a publish for a restarting node but is not held, and another is held only by a slow queue. Closing
/// them discards no input that waits for that node, so the check that precedes a drain passes.
pub async fn drain_beside_busy_client(world: &World) -> Attempt {
    restart_uploads(world, 40_000).await?;
    let mut idle = connect_without_heartbeats(HOLDER).await?;
    publish(&mut idle, "", UPLOADS, &"upload".into());
    idle.call(BasicQos::default()).await?;

    inject(world, Fault::SlowDisk, 1, 20_000).await;
    let mut busy = connect_without_heartbeats(HOLDER).await?;
    (0..100).for_each(|_| publish(&mut busy, "", JOBS, &vec![0; 10_000].into()));
    assert!(timeout(Duration::from_secs(1), busy.call(BasicQos::default())).await.is_err(), "it was not held");

    world
        .operate(HOLDER, |broker| async move {
            maintenance::await_publishes(&broker, BlockedClients::Refuse, "No drain").await
        })
        .await?;
    let (broker, _) = world.nodes[HOLDER].borrow().broker().ok_or("the node is down")?;
    let connections = broker.connections().list();
    let is_busy = connections.iter().any(|connection| connection.hold_reason() == Some(HoldReason::Queues));
    assert!(is_busy && broker.sessions().budget().held_publishes.used() > 0, "the check waited for the busy client");
    Ok(())
}

/// A node keeps its backlog while the queue's node is away and then during an alarm. A drain refuses in both cases.
pub async fn drain_beside_backlog(world: &World) -> Attempt {
    restart_uploads(world, 35_000).await?;
    for _ in 0..RESULTS {
        scripts::work(HOLDER, Mode::Get, 100).await?.close().await;
    }

    let refusal = drain(world, HOLDER).await.err().ok_or("the node was drained with a backlog")?.to_string();
    assert!(refusal.contains(UPLOADS) && refusal.contains("they wait for w@n2"), "{refusal}");
    assert_eq!(world.nodes[HOLDER].borrow().status(), Status::Ready);

    raise_alarm(world, 60_000).await?;
    while world.nodes[AWAY].borrow().status() != Status::Ready {
        sleep(TICK).await;
    }
    sleep(Duration::from_secs(5)).await;
    let refusal = drain(world, HOLDER).await.err().ok_or("the node was drained during the alarm")?.to_string();
    assert!(refusal.contains("a disk alarm"), "{refusal}");
    assert_eq!(world.queue_stats(UPLOADS).await?.ready, 0);

    await_alarm(world, false).await?;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(world.queue_stats(UPLOADS).await?.ready, u64::from(RESULTS));
    Ok(())
}

/// A worker whose acknowledgement waits behind its blocked result does not time out. One that is idle still does.
pub async fn held_worker(world: &World) -> Attempt {
    const TIMEOUT: Duration = Duration::from_secs(4);
    Queue::new(UPLOADS, QueueKind::Classic, 1).declare_at(HOLDER).await?;
    let jobs = Queue::new(JOBS, QueueKind::Quorum, 3).with("x-consumer-timeout", TIMEOUT.as_millis() as i64);
    fill(1, &jobs, 2).await?;

    raise_alarm(world, 35_000).await?;
    let mut worker = scripts::work(HOLDER, Mode::Consume, 100).await?;
    assert!(timeout(4 * TIMEOUT, worker.call(BasicQos::default())).await.is_err(), "the worker was not held");
    let held = world.queue_stats(JOBS).await?;
    assert_eq!((held.ready, held.unacknowledged), (1, 1));

    await_alarm(world, false).await?;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(world.queue_stats(UPLOADS).await?.ready, 1);
    sleep(2 * TIMEOUT).await;
    let idle = world.queue_stats(JOBS).await?;
    assert_eq!((idle.ready, idle.unacknowledged), (1, 0));
    Ok(())
}
