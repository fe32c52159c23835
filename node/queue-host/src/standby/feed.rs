//! The entries that a leader keeps in memory until a standby has them.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_proto::batch::Batch;
use warren_raft::meter::{Charge, Meter};

use super::wire::{Action, Head, Position, STEP_BYTES, Step, Succession};

/// The bytes that a reply may still take. The step that uses them up is added whole.
pub(super) struct Allowance(pub usize);

impl Allowance {
    pub fn is_spent(&self) -> bool {
        self.0 == 0
    }

    /// Accounts for a step with so many bytes of data.
    pub fn spend(&mut self, bytes: usize) {
        self.0 = self.0.saturating_sub(bytes + STEP_BYTES);
    }
}

/// The recent entries of one group, for one standby. The group's shard adds to it, and waits at most for a reader to
/// release the lock.
pub(super) struct Feed {
    tail: Mutex<Tail>,
}

struct Tail {
    /// The group's latest entry; `None` once the feed is closed. It is one entry ahead of `end` while that entry is
    /// being applied.
    head: Option<Head>,
    end: Position,
    /// Consecutive, up to `end`.
    entries: VecDeque<(Succession, Batch)>,
    charge: Charge,
    /// Bytes of the entries that were dropped for lack of room, and that the copy still lacks.
    dropped: u64,
}

fn cost(batch: &Batch) -> usize {
    batch.as_bytes().len() + STEP_BYTES
}

impl Tail {
    fn overflow(&mut self) {
        self.dropped += self.charge.bytes() as u64;
        self.trim(u64::MAX);
    }

    fn trim(&mut self, last: u64) {
        while let Some((_, batch)) = self.entries.pop_front_if(|(entry, _)| entry.head.position.index <= last) {
            self.charge.set(self.charge.bytes() - cost(&batch));
        }
        if self.entries.is_empty() {
            self.entries.shrink_to_fit();
        }
    }

    fn check_invariants(&self) {
        let bytes: usize = self.entries.iter().map(|(_, batch)| cost(batch)).sum();
        assert_eq!(self.charge.bytes(), bytes, "a feed's charge has drifted");

        let mut end = self.end;
        for (entry, _) in self.entries.iter().rev() {
            assert_eq!(entry.head.position, end, "a feed has a gap");
            assert!(entry.previous.index < end.index, "a feed's entries are out of order");
            end = entry.previous;
        }
    }
}

impl Feed {
    pub fn new(head: Head, meter: &Meter) -> Self {
        let tail = Tail {
            head: Some(head),
            end: head.position,
            entries: VecDeque::new(),
            charge: meter.charge(0),
            dropped: 0,
        };
        Feed { tail: Mutex::new(tail) }
    }

    /// `None` once the feed is closed.
    pub fn head(&self) -> Option<Head> {
        self.tail.lock().head
    }

    pub fn bytes(&self) -> usize {
        self.tail.lock().charge.bytes()
    }

    /// An entry is about to be applied.
    pub fn announce(&self, head: Head) {
        self.tail.lock().head = Some(head);
    }

    /// Adds an entry. If the node has no room for it, drops all entries: the copy then needs a transfer, which covers
    /// them too.
    pub fn push(&self, entry: Succession, batch: Batch) {
        let tail = &mut *self.tail.lock();
        debug_assert_eq!(entry.previous, tail.end);
        tail.head = Some(entry.head);
        tail.end = entry.head.position;
        if tail.charge.is_spent() {
            tail.dropped += cost(&batch) as u64;
            return tail.overflow();
        }
        tail.charge.set(tail.charge.bytes() + cost(&batch));
        tail.entries.push_back((entry, batch));
    }

    /// Drops all entries to make room. They still count as lag.
    pub fn overflow(&self) {
        self.tail.lock().overflow();
    }

    pub fn has_overflowed(&self) -> bool {
        self.tail.lock().dropped > 0
    }

    /// Bytes of the entries since the last [`restart`](Self::restart), kept or not.
    pub fn lag_bytes(&self) -> u64 {
        let tail = self.tail.lock();
        tail.dropped + tail.charge.bytes() as u64
    }

    /// Caps the reported lag at the queue's backlog. The dropped entries are replaced by a transfer, which sends only
    /// what the queue still holds.
    pub fn limit_lag(&self, backlog_bytes: u64) {
        let tail = &mut *self.tail.lock();
        tail.dropped = tail.dropped.min(backlog_bytes.saturating_sub(tail.charge.bytes() as u64));
    }

    /// Forgets the entries up to this index, which a transfer covers.
    pub fn restart(&self, last: u64) {
        let mut tail = self.tail.lock();
        tail.trim(last);
        tail.dropped = 0;
    }

    pub fn close(&self) {
        self.tail.lock().head = None;
        self.restart(u64::MAX);
    }

    /// Returns the steps that follow `position`, as far as `allowance` goes, and the bytes that remain after them.
    /// Drops the entries up to `position`. `None` if the feed does not have that position.
    pub fn read(&self, position: Position, allowance: &mut Allowance) -> Option<(Vec<Step>, u64)> {
        let mut tail = self.tail.lock();
        if cfg!(test) || warren_env::is_simulated() {
            tail.check_invariants();
        }

        let next = tail.entries.partition_point(|(entry, _)| entry.previous.index < position.index);
        if tail.entries.get(next).map_or(tail.end, |(entry, _)| entry.previous) != position {
            return None;
        }
        tail.trim(position.index);
        tail.dropped = 0;

        let mut left = tail.charge.bytes();
        let mut taken = Vec::new();
        for (entry, batch) in &tail.entries {
            if allowance.is_spent() {
                break;
            }
            allowance.spend(batch.as_bytes().len());
            left -= cost(batch);
            taken.push(Step { batch: data_of(batch.clone()), ..Step::from(Action::Apply(*entry)) });
        }
        Some((taken, left as u64))
    }
}

/// An entry's data, without copying it.
pub(super) fn data_of(batch: Batch) -> Bytes {
    struct Data(Batch);

    impl AsRef<[u8]> for Data {
        fn as_ref(&self) -> &[u8] {
            self.0.as_bytes()
        }
    }

    Bytes::from_owner(Data(batch))
}

#[cfg(test)]
mod tests {
    use warren_proto::batch::BatchBuilder;
    use warren_proto::ids::MachineVersion;

    use super::*;

    #[test]
    fn a_feed_serves_only_its_own_history_and_only_within_its_bound() {
        let at = |index| Head { position: Position { index, mark: 7 }, ..Head::default() };
        let batch = Batch::parse(BatchBuilder::new(MachineVersion(1)).finish(7)).unwrap();
        let meter = Meter::new(3 * cost(&batch));
        let feed = Feed::new(at(0), &meter);
        let push =
            |index: u64| feed.push(Succession { previous: at(index - 1).position, head: at(index) }, batch.clone());
        let read = |position| feed.read(position, &mut Allowance(usize::MAX)).map(|(steps, _)| steps.len());

        (1..=3).for_each(push);
        assert_eq!(read(Position { index: 2, mark: 8 }), None);
        assert_eq!([1, 1, 0, 4].map(|index| read(at(index).position)), [Some(2), Some(2), None, None]);

        (4..=6).for_each(push);
        let each = cost(&batch) as u64;
        assert_eq!(feed.lag_bytes(), 5 * each, "dropped entries count");
        feed.limit_lag(2 * each);
        assert_eq!(feed.lag_bytes(), 2 * each, "unless their messages were consumed");
        assert_eq!([1, 5, 6].map(|index| read(at(index).position)), [None, Some(1), Some(0)]);
        assert_eq!(meter.used(), 0);
    }
}
