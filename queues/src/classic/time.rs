//! Timed events: message expiry, queue expiry and consumer timeouts.

use super::consumer::Kind;
use super::entry::Entry;
use super::event::{Event, Events};
use super::state::Machine;
use crate::consumer::ConsumerKey;
use crate::msg_ids::MsgIds;
use crate::quorum::DeadReason;

/// Expired messages that are unpacked at once, which bounds the memory of a sweep.
const SWEEP_BATCH: usize = 16_384;

impl Machine {
    /// The queue is in use: its expiry counts from now.
    pub fn renew(&mut self, now_ms: u64) {
        self.last_active_ms = now_ms;
    }

    /// When the queue is to be deleted for want of use: never while it has a consumer.
    pub fn expires_at(&self) -> Option<u64> {
        let expires_ms = self.config.expires_ms.filter(|_| self.attached == 0)?;
        Some(self.last_active_ms.saturating_add(expires_ms).saturating_add(1))
    }

    /// When something is due next. It may be too early, never too late.
    pub fn next_timer(&self) -> Option<u64> {
        let due = self.messages.next_expiry().min(self.next_deadline_ms).min(self.expires_at().unwrap_or(u64::MAX));
        let sweep = self.departures.deduplicator.as_ref().and_then(|keys| keys.next_sweep());
        (due != u64::MAX).then_some(due).into_iter().chain(sweep).min()
    }

    /// Dead-letters the expired messages: those at the heads, and then those behind them.
    pub(super) fn expire(&mut self, now_ms: u64, fx: &mut Events) {
        loop {
            self.expire_if(|entry| entry.expires_at_ms <= now_ms, fx);
            let expired = self.messages.take_swept(now_ms, SWEEP_BATCH);
            if expired.is_empty() {
                return;
            }
            for entry in expired {
                self.drops.count_expiry();
                self.departures.dead_letter(&self.config, DeadReason::Expired, entry, fx);
            }
        }
    }

    pub(super) fn expire_if(&mut self, expired: impl Fn(&Entry) -> bool, fx: &mut Events) {
        while let Some(entry) = self.messages.pop_if(&expired) {
            self.drops.count_expiry();
            self.departures.dead_letter(&self.config, DeadReason::Expired, entry, fx);
        }
    }

    /// Gives a consumer `by_ms` more for each message that it holds, but no more than a whole timeout from now.
    pub fn postpone(&mut self, now_ms: u64, key: ConsumerKey, by_ms: u64) {
        for held in self.consumers.get_mut(key).into_iter().flat_map(|consumer| consumer.held.values_mut()) {
            held.since_ms = held.since_ms.saturating_add(by_ms).min(now_ms.max(held.since_ms));
        }
    }

    /// Requeues the messages that were held too long, and cancels their consumers.
    pub(super) fn time_out_consumers(&mut self, now_ms: u64, fx: &mut Events) {
        self.next_deadline_ms = u64::MAX;
        let mut overdue = Vec::new();
        for consumer in self.consumers.iter() {
            let mut ids = MsgIds::new();
            for (msg_id, held) in consumer.held.iter() {
                let deadline = consumer.timeout.deadline(&self.config, held.since_ms);
                if deadline > now_ms {
                    self.next_deadline_ms = self.next_deadline_ms.min(deadline);
                    break;
                }
                ids.push(msg_id);
            }
            if !ids.is_empty() {
                overdue.push((consumer.common.id.clone(), consumer.common.key, ids, consumer.kind == Kind::Dequeue));
            }
        }

        for (consumer, key, ids, dequeue) in overdue {
            self.cancel(now_ms, &key.into(), fx);
            self.requeue(&key.into(), &ids, false, fx);
            fx.push(Event::TimedOut { consumer, key, ids, dequeue });
        }
    }
}
