//! Stories in which a length limit is lifted while one of three nodes on the legacy store is cut off.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio::time::{sleep, timeout};
use warren_broker::policy::Kind;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::ConfirmSelect;
use warren_proto::ids::NodeId;

use crate::clients::{Queue, connect, publisher};
use crate::drawn::policy;
use crate::faults::Fault;
use crate::grey::scripts::inject;
use crate::node::name;
use crate::scripts::confirmed;
use crate::world::{Attempt, TICK, World};

const JOBS: &str = "jobs";
const MESSAGES: u64 = 20;
/// The node that is cut off.  
const LONE: usize = 0;
/// Long enough for a silent node to count as down, and for a new leader to compare its settings.
const SETTLE: Duration = Duration::from_secs(5);

pub async fn fill(node: usize, queue: &str, count: u64) -> Attempt {
    let mut client = connect(node).await?;
    client.call(ConfirmSelect::default()).await?;
    for _ in 0..count {
        publisher::publish(&mut client, "", queue, &Bytes::from("job"));
        confirmed(&mut client).await?;
    }
    client.close().await;
    Ok(())
}

pub async fn expect_depth(world: &World, node: usize, queue: &'static str, expected: u64) -> Attempt {
    let (broker, _) = world.nodes[node].borrow().broker().ok_or("the node is not running")?;
    let target = broker.metadata().queue_target("/", queue).ok_or(format!("{queue} is gone"))?;
    let stats = world.operate(node, |broker| async move { broker.router().queue_stats(&target, SETTLE).await });
    match stats.await?.ready {
        ready if ready == expected => Ok(()),
        ready => Err(format!("{queue} has {ready} of its {expected} messages").into()),
    }
}

/// Returns while [`LONE`] is still cut off, and the queue has more messages than its former limit.
async fn lift_limit_in_partition(world: &World) -> Attempt {
    policy::set(world, JOBS, json!({"max-length": 5})).await?;
    Queue::new(JOBS, QueueKind::Quorum, 3).declare_at(1).await?;

    inject(world, Fault::Isolate, LONE, 2 * SETTLE.as_millis() as u64).await;
    sleep(SETTLE).await;
    policy::clear(world, 1, Kind::Policy, JOBS).await?;
    sleep(TICK).await;
    fill(1, JOBS, MESSAGES).await
}

/// Has [`LONE`] lead the queue as soon as it can. Raft is asked directly, since a command would write metadata.
async fn lead_from_lone_node(world: &World) -> Attempt {
    let group = world.group_at(1, JOBS).ok_or("the queue is missing")?;
    let lone = Some(NodeId::of_name(&name(LONE)));
    while world.nodes[LONE].borrow().broker().and_then(|(broker, _)| broker.queues().leader(group)) != lone {
        for node in [1, 2] {
            let transfer = world.operate(node, move |broker| async move {
                broker.queues().transfer_leadership(group, lone, TICK).await
            });
            // The transfer fails at a follower, and until the partition has ended.
            let _ = transfer.await;
        }
        sleep(Duration::from_millis(world.plan.step_ms)).await;
    }
    sleep(SETTLE).await;
    expect_depth(world, 1, JOBS, MESSAGES).await
}

pub async fn cut_off_minority(world: &World) -> Attempt {
    Queue::new("replies", QueueKind::Classic, 1).declare_at(LONE).await?;
    lift_limit_in_partition(world).await?;
    fill(LONE, "replies", 1).await?;
    let declared = timeout(SETTLE / 5, Queue::new("orders", QueueKind::Classic, 1).declare_at(LONE)).await;
    assert!(!matches!(declared, Ok(Ok(()))), "a minority has changed its tables");
    lead_from_lone_node(world).await?;

    // The node has caught up without a restart, so it applies policies again.
    policy::set(world, JOBS, json!({"max-length": 7})).await?;
    sleep(SETTLE).await;
    expect_depth(world, LONE, JOBS, 7).await
}

pub async fn paused_minority(world: &World) -> Attempt {
    lift_limit_in_partition(world).await?;
    lead_from_lone_node(world).await
}
