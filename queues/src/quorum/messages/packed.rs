//! A FIFO of messages that were never handed out, at a few bytes each.
//!
//! The oldest message is decoded. The others are encoded in *runs*: immutable [`Block`]s, and behind them an open run
//! that takes new messages. Only the two ends of a backlog change, so a [checkpoint](crate::quorum::FrozenQueue) shares
//! the blocks between them, and encodes nothing of these again.

use std::collections::VecDeque;
use std::ops::Range;

use warren_proto::ids::Reference;

use super::block::{Block, Cursor, Position, Record, RecordTotals, Run};
use super::message::{Message, When};
use crate::early_expiry::{ExpiryBounds, LatestExpiry};
use crate::selection::{Page, Selection, count_steps};

/// The average number of messages in a block. A page or a deletion decodes the blocks that it touches, and a checkpoint
/// lists all of them.
const BLOCK_LEN: usize = 4096;
/// No block is more than this many times as long.
const MAX_BLOCK_FACTOR: usize = 4;
/// Bytes that the open run may keep beyond those of its messages.
const SPARE_BYTES: usize = 1024;

/// Whether a block begins with this message, as it does with one in `block_len`. The reference alone decides, so a
/// queue that was restored from a snapshot has the blocks that are stored already.
#[inline]
fn begins_block(reference: Reference, block_len: usize) -> bool {
    // Fibonacci hashing, which spreads the hits evenly over references that are evenly spaced.
    reference.0.wrapping_mul(0x9e37_79b9_7f4a_7c15).checked_mul(block_len as u64).is_some()
}

/// A stretch of an encoded FIFO.
pub(in crate::quorum) enum Encoded<'a> {
    /// A message that has just been written.
    Record(Record),
    /// A block that belongs at the end of the output, and has not been written.
    Block(&'a Block),
}

/// The FIFO.
#[derive(Debug, Default, Clone)]
pub(in crate::quorum) struct PackedFifo {
    /// `None` only if the runs have no message either.
    head: Option<Record>,
    /// Where the message behind `head` is, in the first run. No block is kept once it is read to its end.
    next: Position,
    blocks: VecDeque<Block>,
    open: Run,
    len: usize,
    latest: LatestExpiry,
    /// Covers the messages that expire before one ahead of them. Snapshots do not store it.
    early: ExpiryBounds,
    /// Where the last stretch of `early` begins. Each run begins a stretch, so a sweep decodes few runs in vain.
    stretch_start: u64,
}

impl PackedFifo {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Appends a message. References ascend.
    #[inline]
    pub fn push(&mut self, reference: Reference, size: u32, carried: u32, expiry: When) {
        let record = Record { reference, size, carried, expiry };
        self.len += 1;
        let is_early = self.latest.append(reference.0, expiry.or_max(), self.head().map(|head| head.0));

        if let Some(head) = self.head() {
            self.append(record, BLOCK_LEN);
            if self.open.len() == 1 {
                self.stretch_start = reference.0;
            }
            if is_early {
                self.early.mark(self.stretch_start, reference.0, expiry.or_max(), head.0);
            }
            return;
        }

        self.head = Some(record);
        self.open.reset(Cursor::behind(record), SPARE_BYTES);
        self.next = self.open.start();
    }

    #[inline]
    fn append(&mut self, record: Record, block_len: usize) {
        if begins_block(record.reference, block_len) || self.open.len() >= MAX_BLOCK_FACTOR * block_len {
            self.seal();
        }
        self.open.push(record);
    }

    /// Makes a block of the open run, unless nothing of it is left.
    fn seal(&mut self) {
        let end = self.open.end();
        let is_empty = self.start_of(self.blocks.len()).offset == end.offset;
        let run = std::mem::replace(&mut self.open, Run::after(end.cursor));
        if !is_empty {
            self.blocks.push_back(Block::seal(run));
        } else if self.blocks.is_empty() {
            self.next = self.open.start();
        }
    }

    /// Makes blocks of about `block_len` messages out of the open run.
    pub fn shorten_blocks(&mut self, block_len: usize) {
        let last = self.blocks.len();
        let records: Vec<_> = self.records_of(last).collect();
        self.open = Run::after(self.start_of(last).cursor);
        if last == 0 {
            self.next = self.open.start();
        }
        records.into_iter().for_each(|record| self.append(record, block_len));
    }

    /// The oldest message's reference.
    pub fn head(&self) -> Option<Reference> {
        self.head.map(|head| head.reference)
    }

    /// When the oldest message expires.
    pub fn head_expiry(&self) -> When {
        self.head.map_or(When::NEVER, |head| head.expiry)
    }

