//! Applies the [`Options`] of version 6 to messages: fair groups, the delivery rate and schedule ids.

use bytes::Bytes;
use warren_proto::ids::Reference;

use super::fair::{FairGroups, LineId, Place};
use super::schedule_ids::ScheduleIds;
use super::throttle::Throttle;
use super::{Message, Messages};
use crate::quorum::handling::Key;
use crate::quorum::options::Options;
use crate::quorum::state::Meta;
use crate::wire::{DecodeError, Reader};

/// The offered messages that a drop compares with the largest backlog. It bounds the work of a drop, and is a
/// replicated rule.
const COMPARED_OFFERS: usize = 64;

/// All state of version 6. It is one of the [`Gates`](super::Gates), and a snapshot has it as one prefix.
#[derive(Debug, Default)]
pub(in crate::quorum) struct OptionalState {
    pub options: Options,
    /// Set exactly while the options have a delivery rate.
    throttle: Option<Throttle>,
    pub fair: FairGroups,
    pub ids: ScheduleIds,
}

impl OptionalState {
    /// Whether a snapshot can leave it out, and so stay readable for members without version 6.
    pub fn is_unused(&self) -> bool {
        self.options == Options::default() && self.fair.is_empty() && self.ids.is_empty()
    }

    /// Whether the delivery rate allows another delivery.
    #[inline]
    pub fn allows_delivery(&self, now_ms: u64) -> bool {
        self.throttle.is_none_or(|throttle| throttle.allows(now_ms))
    }

    /// When the delivery rate, if there is one, allows the next delivery.
    pub fn next_delivery_at(&self) -> Option<u64> {
        self.throttle.map(|throttle| throttle.wake_at_ms())
    }

    #[inline]
    pub fn count_delivery(&mut self, now_ms: u64) {
        if let Some(throttle) = &mut self.throttle {
            throttle.take_slot(now_ms);
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        self.options.encode(out);
        self.throttle.iter().for_each(|throttle| throttle.encode(out));
        self.fair.encode(out);
        self.ids.encode(out);
    }

    /// `bytes` is what `r` reads.
    pub fn decode(r: &mut Reader<'_>, bytes: &Bytes) -> Result<Self, DecodeError> {
        let options = Options::decode(r)?;
        let throttle = options.delivery_rate.map(|rate| Throttle::decode(r, rate)).transpose()?;
        Ok(OptionalState { options, throttle, fair: FairGroups::decode(r, bytes)?, ids: ScheduleIds::decode(r)? })
    }
}

impl Messages {
    pub fn optional(&self) -> Option<&OptionalState> {
        self.gates().map(|gates| &gates.optional)
    }

    /// Comes after [`restore_gates`](Self::restore_gates).
    pub fn restore_optional(&mut self, state: OptionalState) {
        self.gates.get_or_insert_default().optional = state;
    }

    pub fn set_options(&mut self, meta: &Meta, mut options: Options) {
        let state = &mut self.gates_or_insert(meta).optional;
        if !state.fair.is_empty() {
            options.group_concurrency = state.options.group_concurrency;
        }
        state.throttle = options.delivery_rate.map(|rate| Throttle::new(rate, state.throttle));
        state.options = options;
    }

    /// A consumer is given a message: that counts for the rate, and the message's group gets its next turn.
    #[inline]
    pub(super) fn handed_out(&mut self, reference: Reference) {
        let Some(gates) = &mut self.gates else { return };
        gates.optional.count_delivery(gates.now_ms);
        if let Some(group) = gates.optional.fair.hand_out(reference) {
            self.admit_offers(group);
        }
    }

    /// Puts what a fair group has to offer at the end of the bands, once its claimed messages have their places.
    pub(super) fn admit_offers(&mut self, group: u64) {
        if let Some(gates) = &mut self.gates {
            gates.reserve_for_claims(group);
        }
        while let Some(gates) = &mut self.gates
            && let Some((band, message)) =
                gates.optional.fair.next_offer(group, gates.optional.options.group_concurrency)
        {
            let position = gates.applying;
            self.admit(band, position, message);
        }
    }

    /// Puts a message that is due or requeued into its line. One that is in no fair group is returned instead.
    #[inline]
    pub(super) fn rejoin_line(&mut self, message: Message) -> Option<Message> {
        let Some(gates) = &mut self.gates else { return Some(message) };
        let Some(line) = gates.optional.fair.remove(message.reference) else { return Some(message) };
        self.join_line(line, message);
        None
    }

    pub(super) fn join_line(&mut self, line: LineId, message: Message) {
        let Some(gates) = &mut self.gates else { return };
        gates.optional.fair.block(line, message);
        self.admit_offers(line.group);
    }

    /// A requeued message waits for its retry, and meanwhile does not count for its fair group's concurrency.
    pub(super) fn leave_line_for_retry(&mut self, reference: Reference) {
        let Some(gates) = &mut self.gates else { return };
        let Some(line) = gates.optional.fair.remove(reference) else { return };
        gates.optional.fair.add(reference, line, Place::Delayed);
        self.admit_offers(line.group);
    }

    /// Takes a message of the fair group whose backlog has the most bytes. `None` if no backlog has any.
    pub fn take_from_largest_group(&mut self) -> Option<Message> {
        let (bytes, group) = self.gates.as_mut()?.optional.fair.largest_backlog()?;

        // Also consider the messages that groups have offered to the bands. They count towards no group's backlog, and
        // a single one can be larger than the largest backlog.
        let offers = self.bands.admitted().take(COMPARED_OFFERS).map(|(_, _, offer)| (offer.size, offer.reference));
        if let Some((_, reference)) = offers.max().filter(|(size, _)| u64::from(*size) > bytes) {
            return self.take_selected(&std::iter::once(reference.0).collect()).pop();
        }
        self.gates.as_mut()?.optional.fair.take_oldest(group)
    }

    /// Drops the delayed message with this schedule id unless it is due, and returns whether there was one.
    pub fn cancel_scheduled(&mut self, id: &Key) -> bool {
        let Some(pending) = self.gates.as_mut().and_then(|gates| gates.take_named(id)) else { return false };
        self.reclaim_message(&pending.message());
        self.depart(pending.reference);
        true
    }

    /// [`cancel_scheduled`](Self::cancel_scheduled) that is safe to repeat with the same `call`.
    pub fn cancel_scheduled_once(&mut self, meta: &Meta, id: &Key, call: u64) -> bool {
        self.gates_or_insert(meta).optional.ids.result_of(call).unwrap_or_else(|| {
            let is_cancelled = self.cancel_scheduled(id);
            self.gates_or_insert(meta).optional.ids.record_call(call, is_cancelled, meta.ts_ms);
            is_cancelled
        })
    }
}
