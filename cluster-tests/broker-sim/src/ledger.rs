//! Accounts for each message of a workload, from its publish to its acknowledgement, as the clients saw it.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;

use crate::health::Needs;
use crate::losses::Loss;
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::World;

/// Bytes at the start of a body that hold its message's number.
const ID_BYTES: usize = 8;

/// What the manual promises for these messages.
#[derive(Debug, Clone)]
pub struct Promises {
    /// What may lose a confirmed message.
    pub losses: Vec<Loss>,
    /// A second delivery says that it is one.
    pub marks_redeliveries: bool,
    /// First deliveries to one consumer are in the order of one channel's publishes.
    pub keeps_order: bool,
    /// Its messages have several priorities, and order holds within each.
    pub has_priorities: bool,
    /// A message that was refused is in no queue.
    pub refusal_is_final: bool,
    /// What its clients need in order to make progress. `None`: only the end of the run is judged.
    pub needs: Option<Needs>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Confirmed,
    Refused,
    /// It had no route, or its transaction was rolled back.
    Returned,
}

#[derive(Debug)]
pub struct Message {
    /// The channel that published it.
    publisher: u64,
    length: usize,
    pub sent_at: u64,
    /// The broker's reply, and when it came.
    pub outcome: Option<(Outcome, u64)>,
    /// When a consumer last rejected it, which sends it on to the next queue.
    pub rejected_at: u64,
    deliveries: u32,
    first_deliveries: u32,
    /// How many of it a queue may rightly hold.
    copies: u32,
    is_consumed: bool,
}

#[derive(Default)]
struct Entries {
    messages: Vec<Message>,
    /// When each confirm came.
    confirm_times: Vec<u64>,
    /// The newest first delivery, by publisher, consumer and priority.
    newest: BTreeMap<(u64, u64, Option<u8>), u64>,
    /// From when to when the queue may have been deleted.
    deletions: Vec<(u64, u64)>,
}

type Check = Box<dyn Fn(&Ledger, u64)>;

pub struct Ledger {
    pub name: String,
    pub promises: Promises,
    entries: RefCell<Entries>,
    check: OnceCell<Check>,
}

fn body(id: u64, length: usize) -> Bytes {
    let mut bytes = vec![id as u8; length];
    bytes[..ID_BYTES].copy_from_slice(&id.to_be_bytes());
    bytes.into()
}

impl Ledger {
    /// Opens a ledger, which the end of the run checks.
    pub fn open(world: &World, name: &str, promises: Promises) -> Rc<Self> {
        note!("{name}: {promises:?}");
        let ledger =
            Rc::new(Ledger { name: name.into(), promises, entries: RefCell::default(), check: OnceCell::new() });
        world.ledgers.borrow_mut().push(Rc::clone(&ledger));
        ledger
    }

    /// A new message: its number and its body.
    pub fn send(&self, publisher: u64, length: usize) -> (u64, Bytes) {
        let messages = &mut self.entries.borrow_mut().messages;
        let (id, length, sent_at) = (messages.len() as u64, length.max(ID_BYTES), now());
        let (deliveries, first_deliveries) = (0, 0);
        messages.push(Message {
            publisher,
            length,
            sent_at,
            outcome: None,
            rejected_at: 0,
            copies: 1,
            deliveries,
            first_deliveries,
            is_consumed: false,
        });
        note!("{}#{id} sent by c{publisher}", self.name);
        (id, body(id, length))
    }

    pub fn priority(&self, id: u64) -> Option<u8> {
        self.promises.has_priorities.then_some((id % 3 * 4) as u8)
    }

    pub fn sent_at(&self, id: u64) -> u64 {
        self.entries.borrow().messages[id as usize].sent_at
    }

    pub fn resolve(&self, id: u64, outcome: Outcome) {
        note!("{}#{id} {outcome:?}", self.name);
        let entries = &mut *self.entries.borrow_mut();
        let message = &mut entries.messages[id as usize];
        // The confirm of a returned message follows its return.
        if message.outcome.is_none() {
            message.outcome = Some((outcome, now()));
            entries.confirm_times.extend((outcome == Outcome::Confirmed).then(now));
        }
        self.check_refusal(id, message);
    }

    /// The number of the message with this body.
    pub fn identify(&self, received: &[u8]) -> Option<u64> {
        let id = received.first_chunk().map(|id| u64::from_be_bytes(*id));
        let length = |id: u64| self.entries.borrow().messages.get(id as usize).map(|message| message.length);
        let id = id.filter(|id| length(*id).is_some_and(|length| body(*id, length) == received));
        if id.is_none() {
            violation!("{}: a body of {} bytes came that nobody published", self.name, received.len());
        }
        id
    }

