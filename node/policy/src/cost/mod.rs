//! What a change of its effective settings costs a queue. [`Cost::of_change`] decides that for arguments, policies,
//! operator policies and imports alike. All functions here are pure.

mod backlog;
#[cfg(test)]
mod property;
#[cfg(test)]
mod tests;

pub use backlog::{Backlog, OldestSegment};

use super::change::{EffectiveSettings, Limits};

/// Where the bindings take a queue's dead letters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeadLetterRoute {
    /// The queue has no dead-letter exchange, or that exchange leads to no other queue.
    Nowhere,
    /// The route depends on each message's routing keys or headers, or was not looked up.
    Uncertain,
    /// Each dead letter reaches another queue.
    Open {
        /// How many more messages fit into the target that has the most room.
        room: u64,
    },
}

/// What new limits would remove from a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// All messages would stay.
    Nothing,
    /// The number of messages by which the queue exceeds the length limit.
    Exactly(u64),
    /// The number of messages by which the queue exceeds the limit in bytes, estimated from their average size.
    About(u64),
    /// A stricter limit has room for the waiting messages, but not for the unacknowledged ones as well.
    IfRequeued,
    /// A length limit changes, and the backlog is not known.
    Unknown,
    /// A stream would delete the whole segments that are beyond its new retention.
    Segments,
    /// The queue has no consumer, and would be deleted with its messages once it is unused for long enough.
    QueueIfUnused,
}

/// What a change does that an operator has to ask for expressly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum Risk {
    #[error("may remove waiting messages")]
    Eviction,
    #[error("may drop waiting dead letters")]
    DeadLetters,
    #[error("may drop waiting messages that would have been dead-lettered")]
    LostRoute,
    #[error("sets a delivery limit that messages may have passed already")]
    DeliveryLimit,
    #[error("adds or lowers 'x-expires'")]
    Expiry,
    #[error("switches off 'x-atomic-commit'")]
    PlainCommits,
}

/// What a change of settings does to the messages that are in a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cost {
    /// What the new limits remove.
    pub loss: Loss,
    /// Where dead letters go after the change.
    pub route: DeadLetterRoute,
    /// Dead letters may be waiting, and the new settings drop some that the old ones keep.
    pub endangers_dead_letters: bool,
    /// Some messages are going to be dead-lettered, for example because they expire, and the new route may drop them
    /// although the old route might have kept them.
    pub loses_route: bool,
    /// Messages may have failed more often than a stricter delivery limit allows. They leave at their next requeue.
    pub passes_delivery_limit: bool,
    /// The counts from which this cost was computed. `None` if the queue did not answer.
    pub backlog: Option<Backlog>,
    /// The number of messages at risk from `loses_route` or `endangers_dead_letters`. It is 0 if the backlog is
    /// unknown.
    pub endangered: u64,
}

