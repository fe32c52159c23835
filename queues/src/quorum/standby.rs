//! Turns a standby's copy of a queue into a queue of its own cluster.

use warren_proto::ids::Reference;

use super::command::Command;
use super::effects::Effects;
use super::messages::ReturnRule;
use super::moved::MovedMessages;
use super::state::{Meta, Queue};
use crate::outbox::SettledEnvelopes;

impl Queue {
    /// Owes the `settled` envelopes again, requeues the `moved` messages, adds `shift_ms` to all deadlines, and ends
    /// all sessions. It takes the place of two commands, at `meta` and after it. A leader calls
    /// [`become_leader`](Self::become_leader) next.
    pub fn promote(&mut self, meta: &Meta, settled: SettledEnvelopes, moved: MovedMessages, shift_ms: i64) {
        // End the outbox's leases, which belong to backups of the primary cluster.
        drop(self.outbox.end_leases());
        let (letters, results) = settled.split();
        self.outbox.reinstate(letters);
        self.commits.results.reinstate(results);

        // Rebuild the state to shift its times, which are keys of ordered collections and cannot change in place.
        // Rebuilding also clears tombstones, which would hide the moved messages that are requeued below.
        let has_moved = moved.oldest_ms().is_some();
        if shift_ms != 0 || has_moved {
            self.rebuild(shift_ms);
        }

        // No client could use the queue since the primary was lost, so `x-expires` counts from now.
        self.last_active_ms = self.last_active_ms.max(meta.ts_ms);

        // Requeue without counting a failed delivery and without a retry delay, because no consumer has failed to
        // process these messages.
        let is_new = self.begin(meta);
        debug_assert!(is_new);
        let mut fx = Effects::new();
        let rule = ReturnRule { retry: None, ..self.return_rule(meta, false) };
        self.requeue_moved(moved, &rule, shift_ms);
        let has_reordered = has_moved && self.messages.block_overtaking_heads(&rule);
        let keys: Vec<_> = self.consumers.iter().map(|consumer| consumer.common.key).collect();
        for key in keys {
            self.return_all(key, &rule, &mut fx);
        }

        // Let the queue exceed its length limits as far as needed. Later messages may have filled it since the moved
        // messages left, and neither may be dropped.
        if has_moved {
            self.puts.allowance = self.needed_allowance();
        }

        let mut nodes: Vec<_> = self.sessions().map(|(session, _)| session.node).collect();
        nodes.dedup();
        let next = Meta { reference: Reference(meta.reference.0 + 1), ..*meta };
        self.apply(&next, Command::PurgeNodes { nodes }, &mut fx);

        // Rebuild again to clear the tombstones of the group heads that were blocked above. The tombstones would hide
        // those messages when they become ready again.
        if has_reordered {
            self.rebuild(0);
        }
    }

    /// Builds all collections anew, with `shift_ms` added to their times.
    fn rebuild(&mut self, shift_ms: i64) {
        match Queue::decode_shifted(&self.encode_state(), shift_ms) {
            Ok(rebuilt) => *self = rebuilt,
            Err(error) => debug_assert!(false, "a queue cannot read its own state: {error}"),
        }
    }

    /// Completes an unplanned [promotion](Self::promote) at `meta`, as the third command of its log entry. Makes the
    /// outbox's letters wait for a route whatever their dead-letter strategy, because the primary may have had a route
    /// that the standby never saw.
    pub fn await_routes(&mut self, meta: &Meta) {
        // Expire the overdue messages now, beyond the work budget of one command. The primary may already have
        // dead-lettered all of them, so they must wait for a route too.
        let meta = Meta { reference: Reference(meta.reference.0 + 2), ..*meta };
        if self.config.dead_letter.is_some() && self.begin(&meta) {
            let mut budget = usize::try_from(self.outbox_room()).unwrap_or(usize::MAX);
            let mut fx = Effects::new();
            self.pass_time(&meta, &mut budget, &mut fx);
            self.arm_expiry(&mut fx);
        }
        self.outbox.await_routes();
        self.commits.results.await_routes();
    }
}
