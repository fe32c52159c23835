//! Stories in which a queue's arguments change. Its replicas must stay alike, and it must keep its messages.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio::time::sleep;
use warren_broker::operations::Actor;
use warren_broker::operations::admin::AdminError;
use warren_broker::operations::admin::arguments::{Mode, Refusal};
use warren_broker::replicas::{InitialRole, MemberError};
use warren_metastore::records::{Conversion, QueueKind};
use warren_proto::amqp091::{ConfirmSelect, FieldTable, FieldValue, Properties};
use warren_proto::ids::NodeId;

use crate::clients::sender::publish_with;
use crate::clients::{Queue, connect_without_heartbeats as connect};
use crate::clocks::site::Site;
use crate::drawn::policy;
use crate::faults::Fault;
use crate::grey::scripts::{await_repair, inject};
use crate::node::{Intervention, name};
use crate::replicas;
use crate::scripts::confirmed;
use crate::world::{Attempt, TICK, World};

const QUEUE: &str = "orders";
/// Long enough for all replicas to apply what is committed.
const SETTLE: Duration = Duration::from_secs(3);

async fn set(world: &World, queue: &'static str, argument: &str, value: impl Into<FieldValue>) -> Attempt {
    let patch = FieldTable::new().with(argument, value);
    let change = world.operate(1, |broker| async move {
        let target = broker.topology().existing_queue("/", queue)?;
        broker.forget_arguments(&Actor::Operator, &target).await?;
        broker.set_arguments(&Actor::Operator, &target, &patch, Mode::Force).await
    });
    change.await.map(drop)
}

/// Publishes messages that all have the same deduplication key.
async fn publish(queue: &str, count: u64) -> Attempt {
    let headers = Some(FieldTable::new().with("x-deduplication-header", "same"));
    let properties = Properties { headers, ..Properties::persistent() };
    let mut client = connect(1).await?;
    client.call(ConfirmSelect::default()).await?;
    for _ in 0..count {
        publish_with(&mut client, "", queue, &Bytes::from("order"), &properties);
        confirmed(&mut client).await?;
    }
    client.close().await;
    Ok(())
}

async fn expect_depth(world: &World, expected: u64) -> Attempt {
    match world.queue_stats(QUEUE).await?.ready {
        ready if ready == expected => Ok(()),
        ready => Err(format!("the queue has {ready} of its {expected} messages").into()),
    }
}

async fn add_member(world: &World, queue: &'static str, node: usize) -> Attempt {
    let add = world.operate(0, |broker| async move {
        let target = broker.metadata().queue_target("/", queue).ok_or(MemberError::NotFound)?;
        broker.replicas().add_member(&target, &name(node), InitialRole::Promotable).await
    });
    add.await
}

async fn compare_replicas(world: &Rc<World>) {
    sleep(SETTLE).await;
    replicas::compare(Rc::clone(world)).await;
}

/// The logs are too short for a snapshot, so the new replicas replay them from the first entry.
pub async fn replica_after_change(world: &Rc<World>) -> Attempt {
    Queue::new(QUEUE, QueueKind::Quorum, 1).with("x-max-length", 3_i64).declare_at(0).await?;
    Queue::new("log", QueueKind::Stream, 1).with("x-stream-max-segment-size-bytes", 100_i64).declare_at(0).await?;

    for (queue, argument) in [(QUEUE, "x-max-length"), ("log", "x-stream-max-segment-size-bytes")] {
        for (node, value) in [(1, FieldValue::I64(1_000)), (2, FieldValue::Void)] {
            publish(queue, 10).await?;
            set(world, queue, argument, value).await?;
            add_member(world, queue, node).await?;
            compare_replicas(world).await;
        }
    }
    expect_depth(world, 3 + 10).await
}

