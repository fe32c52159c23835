//! Fixed stories of clients that leave more for a paused node than their own node has memory and disk for. The memory
//! has to stay [within its bounds](super::check_bounds), and no publish may be dropped.

use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use warren_broker::alarms::DiskLimit;
use warren_client::amqp091::Client;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::BasicQos;

use super::{UPLOADS, fill, scripts};
use crate::clients::receiver::Mode;
use crate::clients::sender::publish;
use crate::clients::{Queue, connect};
use crate::faults::Fault;
use crate::grey::scripts::{await_repair, inject, is_sound, unhindered};
use crate::world::{Attempt, World};

const JOBS: &str = "jobs";
const PAUSED: usize = 2;
const READINGS: u64 = 200;
/// The number of clients that run at once.
const CROWD: u64 = 8;
const BODY_BYTES: usize = 40_000;
/// A little more than the 64 MiB that a backlog leaves free.
const SPARE_BYTES: u64 = 68 << 20;

/// Leaves node 0 little spare disk, and pauses the node of the uploads.
async fn pause_beside_small_disk(world: &World, jobs: u32) -> Attempt {
    Queue::new(UPLOADS, QueueKind::Classic, 1).declare_at(PAUSED).await?;
    fill(0, &Queue::new(JOBS, QueueKind::Quorum, 3), jobs).await?;

    let shrink_disk = world.operate(0, |broker| async move {
        let stats = broker.alarms().stats();
        let free = stats.disk_free.expect("the disk was measured at boot") - stats.disk_reserved;
        broker.alarms().set_disk_limit(DiskLimit::Absolute(free - SPARE_BYTES)).await;
        Ok::<_, !>(())
    });
    shrink_disk.await?;

    inject(world, Fault::Pause, PAUSED, 55_000).await;
    sleep(Duration::from_secs(3)).await;
    Ok(())
}

/// Closes a connection, and waits only briefly for `connection.close-ok`.
async fn leave(client: Client) {
    let _ = timeout(Duration::from_millis(50), client.close()).await;
}

fn dropped(world: &World) -> Attempt<u64> {
    let (broker, _) = world.nodes[0].borrow().broker().ok_or("the node is down")?;
    Ok(broker.sessions().dropped_publishes())
}

/// Runs `count` clients, a crowd at a time.
async fn in_crowds<F: Future<Output = Attempt<Client>> + 'static>(count: u64, client: impl Fn() -> F) -> Attempt {
    for _ in 0..count / CROWD {
        let mut crowd = JoinSet::new();
        for client in (0..CROWD).map(|_| client()) {
            crowd.spawn_local(async move {
                leave(client.await?).await;
                Ok(())
            });
        }
        crowd.join_all().await.into_iter().collect::<Attempt>()?;
    }
    Ok(())
}

/// Overfills the backlog with a connection for each message.
async fn overfill(world: &World) -> Attempt {
    let sensor = || async {
        let mut sensor = connect(0).await?;
        publish(&mut sensor, "", UPLOADS, &Bytes::from(vec![0; BODY_BYTES]));
        Ok(sensor)
    };
    in_crowds(READINGS, sensor).await?;

    sleep(Duration::from_secs(1)).await;
    let (broker, _) = world.nodes[0].borrow().broker().ok_or("the node is down")?;
    assert!(broker.router().may_lack_room(), "all readings have found room");
    Ok(())
}

/// Sensors overfill the backlog. A healthy queue is still served, and all readings arrive in the end.
pub async fn sensors(world: &World) -> Attempt {
    pause_beside_small_disk(world, 0).await?;
    overfill(world).await?;
    unhindered("a publish to a healthy queue", fill(0, &Queue::new(JOBS, QueueKind::Quorum, 3), 1)).await?;

    await_repair(world).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(dropped(world)?, 0);
    assert_eq!(world.queue_stats(UPLOADS).await?.ready, READINGS);
    Ok(())
}

/// A job is acknowledged only once its result is safe, and is done once.
pub async fn workers(world: &World) -> Attempt {
    const JOB_COUNT: u32 = 2 * CROWD as u32 + 1;

    let work = |mode| scripts::work(0, mode, BODY_BYTES);
    pause_beside_small_disk(world, JOB_COUNT).await?;

    // This job is acknowledged while the backlog has room, so its result has to be kept when there is none.
    let mut early = work(Mode::Get).await?;
    early.call(BasicQos::default()).await?;
    overfill(world).await?;
    leave(early).await;

    in_crowds(CROWD, || work(Mode::Get)).await?;
    for _ in 0..CROWD {
        leave(work(Mode::Consume).await?).await;
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!(world.queue_stats(JOBS).await?.unacknowledged, 2 * CROWD);
    assert!(!is_sound(world), "the node is back too early");

    await_repair(world).await;
    sleep(Duration::from_secs(5)).await;
    let jobs = world.queue_stats(JOBS).await?;
    assert_eq!((jobs.ready, jobs.unacknowledged, dropped(world)?), (0, 0, 0));
    assert_eq!(world.queue_stats(UPLOADS).await?.ready, READINGS + u64::from(JOB_COUNT));
    Ok(())
}
