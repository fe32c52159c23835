//! An operator keeps giving a queue with a backlog other length limits, by policies, operator policies and imports. Most
//! of them are too low. The queue may lose messages only to a limit that the operator has forced.

use std::rc::Rc;

use bytes::Bytes;
use serde_json::json;
use warren_broker::changes::{Mode, PolicyEdit};
use warren_broker::operations::Actor;
use warren_broker::operations::admin::DeleteConditions;
use warren_broker::operations::policy::PolicySpec;
use warren_broker::policy::Kind;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{ConfirmSelect, Properties};

use crate::clients::sender::publish_with;
use crate::clients::{Queue, connect};
use crate::drawn::policy;
use crate::health::Needs;
use crate::scripts::confirmed;
use crate::trace::{note, violation};
use crate::world::{Attempt, Phase, TICK, World};

const QUEUE: &str = "backlog";
const MESSAGES: u64 = 20;

/// Fills the queue before any fault, and starts its operator.
pub async fn start(world: &Rc<World>) {
    if let Err(error) = fill(world).await {
        violation!("{QUEUE} cannot be filled: {error}");
    }
    world.spawn_duty(run(Rc::clone(world)));
}

async fn fill(world: &World) -> Attempt {
    let mut client = connect(0).await?;
    Queue::new(QUEUE, QueueKind::Quorum, world.plan.nodes).declare(&mut client).await?;
    client.call(ConfirmSelect::default()).await?;
    for _ in 0..MESSAGES {
        publish_with(&mut client, "", QUEUE, &Bytes::from("order"), &Properties::persistent());
        confirmed(&mut client).await?;
    }
    client.close().await;
    Ok(())
}

async fn run(world: Rc<World>) {
    // A forced command that fails may have taken effect all the same.
    let mut lowest_forced = MESSAGES;
    while world.phase.get() <= Phase::Faults {
        world.sleep(500..4_000).await;
        let mode = if world.one_in(8) { Mode::Force } else { Mode::Safe };
        let limit = if mode == Mode::Force { lowest_forced.saturating_sub(1) } else { world.number(0..MESSAGES + 5) };
        if mode == Mode::Force {
            lowest_forced = limit;
        }

        note!("{QUEUE} is to get the limit {limit}, in the mode {mode:?}");
        if let Err(error) = set_limit(&world, limit, mode).await {
            note!("{QUEUE} may have kept its limit: {error}");
        }
    }

    while world.is_publishing() {
        tokio::time::sleep(TICK).await;
    }
    loop {
        let node = world.any_node();
        match world.expect("counting the backlog", node, Some(Needs::AllNodes), count_and_delete(&world, node)).await {
            Ok(ready) if ready < lowest_forced => {
                violation!("{QUEUE} has {ready} messages, and no limit below {lowest_forced} was forced");
                return;
            }
            Ok(_) => return,
            Err(_) if world.group_at(node, QUEUE).is_none() => return,
            Err(_) => world.sleep(200..1_000).await,
        }
    }
}

async fn set_limit(world: &World, limit: u64, mode: Mode) -> Attempt {
    let node = world.any_node();
    let pattern = format!("^{QUEUE}$");
    let definition = json!({"max-length": limit});
    if mode == Mode::Safe && world.one_in(3) {
        let policy = json!({"vhost": "/", "name": QUEUE, "pattern": pattern, "priority": 1, "definition": definition});
        return crate::forwarding::import(world, node, &json!({"policies": [policy]})).await;
    }

    let apply_to = "queues".into();
    let spec = PolicySpec { vhost: "/".into(), name: QUEUE.into(), pattern, apply_to, priority: 1, definition };
    policy::change(world, node, world.pick(&[Kind::Policy, Kind::Operator]), PolicyEdit::Set(spec), mode).await
}

/// Returns the number of messages that the queue had.
async fn count_and_delete(world: &World, node: usize) -> Attempt<u64> {
    let deletion = world.operate(node, |broker| async move {
        let timeout = std::time::Duration::from_secs(5);
        let conditions = DeleteConditions { if_unused: true, ..DeleteConditions::default() };
        broker.topology().delete_queue_as(&Actor::Operator, "/", QUEUE, conditions, timeout).await
    });
    deletion.await
}
