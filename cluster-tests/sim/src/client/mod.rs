//! Programs that use the cluster: clients of shelves and of the metadata, each connected to one node.

mod metadata;
mod registers;
mod shelf;

use warren_proto::ids::{GroupId, NodeId};

pub use metadata::MetadataClient;
pub use registers::{Reading, RegisterClient};
pub use shelf::ShelfClient;

use crate::message::Ask;
use crate::oracle::SharedOracle;

/// What a client may use while it has its turn.
pub struct StepContext<'a> {
    /// Now.
    pub now_us: u64,
    /// The node that it is connected to.
    pub node: NodeId,
    /// The oracle.
    pub oracle: &'a SharedOracle,
    /// Whether the faults are over: finish what is open, begin nothing.
    pub finishing: bool,
    /// What it sends: to the node, for the group's leader.
    pub out: &'a mut Vec<(NodeId, GroupId, Ask)>,
}

impl StepContext<'_> {
    /// Sends a request towards a group's leader.
    pub fn send(&mut self, to: NodeId, group: GroupId, ask: Ask) {
        self.out.push((to, group, ask));
    }
}

/// What a client does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// Its next turn comes after this time.
    After(u64),
    /// It disconnects, and connects to any node later.
    Close,
}

/// A client of any kind.
pub enum Client {
    /// Puts values on a shelf and releases them.
    Shelf(Box<ShelfClient>),
    /// Writes metadata.
    Metadata(Box<MetadataClient>),
    /// Uses registers in the metadata tree that others use too.
    Registers(Box<RegisterClient>),
}

impl Client {
    /// It is connected to a node.
    pub fn connected(&mut self) {
        match self {
            Client::Shelf(c) => c.connected(),
            Client::Metadata(c) => c.connected(),
            Client::Registers(c) => c.connected(),
        }
    }

    /// Whether everything that it began is finished.
    pub fn is_idle(&self) -> bool {
        match self {
            Client::Shelf(c) => c.is_idle(),
            Client::Metadata(c) => c.is_idle(),
            Client::Registers(c) => c.is_idle(),
        }
    }

    /// What is open, for a report.
    pub fn describe(&self) -> String {
        match self {
            Client::Shelf(c) => c.describe(),
            Client::Metadata(c) => c.describe(),
            Client::Registers(c) => c.describe(),
        }
    }
}
