//! Timed events: message expiry, the end of delays, and consumer timeouts.

use warren_proto::ids::MachineVersion;

use super::Reply;
use super::consumer::{Consumer, Kind};
use super::effects::{DeadReason, Effect, Effects, TimerKey};
use super::messages::When;
use super::state::{Meta, Queue};
use super::version::{MV2, MV10};
use crate::consumer::ConsumerKey;
use crate::drops::Drops;
use crate::msg_ids::MsgIds;

impl Queue {
    /// When a message that is published now expires.
    pub(super) fn expiry(&self, meta: &Meta, ttl_ms: Option<u64>) -> When {
        match crate::retention::time_to_live(ttl_ms, self.config.message_ttl_ms) {
            // A TTL of 0 counts as 1 ms, so that the message can still go to a consumer that is ready now.
            Some(ttl) => When::at(meta.ts_ms.saturating_add(ttl.max(1))),
            None => When::NEVER,
        }
    }

    /// Makes delayed messages ready that are due, and dead-letters expired ones. Takes from `budget` what it
    /// moves.
    pub(super) fn pass_time(&mut self, meta: &Meta, budget: &mut usize, fx: &mut Effects) {
        while *budget > 0
            && let Some(ready) = self.ready_or_expired(meta, meta.ts_ms, budget, fx)
        {
            *budget -= usize::from(ready);
        }

        if self.messages.gates().is_some() {
            while *budget > 0 && self.messages.admit_due(meta) {
                *budget -= 1;
            }
            self.forward(meta);
        }
        self.expire(meta, budget, fx);
        if meta.version >= MV10 {
            self.sweep(meta, budget, fx);
        }
    }

    /// Dead-letters the expired messages behind the heads.
    #[inline]
    fn sweep(&mut self, meta: &Meta, budget: &mut usize, fx: &mut Effects) {
        let expired = self.messages.take_swept(meta.ts_ms, *budget);
        if expired.is_empty() {
            return;
        }

        *budget -= expired.len();
        for message in expired {
            self.count_drop(Drops::count_expiry);
            self.dead_letter(DeadReason::Expired, message, fx);
        }
        // A group whose message has left offers its next one, which may have expired too.
        self.expire(meta, budget, fx);
    }

    /// Whether a group at `version` needs a command to start expiring the messages behind its heads.
    pub fn awaits_sweep(&self, version: MachineVersion) -> bool {
        version >= MV10 && self.messages.has_unarmed_sweep()
    }

    /// Makes the first delayed message ready if it is due by `until`. An expired one is dead-lettered instead; without
    /// budget, that waits until it reaches the head. Returns whether it became ready, or `None` if none was due.
    fn ready_or_expired(&mut self, meta: &Meta, until: u64, budget: &mut usize, fx: &mut Effects) -> Option<bool> {
        let message = self.messages.take_due(until)?;
        if message.expiry.is_past(meta.ts_ms) && *budget > 0 {
            *budget -= 1;
            self.count_drop(Drops::count_expiry);
            self.dead_letter(DeadReason::Expired, message, fx);
            return Some(false);
        }
        if self.config.keeps_poison && message.is_poison() {
            // Ahead of the others, it would crash a restarted consumer before that has done any work.
            self.messages.push_last(meta, message);
        } else {
            self.messages.push_returned(message);
        }
        Some(true)
    }

    pub(super) fn expire(&mut self, meta: &Meta, budget: &mut usize, fx: &mut Effects) {
        while *budget > 0
            && let Some(message) =
                self.messages.take_expired(meta.ts_ms).or_else(|| self.messages.take_expired_blocked())
        {
            *budget -= 1;
            self.count_drop(Drops::count_expiry);
            self.dead_letter(DeadReason::Expired, message, fx);
        }
    }

    /// When a message expires or gets ready, or the delivery rate allows a delivery for which a consumer waits.
    pub(super) fn next_due(&self) -> Option<u64> {
        match (self.messages.next_due(), self.throttled_until()) {
            (Some(message_ms), Some(delivery_ms)) => Some(message_ms.min(delivery_ms)),
            (message_ms, delivery_ms) => message_ms.or(delivery_ms),
        }
    }

    /// When the next delivery is due, in ms, if a message and a consumer wait only for the delivery rate.
    #[inline]
    pub fn throttled_until(&self) -> Option<u64> {
        let at_ms = self.messages.optional()?.next_delivery_at()?;
        (self.has_demand() && !self.features().pause.is_paused() && !self.has_too_many_results()).then_some(at_ms)
    }

    /// Sets the timer of expiry, if it has to go off earlier than it is set to. One that goes off too early is set
    /// again.
    pub(super) fn arm_expiry(&mut self, fx: &mut Effects) {
        let Some(due) = self.next_due() else { return };
        if self.armed_expiry.is_none_or(|armed| due < armed) {
            self.armed_expiry = Some(due);
            fx.push(Effect::Timer { key: TimerKey::ExpireMessages, at_ms: Some(due) });
        }
    }

