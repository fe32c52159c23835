//! Envelopes that a standby's copy of a queue keeps after the primary has settled them.
//!
//! A standby copies each queue at its own pace. Its copy of the source queue may therefore settle an envelope that its
//! copy of the target queue has not received yet. A promotion sends such envelopes again under their old stamps, so a
//! target that already has the message drops the duplicate.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use bytes::BufMut;
use warren_proto::ids::GroupId;

use super::letter::{Envelope, Letter};
use super::snapshot::{letter, put_letter};
use super::stamp::Epoch;
use super::state::{Outbox, OutboxKind, Routed, Slot, Step, TargetBacklog};
use crate::wire::{DecodeError, Reader, put_varint};

/// Added to the encoded number of a result's envelope. No number is that large.
const IS_RESULT: u64 = 1 << 63;

/// Envelopes that have left an outbox, oldest first. The content of their letters must stay readable.
#[derive(Debug, Default)]
pub struct SettledEnvelopes(VecDeque<Settled>);

#[derive(Debug)]
struct Settled {
    kind: OutboxKind,
    at_ms: u64,
    target: GroupId,
    envelope: Envelope,
}

impl SettledEnvelopes {
    /// Keeps what `steps` are about to settle in `outbox`. `at_ms` does not decrease from call to call.
    pub fn keep(&mut self, outbox: &Outbox, steps: &[Step], at_ms: u64) {
        self.keep_from(OutboxKind::Letters, outbox, steps, at_ms);
    }

    /// [`keep`](Self::keep) for an outbox of either kind.
    pub fn keep_from(&mut self, kind: OutboxKind, outbox: &Outbox, steps: &[Step], at_ms: u64) {
        for step in steps {
            let Step::Settle { target, seqs } = step else { continue };
            for run in seqs.runs() {
                let envelopes =
                    outbox.envelopes(*target, run.start).take_while(|next| next.seq - run.start < run.count);
                self.0.extend(envelopes.map(|envelope| Settled { kind, at_ms, target: *target, envelope }));
            }
        }
    }

    /// Forgets those that were kept before `before_ms`. Returns the bytes of their bodies.
    pub fn release(&mut self, before_ms: u64) -> u64 {
        let count = self.0.partition_point(|settled| settled.at_ms < before_ms);
        let bytes = self.0.drain(..count).map(|settled| u64::from(settled.envelope.letter.size)).sum();
        if self.0.is_empty() {
            self.0.shrink_to_fit();
        }
        bytes
    }

    /// Separates the envelopes of the two outboxes: first the letters, then the results.
    pub(crate) fn split(self) -> (Self, Self) {
        let (letters, results) = self.0.into_iter().partition(|settled| settled.kind == OutboxKind::Letters);
        (SettledEnvelopes(letters), SettledEnvelopes(results))
    }

    /// When the oldest was kept.
    pub fn oldest_ms(&self) -> Option<u64> {
        self.0.front().map(|settled| settled.at_ms)
    }

    /// The letter of each envelope.
    pub fn letters(&self) -> impl Iterator<Item = &Letter> {
        self.0.iter().map(|settled| &settled.envelope.letter)
    }

    /// The form for a snapshot.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for Settled { kind, at_ms, target, envelope } in &self.0 {
            put_varint(&mut out, *at_ms);
            out.put_u64_le(target.0);
            put_varint(&mut out, envelope.seq | if *kind == OutboxKind::Results { IS_RESULT } else { 0 });
            out.put_u64_le(envelope.epoch.0);
            put_letter(&mut out, &envelope.letter);
        }
        out
    }

    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut r = Reader::new(bytes);
        let mut all = VecDeque::new();
        while r.remaining() > 0 {
            let at_ms = r.varint()?;
            let target = GroupId(r.u64_le()?);
            let flagged = r.varint()?;
            let kind = if flagged & IS_RESULT == 0 { OutboxKind::Letters } else { OutboxKind::Results };
            let envelope =
                Envelope { seq: flagged & !IS_RESULT, epoch: Epoch(r.u64_le()?), letter: letter(&mut r, bytes)? };
            all.push_back(Settled { kind, at_ms, target, envelope });
        }
        Ok(SettledEnvelopes(all))
    }
}

impl Outbox {
    /// Sets [`Letter::awaits_route`] for all that is owed now.
    pub(crate) fn await_routes(&mut self) {
        let routed = self.routed.values_mut().map(|routed| &mut routed.letter);
        routed.chain(self.unrouted.values_mut()).for_each(|letter| letter.awaits_route = true);
    }

    /// Puts settled envelopes back into the outbox under their old numbers, so that they are sent again.
    pub(crate) fn reinstate(&mut self, settled: SettledEnvelopes) {
        debug_assert!(self.retained.is_empty(), "a letter would be in two places");

        // Index the routed letters by position, so that each keeps a single id. A letter may still be in the outbox for
        // another target, or be reinstated for several targets.
        let mut ids: BTreeMap<u64, u64> =
            self.routed.iter().map(|(id, routed)| (routed.letter.position, *id)).collect();
        for Settled { target, envelope: Envelope { seq, epoch, letter }, .. } in settled.0 {
            let empty = TargetBacklog { next_seq: self.issued, slots: BTreeMap::new() };
            let Entry::Vacant(slot) = self.backlogs.entry(target).or_insert(empty).slots.entry(seq) else { continue };
            let id = *ids.entry(letter.position).or_insert(self.next_id);
            if id == self.next_id {
                self.next_id += 1;
                self.bytes += u64::from(letter.size);
            }
            // Leave `was_settled` false, so that the letter is routed again if the standby lacks its target queue.
            self.routed.entry(id).or_insert(Routed { letter, envelopes: 0, was_settled: false }).envelopes += 1;
            slot.insert(Slot { id, epoch });
        }
        debug_assert!(self.is_consistent());
    }
}
