//! When the messages of a classic queue arrived, by their [ids](crate::handover).
//!
//! A time for each message would double the memory of a backlog, so messages that arrive close together share a mark.

use crate::backlog::Arrival;
use crate::handover::Copies;
use crate::wire::{DecodeError, Reader, option, put_option, put_varint};

/// Messages that arrive within this time share a mark.
const MARK_INTERVAL_MS: u64 = 1000;
/// Marks of one queue: 4 KiB, which keep every age within a tenth over days of backlog.
const MAX_MARKS: usize = 256;

/// The time at which the messages from an id on began to arrive.
#[derive(Debug, Clone, Copy)]
struct Mark {
    id: u64,
    at_ms: u64,
}

/// Times of arrival by id.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    /// Their ids and their times ascend.
    marks: Vec<Mark>,
    /// A time by which the messages before the first mark had arrived, if one is known.
    unmarked_by_ms: Option<u64>,
}

impl Arrivals {
    /// Notes the arrival of the message with the highest id so far. `was_empty` says that the queue has no other.
    #[inline]
    pub fn note(&mut self, id: u64, now_ms: u64, was_empty: bool) {
        if self.marks.last().is_none_or(|last| now_ms.saturating_sub(last.at_ms) >= MARK_INTERVAL_MS) {
            if was_empty {
                *self = Arrivals::default();
            }
            self.push(Mark { id, at_ms: now_ms });
        }
    }

    fn push(&mut self, mark: Mark) {
        if self.marks.len() == MAX_MARKS {
            // Removing a mark joins two spans. Choose the pair that is shortest relative to its age, which adds the
            // least relative error.
            let error = |at: &usize| {
                let start = self.marks[at - 1].at_ms;
                let end = self.marks[at + 1].at_ms;
                (end - start).saturating_mul(1000) / (mark.at_ms - end)
            };
            if let Some(at) = (1..MAX_MARKS - 1).min_by_key(error) {
                self.marks.remove(at);
            }
        }
        self.marks.push(mark);
    }

    /// When a message arrived, if anything is known of that.
    pub fn of(&self, id: u64) -> Option<Arrival> {
        let before = &self.marks[..self.marks.partition_point(|mark| mark.id <= id)];
        before.last().map(|mark| Arrival::At(mark.at_ms)).or(self.unmarked_by_ms.map(Arrival::Before))
    }

    /// Whether it knows no time at all.
    pub fn is_empty(&self) -> bool {
        self.marks.is_empty() && self.unmarked_by_ms.is_none()
    }

    /// The same times under the ids of the copies. The caller knows that all unmarked messages had arrived by `by_ms`.
    pub fn renumbered(&self, copies: &Copies, by_ms: u64) -> Self {
        let marks = self.marks.iter().map_while(|mark| Some(Mark { id: copies.first_new_id_from(mark.id)?, ..*mark }));
        let by_ms = self.marks.first().map_or(by_ms, |first| first.at_ms.min(by_ms));
        Arrivals { marks: marks.collect(), unmarked_by_ms: self.unmarked_by_ms.or(Some(by_ms)) }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_option(out, self.unmarked_by_ms);
        put_varint(out, self.marks.len() as u64);
        let mut last = Mark { id: 0, at_ms: 0 };
        for mark in &self.marks {
            put_varint(out, mark.id.wrapping_sub(last.id));
            put_varint(out, mark.at_ms - last.at_ms);
            last = *mark;
        }
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let unmarked_by_ms = option(r)?.map(|at_ms| r.rebase(at_ms));
        let count = r.count(2)?;
        if count > MAX_MARKS {
            return Err(DecodeError::Value("number of arrivals"));
        }

        let mut marks = Vec::with_capacity(count);
        let mut id = 0u64;
        let mut at_ms = 0u64;
        for _ in 0..count {
            id = id.wrapping_add(r.varint()?);
            at_ms = at_ms.checked_add(r.varint()?).ok_or(DecodeError::Value("time of arrival"))?;
            marks.push(Mark { id, at_ms: r.rebase(at_ms) });
        }
        Ok(Arrivals { marks, unmarked_by_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_of_arrivals_takes_bounded_room_and_keeps_ages_within_a_tenth() {
        const DAY_S: u64 = 86_400;
        let mut arrivals = Arrivals::default();
        (1..DAY_S).for_each(|second| arrivals.note(second, second * 1000, false));
        assert_eq!((arrivals.marks.len(), arrivals.of(0)), (MAX_MARKS, None));
        for second in 1..DAY_S {
            let Some(Arrival::At(at_ms)) = arrivals.of(second) else { panic!("no mark for {second}") };
            assert!(second - at_ms / 1000 <= (DAY_S - second) / 10, "{second} counts as {at_ms}");
        }
    }
}
