//! Rebalancing replicas and decommissioning nodes. These calls return at once, and the cluster does the work.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use warren_broker::Broker;
use warren_broker::relocation::{PlannedMove, Proposal, RelocationError};
use warren_metastore::records::{MoveStage, Relocation, RelocationState};
use warren_proto::ids::NodeId;

use crate::disk::readable;
use crate::forget::describe;
use crate::queues::Selector;
use crate::{Actor, Code, Error, Result, peers};

/// The command of the admin protocol behind `rebalance --replicas`. It is a separate command, because an older node
/// would ignore an unknown option.
pub const REBALANCE: &str = "rebalance_replicas";
/// The command that lists the moves of a rebalance or, given a `member`, of a decommission.
pub const PLAN: &str = "plan_relocation";
/// The command that returns the [`Status`].
pub const STATUS: &str = "relocation_status";
/// Most deleted queues that the warnings name, which keeps a reply below the transport's limit.
const MAX_NAMED: usize = 5_000;

/// What an operator asks for.
#[derive(Debug, Clone)]
pub enum Wish {
    /// Spread the replicas of these queues evenly, and then their leaders.
    Rebalance(Selector),
    /// Empty some nodes, and remove them from the cluster.
    Decommission {
        /// Their names.
        nodes: Vec<String>,
        /// Queues may end with fewer replicas, or in fewer zones.
        allows_fewer: bool,
        /// If one of the nodes is down, the queues that only it has are deleted.
        accepts_loss: bool,
    },
}

impl Wish {
    fn into_record(self) -> Result<Relocation> {
        let mut record = Relocation::default();
        match self {
            Wish::Rebalance(selector) => {
                record.vhost_pattern = selector.vhosts;
                record.queue_pattern = selector.names;
                record.queue_type = selector.kind.map(|kind| kind.name().to_owned());
            }
            Wish::Decommission { nodes, allows_fewer, accepts_loss } => {
                // Sort the names, so that a repeated request is recognised whatever their order.
                let mut names = BTreeSet::from_iter(nodes).into_iter();
                let missing = || Error::new(Code::Invalid, "name at least one node to decommission");
                record.node = Some(names.next().ok_or_else(missing)?);
                record.further_nodes = names.collect();
                record.allows_fewer = allows_fewer;
                record.accepts_loss = accepts_loss;
            }
        }
        Ok(record)
    }
}

/// Where the latest relocation stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// The cluster has not had one.
    #[default]
    None,
    /// Replicas or leaders are being moved.
    Moving,
    /// The leaving node is empty, and closes its clients.
    Draining,
    /// It is being removed from the cluster.
    Removing,
    /// All that was asked for has happened.
    Done,
    /// An operator has ended it.
    Cancelled,
}

/// The latest rebalance of replicas or decommission.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Status {
    /// Identifies the relocation. It is text, since JavaScript would round the number.
    pub id: String,
    /// Where it stands.
    pub state: State,
    /// The first of `nodes`.
    pub node: Option<String>,
    /// The nodes to decommission. A rebalance has none.
    pub nodes: Vec<String>,
    /// Moves in all.
    pub total: u64,
    /// The number of finished moves.
    pub done: u64,
    /// The live bytes of the unfinished moves.
    pub bytes_left: u64,
    /// What the relocation is waiting for.
    pub waiting: Option<String>,
    /// What the relocation deletes or leaves out. Only the reply to [`start`] has warnings.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl Status {
    fn of(record: Relocation) -> Self {
        Status {
            id: format!("{:016x}", record.id),
            state: match record.state() {
                RelocationState::Draining => State::Draining,
                RelocationState::Removing => State::Removing,
                RelocationState::Done => State::Done,
                RelocationState::Cancelled => State::Cancelled,
                _ => State::Moving,
            },
            nodes: record.nodes().map(str::to_owned).collect(),
            node: record.node,
            total: record.moves,
            done: record.moves.saturating_sub(record.moves_left),
            bytes_left: record.bytes_left,
            waiting: record.waiting,
            warnings: Vec::new(),
        }
    }

    /// The progress, for people.
    pub fn describe(&self) -> String {
        let Status { total, done, .. } = self;
        let (names, noun) = match self.nodes.len() {
            0 | 1 => (self.node.clone(), "node"),
            _ => (Some(self.nodes.join(", ")), "nodes"),
        };
        let what = names.map_or_else(|| "Rebalance".to_owned(), |names| format!("Decommission of {names}"));

        let progress = match self.state {
            State::None => return "No replicas have been moved".to_owned(),
            State::Moving => format!("{done} of {total} moves done, {} left", readable(self.bytes_left)),
            State::Draining => format!("draining the {noun}"),
            State::Removing => format!("removing the {noun}"),
            State::Done => format!("done after {total} moves"),
            // Show no count, since it would miss the moves that were too far along to be cancelled.
            State::Cancelled => "cancelled; the replicas that were copied already stay on their new nodes".to_owned(),
        };
        let waiting = self.waiting.as_ref().map(|reason| format!("; waiting: {reason}"));
        format!("{what}: {progress}{}", waiting.unwrap_or_default())
    }
}

