//! Moves a running queue from the classic state machine to the quorum state machine, or back.
//!
//! The host copies the content of the messages while the old machine serves: it takes a [`Backlog`], and notes in
//! [`Copies`] where each message went. Then it stops the old machine and builds the new one, with
//! [`Queue::from_classic`](crate::quorum::Queue::from_classic) or
//! [`Queue::to_classic`](crate::quorum::Queue::to_classic). Sequence numbers, consumer keys and message ids carry over,
//! so to a session it is a change of leader.
//!
//! Dead letters that have no targets carry over too, since no copy of them has been sent. Those with targets must leave
//! first.
//!
//! A message's *id* is its position in a classic queue and its reference in a quorum queue. Both ascend in the order
//! of publishing. Here an [`Entry`] stands for a message of either, with the id as its position.

use std::collections::BTreeMap;

use warren_proto::ids::SessionRef;

use crate::classic::{ConsumerTimeout, Entry, Packed, Rejections};
use crate::consumer::{ConsumerId, ConsumerKey, ConsumerMeta};
use crate::msg_ids::MsgIds;
use crate::outbox::Receipts;
use crate::put::Allowance;
use crate::withholding::Withholding;

/// Messages that are still to be copied, at a few bytes each. Yields them by ascending id.
#[derive(Debug, Default)]
pub struct Backlog {
    /// Ascending runs, by their first id. None is empty.
    runs: BTreeMap<u64, Box<Packed>>,
    messages: u64,
    bytes: u64,
    largest: u32,
}

impl Backlog {
    /// Builds a backlog of the entries with an id of at least `from`.
    pub(crate) fn new(entries: impl Iterator<Item = Entry>, from: u64) -> Self {
        let mut backlog = Backlog::default();
        let mut run = Box::<Packed>::default();
        let mut last = 0;
        entries.filter(|entry| entry.position >= from).for_each(|entry| {
            if std::mem::replace(&mut last, entry.position) > entry.position {
                backlog.keep(std::mem::take(&mut run));
            }
            backlog.messages += 1;
            backlog.bytes += u64::from(entry.size());
            backlog.largest = backlog.largest.max(entry.size());
            run.push(entry);
        });
        backlog.keep(run);
        backlog
    }

    fn keep(&mut self, run: Box<Packed>) {
        if let Some(first) = run.front() {
            self.runs.insert(first.position, run);
        }
    }

    /// How many messages are left.
    pub fn messages(&self) -> u64 {
        self.messages
    }

    /// Their bytes, as far as their machine knew them.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The bytes of the largest message that it began with.
    pub fn largest(&self) -> u32 {
        self.largest
    }
}

impl Iterator for Backlog {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        let (_, mut run) = self.runs.pop_first()?;
        let entry = run.pop()?;
        self.keep(run);
        self.messages -= 1;
        self.bytes -= u64::from(entry.size());
        Some(entry)
    }
}

/// Messages whose old and new ids are both consecutive.
#[derive(Debug, Clone, Copy)]
struct Run {
    old: u64,
    new: u64,
    head_size: u32,
    /// A bit for each message that the new machine has not claimed.
    unclaimed: u16,
    count: u8,
    durable: bool,
}

/// Where the copy of each message is. Takes from 1.5 to 24 bytes for each.
#[derive(Debug, Default)]
pub struct Copies {
    runs: Vec<Run>,
    /// The run of the last claim. Most claims ascend.
    cursor: usize,
}

/// The old machine has a message that was not copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("message {id} has no copy")]
pub struct NotCopied {
    /// Its id in the old machine.
    pub id: u64,
}

impl Copies {
    /// Records that message `old` was copied to `new`. Only a classic queue needs `head_size` and `durable`. Both ids
    /// must ascend from call to call.
    pub fn push(&mut self, old: u64, new: u64, head_size: u32, durable: bool) {
        debug_assert!(old >= self.next_id());
        if let Some(run) = self.runs.last_mut().filter(|run| u32::from(run.count) < u16::BITS)
            && (run.old + u64::from(run.count), run.new + u64::from(run.count)) == (old, new)
            && (run.head_size, run.durable) == (head_size, durable)
        {
            run.unclaimed |= 1 << run.count;
            run.count += 1;
        } else {
            self.runs.push(Run { old, new, head_size, unclaimed: 1, count: 1, durable });
        }
    }

