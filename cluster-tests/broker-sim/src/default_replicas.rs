//! A classic queue of the previous release gets its default replicas.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use warren_broker::feature_flags::catalogue::WARREN_0_10;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicGet, ConfirmSelect, Method};

use crate::clients::{Queue, connect_without_heartbeats as connect, publisher, short};
use crate::faults::{Fault, Order};
use crate::scripts::{confirmed, delivery};
use crate::world::{Attempt, World};

const QUEUE: &str = "jobs";
const HOME: usize = 0;
const MESSAGES: usize = 20;
/// Longer than a node takes to store the default, and to find the queue in its next scan.
const SCANS: Duration = Duration::from_secs(15);

/// The cluster starts without `warren_0.10.0`.
pub async fn after_upgrade(world: &World) -> Attempt {
    let mut client = connect(HOME).await?;
    Queue::new(QUEUE, QueueKind::Classic, 1).declare(&mut client).await?;
    client.call(ConfirmSelect::default()).await?;
    for number in 0..MESSAGES {
        publisher::publish(&mut client, "", QUEUE, &Bytes::from(number.to_string()));
        confirmed(&mut client).await?;
    }
    drop(client);
    let state = || {
        let (broker, _) = world.nodes[1].borrow().broker()?;
        broker.metadata().queue("/", QUEUE).map(|queue| (queue.default_replicas(), queue.members.len()))
    };
    sleep(SCANS).await;
    assert_eq!(state(), Some((None, 0)), "nothing changes before the flag");

    // A node other than the queue's is short of memory, and then of disk space.
    world.order.set(Some(Order { fault: Fault::MemoryAlarm, node: 2, lasts_ms: 20_000 }));
    sleep(Duration::from_secs(1)).await;
    world.operate(1, |broker| async move { broker.feature_flags().enable(WARREN_0_10, true).await }).await?;
    sleep(SCANS).await;
    assert_eq!(state(), Some((Some(3), 0)), "the queue waits for memory");
    world.order.set(Some(Order { fault: Fault::DiskAlarm, node: 1, lasts_ms: 25_000 }));
    sleep(SCANS).await;
    assert_eq!(state(), Some((Some(3), 0)), "the queue waits for disk space");
    sleep(2 * SCANS).await;
    assert_eq!(state(), Some((Some(3), 3)));

    world.order.set(Some(Order { fault: Fault::DiskLoss, node: HOME, lasts_ms: 5_000 }));
    sleep(SCANS).await;
    let mut client = connect(1).await?;
    let get = || BasicGet { queue: short(QUEUE), no_ack: true, ..Default::default() };
    let mut found = Vec::new();
    while let Method::BasicGetOk(got) = client.call(get()).await? {
        found.push((str::from_utf8(&delivery(&mut client).await?.body)?.parse::<usize>()?, got.redelivered));
    }
    assert_eq!(found, (0..MESSAGES).map(|number| (number, false)).collect::<Vec<_>>());
    Ok(())
}
