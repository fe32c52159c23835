//! A quorum or mirrored queue as the source of a [standby](crate::standby)'s copy, and as that copy.

use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{MachineVersion, Reference};
use warren_queues::outbox::OutboxKind;
use warren_queues::quorum::{Decoder, Meta, Operation, Queue};
use warren_raft::machine::{Applied, GroupCx, StateMachine};

use super::{FrozenBacklog, QuorumMachine};
use crate::queue::machine::MemberRequest;
use crate::queue_rpc::protocol::{QueueItem, ToQueue};
use crate::standby::{Comparison, Content, Image, Kept, SizeIndex};

impl Content for QuorumMachine {
    // Terms matter to the state, because a mirrored queue marks the messages of earlier leaders as redelivered.
    const COMPARES_TERMS: bool = true;

    fn request(&mut self, request: MemberRequest, out: Option<&mut BatchBuilder>, cx: &GroupCx<'_>) {
        match (request, out) {
            (MemberRequest::Handover(request), Some(out)) => self.hand_over(*request, out, cx),
            (MemberRequest::Outbox(request), out) => self.outbox_request(*request, out, cx),
            (MemberRequest::Handover(_) | MemberRequest::Group(_) | MemberRequest::Standby(_), _) => {}
        }
    }

    fn report(&mut self, to: ToQueue, _out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        for item in to.items {
            if let QueueItem::Stat { correlation, renew } = item {
                self.replica.send_stats(to.from, correlation, renew, cx);
            }
        }
    }

    fn is_source(&self) -> bool {
        self.has_custody() && !self.replica.is_deleted()
    }

    fn backlog_bytes(&self) -> u64 {
        self.log_usage().0
    }

    fn backlog(&self) -> SizeIndex {
        let parts = self.replica.queue.live_messages().map(|(at, size)| (at.index()..at.index() + 1, u64::from(size)));
        SizeIndex::new(parts, self.backlog_bytes())
    }

    fn image(&self) -> Image {
        let entries = self.replica.queue.live();
        let pin = self.replica.pins.pin_ranges(entries.clone());
        Image { state: self.replica.queue.encode_state().into(), entries, _pin: Some(pin), segments: Vec::new() }
    }

    fn compare(&self, state: &[u8]) -> Option<Comparison> {
        let theirs = Queue::decode_state(state).ok()?;

        // Compare single messages rather than entry indexes, because the log prunes departed messages from entries that
        // it keeps.
        let mut own = self.replica.queue.live_messages().peekable();
        let mut entries: Vec<(u64, bool)> = Vec::new();
        for message in theirs.live_messages() {
            while own.next_if(|held| *held < message).is_some() {}
            let is_held = own.peek() == Some(&message);
            match entries.last_mut() {
                Some((index, all_held)) if *index == message.0.index() => *all_held &= is_held,
                _ => entries.push((message.0.index(), is_held)),
            }
        }

        let skips_letters = [OutboxKind::Letters, OutboxKind::Results].into_iter().any(|kind| {
            let outbox = self.replica.queue.outbox_of(kind);
            !outbox.is_empty() || outbox.next_id() != theirs.outbox_of(kind).next_id()
        });
        let skips_departures = skips_letters || self.replica.queue.last_move() != theirs.last_move();
        Some(Comparison { entries, skips_departures, next_offset: None })
    }

    fn install(&mut self, state: &[u8], _: MachineVersion, cx: &GroupCx<'_>) {
        self.replica.queue = Queue::decode_state(state).expect("the state was decoded before");
        self.replica.charge_keys(cx);
        // Dropping the pins makes open scans of the old state fail. Their references may name other messages now.
        self.replica.pins = Default::default();
    }

    fn promote(&mut self, entry: &Applied, kept: Kept, shift_ms: i64) {
        self.replica.queue.promote(&meta_of(entry), kept.settled, kept.moved, shift_ms);
    }

    fn await_routes(&mut self, promotion: &Applied) {
        self.replica.queue.await_routes(&meta_of(promotion));
    }

    fn apply_copied(&mut self, entry: Applied, kept: &mut Kept, at_ms: u64, cx: &GroupCx<'_>) {
        // Remember the envelopes that this entry settles. They are all in the outbox before the entry is applied,
        // because an envelope is sent only after an earlier entry has committed its route.
        let queue = &self.replica.queue;
        if queue.outbox().targets().chain(queue.results().targets()).next().is_some() {
            let mut decoder = Decoder::new(entry.version);
            for command in entry.batch.iter() {
                let (kind, steps) = match decoder.decode_operation(command) {
                    Ok(Operation::Outbox(steps)) => (OutboxKind::Letters, steps),
                    Ok(Operation::Results(steps)) => (OutboxKind::Results, steps),
                    _ => continue,
                };
                kept.settled.keep_from(kind, queue.outbox_of(kind), &steps, at_ms);
            }
        }

        self.replica.queue.record_moves();
        self.apply(entry, cx);
        self.replica.queue.keep_moved(&mut kept.moved, at_ms);
    }

    fn freeze_backlog(&mut self) -> Option<FrozenBacklog> {
        self.replica.freeze_long_queue()
    }

    fn message_entries(&self) -> impl Iterator<Item = u64> {
        self.replica.queue.live_messages().map(|(reference, _)| reference.index())
    }

    fn live_references(&self) -> impl Iterator<Item = (Reference, u64)> {
        super::checkpoint::unpinned(self.replica.queue.live_messages(), self.replica.pins.add_to(Vec::new()))
    }
}

/// The [`Meta`] of an entry's first command.
fn meta_of(entry: &Applied) -> Meta {
    let reference = Reference::new(entry.index, 0);
    Meta { reference, term: entry.term, ts_ms: entry.batch.ts_ms(), version: entry.version }
}