    /// Sets the timer of consumer timeouts, if `deadline` is earlier than it is set to.
    pub(super) fn arm_deadline(&mut self, deadline: When, fx: &mut Effects) {
        let Some(due) = deadline.get() else { return };
        if self.armed_deadline.is_none_or(|armed| due < armed) {
            self.armed_deadline = Some(due);
            fx.push(Effect::Timer { key: TimerKey::ConsumerDeadlines, at_ms: Some(due) });
        }
    }

    /// Passes the configuration's consumer timeout on to the consumers that follow it.
    pub(super) fn retime_consumers(&mut self, meta: &Meta, fx: &mut Effects) {
        let keys: Vec<ConsumerKey> = self.consumers.iter().map(|consumer| consumer.common.key).collect();
        for key in keys {
            if let Some(consumer) = self.consumers.get_mut(key) {
                consumer.follow_timeout(self.config.consumer_timeout_ms, meta.ts_ms);
            }
        }
        self.arm_deadline(When::from(self.next_deadline()), fx);
    }

    /// Applies an [`Operation::Postpone`](super::Operation::Postpone). The timer may then go off early, and is set again.
    pub(super) fn postpone(&mut self, meta: &Meta, key: ConsumerKey, by_ms: u64) -> Reply {
        let Some(consumer) = self.consumers.get_mut(key) else { return Reply::Ok };
        let latest_ms = meta.ts_ms.saturating_add(consumer.timeout_ms.unwrap_or(0));
        for message in consumer.held.values_mut() {
            let postponed = |due_ms: u64| due_ms.saturating_add(by_ms).min(latest_ms.max(due_ms));
            message.deadline = When::from(message.deadline.get().map(postponed));
        }
        Reply::Ok
    }

    /// When the first delivery times out, or the first consumer's isolation ends.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        let held = self.consumers.iter().flat_map(|c| c.held.iter()).filter_map(|(_, message)| message.deadline.get());
        held.chain(self.consumers.iter().filter_map(Consumer::isolated_until)).min()
    }

    pub(super) fn consumer_deadlines(&mut self, meta: &Meta, fx: &mut Effects) -> Reply {
        if meta.version < MV2 {
            return Reply::Unsupported;
        }

        self.armed_deadline = None;
        self.end_isolations(meta.ts_ms);
        let overdue: Vec<(ConsumerKey, MsgIds)> = self
            .consumers
            .iter()
            .map(|c| (c.common.key, overdue(c, meta.ts_ms)))
            .filter(|(_, ids)| !ids.is_empty())
            .collect();
        for (key, ids) in overdue {
            self.take_overdue(meta, key, ids, fx);
        }

        let next = self.next_deadline();
        self.arm_deadline(When::from(next), fx);
        Reply::Ok
    }

    fn take_overdue(&mut self, meta: &Meta, key: ConsumerKey, ids: MsgIds, fx: &mut Effects) {
        let rule = self.return_rule(meta, false);
        let Some(consumer) = self.consumers.get_mut(key) else { return };

        let mut dead = Vec::new();
        for run in ids.runs() {
            consumer.held.take_run(run.start, run.count, |message| dead.extend(self.messages.requeue(message, &rule)));
        }
        if consumer.attached() {
            consumer.timed_out.extend(ids.runs().iter().flat_map(|run| run.start..run.start + run.count));
        }

        let waits = self.config.single_active && consumer.attached() && consumer.held.is_empty();
        let session = consumer.common.id.session;
        let tag = consumer.common.id.tag.clone();
        let dequeue = consumer.kind == Kind::Dequeue;
        fx.push(Effect::Released { session, tag, key, ids, dequeue });

        self.dead_letter_all(DeadReason::DeliveryLimit, dead, fx);
        if waits {
            self.set_waiting(key, fx);
        }
        self.consumers.reschedule(key);
        self.remove_if_finished(meta, key, fx);
    }

    pub(super) fn retry_now(&mut self, meta: &Meta, count: Option<u64>, budget: &mut usize, fx: &mut Effects) -> Reply {
        if meta.version < MV2 {
            return Reply::Unsupported;
        }

        let mut moved = 0;
        while count.is_none_or(|count| moved < count)
            && let Some(ready) = self.ready_or_expired(meta, u64::MAX, budget, fx)
        {
            moved += u64::from(ready);
        }
        Reply::Retried { count: moved }
    }

    /// Makes the queue's own expiry count from this command.
    pub(super) fn renew(&mut self, meta: &Meta) {
        self.last_active_ms = self.last_active_ms.max(meta.ts_ms);
    }

    /// When the queue expires for lack of use, in ms. Any reachable consumer prevents that, including a cancelled one
    /// or a dequeue that still holds a message. In a mirrored queue, any attached consumer does. So do waiting results.
    pub fn expires_at(&self) -> Option<u64> {
        let expires = self.config.expires_ms?;
        let is_classic = self.classic_rules().is_some();
        let used = self.consumers.iter().any(|c| if is_classic { c.attached() } else { c.suspected.is_none() });
        (!used && self.results().is_empty()).then(|| self.last_active_ms.saturating_add(expires))
    }
}

/// What a consumer should have settled by now.
fn overdue(consumer: &Consumer, now_ms: u64) -> MsgIds {
    consumer.held.iter().filter(|(_, message)| message.deadline.is_past(now_ms)).map(|(id, _)| id).collect()
}