/// A move of one replica.
#[derive(Debug, Clone, Serialize)]
pub struct MoveInfo {
    /// The queue's virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// `classic`, `quorum` or `stream`.
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// The node that loses the replica.
    pub from: String,
    /// The node that gets it. `None` if the queue shrinks.
    pub to: Option<String>,
    /// The live bytes to copy.
    pub bytes: u64,
    /// `planned`, `copying`, `finishing` or `undoing`.
    pub stage: &'static str,
}

impl MoveInfo {
    fn of(broker: &Broker, PlannedMove { queue, change }: &PlannedMove) -> Self {
        MoveInfo {
            vhost: queue.vhost.to_string(),
            name: queue.name.to_string(),
            kind: queue.kind.name(),
            from: peers::name(broker, NodeId(change.from)),
            to: change.to.map(|to| peers::name(broker, NodeId(to))),
            bytes: change.bytes,
            stage: match queue.replica_move().filter(|begun| begun == change).map(|begun| begun.stage()) {
                None => "planned",
                Some(MoveStage::Copying) => "copying",
                Some(MoveStage::Undoing) => "undoing",
                Some(_) => "finishing",
            },
        }
    }
}

/// The outcome of a dry run.
#[derive(Debug, Clone, Serialize)]
pub struct Plan {
    /// By virtual host and queue.
    pub moves: Vec<MoveInfo>,
    /// What would be deleted or left out.
    pub warnings: Vec<String>,
}

/// What [`start`] would do. Fails as that would.
#[warren_env::boxed]
pub async fn plan(broker: &Broker, actor: &Actor, wish: Wish) -> Result<Plan> {
    actor.require_administrator()?;
    let proposal = broker.relocations().plan_relocation(&wish.into_record()?).await?;
    let mut moves: Vec<MoveInfo> = proposal.moves.iter().map(|planned| MoveInfo::of(broker, planned)).collect();
    moves.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
    Ok(Plan { moves, warnings: warnings(broker, &proposal) })
}

/// Starts a relocation, or joins the same one if it is running.
#[warren_env::boxed]
pub async fn start(broker: &Broker, actor: &Actor, wish: Wish) -> Result<Status> {
    actor.require_administrator()?;
    let (record, proposal) = broker.relocations().start_relocation(&wish.into_record()?).await?;
    tracing::info!(%actor, nodes = ?record.nodes().collect::<Vec<_>>(), moves = record.moves, "relocation requested");
    Ok(Status { warnings: warnings(broker, &proposal), ..Status::of(record) })
}

/// Ends the relocation that is running, and returns whether there was one.
#[warren_env::boxed]
pub async fn cancel(broker: &Broker, actor: &Actor) -> Result<bool> {
    actor.require_administrator()?;
    Ok(broker.relocations().cancel_relocation().await?)
}

/// The latest relocation, as far as this node knows.
pub fn status(broker: &Broker) -> Status {
    broker.relocations().relocation().map(|stored| Status::of(stored.record)).unwrap_or_default()
}

/// The moves that have begun.
pub fn under_way(broker: &Broker) -> Vec<MoveInfo> {
    broker.relocations().moves_under_way().iter().map(|begun| MoveInfo::of(broker, begun)).collect()
}

fn warnings(broker: &Broker, proposal: &Proposal) -> Vec<String> {
    let mut warnings = Vec::new();
    for queue in &proposal.deleted {
        let sort = match (queue.exclusive_owner, queue.durable) {
            (Some(_), _) => "exclusive",
            (None, true) => "durable",
            (None, false) => "transient",
        };
        warnings.push(format!("{sort} {} is deleted with the node", describe(queue)));
    }
    // Sorting puts the warnings on durable queues first, so that they are kept if the list is truncated below.
    warnings.sort();
    if warnings.len() > MAX_NAMED {
        let more = warnings.split_off(MAX_NAMED).len();
        warnings.push(format!("the same goes for {more} more queues"));
    }

    for (nodes, what) in [
        (&proposal.absent, "is down or drained, and takes no part"),
        (&proposal.full, "has too little room on its disk for its share"),
    ] {
        warnings.extend(peers::names(broker, nodes).iter().map(|name| format!("node {name} {what}")));
    }
    if proposal.leaves_metadata_weak {
        warnings.push("afterwards the loss of one zone would stop the metadata store".to_owned());
    }
    warnings
}

impl From<RelocationError> for Error {
    fn from(error: RelocationError) -> Self {
        match error {
            RelocationError::Removal(error) => error.into(),
            RelocationError::Metadata(error) => error.into(),
            refusal => Error::new(Code::Unavailable, refusal.to_string()),
        }
    }
}
