//! What an operator does beside the other workloads. None of it may cost them a message.

use std::rc::Rc;

use serde_json::json;
use warren_broker::changes::{Mode, PolicyEdit};
use warren_broker::operations::policy::PolicySpec;
use warren_broker::policy::Kind;
use warren_broker::replicas::MemberError;
use warren_metastore::records::QueueKind;

use crate::bystanders;
use crate::drawn::policy;
use crate::health::{Incident, Needs};
use crate::node::{HOSTS, name};
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, Phase, World};

const POLICY: &str = "limits";
const DAY_MS: u64 = 24 * 3600 * 1000;

pub async fn run(world: Rc<World>) {
    while world.phase.get() <= Phase::Faults {
        world.sleep(200..4_000).await;
        let result = match world.number(0..3) {
            0 => set_policy(&world).await,
            1 => clear_policy(&world).await,
            _ => move_leader(&world).await,
        };
        if let Err(error) = result {
            note!("the operator failed: {error}");
        }
    }
}

/// An operator policy, which applies beside each queue's own policy. No run reaches its limits.
async fn set_policy(world: &World) -> Attempt {
    let spec = PolicySpec {
        vhost: "/".into(),
        name: POLICY.into(),
        pattern: ".*".into(),
        apply_to: "queues".into(),
        priority: 0,
        definition: json!({"max-length": world.number(100_000..200_000), "message-ttl": DAY_MS}),
    };
    note!("an operator policy is set");
    policy::change(world, world.any_node(), Kind::Operator, PolicyEdit::Set(spec), Mode::Safe).await
}

async fn clear_policy(world: &World) -> Attempt {
    note!("an operator policy is cleared");
    policy::clear(world, world.any_node(), Kind::Operator, POLICY).await
}

/// A replicated queue, and the nodes of its members, as some node knows them.
fn any_queue(world: &World) -> Attempt<(String, Vec<usize>)> {
    let (broker, _) = world.nodes[world.any_node()].borrow().broker().ok_or("the node is not running")?;
    let mut queues = broker.metadata().queues();
    queues.retain(|queue| matches!(queue.kind, QueueKind::Quorum | QueueKind::Stream) && !bystanders::own(&queue.name));
    let queue = queues.get(world.number(0..queues.len().max(1) as u64) as usize).ok_or("no queue is replicated")?;
    let is_member = |node: &usize| {
        queue.members.iter().any(|member| member.node == warren_proto::ids::NodeId::of_name(&name(*node)))
    };
    Ok((queue.name.to_string(), (0..world.plan.nodes).filter(is_member).collect()))
}

async fn move_leader(world: &World) -> Attempt {
    let (queue, members) = any_queue(world)?;
    let node = world.pick(&members);
    note!("{} is to lead {queue}", HOSTS[node]);
    world.health.borrow_mut().note(Incident::LeaderMoved, node);
    let moved = world.operate(world.any_node(), |broker| async move {
        let target = broker.metadata().queue_target("/", &queue).ok_or(MemberError::NotFound)?;
        broker.replicas().transfer_leadership(&target, &name(node)).await
    });
    moved.await
}

/// Enables feature flags in turn, each at some time during the faults. In the end, every node must have them.
pub async fn enable_flags(world: Rc<World>, flags: Vec<&'static str>) {
    // Conversions begin up to ten seconds after the last flag, and can be struck only while the faults go on.
    let latest_ms = if world.plan.strikes_conversion { world.plan.duration_ms / 4 } else { world.plan.duration_ms };
    for &flag in &flags {
        world.sleep(0..latest_ms / flags.len() as u64).await;
        enable_flag(&world, flag).await;
    }

    while world.is_publishing() {
        world.sleep(200..300).await;
    }
    for flag in flags {
        check_enabled(&world, flag).await;
    }
}

/// Tries again until it succeeds.
async fn enable_flag(world: &World, flag: &'static str) {
    loop {
        let node = world.any_node();
        let began = now();
        note!("{flag} is being enabled at {}", HOSTS[node]);
        match world.operate(node, |broker| async move { broker.feature_flags().enable(flag, true).await }).await {
            Ok(()) => break,
            Err(error) if world.was_calm(node, Needs::AllNodes, began) => {
                violation!("{flag} cannot be enabled: {error}")
            }
            Err(error) => note!("{flag} is not enabled: {error}"),
        }
        world.sleep(200..2_000).await;
    }
    note!("{flag} is enabled");
    world.late_flags.borrow_mut().insert(flag, now());
    world.health.borrow_mut().disturb();
}

async fn check_enabled(world: &World, flag: &str) {
    for (node, host) in HOSTS.iter().enumerate().take(world.plan.nodes).filter(|(node, _)| !world.has_departed(*node)) {
        let states =
            world.operate(node, |broker| async move { Ok::<_, MemberError>(broker.feature_flags().states().await) });
        if !states
            .await
            .is_ok_and(|states| states.iter().any(|(known, state)| known.name == flag && *state == "enabled"))
        {
            violation!("{flag} is not enabled at {host} in the end");
        }
    }
}