impl Cost {
    /// Computes what a change from the `old` to the `new` settings costs a queue. Each set of settings is paired with
    /// its dead-letter route. An unknown backlog is assumed to contain every kind of message.
    pub fn of_change(
        (old, old_route): (&EffectiveSettings, DeadLetterRoute),
        (new, route): (&EffectiveSettings, DeadLetterRoute),
        backlog: Option<Backlog>,
    ) -> Self {
        let ends_guarantee = (old.is_at_least_once() && !new.is_at_least_once())
            || (!old.drops_dead_letters() && new.drops_dead_letters());
        let endangers_dead_letters = ends_guarantee && backlog.is_none_or(|backlog| backlog.dead_letters > 0);

        let dying = backlog.map_or(u64::MAX, |backlog| new.limits.dying(backlog));
        let is_rerouted = ends_guarantee
            || old.dead_letter_exchange() != new.dead_letter_exchange()
            || old.dead_letter_routing_key() != new.dead_letter_routing_key();
        let had_no_route = old_route == DeadLetterRoute::Nowhere && !old.is_at_least_once();
        let is_no_worse = old.dead_letter_exchange().is_none()
            || (had_no_route && (old.drops_dead_letters() || new.keeps_dead_letters()));
        // Letters that merely wait for a route do not count as safe, because they may exceed their share of the disk.
        let are_safe = new.is_at_least_once() || matches!(route, DeadLetterRoute::Open { room } if room >= dying);
        let loses_route = is_rerouted && dying > 0 && !is_no_worse && !are_safe;

        // A first dead-letter exchange brings the default limit with it. That is the remedy for poison messages, and it
        // loses none unless the owner lets dead letters be dropped.
        let gains_default_limit = [old, new].iter().all(|settings| settings.get("delivery-limit").is_none());
        let passes_delivery_limit = is_stricter(old.limits.deliveries, new.limits.deliveries)
            && (new.drops_dead_letters() || !gains_default_limit)
            && backlog.is_none_or(|backlog| new.limits.is_passed_by_failures(backlog));

        let endangered = match backlog {
            Some(_) if loses_route => dying,
            Some(backlog) if endangers_dead_letters => backlog.dead_letters,
            Some(_) | None => 0,
        };
        let loss = loss(&old.limits, &new.limits, backlog);
        Cost { loss, route, endangers_dead_letters, loses_route, passes_delivery_limit, backlog, endangered }
    }

    /// The most that a change can cost, whatever the queue holds and wherever its dead letters go.
    pub fn at_worst(old: &EffectiveSettings, new: &EffectiveSettings) -> Self {
        Cost::of_change((old, DeadLetterRoute::Uncertain), (new, DeadLetterRoute::Uncertain), None)
    }

    /// Why the change may remove messages that the old settings would have kept or dead-lettered. `None` if it cannot.
    pub fn risk(&self) -> Option<Risk> {
        let risks = [
            (!matches!(self.loss, Loss::Nothing | Loss::QueueIfUnused), Risk::Eviction),
            (self.endangers_dead_letters, Risk::DeadLetters),
            (self.loses_route, Risk::LostRoute),
            (self.passes_delivery_limit, Risk::DeliveryLimit),
        ];
        risks.into_iter().find_map(|(applies, risk)| applies.then_some(risk))
    }

    /// How many of the queue's messages are bound for its dead-letter targets, at once or when they expire.
    pub fn coming_dead_letters(&self) -> u64 {
        let Some(backlog) = self.backlog else { return 0 };
        let leaving = self.loss.count().unwrap_or(0) + backlog.expiring;
        leaving.min(backlog.messages + backlog.unacked) + backlog.dead_letters
    }

    /// Whether the change leaves all messages as safe as they were.
    pub fn is_free(&self) -> bool {
        self.loss == Loss::Nothing && self.risk().is_none()
    }
}

impl EffectiveSettings {
    /// Whether a length limit that removes messages is new, or lower than in `old`.
    pub fn is_shorter_than(&self, old: &Self) -> bool {
        self.limits.is_shorter_than(&old.limits)
    }

    /// Whether a length limit bounds what the queue takes in.
    pub fn is_bounded(&self) -> bool {
        self.capacity != (None, None)
    }

    /// How many more messages of `size` bytes fit within the length limits. An unknown backlog leaves no room.
    pub fn room(&self, backlog: Option<Backlog>, size: u64) -> u64 {
        let Some(backlog) = backlog else { return if self.is_bounded() { 0 } else { u64::MAX } };
        let (length, bytes) = self.capacity;
        let counted = backlog.messages + if self.is_at_least_once() { backlog.dead_letters } else { 0 };
        let by_length = length.map(|limit| limit.saturating_sub(counted));
        let by_bytes = bytes.and_then(|limit| limit.saturating_sub(backlog.bytes).checked_div(size));
        by_length.into_iter().chain(by_bytes).min().unwrap_or(u64::MAX)
    }
}

