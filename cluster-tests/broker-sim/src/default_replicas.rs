//! Fixed stories of classic queues with one copy that get their default replicas.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use warren_broker::feature_flags::catalogue::KHEPRI_DB;
use warren_broker::policy::Kind;
use warren_metastore::records::{QueueKind, Shortage};
use warren_proto::amqp091::{BasicGet, ConfirmSelect, Method, QueueBind};
use warren_proto::ids::NodeId;

use crate::clients::{Queue, connect_without_heartbeats as connect, publisher, short};
use crate::drawn::policy;
use crate::faults::{Fault, Order};
use crate::grey::scripts::inject;
use crate::node::name;
use crate::replicas::newest_membership;
use crate::scripts::{confirmed, delivery};
use crate::shared_bodies::Broadcast;
use crate::world::{Attempt, World};

const QUEUE: &str = "jobs";
const HOME: usize = 0;
const MESSAGES: usize = 20;
/// Longer than a node takes to store the default, and to find the queue in its next scan.
const SCANS: Duration = Duration::from_secs(15);

async fn fill() -> Attempt {
    let mut client = connect(HOME).await?;
    Queue::new(QUEUE, QueueKind::Classic, 1).declare(&mut client).await?;
    client.call(ConfirmSelect::default()).await?;
    for number in 0..MESSAGES {
        publisher::publish(&mut client, "", QUEUE, &Bytes::from(number.to_string()));
        confirmed(&mut client).await?;
    }
    Ok(())
}

/// Takes all messages through `node`. They must be in order, and without the mark `redelivered`.
async fn expect_all(node: usize) -> Attempt {
    let mut client = connect(node).await?;
    let get = || BasicGet { queue: short(QUEUE), no_ack: true, ..Default::default() };
    let mut found = Vec::new();
    while let Method::BasicGetOk(got) = client.call(get()).await? {
        found.push((str::from_utf8(&delivery(&mut client).await?.body)?.parse::<usize>()?, got.redelivered));
    }
    assert_eq!(found, (0..MESSAGES).map(|number| (number, false)).collect::<Vec<_>>());
    Ok(())
}

/// What the queue waits for, as a node other than its own knows.
fn shortage(world: &World) -> Option<Shortage> {
    let (broker, _) = world.nodes[1].borrow().broker()?;
    broker.metadata().queue("/", QUEUE)?.conversion().waits_for
}

/// The cluster starts on the legacy store.
pub async fn after_upgrade(world: &World) -> Attempt {
    fill().await?;
    let state = || {
        let (broker, _) = world.nodes[1].borrow().broker()?;
        broker.metadata().queue("/", QUEUE).map(|queue| (queue.default_replicas(), queue.members.len()))
    };
    sleep(SCANS).await;
    assert_eq!(state(), Some((Some(3), 0)), "the legacy store gives no queue its replicas");

    // A node other than the queue's is short of memory, and then of disk space.
    world.order.set(Some(Order { fault: Fault::MemoryAlarm, node: 2, lasts_ms: 20_000 }));
    sleep(Duration::from_secs(1)).await;
    world.operate(1, |broker| async move { broker.feature_flags().enable(KHEPRI_DB, true).await }).await?;
    sleep(SCANS).await;
    assert_eq!(state(), Some((Some(3), 0)), "the queue waits for memory");
    assert_eq!(shortage(world), Some(Shortage::Memory(NodeId::of_name(&name(2)))));
    world.order.set(Some(Order { fault: Fault::DiskAlarm, node: 1, lasts_ms: 25_000 }));
    sleep(SCANS).await;
    assert_eq!(state(), Some((Some(3), 0)), "the queue waits for disk space");
    sleep(2 * SCANS).await;
    assert_eq!((state(), shortage(world)), (Some((Some(3), 3)), None));

    world.order.set(Some(Order { fault: Fault::DiskLoss, node: HOME, lasts_ms: 5_000 }));
    sleep(SCANS).await;
    expect_all(1).await
}

/// The first new replica loses its disk as soon as it has caught up. The queue has never needed that node.
pub async fn replica_lost(world: &World) -> Attempt {
    policy::keep_local(world, QUEUE).await;
    fill().await?;
    let group = world.group_at(HOME, QUEUE).ok_or("the queue is missing")?;

    // One of the new replicas copies more slowly than the other.
    inject(world, Fault::SlowDisk, 2, 10_000).await;
    policy::clear(world, HOME, Kind::Policy, QUEUE).await?;
    let has_caught_up = |node: &usize| {
        let status = world.nodes[*node].borrow().broker().and_then(|(broker, _)| broker.queues().status(group));
        status.is_some_and(|status| status.membership.index > 0 && status.applied >= status.membership.index)
    };
    let lost = loop {
        match (1..world.plan.nodes).find(has_caught_up) {
            Some(node) => break node,
            None => sleep(Duration::from_millis(world.plan.step_ms)).await,
        }
    };
    // A learner that is promoted alone votes within this time.
    sleep(Duration::from_millis(100)).await;
    inject(world, Fault::DiskLoss, lost, 1_000).await;

    sleep(2 * SCANS).await;
    let (home, _) = world.nodes[HOME].borrow().broker().ok_or("the home is down")?;
    if home.queues().status(group).is_none_or(|status| status.leader.is_none()) {
        return Err("the queue has no leader, although its own node has all messages".into());
    }
    assert_eq!(newest_membership(world, group).map(|group| group.voters().count()), Some(3));
    expect_all(HOME).await
}

/// Queues with common bodies get their replicas one after the other, and later return to the classic store. After the
/// first conversion, the disks of 64 MiB have no room for a queue whose bodies are its own.
pub async fn shared_backlog(world: &World) -> Attempt {
    const FANNED_OUT: u8 = 14;
    const ALL: u8 = 28;
    let broadcast = Broadcast { queues: 3, body_bytes: 512 << 10 };
    let queues = ["agent0", "agent1", "agent2"];
    let mut client = connect(HOME).await?;
    for queue in queues {
        policy::keep_local(world, queue).await;
        Queue::new(queue, QueueKind::Classic, 1).declare(&mut client).await?;
        client.call(QueueBind { queue: short(queue), exchange: short("amq.fanout"), ..Default::default() }).await?;
    }
    broadcast.publish(0..FANNED_OUT).await?;

    // The store shares equal bodies that have no id too, as it does all bodies of the previous release.
    client.call(ConfirmSelect::default()).await?;
    for number in FANNED_OUT..ALL {
        for queue in queues {
            publisher::publish(&mut client, "", queue, &vec![number; broadcast.body_bytes as usize].into());
            confirmed(&mut client).await?;
        }
    }

    let (home, _) = world.nodes[HOME].borrow().broker().ok_or("the home is down")?;
    let members = |queue| home.metadata().queue("/", queue).map(|queue| queue.members.len());
    for queue in queues {
        policy::clear(world, HOME, Kind::Policy, queue).await?;
        sleep(SCANS).await;
        assert_eq!(members(queue), Some(3), "{queue}");
    }
    (0..world.plan.nodes).for_each(|node| broadcast.check_disk(world, node, ALL.into()));

    for queue in queues {
        policy::keep_local(world, queue).await;
        sleep(SCANS).await;
        assert_eq!(members(queue), Some(0), "{queue}");
    }
    assert_eq!(home.classic().store().stats().live_bytes / broadcast.body_bytes, u64::from(ALL));
    broadcast.consume(HOME, 0..ALL).await
}
