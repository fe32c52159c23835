//! What a cutover's link has carried, as the nodes report it to the command.

use serde::{Deserialize, Serialize};

/// The messages that one link has carried while it ran on one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tally {
    /// Changes when the node loses its counts, as in a crash. An orderly restart keeps it.
    pub epoch: u32,
    /// Messages that the link has brought from the upstream.
    pub forwarded: u64,
    /// The forwarded messages that a restart of their queue's node loses. Only a node before 0.11 has any: those that
    /// say that they are transient.
    pub transient: u64,
    /// Messages that the link has moved to the upstream.
    pub returned: u64,
    /// The id of the node's record of used links, if the link is not in that record. The record survives a crash, so
    /// the link has brought nothing between two tallies with the same id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unused_in: Option<u32>,
}
