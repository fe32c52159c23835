//! The message counts of a queue, from which the cost of a change is computed.

use serde::{Deserialize, Serialize};
use warren_queues::{classic, quorum};

/// Counts of the messages in a queue. Nodes send these counts to each other as JSON.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// The number of ready and delayed messages. These count towards the queue's length limits.
    pub messages: u64,
    /// The size of their bodies.
    pub bytes: u64,
    /// The number of unacknowledged messages. These count towards the length limits once they are requeued.
    pub unacked: u64,
    /// The size of their bodies.
    pub unacked_bytes: u64,
    /// The number of dead letters that no target has accepted yet.
    pub dead_letters: u64,
    /// The number of waiting and unacknowledged messages that have an expiry time.
    pub expiring: u64,
    /// The highest number of failed deliveries that any one message has.
    pub most_failures: u32,
    /// The number of consumers. A queue that has one does not expire.
    #[serde(default)]
    pub consumers: u64,
    /// What retention would delete first. `None` unless the queue is a stream whose node reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_segment: Option<OldestSegment>,
}

/// The oldest segment of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OldestSegment {
    /// It is the only one, which retention never deletes.
    Open,
    /// Later segments follow it.
    Closed {
        /// The age of its newest message.
        age_ms: u64,
        /// The size of the later segments.
        later_bytes: u64,
    },
}

impl Backlog {
    /// The backlog of a quorum queue or a mirrored queue.
    pub fn of_quorum(queue: &quorum::Queue) -> Self {
        let overview = queue.overview();
        let outlook = queue.outlook();
        Backlog {
            messages: overview.ready + overview.delayed,
            bytes: overview.bytes - overview.bytes_unacked,
            unacked: overview.unacked,
            unacked_bytes: overview.bytes_unacked,
            dead_letters: overview.dead.max(queue.outbox().len()),
            expiring: outlook.expiring,
            most_failures: outlook.most_failures,
            consumers: overview.consumers,
            oldest_segment: None,
        }
    }

    /// The backlog of a classic queue. Its host counts the dead letters, since it has the outbox.
    pub fn of_classic(queue: &classic::Machine, dead_letters: u64) -> Self {
        let overview = queue.overview();
        Backlog {
            messages: overview.ready,
            bytes: overview.bytes_ready,
            unacked: overview.unacked,
            unacked_bytes: overview.bytes_unacked,
            dead_letters,
            expiring: queue.outlook().expiring,
            most_failures: 0,
            consumers: overview.consumers,
            oldest_segment: None,
        }
    }

    /// The average size of the bodies.
    pub fn average_size(&self) -> u64 {
        (self.bytes + self.unacked_bytes).div_ceil((self.messages + self.unacked).max(1))
    }

    /// The backlog once all consumers have gone, as they do when a new release is deployed.
    pub(super) fn requeued(self) -> Self {
        let messages = self.messages + self.unacked;
        Backlog { messages, bytes: self.bytes + self.unacked_bytes, unacked: 0, unacked_bytes: 0, ..self }
    }
}
