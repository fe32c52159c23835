//! Publishes without a confirm for a queue that is unavailable.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use warren_metastore::records::QueueKind;

use super::{PATIENCE, Sensor, dropped_at, expect_messages};
use crate::clients::sender::publish;
use crate::clients::{Queue, connect_without_heartbeats};
use crate::clocks::site::Site;
use crate::world::{Attempt, World};

const QUEUE: &str = "readings";

/// New channels publish to a queue without a majority. One of them sends so much that it is held, and then closes.
pub async fn first_publishes_wait(world: &World) -> Attempt {
    const BURST: u64 = 120;

    Queue::new(QUEUE, QueueKind::Quorum, 3).declare_at(0).await?;
    let mut sensors = Sensor::all(0, QUEUE).await?;
    let site = Site::new(world);
    site.stop(&[1, 2], false).await;

    for sensor in &mut sensors {
        sensor.send(QUEUE).await?;
    }
    let mut leaver = connect_without_heartbeats(0).await?;
    (0..BURST).for_each(|_| publish(&mut leaver, "", QUEUE, &Bytes::from(vec![0; 1_000])));
    timeout(PATIENCE, leaver.close()).await.map_err(|_| "a close waits for the majority")?;

    // The outage outlasts the time after which a node counts as gone.
    for _ in 0..30 {
        for sensor in &mut sensors {
            assert_eq!(sensor.notice(Duration::from_secs(1)).await, None);
        }
    }

    site.boot(&[1, 2]).await;
    expect_messages(world, QUEUE, BURST + sensors.len() as u64).await?;
    assert_eq!(dropped_at(world, 0)?, 0);
    Ok(())
}

/// The only node of a durable queue is killed, so that nothing waits for it.
pub async fn drop_ends_channel(world: &World) -> Attempt {
    const HOME: usize = 2;

    Queue::new(QUEUE, QueueKind::Classic, 1).declare_at(HOME).await?;
    let mut sensors = Sensor::all(0, QUEUE).await?;
    let site = Site::new(world);
    site.stop(&[HOME], false).await;
    sleep(Duration::from_secs(3)).await;

    for sensor in &mut sensors {
        sensor.send(QUEUE).await?;
        sensor.expect_notice("queue 'readings' in vhost '/' is unavailable").await;
    }
    assert_eq!(dropped_at(world, 0)?, sensors.len() as u64);
    site.boot(&[HOME]).await;
    Ok(())
}
