//! Turns a standby's copy of a queue into a queue of its own cluster.

use warren_proto::ids::Reference;

use super::command::Command;
use super::effects::Effects;
use super::messages::ReturnRule;
use super::moved::MovedMessages;
use super::outbox::MAX_UNCOUNTED_BYTES;
use super::state::{Meta, Queue};
use crate::outbox::{Outbox, SettledEnvelopes};

impl Queue {
    /// Owes the `settled` envelopes again, requeues the `moved` messages, adds `shift_ms` to all deadlines, and ends
    /// all sessions. It takes the place of two commands, at `meta` and after it. A leader calls
    /// [`become_leader`](Self::become_leader) next.
    pub fn promote(&mut self, meta: &Meta, settled: SettledEnvelopes, moved: MovedMessages, shift_ms: i64) {
        // Leases belong to backups of the other cluster.
        drop(self.outbox.end_leases());
        self.outbox.reinstate(settled);

        // Times are keys of ordered collections, and a tombstone would hide a message that comes back.
        let has_moved = moved.oldest_ms().is_some();
        if shift_ms != 0 || has_moved {
            self.rebuild(shift_ms);
        }

        // No client could use the queue since the primary was lost, so `x-expires` counts from now.
        self.last_active_ms = self.last_active_ms.max(meta.ts_ms);

        // No message is to blame, so none comes closer to its delivery limit or waits for a retry.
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

        // Later messages may have taken the room of the moved ones, and a length limit must drop neither.
        if has_moved {
            self.puts.allowance = self.needed_allowance();
        }

        let mut nodes: Vec<_> = self.sessions().map(|(session, _)| session.node).collect();
        nodes.dedup();
        let next = Meta { reference: Reference(meta.reference.0 + 1), ..*meta };
        self.apply(&next, Command::PurgeNodes { nodes }, &mut fx);

        // Those heads have left tombstones where they will be again.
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

    /// Follows an unplanned promotion at `meta`, in place of a third command. The letters that are owed may have had a
    /// route which the standby never saw, so they wait for one, whatever their strategy.
    pub fn await_routes(&mut self, meta: &Meta) {
        // The primary may also have passed on all that is overdue, which can be more than one command takes.
        let meta = Meta { reference: Reference(meta.reference.0 + 2), ..*meta };
        if self.config.dead_letter.is_some() && self.begin(&meta) {
            let room = (MAX_UNCOUNTED_BYTES / Outbox::LETTER_BYTES).saturating_sub(self.outbox.len());
            let mut budget = if self.keeps_dead_letters() { usize::MAX } else { room as usize };
            let mut fx = Effects::new();
            self.pass_time(&meta, &mut budget, &mut fx);
            self.arm_expiry(&mut fx);
        }
        self.outbox.await_routes();
    }
}
