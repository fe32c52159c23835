//! What can be broken, and how exactly: everything here is drawn from the seed, before the run begins.

use serde::{Deserialize, Serialize};

use crate::host::{Ability, Cut, NodeIndex, Shape};
use crate::options::OptionsError;

/// Which nodes a fault is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Aim {
    /// Any one.
    One,
    /// As many as a cluster can lose, at least one.
    Minority,
    /// As many as it cannot lose.
    Majority,
    /// The leader of the group under test, at the moment when the fault begins.
    Leader,
    /// The leader of the metadata group, likewise.
    MetaLeader,
    /// All.
    All,
    /// These.
    Nodes(Vec<NodeIndex>),
}

impl Aim {
    /// The aim that a word names: `one`, `leader`, `1+3` (nodes counted from 1) ...
    pub fn parse(text: &str) -> Result<Self, OptionsError> {
        Ok(match text {
            "one" => Aim::One,
            "minority" => Aim::Minority,
            "majority" => Aim::Majority,
            "leader" => Aim::Leader,
            "meta-leader" => Aim::MetaLeader,
            "all" => Aim::All,
            numbers => {
                let nodes: Option<Vec<usize>> =
                    numbers.split('+').map(|text| text.parse::<usize>().ok()?.checked_sub(1)).collect();
                Aim::Nodes(nodes.ok_or_else(|| OptionsError::InvalidTarget { text: text.to_owned() })?)
            }
        })
    }

    /// How many nodes of so many; all that are named where they are named.
    pub fn count(&self, members: usize) -> usize {
        match self {
            Aim::One | Aim::Leader | Aim::MetaLeader => 1,
            Aim::Minority => (members.saturating_sub(1) / 2).max(1),
            Aim::Majority => members / 2 + 1,
            Aim::All => members,
            Aim::Nodes(nodes) => nodes.len(),
        }
    }
}

/// Which nodes a fault is for, and in which order they are chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// Which.
    pub aim: Aim,
    /// The first of these that are members of the cluster and at hand.
    pub order: Vec<NodeIndex>,
    /// Whether the fault is left out where another one has those nodes, or nobody leads. Otherwise it is for whichever
    /// nodes are at hand, as many of them as there are.
    pub exact: bool,
}

/// Who no longer hears whom.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Form {
    /// Two components, the smaller first.
    Halves,
    /// The first node alone.
    Alone,
    /// Every node hears a majority, no two the same one.
    Ring,
    /// Two halves, and the first node hears and is heard by both.
    Bridge,
    /// The first nodes, so many, do not hear the others, who hear them.
    Deaf(usize),
    /// The first nodes, so many, are not heard by the others, whom they hear.
    Mute(usize),
}

/// A partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// Who no longer hears whom.
    pub form: Form,
    /// The nodes in the order that the form speaks of.
    pub order: Vec<NodeIndex>,
    /// Whose leader is moved to the front when it begins; no one's for other aims.
    pub front: Option<Aim>,
    /// What becomes of the packets.
    pub how: Cut,
}

/// A short cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blip {
    /// How long nothing arrives, in ms.
    pub cut_ms: u64,
    /// Pause after it, in ms.
    pub pause_ms: u64,
}

/// What a wall clock shows from some moment on.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct ClockStep {
    /// So many ms more than the host's clock.
    pub ahead_ms: i64,
    /// How fast it goes, 1 as the host's.
    pub rate: f64,
    /// How long, in ms, until the next step; the last one lasts until the fault ends.
    pub lasts_ms: u64,
}

/// A change of who is a member of what.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    /// A spare node joins the cluster and gets copies of the queues.
    Join,
    /// A node is forgotten, and started again with its data.
    Forget,
    /// The queue under test gets a copy on a node without one.
    Add,
    /// The queue under test loses a copy.
    Remove,
    /// A spare node joins, and a rebalance moves replicas to it.
    Expand,
    /// A running node is emptied and removed.
    Decommission,
}

