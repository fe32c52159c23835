//! Spaces deliveries by the generic cell rate algorithm: each one takes the next *slot* of a fixed interval.
//!
//! The last slot is replicated state, so a new leader goes on where the old one stopped.

use crate::quorum::options::DeliveryRate;
use crate::wire::{DecodeError, Reader, put_varint};

const NS_PER_MS: u64 = 1_000_000;
/// Slots that have passed can be used for this long. A timer takes a round through the log, and without some tolerance
/// a queue could deliver only one message in each round.
const TOLERANCE_NS: u64 = 50 * NS_PER_MS;
/// A queue with a shorter interval wakes at multiples of this time, so that its deliveries share log entries.
const TICK_MS: u64 = 5;

#[derive(Debug, Clone, Copy)]
pub(in crate::quorum) struct Throttle {
    interval_ns: u64,
    /// The log's time of the last slot that was taken.
    last_ns: u64,
}

impl Throttle {
    /// The next slot is one new interval after the last slot of the `previous` rate.
    pub fn new(rate: DeliveryRate, previous: Option<Throttle>) -> Self {
        Throttle { interval_ns: rate.interval_ns(), last_ns: previous.map_or(0, |previous| previous.last_ns) }
    }

    fn next_ns(&self) -> u64 {
        self.last_ns.saturating_add(self.interval_ns)
    }

    pub fn allows(&self, now_ms: u64) -> bool {
        self.next_ns() <= now_ms.saturating_mul(NS_PER_MS)
    }

    /// Takes a slot for a delivery that it [allows](Self::allows).
    pub fn take_slot(&mut self, now_ms: u64) {
        let now_ns = now_ms.saturating_mul(NS_PER_MS);
        let is_on_schedule = now_ns <= self.next_ns().saturating_add(TOLERANCE_NS);
        // After an idle period, restart the schedule in the past by the tolerance less one interval. That bounds the
        // first burst, which at a low rate is a single message.
        let restart_ns = now_ns.saturating_sub(TOLERANCE_NS.saturating_sub(self.interval_ns));
        self.last_ns = if is_on_schedule { self.next_ns() } else { restart_ns };
    }

    /// When the queue has to wake for its next delivery.
    pub fn wake_at_ms(&self) -> u64 {
        let next_ms = self.next_ns().div_ceil(NS_PER_MS);
        if self.interval_ns < TICK_MS * NS_PER_MS { next_ms.next_multiple_of(TICK_MS) } else { next_ms }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.last_ns / NS_PER_MS);
        put_varint(out, self.last_ns % NS_PER_MS);
    }

    pub fn decode(r: &mut Reader<'_>, rate: DeliveryRate) -> Result<Self, DecodeError> {
        let last_ns = r.time()?.saturating_mul(NS_PER_MS).saturating_add(r.varint()?);
        Ok(Throttle { interval_ns: rate.interval_ns(), last_ns })
    }
}
