//! Changing the members of quorum queues, one queue or many, and forcing snapshots.

use std::sync::Arc;

use futures_util::TryFutureExt as _;
use serde::{Serialize, Serializer};
use warren_broker::Broker;
pub use warren_broker::replicas::Safety;
use warren_broker::replicas::{IncompleteCopy, InitialRole, Placement};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::{GroupId, NodeId};

use crate::disk::readable;
use crate::peer_commands::LOCAL_CHECKPOINT;
use crate::progress::{CONCURRENT_QUEUES, concurrently};
use crate::queues::Selector;
use crate::{Actor, Code, Error, Progress, Result, peers};

/// Which of the selected queues grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    /// All of them.
    All,
    /// Those with an even number of members.
    Even,
}

impl Strategy {
    fn includes(self, queue: &QueueTarget) -> bool {
        match self {
            Strategy::All => true,
            Strategy::Even => queue.members().len().is_multiple_of(2),
        }
    }
}

/// The outcome of a bulk operation for one queue.
#[derive(Debug, Clone, Serialize)]
pub struct QueueOutcome {
    /// The queue's virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// Its number of members afterwards.
    pub size: usize,
    /// A forced shrink can succeed with a known loss. Serialised as `ok`, the loss or the error message.
    #[serde(serialize_with = "ok_or_message")]
    pub result: Result<Option<IncompleteCopy>>,
}

fn ok_or_message<S: Serializer>(result: &Result<Option<IncompleteCopy>>, serializer: S) -> Result<S::Ok, S::Error> {
    match result {
        Ok(None) => serializer.serialize_str("ok"),
        Ok(Some(IncompleteCopy { messages, original_bytes })) => {
            let size = original_bytes.map(|bytes| format!(" (the queue had {} before its move)", readable(bytes)));
            serializer.serialize_str(&format!(
                "incomplete copy: kept {messages} messages; all that were not copied yet are lost{}",
                size.unwrap_or_default()
            ))
        }
        Err(error) => serializer.serialize_str(&error.message),
    }
}

/// Adds a replica on a node.
#[warren_env::boxed]
pub async fn add(broker: &Broker, actor: &Actor, queue: &QueueTarget, node: &str, role: InitialRole) -> Result<()> {
    actor.require_administrator()?;
    Ok(broker.replicas().add_member(queue, node, role).await?)
}

/// Removes the replica on a node.
#[warren_env::boxed]
pub async fn delete(broker: &Broker, actor: &Actor, queue: &QueueTarget, node: &str, safety: Safety) -> Result<()> {
    actor.require_administrator()?;
    Ok(broker.replicas().delete_member(queue, node, safety).await?)
}

/// Transfers the queue's leadership to its replica on `node`. Also records `node` as the preferred leader, so that
/// leadership returns to it after it restarts.
#[warren_env::boxed]
pub async fn transfer_leadership(broker: &Broker, actor: &Actor, queue: &QueueTarget, node: &str) -> Result<()> {
    actor.require_administrator()?;
    broker.replicas().transfer_leadership(queue, node).await?;

    // The transfer can succeed while the metadata has no majority. The preferred leader cannot be recorded then, so
    // only warn.
    if !broker.metadata().reaches_leader() {
        tracing::warn!(queue = %queue.name, vhost = %queue.vhost, "leader moved without a metadata leader; it may return");
        return Ok(());
    }
    Ok(broker.replicas().prefer_leader(queue, NodeId::of_name(node), Placement::Chosen).await?)
}

/// An operation on many queues. A failure of one queue does not stop the others.
pub struct Bulk<'a> {
    broker: &'a Arc<Broker>,
    queues: Vec<Arc<QueueTarget>>,
    progress: &'a Progress,
}

impl<'a> Bulk<'a> {
    /// Authorises the actor and selects the queues.
    pub fn new(broker: &'a Arc<Broker>, actor: &Actor, selector: &Selector, progress: &'a Progress) -> Result<Self> {
        actor.require_administrator()?;
        Ok(Bulk { broker, queues: selector.select(broker), progress })
    }

    /// Adds a replica on a node, which must be running.
    pub async fn grow(mut self, node: &str, strategy: Strategy, role: InitialRole) -> Result<Vec<QueueOutcome>> {
        let id = self.broker.replicas().running_node(node)?.id;
        self.queues.retain(|queue| !has_member(queue, id) && strategy.includes(queue));
        let outcomes = self.run(|broker, queue| {
            let node = node.to_owned();
            async move {
                broker.replicas().check_settled(&queue).await?;
                Ok(broker.replicas().add_member(&queue, &node, role).await?)
            }
        });
        Ok(outcomes.await)
    }

