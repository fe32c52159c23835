//! Records which stored messages are dead letters, so that an outbox outlasts its process.
//!
//! A death is recorded when it happens, and not when its queue is deleted: a node may learn of a deletion only after a
//! crash. The records of all queues are messages of the store's queue [`JOURNAL`]. They are therefore written in order
//! with ordinary messages, and never reach a file before the messages that they refer to.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use prost::Message as _;
use rustc_hash::FxHashMap;
use warren_classic_store::{JOURNAL, NewMessage, Store, StoreError};
use warren_proto::ids::GroupId;
use warren_queues::MsgIds;
use warren_queues::classic::{DeadRun, Entry, Machine};
use warren_queues::outbox::Letter;
use warren_queues::quorum::{DeadLetter, DeadLetterStrategy};

use crate::dead_letter::REASONS;

/// What an outbox needs once its queue's record is deleted.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Header {
    #[prost(string, tag = "1")]
    pub vhost: String,
    /// The virtual host's creation revision, which distinguishes it from a later virtual host of the same name.
    #[prost(uint64, tag = "2")]
    pub vhost_revision: u64,
    #[prost(string, tag = "3")]
    pub queue: String,
    #[prost(string, tag = "4")]
    pub exchange: String,
    #[prost(string, optional, tag = "5")]
    pub routing_key: Option<String>,
}

impl Header {
    pub fn dead_letter(&self) -> DeadLetter {
        let exchange = self.exchange.clone();
        DeadLetter { exchange, routing_key: self.routing_key.clone(), strategy: DeadLetterStrategy::AtMostOnce }
    }
}

/// Either a queue's header or one of its [`DeadRun`]s.
#[derive(prost::Message)]
struct Record {
    #[prost(fixed64, tag = "1")]
    group: u64,
    #[prost(message, optional, tag = "2")]
    header: Option<Header>,
    /// The reason for the deaths, as `x-death` names it.
    #[prost(string, tag = "3")]
    reason: String,
    #[prost(uint64, tag = "4")]
    start: u64,
    #[prost(uint64, tag = "5")]
    end: u64,
}

impl Record {
    fn of_run(group: GroupId, DeadRun { reason, positions }: &DeadRun) -> Self {
        Record {
            group: group.0,
            header: None,
            reason: reason.name().into(),
            start: positions.start,
            end: positions.end,
        }
    }

    fn run(&self) -> Option<DeadRun> {
        let reason = REASONS.into_iter().find(|reason| reason.name() == self.reason)?;
        Some(DeadRun { reason, positions: self.start..self.end })
    }
}

/// Appends the records of all queues of a node.
#[derive(Default)]
pub struct JournalWriter {
    /// Held during an append, since the store needs ascending positions.
    pub(super) next_position: Mutex<u64>,
}

impl JournalWriter {
    /// Appends records at consecutive positions, and returns the position of the first.
    fn append(&self, store: &Store, records: impl Iterator<Item = Record>) -> u64 {
        let encoded: Vec<Vec<u8>> = records.map(|record| record.encode_to_vec()).collect();
        let mut next_position = self.next_position.lock();
        let first = *next_position;
        *next_position += encoded.len() as u64;

        let mut messages = Vec::with_capacity(encoded.len());
        for (position, body) in (first..).zip(&encoded) {
            let body_size = body.len() as u32;
            let entry = Entry { position, body_size, expires_at_ms: Entry::NEVER, durable: true, ..Entry::default() };
            messages.push(NewMessage { entry, head: &[], body });
        }
        let _must_wait = store.append(JOURNAL, &messages);
        first
    }
}

struct RecordedRun {
    /// The position after the run's last message.
    end: u64,
    /// How many of its messages are still stored. Above 0.
    stored: u64,
    /// The position of its record.
    record: u64,
}

/// The live records of one queue.
#[derive(Default)]
pub(super) struct Journal {
    /// The newest header. There is one exactly while there are runs.
    header: Option<Header>,
    /// The positions of all header records. Replaced headers are not removed, because a power loss could persist the
    /// removal but lose the new header.
    header_records: MsgIds,
    /// By the position of their first message.
    runs: BTreeMap<u64, RecordedRun>,
}

impl Journal {
    pub fn header(&self) -> Option<&Header> {
        self.header.as_ref()
    }

