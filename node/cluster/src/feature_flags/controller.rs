//! Enabling flags on all nodes.
//!
//! One controller in the cluster works at a time, by holding a lease on every running node. It first marks a flag as
//! *changing* on every node that has it disabled, and runs its callbacks there concurrently. It then enables the flag
//! on one node, which is the commit point. If the controller dies, the next one completes the change if any node has
//! the flag enabled, and rolls it back otherwise.

mod enabling;
mod error;
mod lease;
mod plan;
mod selection;
mod synchronization;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::sync::Mutex;

use super::inventory::{Inventory, is_hard_of_plugin, merged};
use super::member::{Ask, AskError, AskReply, Behind, Member};
use super::registry::Properties;

pub use error::EnableError;
use lease::LeaseGuard;
pub use plan::Planned;
use selection::stable;
pub use selection::{Skipped, skipped};

/// How long a node may take to reply to a request that needs no waiting.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// In effect unlimited, since a callback may migrate data. The call still fails as soon as its node goes down.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(7 * 86_400);

/// The other nodes, as a controller reaches them.
pub trait Nodes: Send + Sync {
    /// All nodes of the cluster, this one included, by name.
    fn members(&self) -> Vec<String>;
    /// Whether a node runs.
    fn is_running(&self, node: &str) -> bool;
    /// Asks a node, which may be this one.
    fn ask(&self, node: &str, ask: Ask, time: Duration) -> BoxFuture<'static, Result<AskReply, AskError>>;
}

/// The current step of a change that this node controls.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    /// The flag.
    pub flag: String,
    /// The step.
    pub step: &'static str,
    /// The nodes that the step concerns.
    pub nodes: Vec<String>,
}

/// One node's controller.
pub struct Controller {
    member: Arc<Member>,
    nodes: Arc<dyn Nodes>,
    start: u64,
    /// The term of this node's latest lease. It is locked while a task holds or awaits the lease.
    term: Mutex<u64>,
    progress: parking_lot::Mutex<Option<Progress>>,
}

impl Controller {
    /// `start` identifies this process among the node's restarts.
    pub fn new(member: Arc<Member>, nodes: Arc<dyn Nodes>, start: u64) -> Self {
        Controller { member, nodes, start, term: Mutex::new(0), progress: parking_lot::Mutex::default() }
    }

    /// What is under way on this node.
    pub fn progress(&self) -> Option<Progress> {
        self.progress.lock().clone()
    }

    /// Waits until no task of this node runs.
    pub async fn idle(&self) {
        drop(self.term.lock().await);
    }

    fn running(&self) -> Vec<String> {
        let mut nodes = self.nodes.members();
        nodes.sort();
        nodes.dedup();
        nodes.retain(|node| self.nodes.is_running(node));
        nodes
    }

    async fn all_running(&self, names: &[String]) -> Result<(), EnableError> {
        let mut nodes = self.nodes.members();
        nodes.sort();
        nodes.retain(|node| !self.nodes.is_running(node));
        if nodes.is_empty() {
            return Ok(());
        }
        Err(self.missing(nodes, names).await)
    }

    /// The error for nodes that are down. It also names queues that would block the flags, so that the operator can
    /// mend both at once.
    async fn missing(&self, nodes: Vec<String>, names: &[String]) -> EnableError {
        let own = self.member.inventory();
        let needed = names.iter().filter_map(|name| own.flags.get(name)?.machine_version).max();
        let behind = match needed {
            Some(version) => self.behind(&self.running(), version).await.unwrap_or_default(),
            None => Behind::default(),
        };
        EnableError::MissingNodes { nodes, behind }
    }

    async fn inventories(&self, guard: &LeaseGuard<'_>) -> Result<Vec<Inventory>, EnableError> {
        self.inventories_of(&guard.nodes).await
    }

    async fn inventories_of(&self, nodes: &[String]) -> Result<Vec<Inventory>, EnableError> {
        let asked = nodes.iter().map(|node| self.nodes.ask(node, Ask::Inventory, REPLY_TIMEOUT));
        let mut inventories = Vec::new();
        for (node, reply) in nodes.iter().zip(join_all(asked).await) {
            match reply {
                Ok(AskReply::Inventory(inventory)) => inventories.push(*inventory),
                Ok(_) => {
                    let why = AskError::Failed("unexpected reply".to_owned());
                    return Err(EnableError::NoReply { node: node.clone(), why });
                }
                Err(why) => return Err(EnableError::NoReply { node: node.clone(), why }),
            }
        }
        Ok(inventories)
    }

    /// Sends a step to all the given nodes at once, and returns the first failure.
    async fn step(
        &self,
        name: &str,
        step: &'static str,
        nodes: &[String],
        time: Duration,
        ask: impl Fn() -> Ask,
    ) -> Result<(), EnableError> {
        *self.progress.lock() = Some(Progress { flag: name.to_owned(), step, nodes: nodes.to_vec() });
        let replies = join_all(nodes.iter().map(|node| self.nodes.ask(node, ask(), time))).await;
        for (node, reply) in nodes.iter().zip(replies) {
            if let Err(why) = reply {
                return Err(EnableError::Node { name: name.to_owned(), step, node: node.clone(), why });
            }
        }
        Ok(())
    }

    fn finish(&self, guard: &LeaseGuard<'_>, name: &str, enabled: bool) -> Ask {
        Ask::Finish(guard.lease.clone(), name.to_owned(), enabled)
    }

    async fn behind(&self, nodes: &[String], version: u16) -> Result<Behind, EnableError> {
        let asked = nodes.iter().map(|node| self.nodes.ask(node, Ask::Behind(version), REPLY_TIMEOUT));
        let mut behind = Behind::default();
        for (node, reply) in nodes.iter().zip(join_all(asked).await) {
            match reply {
                Ok(AskReply::Behind(more)) => behind.merge(more),
                Ok(_) => {}
                Err(why) => return Err(EnableError::NoReply { node: node.clone(), why }),
            }
        }
        Ok(behind)
    }
}

fn names(inventories: &[Inventory]) -> BTreeSet<String> {
    inventories.iter().flat_map(|inventory| inventory.flags.keys().cloned()).collect()
}

/// The nodes that do not know a flag and have its provider.
pub(super) fn lacking(name: &str, inventories: &[Inventory]) -> Vec<String> {
    let provider = merged(name, inventories).map(|flag| flag.provided_by);
    let lacks = |i: &&Inventory| {
        !i.flags.contains_key(name) && provider.as_ref().is_none_or(|provider| i.providers.contains(provider))
    };
    inventories.iter().filter(lacks).map(|i| i.node.clone()).collect()
}

/// Whether a flag is enabled without callbacks or dependencies. That holds for a hard-required flag of a plugin, and
/// for one of the core if the nodes that lack it are new and so have no data to migrate.
fn is_only_marked(flag: &Properties, inventories: &[Inventory]) -> bool {
    let all_virgin = inventories.iter().filter(|i| i.has_off(&flag.name)).all(|i| i.virgin);
    flag.is_hard() && flag.is_core() && !flag.is_deprecated() && all_virgin || is_hard_of_plugin(flag)
}
