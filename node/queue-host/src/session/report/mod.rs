//! What a session tells operators: statistics, events and traces.

mod consumers;
mod counting;
pub(super) mod events;
pub(super) mod symptoms;

use std::sync::Arc;

use self::consumers::ConsumerEvents;
use self::events::Owner;
use self::symptoms::Symptoms;
use crate::stats::Recorder;

/// The part of a session that observes the others. Nothing in it affects what becomes of a message.
#[derive(Default)]
pub(super) struct Reporting {
    /// The connection and the channel's number in it.
    channel: Option<(Arc<dyn Owner>, u16)>,
    consumers: ConsumerEvents,
    pub symptoms: Symptoms,
    /// `None` for the broker's own sessions, and while statistics are off.
    recorder: Option<Box<Recorder>>,
    /// If set, metrics count the session as one consumer (`true`) or as none, however many it has.
    counted_consumers: Option<bool>,
}

impl Reporting {
    pub fn check_invariants(&self) {
        self.consumers.check_invariants();
        self.symptoms.check_invariants();
    }
}