    /// Adds replicas on running nodes until each queue has `count`, or as many as there are running nodes. Zones with
    /// the fewest replicas of a queue come first.
    pub async fn grow_to_count(mut self, count: usize, strategy: Strategy, role: InitialRole) -> Vec<QueueOutcome> {
        let count = count.min(peers::running(self.broker).len());
        self.queues.retain(|queue| queue.members().len() < count && strategy.includes(queue));

        let plan = self.broker.placer().plan_growth(&self.queues, count);
        self.run(|broker, queue| {
            let mut nodes = plan.get(&queue.group).cloned().unwrap_or_default();
            async move {
                // The queue may have grown by other means since the plan was made.
                nodes.truncate(count.saturating_sub(queue.members().len()));
                Ok(broker.replicas().add_members(&queue, &nodes, role).await?)
            }
        })
        .await
    }

    /// Removes the replicas on a node.
    pub async fn shrink(mut self, node: &str, safety: Safety) -> Vec<QueueOutcome> {
        self.queues.retain(|queue| has_member(queue, NodeId::of_name(node)));
        self.run(|broker, queue| {
            let node = node.to_owned();
            async move { Ok(broker.replicas().delete_member(&queue, &node, safety).await?) }
        })
        .await
    }

    /// Makes this node's replica the only member of queues without a quorum. Messages that only others had are lost.
    pub async fn force_shrink(mut self) -> Vec<QueueOutcome> {
        self.queues.retain(|queue| has_member(queue, self.broker.me()) && queue.members().len() > 1);
        self.run_lossy(|broker, queue| async move { Ok(broker.replicas().force_shrink(&queue).await?) }).await
    }

    /// Makes every replica take a snapshot.
    pub async fn force_snapshot(self) -> Vec<QueueOutcome> {
        self.run(|broker, queue| async move { snapshot(&broker, &queue).await }).await
    }

    async fn run<F>(self, change: impl Fn(Arc<Broker>, Arc<QueueTarget>) -> F) -> Vec<QueueOutcome>
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        self.run_lossy(move |broker, queue| change(broker, queue).map_ok(|()| None)).await
    }

    async fn run_lossy<F>(self, change: impl Fn(Arc<Broker>, Arc<QueueTarget>) -> F) -> Vec<QueueOutcome>
    where
        F: Future<Output = Result<Option<IncompleteCopy>>> + Send + 'static,
    {
        let Bulk { broker, queues, progress } = self;
        let results = concurrently(CONCURRENT_QUEUES, queues.iter().cloned(), progress, |queue| {
            change(Arc::clone(broker), queue)
        })
        .await;
        let outcomes = queues.iter().zip(results).map(|(queue, result)| QueueOutcome {
            vhost: queue.vhost.to_string(),
            name: queue.name.to_string(),
            size: broker.metadata().queue_target(&queue.vhost, &queue.name).map_or(0, |now| now.members().len()),
            result: result.unwrap_or_else(|| Err(Error::internal("internal error: see the node's log"))),
        });
        outcomes.collect()
    }
}

fn has_member(queue: &QueueTarget, node: NodeId) -> bool {
    queue.members().iter().any(|member| member.node == node)
}

/// Makes a queue's running replicas take a snapshot, which frees the log entries that it covers.
#[warren_env::boxed]
pub async fn reclaim_memory(broker: &Broker, actor: &Actor, queue: &QueueTarget) -> Result<()> {
    actor.require_administrator()?;
    if !queue.location().is_group() {
        return Err(Error::new(
            Code::Unavailable,
            format!("This operation is not applicable to {} queues", queue.kind.name()),
        ));
    }
    // Ignore errors, since replicas that are down have no memory to reclaim.
    let _ = snapshot(broker, queue).await;
    Ok(())
}

/// Makes this node's replica of a group take a snapshot.
pub fn snapshot_local(broker: &Broker, group: GroupId) -> Result<()> {
    broker.queues().force_snapshot(group).map_err(|error| Error::new(Code::Unavailable, error.to_string()))
}

async fn snapshot(broker: &Broker, queue: &QueueTarget) -> Result<()> {
    let nodes = queue.nodes();
    let local = nodes.contains(&broker.me()) && snapshot_local(broker, queue.group).is_ok();
    let reached = usize::from(local) + peers::ask(broker, &nodes, LOCAL_CHECKPOINT, &queue.group).await.len();
    if reached < nodes.len() {
        return Err(Error::new(Code::Unavailable, format!("{reached} of {} members were told", nodes.len())));
    }
    Ok(())
}