    /// The old id from which nothing is copied.
    pub fn next_id(&self) -> u64 {
        self.runs.last().map_or(0, |run| run.old + u64::from(run.count))
    }

    /// The highest new id, or 0.
    pub(crate) fn last_new_id(&self) -> u64 {
        self.runs.last().map_or(0, |run| run.new + u64::from(run.count) - 1)
    }

    /// The id of a message's copy. Leaves the cursor at its run.
    pub(crate) fn new_id(&mut self, id: u64) -> Option<u64> {
        let holds = |at: &usize| self.runs.get(*at).is_some_and(|run| id.wrapping_sub(run.old) < run.count.into());
        let search = || self.runs.partition_point(|run| run.old <= id).checked_sub(1).filter(holds);
        self.cursor = (self.cursor..self.cursor + 2).find(holds).or_else(search)?;

        let run = &self.runs[self.cursor];
        Some(run.new + (id - run.old))
    }

    /// The id of the copy of the first message whose old id is at least `id`.
    pub(crate) fn first_new_id_from(&self, id: u64) -> Option<u64> {
        let run = self.runs.get(self.runs.partition_point(|run| run.old + u64::from(run.count) <= id))?;
        Some(run.new + id.saturating_sub(run.old))
    }

    /// Marks a message's copy as used by the new machine, and returns the entry under its new id.
    pub(crate) fn claim(&mut self, entry: Entry) -> Result<Entry, NotCopied> {
        let id = entry.position;
        let position = self.new_id(id).ok_or(NotCopied { id })?;
        let run = &mut self.runs[self.cursor];
        run.unclaimed &= !(1 << (id - run.old));
        Ok(Entry { position, head_size: run.head_size, durable: run.durable, ..entry })
    }

    /// Once the new machine is built: the new ids of the messages that left the queue after they were copied.
    pub fn unclaimed(&self) -> MsgIds {
        let ids =
            |run: Run| (0..u64::from(run.count)).filter(move |n| run.unclaimed >> n & 1 == 1).map(move |n| run.new + n);
        self.runs.iter().copied().filter(|run| run.unclaimed != 0).flat_map(ids).collect()
    }
}

/// What a machine knows of its sessions.
pub(crate) struct Clients {
    /// The next sequence number of each publisher.
    pub publishers: Vec<(SessionRef, u64)>,
    pub rejections: BTreeMap<SessionRef, Rejections>,
    pub receipts: Receipts,
    pub consumers: Vec<MovedConsumer>,
    /// The consumers that can take a message, in the order of their turns.
    pub turns: Vec<ConsumerKey>,
    /// How far puts have taken the queue beyond its limits. Without it, the new machine would drop those messages.
    pub allowance: Allowance,
    /// No consumer ever had a higher key. Keys are not used again, since acknowledgements may be late.
    pub last_key: u64,
    pub last_active_ms: u64,
}

/// A consumer in the terms that both machines have.
pub(crate) struct MovedConsumer {
    pub id: ConsumerId,
    pub key: ConsumerKey,
    pub priority: i32,
    pub meta: ConsumerMeta,
    pub role: ConsumerRole,
    pub flow: Flow,
    pub withholding: Withholding,
    /// Whether its node is lost. It then holds no messages.
    pub cut_off: bool,
    pub timeout: ConsumerTimeout,
    pub next_msg_id: u64,
    /// Message id, message, and when it was handed out.
    pub held: Vec<(u64, Entry, u64)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConsumerRole {
    Served,
    Exclusive,
    /// Behind a single active consumer.
    Waiting,
    Cancelled,
    /// It holds the message of a `basic.get`.
    Dequeue,
}

#[derive(Clone, Copy)]
pub(crate) enum Flow {
    Prefetch(u32),
    Unlimited { unsent: u32 },
    Credit { credit: u32, delivery_count: u32 },
}
