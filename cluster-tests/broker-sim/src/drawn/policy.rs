//! Gives one queue a policy of its own.

use serde_json::{Value, json};
use warren_broker::changes::{Mode, PolicyEdit};
use warren_broker::operations::Actor;
use warren_broker::operations::policy::PolicySpec;
use warren_broker::policy::Kind;

use crate::trace::{note, violation};
use crate::world::{Attempt, World};

/// The policy also applies to queues whose names go on with `@`. It is forced, since the queue's owner means
/// its limits to take effect at once.
pub async fn set(world: &World, name: &str, definition: Value) -> Attempt {
    note!("{name} gets the policy {definition}");
    let pattern = format!("^{name}(@|$)");
    let apply_to = "queues".into();
    let spec = PolicySpec { vhost: "/".into(), name: name.into(), pattern, apply_to, priority: 1, definition };
    change(world, world.any_node(), Kind::Policy, PolicyEdit::Set(spec), Mode::Force).await
}

/// Removes a policy through `node`, unless that would lose messages.
pub async fn clear(world: &World, node: usize, kind: Kind, name: &str) -> Attempt {
    change(world, node, kind, PolicyEdit::Clear { vhost: "/".into(), name: name.into() }, Mode::Safe).await
}

pub async fn change(world: &World, node: usize, kind: Kind, edit: PolicyEdit, mode: Mode) -> Attempt {
    let change = world
        .operate(node, move |broker| async move { broker.change_policy(&Actor::Operator, kind, edit, mode).await });
    change.await.map(drop)
}

/// Adds the keys that keep a classic queue in the local store.
pub fn with_one_copy(mut definition: Value) -> Value {
    definition["ha-mode"] = json!("exactly");
    definition["ha-params"] = json!(1);
    definition
}

/// Keeps a classic queue in the local store, unless the configuration does. To be called before its declaration.
pub async fn keep_local(world: &World, name: &str) {
    if world.plan.replicates_classic() {
        set_up(world, name, with_one_copy(json!({}))).await;
    }
}

/// Sets it before any fault.
pub async fn set_up(world: &World, name: &str, definition: Value) {
    if let Err(error) = set(world, name, definition).await {
        violation!("{name} cannot get its policy: {error}");
    }
    // Every node has to know the policy before one of them declares the queue.
    world.sleep(100..101).await;
}
