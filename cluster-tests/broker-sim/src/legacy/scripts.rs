//! Stories in which a length limit is lifted while three nodes on the legacy store have different tables.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio::time::sleep;
use warren_broker::operations::Actor;
use warren_broker::policy::Kind;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::ConfirmSelect;
use warren_proto::ids::NodeId;

use super::move_leader;
use crate::clients::{Queue, connect, publisher};
use crate::clocks::site::Site;
use crate::drawn::policy;
use crate::faults::Fault;
use crate::grey::scripts::{await_repair, inject};
use crate::node::{Intervention, name};
use crate::scripts::confirmed;
use crate::world::{Attempt, TICK, World};

const JOBS: &str = "jobs";
const LOG: &str = "log";
const MESSAGES: u64 = 20;
/// The node that is cut off. Its name comes first, so it would win a tie between sides of one node each.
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

async fn clear_policy(world: &World, node: usize, policy: &'static str) -> Attempt {
    let clear = world.operate(node, |broker| async move {
        broker.parameters().clear_policy(&Actor::Operator, Kind::Policy, "/", policy).await
    });
    clear.await
}

/// Returns while [`LONE`] is still cut off, and the queue has more messages than its former limit.
async fn lift_limit_in_partition(world: &World) -> Attempt {
    policy::set(world, JOBS, json!({"max-length": 5})).await?;
    Queue::new(JOBS, QueueKind::Quorum, 3).declare_at(1).await?;

    inject(world, Fault::Isolate, LONE, 2 * SETTLE.as_millis() as u64).await;
    sleep(SETTLE).await;
    clear_policy(world, 1, JOBS).await?;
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

pub async fn diverged_tables(world: &World) -> Attempt {
    lift_limit_in_partition(world).await?;
    Queue::new("replies", QueueKind::Classic, 1).declare_at(LONE).await?;
    Queue::new("orders", QueueKind::Classic, 1).declare_at(1).await?;
    fill(1, "orders", MESSAGES).await?;
    await_repair(world).await;
    lead_from_lone_node(world).await?;

    // While one node of the larger side restarts, each side has one running node.
    let site = Site::new(world);
    site.switch_off(&[1]).await;
    sleep(SETTLE).await;
    site.boot(&[1]).await;
    expect_depth(world, 1, "orders", MESSAGES).await?;

    // The lone node is a whole side, so its restart ends the divergence. It then applies policies again.
    site.switch_off(&[LONE]).await;
    site.boot(&[LONE]).await;
    expect_depth(world, LONE, "orders", MESSAGES).await?;
    sleep(SETTLE).await;
    move_leader(world, JOBS, LONE).await?;
    policy::set(world, JOBS, json!({"max-length": 7})).await?;
    sleep(SETTLE).await;
    expect_depth(world, LONE, JOBS, 7).await
}

/// The larger side crashes before the partition ends, and starts beside the node that has missed the change.
pub async fn crashed_majority(world: &World) -> Attempt {
    lift_limit_in_partition(world).await?;
    let site = Site::new(world);
    for node in [1, 2] {
        world.nodes[node].borrow_mut().interventions.push(Intervention::GiveUp);
    }
    sleep(3 * SETTLE).await;
    site.boot(&[1, 2]).await;
    sleep(SETTLE).await;
    lead_from_lone_node(world).await?;

    site.switch_off(&[LONE]).await;
    site.boot(&[LONE]).await;
    sleep(SETTLE).await;
    expect_depth(world, LONE, JOBS, MESSAGES).await
}

pub async fn paused_minority(world: &World) -> Attempt {
    lift_limit_in_partition(world).await?;
    lead_from_lone_node(world).await
}

/// The stream drops messages by its retention, and no more once every side has cleared the policy.
async fn lift_retention(world: &World) -> Attempt {
    fill(1, LOG, MESSAGES).await?;
    sleep(SETTLE).await;
    let retained = world.queue_stats(LOG).await?.ready;
    assert!(retained < MESSAGES, "the retention has dropped nothing");

    for node in 0..world.plan.nodes {
        clear_policy(world, node, LOG).await?;
    }
    sleep(TICK).await;
    fill(1, LOG, MESSAGES).await?;
    sleep(SETTLE).await;
    expect_depth(world, 1, LOG, retained + MESSAGES).await
}

/// Every node writes while it is alone, so that no side's tables count for the queue afterwards.
pub async fn three_sides(world: &World) -> Attempt {
    policy::set(world, JOBS, json!({"max-length": 5})).await?;
    Queue::new(JOBS, QueueKind::Quorum, 3).declare_at(1).await?;
    policy::set(world, LOG, json!({"max-length-bytes": 200})).await?;
    Queue::new(LOG, QueueKind::Stream, 3).with("x-stream-max-segment-size-bytes", 100_i64).declare_at(1).await?;
    for node in [0, 1] {
        inject(world, Fault::Isolate, node, 3 * SETTLE.as_millis() as u64).await;
    }
    sleep(SETTLE).await;
    for (node, queue) in ["first", "second", "third"].into_iter().enumerate() {
        Queue::new(queue, QueueKind::Classic, 1).declare_at(node).await?;
    }
    await_repair(world).await;
    sleep(SETTLE).await;

    lift_retention(world).await?;

    // The lone node keeps the limit in its tables, and leads only after the limit has been lifted.
    move_leader(world, JOBS, 1).await?;
    for node in [1, 2] {
        clear_policy(world, node, JOBS).await?;
    }
    sleep(TICK).await;
    fill(1, JOBS, MESSAGES).await?;
    expect_depth(world, 1, JOBS, MESSAGES).await?;
    lead_from_lone_node(world).await
}

/// Two nodes diverge while the third is down. The third then joins [`LONE`], whose tables still have the limit.
pub async fn absent_node_takes_side(world: &World) -> Attempt {
    policy::set(world, JOBS, json!({"max-length": 5})).await?;
    Queue::new(JOBS, QueueKind::Quorum, 3).declare_at(1).await?;
    let site = Site::new(world);
    site.switch_off(&[2]).await;
    inject(world, Fault::Isolate, LONE, 2 * SETTLE.as_millis() as u64).await;
    sleep(SETTLE).await;
    for (node, queue) in ["first", "second"].into_iter().enumerate() {
        Queue::new(queue, QueueKind::Classic, 1).declare_at(node).await?;
    }
    sleep(2 * SETTLE).await;

    move_leader(world, JOBS, 1).await?;
    clear_policy(world, 1, JOBS).await?;
    sleep(TICK).await;
    fill(1, JOBS, MESSAGES).await?;
    expect_depth(world, 1, JOBS, MESSAGES).await?;

    // The new majority must know of the change although it never meets the node that made it.
    site.stop(&[LONE, 1], false).await;
    site.boot(&[LONE, 2]).await;
    sleep(2 * SETTLE).await;
    expect_depth(world, LONE, JOBS, MESSAGES).await?;
    site.boot(&[1]).await;
    lead_from_lone_node(world).await?;

    // Once the operator has discarded the change, the remaining side's limit applies.
    site.stop(&[1], true).await;
    site.boot(&[1]).await;
    sleep(SETTLE).await;
    expect_depth(world, LONE, JOBS, 5).await
}