    /// Has a workload's own check called with the number of each message that is delivered.
    pub fn check_deliveries(&self, check: impl Fn(&Ledger, u64) + 'static) {
        self.check.get_or_init(|| Box::new(check));
    }

    pub fn is_consumed(&self, id: u64) -> bool {
        self.entries.borrow().messages[id as usize].is_consumed
    }

    /// The confirmed messages that entered the queue before this one: by their channel's order, or by their confirms.
    pub fn predecessors(&self, id: u64) -> Vec<u64> {
        let messages = &self.entries.borrow().messages;
        let Message { publisher, sent_at, .. } = messages[id as usize];
        let is_before = |other: &Message| matches!(other.outcome, Some((Outcome::Confirmed, at)) if at < sent_at || other.publisher == publisher);
        (0..id).filter(|other| is_before(&messages[*other as usize])).collect()
    }

    pub fn deliver(&self, id: u64, consumer: u64, redelivered: bool) {
        self.check.get().into_iter().for_each(|check| check(self, id));
        let (name, entries) = (&self.name, &mut *self.entries.borrow_mut());
        note!("{name}#{id} {} to c{consumer}", if redelivered { "redelivered" } else { "delivered" });
        let message = &mut entries.messages[id as usize];
        message.deliveries += 1;
        self.check_refusal(id, message);
        if redelivered {
            return;
        }
        message.first_deliveries += 1;
        if self.promises.marks_redeliveries && message.first_deliveries > message.copies {
            violation!("{name}#{id} came for the first time again");
        }
        let previous = entries.newest.insert((message.publisher, consumer, self.priority(id)), id);
        if let Some(previous) = previous.filter(|previous| self.promises.keeps_order && *previous > id) {
            violation!("{name}#{id} came after #{previous} of the same publisher");
        }
    }

    fn check_refusal(&self, id: u64, message: &Message) {
        let must_be_absent = match message.outcome {
            Some((Outcome::Refused, _)) => self.promises.refusal_is_final,
            Some((Outcome::Returned, _)) => self.is_never_deleted(),
            Some((Outcome::Confirmed, _)) | None => false,
        };
        if must_be_absent && message.deliveries > 0 {
            violation!("{}#{id} was refused, and delivered", self.name);
        }
    }

    /// A queue that is deleted may deliver a message, and never confirm it.
    pub fn is_never_deleted(&self) -> bool {
        !self.promises.losses.contains(&Loss::Deletion)
    }

    /// A consumer is done with a message, so the broker may forget it.
    pub fn consume(&self, id: u64) {
        self.entries.borrow_mut().messages[id as usize].is_consumed = true;
    }

    /// The publisher sends it again, and the broker may not know it for the same.
    pub fn allow_copy(&self, id: u64) {
        self.entries.borrow_mut().messages[id as usize].copies += 1;
    }

    pub fn reject(&self, id: u64) {
        self.entries.borrow_mut().messages[id as usize].rejected_at = now();
    }

    /// Notes that a client asks to delete the queue. The request may take effect until [`end_deletion`](Self::end_deletion).
    pub fn begin_deletion(&self) -> usize {
        let deletions = &mut self.entries.borrow_mut().deletions;
        deletions.push((now(), u64::MAX));
        deletions.len() - 1
    }

    pub fn end_deletion(&self, deletion: usize) {
        self.entries.borrow_mut().deletions[deletion].1 = now();
    }

    /// How many confirms came in the time `from..to`.
    pub fn confirms_between(&self, from: u64, to: u64) -> usize {
        let times = &self.entries.borrow().confirm_times;
        times.partition_point(|at| *at < to).saturating_sub(times.partition_point(|at| *at < from))
    }

    /// The messages that were confirmed before `before` and are not consumed, each with the rule that excuses its loss.
    pub fn missing(&self, world: &World, before: u64) -> Vec<(u64, Option<Loss>)> {
        let (entries, health) = (self.entries.borrow(), world.health.borrow());
        let is_missing = |message: &Message| {
            !message.is_consumed && matches!(message.outcome, Some((Outcome::Confirmed, at)) if at < before)
        };
        let excuse = |message: &Message| {
            let applies = |loss: &Loss| loss.applies(message, &health, &entries.deletions);
            self.promises.losses.iter().copied().find(applies)
        };
        let missing = (0..).zip(&entries.messages).filter(|(_, message)| is_missing(message));
        missing.map(|(id, message)| (id, excuse(message))).collect()
    }

    /// The missing messages that no rule excuses.
    pub fn owed(&self, world: &World, before: u64) -> Vec<u64> {
        self.missing(world, before).into_iter().filter(|(_, loss)| loss.is_none()).map(|(id, _)| id).collect()
    }
}