    /// Takes the oldest message.
    pub fn pop(&mut self) -> Option<Message> {
        let head = self.head?;
        self.len -= 1;

        if let Some(block) = self.blocks.front() {
            self.head = block.run().read(&mut self.next);
            if self.next.offset == block.run().end().offset {
                self.blocks.pop_front();
                self.next = self.run(0).start();
            }
        } else {
            self.head = self.open.read(&mut self.next);
            // Drop the consumed start of the open run. A queue that stays short without ever being empty would
            // otherwise hold a whole block of dead records.
            if self.next.offset > SPARE_BYTES.max(self.open.end().offset / 2) {
                self.open.drop_before(self.next);
                self.next = self.open.start();
            }
        }

        if self.head.is_none() {
            self.open.reset(Cursor::default(), SPARE_BYTES);
            self.next = self.open.start();
            self.blocks.shrink_to(1);
            self.early = ExpiryBounds::default();
        }
        Some(head.message())
    }

    /// No message expires before this time.
    #[inline]
    pub fn earliest_expiry(&self) -> Option<u64> {
        self.head_expiry().get().into_iter().chain(self.early.earliest_ms()).min()
    }

    /// Takes the oldest `limit` messages that expire by `cutoff_ms`.
    pub fn take_expired(&mut self, cutoff_ms: u64, limit: usize) -> Vec<Message> {
        let mut expired = Vec::new();
        while expired.len() < limit && self.head_expiry().is_past(cutoff_ms) {
            expired.extend(self.pop());
        }

        // The head lives on, so each expired message that is left expires before it, and was marked.
        if expired.len() < limit && self.early.earliest_ms().is_some_and(|earliest_ms| earliest_ms <= cutoff_ms) {
            let mut early = std::mem::take(&mut self.early);
            let selection = early.sweep(cutoff_ms, limit - expired.len(), |ids| self.expiries(ids));
            self.early = early;
            self.delete(&selection, &mut expired);
        }
        expired
    }