/// A fault, as it is planned.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "kebab-case")]
pub enum Fault {
    /// Nodes do not hear each other.
    Partition(Partition),
    /// The same, for moments.
    Blips {
        /// Who does not hear whom.
        partition: Partition,
        /// When.
        blips: Vec<Blip>,
    },
    /// Rules of a partition that are taken away at once: for the harness's own test.
    Flushed(Partition),
    /// Nodes do not hear clients.
    Clients {
        /// Which.
        target: Target,
    },
    /// Packets to and from nodes suffer.
    Packets {
        /// Of which nodes.
        target: Target,
        /// What they suffer.
        shape: Shape,
    },
    /// What nodes send is slow.
    Bandwidth {
        /// Which nodes.
        target: Target,
        /// Bits a second.
        bits: u64,
    },
    /// Processes are killed, and started again at the end.
    Kill {
        /// Whose.
        target: Target,
    },
    /// All processes are killed and started again. One node hears nothing of what comes next, until the leader is cut
    /// off in its place.
    Outdated {
        /// The nodes.
        order: Vec<NodeIndex>,
    },
    /// Processes stand still.
    Pause {
        /// Whose.
        target: Target,
    },
    /// The power of nodes goes, and comes back at the end.
    PowerLoss {
        /// Of which nodes.
        target: Target,
    },
    /// The first node loses its power and comes back at once, while those outside a majority that it belongs to stand
    /// still.
    PowerLossThenPause {
        /// The nodes, those of the majority first.
        order: Vec<NodeIndex>,
    },
    /// All nodes lose their power while their syncs are slow, and the leader comes back last.
    PowerLossLeaderLast {
        /// The nodes.
        order: Vec<NodeIndex>,
        /// By how many ms syncs are slow.
        by_ms: u64,
    },
    /// Wall clocks are wrong.
    Clock {
        /// Whose.
        target: Target,
        /// How.
        steps: Vec<ClockStep>,
    },
    /// Disks have no room.
    DiskFull {
        /// Whose.
        target: Target,
    },
    /// Disks stand still.
    DiskStall {
        /// Whose.
        target: Target,
    },
    /// Syncs are slow.
    DiskSlow {
        /// Whose.
        target: Target,
        /// By how many ms.
        by_ms: u64,
    },
    /// One sync fails.
    DiskFailure {
        /// Whose.
        target: Target,
    },
    /// Members of the cluster or of the queue under test change.
    Member {
        /// The first of these that is possible when it begins.
        #[serde(rename = "wishes")] // As in stored plans.
        candidates: Vec<Change>,
        /// The nodes in order of preference.
        order: Vec<NodeIndex>,
    },
    /// Nodes lose all their data and come back.
    Wipe {
        /// Which.
        target: Target,
    },
    /// The group under test gets another leader.
    Transfer {
        /// The nodes in order of preference.
        order: Vec<NodeIndex>,
    },
    /// A node is taken out of service, and taken back at the end.
    Drain {
        /// Which.
        target: Target,
    },
    /// Nodes are restarted in order, one at a time.
    Rolling {
        /// In which order.
        order: Vec<NodeIndex>,
    },
    /// Nodes get the new program one at a time, and feature flags are enabled.
    Upgrade {
        /// In which order.
        order: Vec<NodeIndex>,
    },
    /// All feature flags are enabled by way of a node.
    Flags {
        /// The nodes in order of preference.
        order: Vec<NodeIndex>,
    },
}

impl Fault {
    /// What the host must be able to do for it.
    pub fn needs(&self) -> Vec<Ability> {
        match self {
            Fault::Partition(partition) | Fault::Blips { partition, .. } | Fault::Flushed(partition) => {
                match partition.how {
                    Cut::Drop => vec![Ability::Cut],
                    Cut::Reject => vec![Ability::Cut, Ability::Reject],
                }
            }
            Fault::PowerLossLeaderLast { .. } => vec![Ability::PowerLoss, Ability::SlowSync],
            Fault::Outdated { .. } => vec![Ability::Cut],
            Fault::Clients { .. } => vec![Ability::CutClients],
            Fault::Packets { .. } => vec![Ability::Delay, Ability::Loss, Ability::Disorder],
            Fault::Bandwidth { .. } => vec![Ability::Bandwidth],
            Fault::PowerLoss { .. } | Fault::PowerLossThenPause { .. } => vec![Ability::PowerLoss],
            Fault::DiskFull { .. } => vec![Ability::Fill],
            Fault::DiskStall { .. } => vec![Ability::Freeze],
            Fault::DiskSlow { .. } => vec![Ability::SlowSync],
            Fault::DiskFailure { .. } => vec![Ability::FailSync],
            Fault::Kill { .. }
            | Fault::Pause { .. }
            | Fault::Clock { .. }
            | Fault::Member { .. }
            | Fault::Wipe { .. }
            | Fault::Transfer { .. }
            | Fault::Drain { .. }
            | Fault::Rolling { .. }
            | Fault::Upgrade { .. }
            | Fault::Flags { .. } => Vec::new(),
        }
    }
}