fn is_stricter(old: Option<u64>, new: Option<u64>) -> bool {
    new.is_some_and(|new| old.is_none_or(|old| new < old))
}

fn loss(old: &Limits, new: &Limits, backlog: Option<Backlog>) -> Loss {
    if backlog.is_some_and(|backlog| backlog.messages + backlog.unacked == 0) {
        return Loss::Nothing;
    }

    // A restore can leave a queue above its limits. Any change of them, even a raise, then drops the excess.
    let is_enforced_anew = old.lengths() != new.lengths();
    let retains_less =
        is_stricter(old.retained_bytes, new.retained_bytes) || is_stricter(old.retained_ms, new.retained_ms);
    if let Some(excess) = backlog.filter(|_| is_enforced_anew).and_then(|backlog| new.excess(backlog)) {
        excess
    } else if backlog.is_none() && is_enforced_anew && new.lengths() != (None, None) {
        Loss::Unknown
    } else if new.is_shorter_than(old) && backlog.is_some_and(|backlog| new.excess(backlog.requeued()).is_some()) {
        Loss::IfRequeued
    } else if retains_less
        && backlog.and_then(|backlog| backlog.oldest_segment).is_none_or(|oldest| new.deletes(oldest))
    {
        Loss::Segments
    } else if is_stricter(old.expires_ms, new.expires_ms) && backlog.is_none_or(|backlog| backlog.consumers == 0) {
        Loss::QueueIfUnused
    } else {
        Loss::Nothing
    }
}

impl Loss {
    /// The number of messages that leave at once. `None` if it is not known.
    pub fn count(self) -> Option<u64> {
        match self {
            Loss::Exactly(count) | Loss::About(count) => Some(count),
            Loss::Nothing | Loss::IfRequeued | Loss::QueueIfUnused => Some(0),
            Loss::Unknown | Loss::Segments => None,
        }
    }
}

impl Limits {
    fn lengths(&self) -> (Option<u64>, Option<u64>) {
        (self.length, self.bytes)
    }

    fn is_shorter_than(&self, old: &Limits) -> bool {
        is_stricter(old.length, self.length) || is_stricter(old.bytes, self.bytes)
    }

    /// Whether this retention deletes a stream's oldest segment at once.
    fn deletes(&self, oldest: OldestSegment) -> bool {
        let OldestSegment::Closed { age_ms, later_bytes } = oldest else { return false };
        self.retained_ms.is_some_and(|limit| age_ms >= limit)
            || self.retained_bytes.is_some_and(|limit| later_bytes >= limit)
    }

    fn excess(&self, Backlog { messages, bytes, .. }: Backlog) -> Option<Loss> {
        let by_length = self.length.map_or(0, |limit| messages.saturating_sub(limit));
        match self.bytes.filter(|limit| bytes > *limit) {
            Some(limit) => {
                let fitting = u128::from(messages) * u128::from(limit) / u128::from(bytes);
                Some(Loss::About(by_length.max(messages - fitting as u64)))
            }
            None => (by_length > 0).then_some(Loss::Exactly(by_length)),
        }
    }

    fn is_passed_by_failures(&self, backlog: Backlog) -> bool {
        self.deliveries.is_some_and(|limit| u64::from(backlog.most_failures) > limit)
    }

    /// The number of waiting dead letters, plus the messages that may be dead-lettered later even if no consumer fails
    /// or rejects them. It excludes the messages that these limits remove at once.
    fn dying(&self, backlog: Backlog) -> u64 {
        let excess = |backlog| self.excess(backlog).and_then(Loss::count).unwrap_or(0);
        let if_requeued = excess(backlog.requeued()).saturating_sub(excess(backlog));

        // The backlog does not say how many messages have passed the delivery limit, so all of them may have.
        let all = backlog.messages + backlog.unacked;
        let later = if self.is_passed_by_failures(backlog) { all } else { all.min(backlog.expiring + if_requeued) };
        later + backlog.dead_letters
    }
}