    /// The reference and expiry time of each message in a range of references.
    fn expiries(&self, ids: Range<u64>) -> impl Iterator<Item = (u64, u64)> + '_ {
        let all = self.records(self.run_with(ids.start)).map(|record| (record.reference.0, record.expiry.or_max()));
        let all = all.inspect(|_| count_steps(1));
        all.skip_while(move |(id, _)| *id < ids.start).take_while(move |(id, _)| *id < ids.end)
    }

    /// The blocks have the numbers from 0, and the open run the one after them.
    fn run(&self, at: usize) -> &Run {
        self.blocks.get(at).map_or(&self.open, Block::run)
    }

    /// Where the first message of a run is that is still in the FIFO.
    fn start_of(&self, at: usize) -> Position {
        if at == 0 { self.next } else { self.run(at).start() }
    }

    fn records_of(&self, at: usize) -> impl Iterator<Item = Record> + '_ {
        self.run(at).records_from(self.start_of(at))
    }

    /// The head, and the records of the runs from `first` on.
    fn records(&self, first: usize) -> impl Iterator<Item = Record> + '_ {
        self.head.into_iter().chain((first..=self.blocks.len()).flat_map(|at| self.records_of(at)))
    }

    /// The first run that may have this reference or a higher one.
    fn run_with(&self, reference: u64) -> usize {
        self.blocks.partition_point(|block| block.run().end().cursor.reference.0 < reference)
    }

    /// Oldest first.
    pub fn iter(&self) -> impl Iterator<Item = Message> + '_ {
        self.records(0).map(Record::message)
    }

    /// Reference, size and expiry of each message, in order: quicker than [`iter`](PackedFifo::iter).
    pub fn outlines(&self) -> impl Iterator<Item = (Reference, u32, When)> + '_ {
        self.records(0).map(|record| (record.reference, record.size, record.expiry))
    }

    /// Decodes only the first run.
    pub fn totals(&self) -> RecordTotals {
        let mut totals = RecordTotals::default();
        self.head.into_iter().chain(self.records_of(0)).for_each(|record| totals.count(record.size, record.expiry));
        (1..=self.blocks.len()).for_each(|at| totals.add(self.run(at).totals()));
        totals
    }

    /// Offers its messages to a page.
    pub fn fill(&self, page: &mut Page<Message>) {
        let start = page.ids.start;
        let records = self.records(self.run_with(start)).skip_while(|record| record.reference.0 < start);
        page.offer_ascending(records.map(Record::message), |message| message.reference.0);
    }

    /// Moves the selected messages to `deleted`, and replaces only the blocks around them.
    pub fn delete(&mut self, selection: &Selection, deleted: &mut Vec<Message>) {
        let mut ids = selection.ids();
        let before = deleted.len();
        count_steps(ids.len());

        // `new_end` is the end of the previous run, if that run was rewritten. Runs are delta-encoded, so the next run
        // is rewritten too if it no longer continues from there. Otherwise every checkpoint would have to encode it
        // again.
        let mut new_end = None;
        let mut at = self.run_with(selection.span().start);
        while at <= self.blocks.len() && (!ids.is_empty() || new_end.is_some()) {
            let run = self.run(at);
            let (own, later) = ids.split_at(ids.partition_point(|id| *id <= run.end().cursor.reference.0));
            ids = later;

            let is_selected = |record: &Record| own.binary_search(&record.reference.0).is_ok();
            let is_intact = new_end.is_none_or(|end| run.follows(end))
                && (own.is_empty() || !self.records_of(at).any(|record| is_selected(&record)));
            if is_intact {
                new_end = None;
                at += 1;
                continue;
            }

            let mut kept = Run::after(new_end.unwrap_or(self.start_of(at).cursor));
            for record in self.records_of(at) {
                match is_selected(&record) {
                    true => deleted.push(record.message()),
                    false => kept.push(record),
                }
            }
            new_end = Some(kept.end().cursor);
            at = self.replace_run(at, kept);
        }
        self.len -= deleted.len() - before;

        if self.head.is_some_and(|head| selection.contains(head.reference.0)) {
            deleted.extend(self.pop());
        }
    }

    /// Returns the number of the run behind it.
    fn replace_run(&mut self, at: usize, run: Run) -> usize {
        let mut behind = at + 1;
        if at == self.blocks.len() {
            self.open = run;
        } else if run.len() > 0 {
            self.blocks[at] = Block::seal(run);
        } else {
            self.blocks.remove(at);
            behind = at;
        }

        if at == 0 {
            self.next = self.run(0).start();
        }
        behind
    }

    /// Appends the messages to `out` as a snapshot has them, except for the blocks that it leaves to `visit`.
    pub fn encode<'a>(&'a self, out: &mut Vec<u8>, mut visit: impl FnMut(&mut Vec<u8>, Encoded<'a>)) {
        let mut cursor = Cursor::default();
        if let Some(head) = self.head {
            cursor.write(out, head);
            visit(out, Encoded::Record(head));
        }

        for at in 0..=self.blocks.len() {
            // Reuse a block as it is only if its deltas continue from the cursor. Its first expiry may be relative to a
            // message that has left the queue.
            if let Some(block) = self.blocks.get(at).filter(|block| at > 0 && block.run().follows(cursor)) {
                cursor.skip(block.run());
                visit(out, Encoded::Block(block));
                continue;
            }
            for record in self.records_of(at) {
                cursor.write(out, record);
                visit(out, Encoded::Record(record));
            }
        }
    }

    /// Bytes of memory taken.
    pub fn memory(&self) -> usize {
        let blocks: usize = self.blocks.iter().map(|block| size_of::<Run>() + block.run().memory()).sum();
        let runs = self.blocks.capacity() * size_of::<Block>() + blocks + self.open.memory();
        size_of::<Self>() + runs + self.early.memory()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const COUNT: u64 = 100_000;

    fn reference(number: u64) -> Reference {
        Reference::new(1 + number / 100 * 3, (number % 100) as u16)
    }

    fn backlog(expiry: impl Fn(u64) -> When) -> PackedFifo {
        let mut fifo = PackedFifo::default();
        (0..COUNT).for_each(|number| fifo.push(reference(number), 12, 0, expiry(number)));
        fifo
    }

    /// All of its bytes, and the blocks among them.
    fn encoded(fifo: &PackedFifo) -> (Vec<u8>, Vec<Block>) {
        let mut bytes = Vec::new();
        let mut blocks = Vec::new();
        fifo.encode(&mut bytes, |out, part| {
            if let Encoded::Block(block) = part {
                out.extend_from_slice(block.as_ref());
                blocks.push(block.clone());
            }
        });
        (bytes, blocks)
    }

    #[test]
    fn ready_messages_take_less_than_three_bytes_each_and_one_more_with_an_expiry() {
        assert!(backlog(|_| When::NEVER).memory() < 3 * COUNT as usize);
        assert!(backlog(|number| When::at(1_900_000_000_000 + number)).memory() < 4 * COUNT as usize);
    }

    #[test]
    fn a_queue_that_stays_short_keeps_little_memory() {
        let mut fifo = PackedFifo::default();
        for number in 0..COUNT {
            fifo.push(reference(number), 12, 0, When::NEVER);
            if number >= 10 {
                fifo.pop();
            }
            assert!(fifo.memory() < 4 * SPARE_BYTES, "{}", fifo.memory());
        }
    }

    #[test]
    fn changes_at_the_ends_and_a_deletion_leave_the_other_blocks_as_they_are() {
        let mut fifo = backlog(|number| When::at(1_900_000_000_000 + number));
        let (_, before) = encoded(&fifo);
        assert!(before.len() > 15);

        let (end_of_a_block, _) = before[10].messages().last().unwrap();
        fifo.delete(&[end_of_a_block.0].into_iter().collect(), &mut Vec::new());
        fifo.pop();
        fifo.push(reference(COUNT), 12, 0, When::NEVER);

        let (_, after) = encoded(&fifo);
        assert_eq!(after.len(), fifo.blocks.len() - 1, "all but the first are shared");
        assert_eq!(after.iter().filter(|block| !before.contains(block)).count(), 2);
    }

    #[test]
    fn a_restored_fifo_has_blocks_with_the_same_bytes() {
        let mut fifo = backlog(|number| When::at(1_900_000_000_000 + number));
        (0..12_345).for_each(|_| drop(fifo.pop()));
        let mut restored = PackedFifo::default();
        fifo.outlines().for_each(|(reference, size, expiry)| restored.push(reference, size, 0, expiry));

        let bytes = |fifo| Vec::from_iter(encoded(fifo).1.iter().map(|block| block.as_ref().to_vec()));
        assert!(bytes(&fifo) == bytes(&restored));
    }

    #[derive(Debug, Clone)]
    enum Op {
        Push { step: u64, size: u32, carried: u32, expiry: u64 },
        Pop,
        Shorten(usize),
        Expire { cutoff: u64, limit: usize },
        Delete { skip: usize, step: usize, count: usize },
    }

    fn op() -> impl Strategy<Value = Op> {
        let step = prop_oneof![9 => 1..4_u64, 1 => 1..1_u64 << 34];
        prop_oneof![
            12 => (step, 0..99_u32, 0..2_u32, 0..6_u64)
                .prop_map(|(step, size, carried, expiry)| Op::Push { step, size, carried, expiry }),
            4 => Just(Op::Pop),
            2 => (1..5_usize).prop_map(Op::Shorten),
            1 => (3..6_u64, 0..9_usize).prop_map(|(cutoff, limit)| Op::Expire { cutoff, limit }),
            1 => (0..12_usize, 1..4_usize, 0..7_usize).prop_map(|(skip, step, count)| Op::Delete { skip, step, count }),
        ]
    }

    proptest! {
        #[test]
        fn it_agrees_with_a_list(ops in prop::collection::vec(op(), 0..150)) {
            let mut fifo = PackedFifo::default();
            let mut model = VecDeque::<Record>::new();
            let mut reference = 0;
            for op in ops {
                match op {
                    Op::Push { step, size, carried, expiry } => {
                        reference += step;
                        let expiry = When::from((expiry > 3).then_some(expiry));
                        fifo.push(Reference(reference), size, carried, expiry);
                        model.push_back(Record { reference: Reference(reference), size, carried, expiry });
                    }
                    Op::Pop => assert_eq!(fifo.pop(), model.pop_front().map(Record::message)),
                    Op::Shorten(block_len) => fifo.shorten_blocks(block_len),
                    Op::Expire { cutoff, limit } => {
                        let due = model.iter().filter(|record| record.expiry.is_past(cutoff)).take(limit);
                        let due: Vec<_> = due.map(|record| record.message()).collect();
                        assert_eq!(fifo.take_expired(cutoff, limit), due);
                        model.retain(|record| !due.contains(&record.message()));
                    }
                    Op::Delete { skip, step, count } => {
                        let chosen = model.iter().skip(skip).step_by(step).take(count);
                        let selection: Selection = chosen.flat_map(|r| [r.reference.0, r.reference.0 + 2]).collect();
                        let mut deleted = Vec::new();
                        fifo.delete(&selection, &mut deleted);
                        deleted.sort_by_key(|message| message.reference);
                        let selected = model.iter().filter(|record| selection.contains(record.reference.0));
                        assert!(selected.map(|record| record.message()).eq(deleted));
                        model.retain(|record| !selection.contains(record.reference.0));
                    }
                }

                assert_eq!(fifo.len(), model.len());
                assert_eq!(fifo.head(), model.front().map(|record| record.reference));
                assert!(fifo.records(0).eq(model.iter().copied()));

                let mut bytes = Vec::new();
                let mut cursor = Cursor::default();
                let mut totals = RecordTotals::default();
                for record in &model {
                    cursor.write(&mut bytes, *record);
                    totals.count(record.size, record.expiry);
                }
                assert_eq!((encoded(&fifo).0, fifo.totals()), (bytes, totals));

                let mut page = Page::new(reference / 2..u64::MAX, 5);
                fifo.fill(&mut page);
                let expected = model.iter().filter(|record| record.reference.0 >= reference / 2).take(5);
                assert!(page.into_messages().eq(expected.map(|record| record.message())));
            }
        }
    }
}
