//! What a workload says about its messages, so that the ledger knows which guarantees apply.

use warren_queue_features::Messages;

use super::Loss;
use crate::clients::Queue;
use crate::health::Needs;

/// How messages come into a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arrival {
    Published,
    /// As dead letters of a queue for which the workload has written `at-most-once`.
    AtMostOnce,
    /// As any other dead letters, or from an exchange's holding queue.
    Retried,
    /// By a shovel that consumes through this node, or else inside its own.
    Shovelled(Option<usize>),
    /// By jobs that an operator interrupts, and that also take messages back to earlier stages.
    Moved,
}

/// What only one consumer may hold at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    Message,
    Group,
    Queue,
    /// A message, and all consumers together hold at most so many of a group.
    Share(usize),
}

/// One queue on the messages' way.
#[derive(Debug, Clone)]
pub struct Stage {
    pub queue: String,
    pub arrival: Arrival,
    pub ownership: Ownership,
    pub deduplicates: bool,
    pub has_groups: bool,
    /// The TTL of a queue without consumers.
    pub longest_stay_ms: Option<u64>,
}

impl Stage {
    /// A queue that the broker declares by itself.
    pub fn internal(queue: String) -> Self {
        Stage {
            queue,
            arrival: Arrival::Published,
            ownership: Ownership::Message,
            deduplicates: false,
            has_groups: false,
            longest_stay_ms: None,
        }
    }

    pub fn new(queue: &Queue, arrival: Arrival) -> Self {
        let deduplicates = queue.has("x-message-deduplication");
        let has_groups = queue.has("x-message-groups");
        let ownership = if queue.has("x-single-active-consumer") {
            Ownership::Queue
        } else if has_groups {
            Ownership::Group
        } else {
            Ownership::Message
        };
        Stage { arrival, ownership, deduplicates, has_groups, ..Stage::internal(queue.name.clone()) }
    }
}

#[derive(Debug, Clone)]
pub struct Promises {
    pub stages: Vec<Stage>,
    /// What the workload itself does that may remove messages. Losses by faults follow from the stages.
    pub removals: Vec<Loss>,
    /// The properties that the first queue acts on.
    pub messages: Messages,
    /// Each message is published once, so that its number is its place in its channel's order.
    pub keeps_order: bool,
    /// A message that was refused is in no queue.
    pub refusal_is_final: bool,
    /// What its clients need in order to make progress. `None`: only the end of the run is judged.
    pub needs: Option<Needs>,
}

impl Promises {
    pub fn new(stages: Vec<Stage>) -> Self {
        Promises {
            stages,
            removals: Vec::new(),
            messages: Messages::default(),
            keeps_order: true,
            refusal_is_final: false,
            needs: None,
        }
    }

    /// The properties to publish with. Keys and groups travel with a message, so they matter to later queues too.
    pub fn published(&self) -> Messages {
        Messages {
            keys: self.messages.keys || self.stages.iter().any(|stage| stage.deduplicates),
            groups: self.stages.iter().any(|stage| stage.has_groups),
            ..self.messages
        }
    }

    /// Whether jobs take messages back to earlier stages.
    pub fn can_go_back(&self) -> bool {
        self.stages.iter().any(|stage| stage.arrival == Arrival::Moved)
    }

    pub fn of_queue(queue: &Queue) -> Self {
        Promises::new(vec![Stage::new(queue, Arrival::Published)])
    }
}
