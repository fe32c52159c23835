//! An operator who changes members, rebalances and drains nodes at any moment, two commands at once and during faults, but never
//! with `--force`. The cluster has to refuse what would stop a queue.

pub mod recovery;
pub mod relocation;
pub mod scripts;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use warren_broker::metadata::WriteError;
use warren_broker::replicas::{InitialRole, MemberError, Safety};
use warren_metastore::records::QueueKind;
use warren_proto::ids::{GroupId, MemberUid, NodeId};

use crate::bystanders;
use crate::faults::Fault;
use crate::health::Incident;
use crate::node::{self, HOSTS, Status, name};
use crate::replicas::newest_membership;
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, Phase, World};

/// What a node has sent can take this long to arrive over slow links.
const LAST_WORDS_MS: u64 = 3_000;

struct Operator {
    world: Rc<World>,
    /// When each node's process last ran.
    ran_at: [Cell<u64>; HOSTS.len()],
    /// The members whose removal has succeeded.
    removed: RefCell<Vec<(GroupId, MemberUid)>>,
}

pub async fn run(world: Rc<World>) {
    let operator = Operator { world, ran_at: Default::default(), removed: RefCell::default() };
    tokio::select! {
        biased;
        () = operator.watch_nodes() => {}
        _ = async { tokio::join!(operator.give_commands(), operator.give_commands()) } => {}
    }

    // Also a drain that has timed out may have taken effect.
    let world = &operator.world;
    for node in 0..world.plan.nodes {
        while revive(world, node).await.is_err() {
            world.sleep(200..500).await;
        }
    }
    relocation::await_end(world).await;

    while world.is_publishing() {
        world.sleep(200..300).await;
    }
    for (group, uid) in operator.removed.take() {
        if newest_membership(world, group).is_some_and(|members| members.member(uid).is_some()) {
            violation!("group {group} counts on member {uid}, which was removed");
        }
    }
}

impl Operator {
    async fn watch_nodes(&self) {
        loop {
            for (node, ran_at) in self.world.nodes.iter().zip(&self.ran_at) {
                if !matches!(node.borrow().status(), Status::Down | Status::Paused) {
                    ran_at.set(now());
                }
            }
            relocation::note_moves(&self.world);
            tokio::time::sleep(Duration::from_millis(self.world.plan.step_ms)).await;
        }
    }

    async fn give_commands(&self) {
        let world = &self.world;
        while world.phase.get() <= Phase::Faults {
            // The long pauses leave time in which clients have to make progress.
            world.sleep(0..world.pick(&[100, 3_000, 15_000])).await;
            if world.phase.get() == Phase::Faults
                && let Err(error) = self.give_command().await
            {
                note!("the careless operator failed: {error}");
            }
        }
    }

    async fn give_command(&self) -> Attempt {
        let world = &self.world;
        let node = world.any_node();
        match world.number(0..10) {
            0 => drain(world, node).await,
            1 => revive(world, node).await,
            // Fewer replicas do not survive the loss of a disk.
            2..=4 if !world.plan.faults.contains(&Fault::DiskLoss) => self.shrink(node).await,
            8 | 9 => relocation::rebalance(world, &self.some_queues()).await,
            _ => {
                for queue in self.some_queues() {
                    add(world, world.any_node(), &queue, node).await?;
                }
                Ok(())
            }
        }
    }

    /// One quorum queue or stream, or all of them.
    fn some_queues(&self) -> Vec<String> {
        let world = &self.world;
        let Some((broker, _)) = world.nodes[world.any_node()].borrow().broker() else { return Vec::new() };
        let mut queues = broker.metadata().queues();
        queues.retain(|queue| {
            matches!(queue.kind, QueueKind::Quorum | QueueKind::Stream) && !bystanders::own(&queue.name)
        });

        world.fork_rng().shuffle(&mut queues);
        queues.iter().take(world.pick(&[1, usize::MAX])).map(|queue| queue.name.to_string()).collect()
    }

    async fn shrink(&self, node: usize) -> Attempt {
        let world = &self.world;
        for queue in self.some_queues() {
            let began = now();
            world.shrunk.borrow_mut().insert(queue.clone());
            let Some((group, uid)) = remove(world, world.any_node(), &queue, node).await? else { continue };
            self.removed.borrow_mut().push((group, uid));

            let Some(left) = newest_membership(world, group).filter(|left| left.member(uid).is_none()) else {
                continue;
            };
            let has_run = |id| node::number(id).is_some_and(|node| self.ran_at[node].get() + LAST_WORDS_MS >= began);
            if 2 * left.voters().filter(|voter| has_run(voter.node)).count() <= left.voters().count() {
                violation!("the removal of {} has taken the majority of {queue}", HOSTS[node]);
            }
        }
        Ok(())
    }
}

/// Runs a command that may move leaders to or from `node`, up to its last moment.
async fn disturbing<T>(world: &World, node: usize, command: impl Future<Output = T>) -> T {
    world.health.borrow_mut().note(Incident::LeaderMoved, node);
    let outcome = command.await;
    world.health.borrow_mut().note(Incident::LeaderMoved, node);
    outcome
}

async fn add(world: &World, asked: usize, queue: &str, node: usize) -> Attempt {
    note!("{} adds {} to {queue}", HOSTS[asked], HOSTS[node]);
    let queue = queue.to_owned();
    let command = world.operate(asked, move |broker| async move {
        let target = broker.metadata().queue_target("/", &queue).ok_or(MemberError::NotFound)?;
        broker.replicas().add_member(&target, &name(node), InitialRole::Promotable).await
    });
    disturbing(world, node, command).await
}

/// Returns the member that was removed, if the node that was asked knew of one.
async fn remove(world: &World, asked: usize, queue: &str, node: usize) -> Attempt<Option<(GroupId, MemberUid)>> {
    note!("{} removes {} from {queue}", HOSTS[asked], HOSTS[node]);
    let queue = queue.to_owned();
    let command = world.operate(asked, move |broker| async move {
        let target = broker.metadata().queue_target("/", &queue).ok_or(MemberError::NotFound)?;
        let id = NodeId::of_name(&name(node));
        let member = target.members().iter().find(|member| member.node == id).map(|member| (target.group, member.uid));
        broker.replicas().delete_member(&target, &name(node), Safety::KeepMajority).await.map(|()| member)
    });
    disturbing(world, node, command).await
}

/// Marks the node and moves its leaders. Its clients stay.
async fn drain(world: &World, node: usize) -> Attempt {
    note!("{} is drained", HOSTS[node]);
    world.health.borrow_mut().drained.insert(node);
    world.impact.borrow_mut().touch_node(node);
    let command = world.operate(node, |broker| async move {
        broker.maintenance().begin_maintenance().await?;
        broker.maintenance().hand_over().await;
        Ok::<_, WriteError>(())
    });
    disturbing(world, node, command).await
}

async fn revive(world: &World, node: usize) -> Attempt {
    note!("{} is revived", HOSTS[node]);
    world.operate(node, |broker| async move { broker.maintenance().end_maintenance().await }).await?;

    let mut health = world.health.borrow_mut();
    if health.drained.remove(&node) {
        health.disturb();
    }
    Ok(())
}
