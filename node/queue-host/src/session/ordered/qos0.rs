//! Keeps the unavailable queue of an MQTT QoS 0 subscription from holding up publishers.
//!
//! While such a queue works, its publishers wait for its confirms like for those of any other queue. When it becomes
//! unavailable, the stream *decouples* it: publishes are confirmed on its behalf, and their copies wait in the stream
//! without a confirm. Copies that do not fit are dropped and counted, as QoS 0 allows. The queue's next confirm couples
//! it again.

use std::time::Duration;

use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::MqttShare;

use super::{ClusterView, Event, Events, OrderedStream, State};

/// How long publishers wait for a queue that refuses requests. An election or the freeze of a move takes less.
const DECOUPLE_AFTER: Duration = Duration::from_secs(3);

/// Whether publishers wait for the stream's queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Coupling {
    /// Publishers always wait. This applies to all ordinary queues.
    Required,
    /// Publishers wait while the queue is available.
    Optional { refusing_since: Option<Instant> },
    /// The queue is unavailable, and publishers go on without it.
    Decoupled,
}

impl Coupling {
    pub fn of(target: &QueueTarget) -> Self {
        if has_only_qos0_subscribers(target) { Coupling::Optional { refusing_since: None } } else { Coupling::Required }
    }
}

pub(in crate::session) fn has_only_qos0_subscribers(target: &QueueTarget) -> bool {
    // The queue of a shared subscription becomes durable when a member needs more than QoS 0.
    (target.name.starts_with("mqtt-subscription-") && target.name.ends_with("qos0"))
        || (target.name.starts_with(MqttShare::QUEUE_PREFIX) && !target.record().durable)
}

impl OrderedStream {
    /// Whether publishers go on without this queue.
    #[inline]
    pub fn is_decoupled(&self) -> bool {
        self.coupling == Coupling::Decoupled && has_only_qos0_subscribers(&self.target)
    }

    /// Whether publishers go on without this queue whenever it is unavailable.
    pub fn may_decouple(&self) -> bool {
        self.coupling != Coupling::Required && has_only_qos0_subscribers(&self.target)
    }

    /// Makes publishers wait for the queue from now on. A restore or a source of dead letters needs that, because it
    /// deletes its own copy of a message upon the confirm.
    #[inline]
    pub fn require_confirms(&mut self) {
        self.coupling = Coupling::Required;
    }

    /// Decouples a queue whose only node is out of reach, or that has refused publishes for [`DECOUPLE_AFTER`].
    pub(super) fn decouple_if_unavailable(&mut self, now: Instant, cluster: &dyn ClusterView, events: &mut Events) {
        let Coupling::Optional { refusing_since } = &mut self.coupling else { return };
        if !matches!(self.state, State::Backoff { .. }) || self.buffer.publishes() == 0 {
            return;
        }

        let is_overdue = now >= *refusing_since.get_or_insert(now) + DECOUPLE_AFTER;
        if is_overdue || self.target.location().sole_node().is_some_and(|home| !cluster.is_up(home)) {
            self.decouple(events);
        }
    }

    pub(in crate::session) fn decouple(&mut self, events: &mut Events) {
        if self.may_decouple() {
            self.coupling = Coupling::Decoupled;
            events.extend(self.buffer.release_publishers().map(|number| Event::Confirmed(number..number + 1)));
        }
    }

    /// Notes that the queue is available again.
    #[inline]
    pub(super) fn couple(&mut self) {
        if self.coupling != Coupling::Required {
            self.coupling = Coupling::Optional { refusing_since: None };
        }
    }
}
