//! Enforces a quorum queue's length limits, by dropping messages or by blocking publishers.

use super::config::Overflow;
use super::effects::{DeadReason, Effect, Effects};
use super::messages::Message;
use super::state::{Meta, Queue};
use super::version::MV7;
use crate::defect::{Defect, broken};
use crate::drops::Drops;

/// The length at which blocked publishers resume: four fifths of the limit.
fn resume_threshold(limit: u64) -> u64 {
    limit / 10 * 8 + limit % 10 * 8 / 10
}

impl Queue {
    /// Messages that count for the limits, and bytes of their bodies: all that no consumer holds.
    pub(super) fn counted(&self) -> (u64, u64) {
        if self.classic_rules().is_some() {
            return (self.messages.waiting(), self.messages.waiting_bytes());
        }
        let (dead, dead_bytes) = self.listed_dead_letters();
        (self.messages.waiting() + dead, self.messages.waiting_bytes() + dead_bytes)
    }

    pub(super) fn over_limit(&self) -> bool {
        crate::retention::exceeds(self.counted(), self.config.max_length, self.config.max_length_bytes)
    }

    /// Whether publishers have to be told to stop.
    pub(super) fn rejects(&self) -> bool {
        self.blocks_publishers() && self.over_limit()
    }

    /// Whether overflow is handled by blocking publishers. A mirrored queue rejects individual publishes instead.
    pub(super) fn blocks_publishers(&self) -> bool {
        self.config.overflow == Overflow::RejectPublish
            && self.classic_rules().is_none()
            && !self.refuses_each_publish()
    }

    /// Whether the queue's options have it refuse individual publishes while it is full.
    #[inline]
    pub(super) fn refuses_each_publish(&self) -> bool {
        self.messages.optional().is_some_and(|state| {
            state.options.dead_letters_rejected
                || (state.options.schedule_ids && self.config.overflow == Overflow::RejectPublish)
        })
    }

    /// Whether the queue has fallen to the resume threshold of each of its limits.
    fn well_below_limit(&self) -> bool {
        if broken(Defect::UnblockedEarly) {
            return true;
        }
        let (messages, bytes) = self.counted();
        self.config.max_length.is_none_or(|limit| messages <= resume_threshold(limit))
            && self.config.max_length_bytes.is_none_or(|limit| bytes <= resume_threshold(limit))
    }

    /// Whether messages have to be dropped, and there is one to drop.
    pub(super) fn drops_owed(&self) -> bool {
        self.config.overflow == Overflow::DropHead
            && self.messages.waiting() > 0
            && self.puts.allowance.is_exceeded(self.counted(), self.config.max_length, self.config.max_length_bytes)
            && !self.refuses_each_publish()
    }

    /// Takes the message that makes room. Fair groups are compared in the unit of the limit that is exceeded.
    fn take_dropped(&mut self, meta: &Meta) -> Option<Message> {
        if meta.version >= MV7
            && self.puts.allowance.is_exceeded(self.counted(), None, self.config.max_length_bytes)
            && let Some(message) = self.messages.take_from_largest_group()
        {
            return Some(message);
        }
        self.messages.take_dropped(meta.version)
    }

    #[inline]
    fn shrink_allowance(&mut self) {
        if !self.puts.allowance.is_none() {
            let needed = self.needed_allowance();
            self.puts.allowance.shrink_to(needed);
        }
    }

    /// Enforces the length limits: drops the excess messages, or tells publishers to stop and later to resume. Each
    /// dropped message takes one from `budget`.
    pub(super) fn enforce_limits(&mut self, meta: &Meta, budget: &mut usize, fx: &mut Effects) {
        self.shrink_allowance();
        while *budget > 0 && self.drops_owed() {
            let Some(message) = self.take_dropped(meta) else {
                break;
            };
            *budget -= 1;
            self.count_drop(Drops::count_eviction);
            self.dead_letter(DeadReason::MaxLen, message, fx);
            self.expire(meta, budget, fx);
        }
        // The drops may have freed more bytes than were needed, and a classic queue does not keep that room.
        if self.has_exact_classic_rules(meta) {
            self.shrink_allowance();
        }

        // Publishers resume only well below the limit, so that they are not stopped again at once.
        let rejects = self.blocks_publishers();
        if rejects && self.over_limit() {
            self.sessions.block_enqueuers(|session| fx.push(Effect::QueueStatus { session, reject: true }));
        } else if self.sessions.any_blocked() && (!rejects || self.well_below_limit()) {
            self.sessions.unblock_enqueuers(|session| fx.push(Effect::QueueStatus { session, reject: false }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publishers_go_on_below_four_fifths() {
        let below: Vec<_> = [0, 1, 2, 3, 10, 11, u64::MAX].into_iter().map(resume_threshold).collect();
        assert_eq!(below, [0, 0, 1, 2, 8, 8, u64::MAX / 10 * 8 + 4]);
    }
}