    /// Appends a new header, if any, and new runs. The caller starts the write with [`Store::after_writes`].
    pub fn append(
        &mut self,
        writer: &JournalWriter,
        store: &Store,
        group: GroupId,
        header: Option<Header>,
        runs: &[DeadRun],
    ) {
        let leading = header.is_some().then(|| Record { group: group.0, header: header.clone(), ..Record::default() });
        let mut first =
            writer.append(store, leading.into_iter().chain(runs.iter().map(|run| Record::of_run(group, run))));

        if header.is_some() {
            self.header = header;
            self.header_records.push(first);
            first += 1;
        }
        for (record, DeadRun { positions, .. }) in (first..).zip(runs) {
            let stored = positions.end - positions.start;
            self.runs.insert(positions.start, RecordedRun { end: positions.end, stored, record });
        }
        debug_assert!(self.header.is_some() && !self.runs.is_empty());
    }

    /// Accounts for letters that have left the store, and removes the record of each run that has no letters left.
    /// The letters of a transient queue and those of refused publishes have no records.
    pub fn release(&mut self, store: &Store, letters: &[Letter]) {
        let mut finished = MsgIds::new();
        for letter in letters {
            if let Some((&start, run)) = self.runs.range_mut(..=letter.position).next_back()
                && letter.position < run.end
            {
                run.stored -= 1;
                if run.stored == 0 {
                    finished.push(run.record);
                    self.runs.remove(&start);
                }
            }
        }

        if !finished.is_empty() {
            store.remove(JOURNAL, &finished);
        }
        if self.runs.is_empty() {
            self.clear(store);
        }
    }

    /// Removes all its records.
    pub fn clear(&mut self, store: &Store) {
        let Journal { header_records: mut records, runs, .. } = std::mem::take(self);
        runs.values().for_each(|run| records.push(run.record));
        if !records.is_empty() {
            store.remove(JOURNAL, &records);
        }
    }
}

/// The journal records that were found for one queue when the node started.
#[derive(Default)]
pub(super) struct Replay {
    journal: Journal,
    runs: Vec<DeadRun>,
    /// The position of each run's record.
    records: Vec<u64>,
}

impl Replay {
    /// Reads the records at these ascending positions. Blocks.
    pub fn read(store: &Store, positions: &[u64]) -> Result<FxHashMap<GroupId, Replay>, StoreError> {
        let mut replays = FxHashMap::<GroupId, Replay>::default();
        let mut reader = store.reader(JOURNAL);
        for &position in positions {
            let record = match reader.read(position) {
                Ok(content) => content.and_then(|content| Record::decode(content).ok()),
                Err(error @ StoreError::Corrupt { .. }) => {
                    tracing::error!(%error, "dead-letter record is corrupt; its messages are requeued");
                    None
                }
                Err(error) => return Err(error),
            };
            if record
                .and_then(|record| replays.entry(GroupId(record.group)).or_default().add(position, record))
                .is_none()
            {
                store.remove(JOURNAL, &position.into());
            }
        }
        Ok(replays)
    }

    /// Adds a record, or returns `None` if it is unusable and should be removed. A run without a header is left over
    /// from a removal that a crash interrupted.
    fn add(&mut self, position: u64, record: Record) -> Option<()> {
        if record.header.is_some() {
            self.journal.header = record.header;
            self.journal.header_records.push(position);
        } else {
            self.runs.push(record.run().filter(|_| self.journal.header.is_some())?);
            self.records.push(position);
        }
        Some(())
    }

    /// Makes the recorded messages of a recovered queue dead letters again. Returns their journal, if there are any.
    pub fn apply(self, store: &Store, machine: &mut Machine) -> Option<Journal> {
        let Replay { mut journal, runs, records } = self;
        let found = machine.restore_dead_letters(&runs);
        for ((DeadRun { positions, .. }, record), stored) in runs.into_iter().zip(records).zip(found) {
            if stored == 0 {
                store.remove(JOURNAL, &record.into());
            } else {
                journal.runs.insert(positions.start, RecordedRun { end: positions.end, stored, record });
            }
        }

        if journal.runs.is_empty() {
            journal.clear(store);
            return None;
        }
        Some(journal)
    }
}