/// Two of five nodes are a majority of the queue, but not of the metadata. So a node that starts can lead the queue, and
/// cannot finish its boot.
pub async fn leader_without_metadata(world: &World) -> Attempt {
    Queue::new(QUEUE, QueueKind::Quorum, 1).with("x-message-deduplication", true).declare_at(0).await?;
    let group = world.group_at(0, QUEUE).ok_or("the queue is missing")?;
    add_member(world, QUEUE, 1).await?;
    set(world, QUEUE, "x-message-deduplication", FieldValue::Void).await?;
    sleep(SETTLE).await;

    let site = Site::new(world);
    site.switch_off(&[0, 2, 3, 4]).await;
    world.nodes[0].borrow_mut().interventions.push(Intervention::Start);
    sleep(3 * SETTLE).await;

    let starting = Some(NodeId::of_name(&name(0)));
    let leader = || world.nodes[1].borrow().broker()?.0.queues().leader(group);
    while leader() != starting {
        let transfer = world
            .operate(1, |broker| async move { broker.queues().transfer_leadership(group, starting, SETTLE).await });
        // It fails until the starting node has opened its log.
        let _ = transfer.await;
        sleep(TICK).await;
    }
    publish(QUEUE, 5).await?;
    assert!(world.nodes[0].borrow().broker().is_none(), "the leader's node has yet to get the metadata");

    site.boot(&[2, 3, 4]).await;
    while world.nodes[0].borrow().broker().is_none() {
        sleep(TICK).await;
    }
    expect_depth(world, 5).await
}

/// The queue is empty when its leader is paused. The operator's command already waits there when that node resumes.
pub async fn change_at_former_leader(world: &World) -> Attempt {
    Queue::new(QUEUE, QueueKind::Quorum, 3).declare_at(0).await?;
    sleep(SETTLE).await;
    inject(world, Fault::Pause, 0, 8_000).await;
    publish(QUEUE, 5).await?;

    let patch = FieldTable::new().with("x-max-length", 1_i64);
    let change = world.operate(0, |broker| async move {
        let target = broker.topology().existing_queue("/", QUEUE)?;
        match broker.set_arguments(&Actor::Operator, &target, &patch, Mode::Safe).await {
            Err(AdminError::ArgumentsRefused { reason: Refusal::NeedsForce(_), .. }) => Ok(true),
            outcome => outcome.map(|_| false),
        }
    });
    let is_refused = change.await?;

    await_repair(world).await;
    expect_depth(world, 5).await?;
    if is_refused { Ok(()) } else { Err("the change was allowed".into()) }
}

/// Takes a classic queue through random numbers of mirrors and then to a quorum queue. In each form it overflows, gets
/// another limit, and may lose a node.
pub async fn changes_amid_conversions(world: &Rc<World>) -> Attempt {
    const ROUNDS: u64 = 7;
    let mut limit = 3;
    Queue::new(QUEUE, QueueKind::Classic, 1).with("x-max-length", limit as i64).declare_at(0).await?;
    let group = world.group_at(0, QUEUE).ok_or("the queue is missing")?;

    for round in 1..=ROUNDS {
        publish(QUEUE, limit + 2).await?;
        let former = limit;
        limit = world.number(1..12);
        set(world, QUEUE, "x-max-length", limit as i64).await?;

        if round < ROUNDS - 1 {
            set_mirrors(world, world.pick(&[0, 1, 3])).await?;
        } else if round == ROUNDS - 1 {
            let timeout = Duration::from_secs(60);
            world
                .operate(0, |broker| async move { broker.mirroring().convert_to_quorum(group, timeout).await })
                .await?;
        }
        if world.one_in(2) {
            inject(world, world.pick(&[Fault::Kill, Fault::Stop]), world.any_node(), 1_000).await;
            await_repair(world).await;
        }
        compare_replicas(world).await;

        let kind = if round < ROUNDS - 1 { QueueKind::Classic } else { QueueKind::Quorum };
        for declared in [former, limit] {
            let queue = Queue::new(QUEUE, QueueKind::Classic, 1).with("x-queue-type", kind.name());
            queue.with("x-max-length", declared as i64).declare_at(world.any_node()).await?;
        }
        expect_depth(world, former.min(limit)).await?;
    }
    Ok(())
}

/// Returns once the queue has this many members. With none, it is in the classic store.
async fn set_mirrors(world: &World, members: u64) -> Attempt {
    let definition = match members {
        0 => policy::with_one_copy(json!({})),
        1 => json!({"ha-mode": "nodes", "ha-params": [name(0)]}),
        _ => json!({"ha-mode": "exactly", "ha-params": members}),
    };
    policy::set(world, QUEUE, definition).await?;

    let record = || world.nodes[0].borrow().broker()?.0.metadata().queue("/", QUEUE);
    while record()
        .is_none_or(|queue| queue.members.len() as u64 != members || queue.conversion() != Conversion::default())
    {
        sleep(TICK).await;
    }
    Ok(())
}
