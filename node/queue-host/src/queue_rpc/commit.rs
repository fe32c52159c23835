//! The request by which a session commits a transaction atomically.

use bytes::Bytes;
use warren_proto::ids::{GroupId, Reference};
use warren_queues::MsgIds;

use super::protocol::Settlement;

/// Settlements and results that take effect together. [`warren_queues::quorum::Commit`] lists the replies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitRequest {
    /// Counts the session's commits from 1, so that the queue recognises a resend.
    pub number: u64,
    /// The publishes that have a queue to go to, in the client's order.
    pub results: Vec<CommitResult>,
    /// The settlements, in the client's order.
    pub settlements: Vec<SettledDeliveries>,
}

/// A routed message. Its priority and time to live are read from its head when it is passed on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitResult {
    /// The queues that get the message, each once.
    pub targets: Vec<GroupId>,
    /// Exchange, routing keys and properties, encoded.
    pub head: Bytes,
    /// The payload.
    pub body: Bytes,
}

/// Deliveries of one consumer that have the same outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettledDeliveries {
    /// The consumer's key.
    pub key: Reference,
    /// What the client did with the deliveries.
    pub settlement: Settlement,
    /// At most [`MsgIds::MAX_RUNS`] runs.
    pub ids: MsgIds,
}

impl CommitRequest {
    /// The bytes of the results with their targets.
    pub(crate) fn bytes(&self) -> usize {
        self.results.iter().map(|result| size_of_val(&result.targets[..]) + result.head.len() + result.body.len()).sum()
    }

    /// Adds a delivery, to the last settlement if that has the same consumer and outcome.
    pub(crate) fn settle(&mut self, key: Reference, settlement: Settlement, msg_id: u64) {
        match self.settlements.last_mut() {
            Some(last)
                if (last.key, last.settlement) == (key, settlement) && last.ids.runs().len() < MsgIds::MAX_RUNS =>
            {
                last.ids.push(msg_id)
            }
            _ => self.settlements.push(SettledDeliveries { key, settlement, ids: msg_id.into() }),
        }
    }
}
