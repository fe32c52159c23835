//! Accounts for each message of a workload, from its publish to its acknowledgement, as the clients saw it.
//!
//! [`losses`] judges what is missing, and [`audit`] what was delivered. Both accept only the [`causes`] that the
//! guarantees list.

mod audit;
pub mod body;
mod causes;
mod losses;
mod promises;
mod subscription;

use std::cell::{OnceCell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use warren_proto::amqp091::Properties;
use warren_proto::ids::GroupId;

use crate::node::HOSTS;
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::World;
use causes::History;
pub use losses::Loss;
pub use promises::{Arrival, Ownership, Promises, Stage};
use subscription::{Consumer, Delivery};
pub use subscription::{Held, Subscription};

/// What a store keeps beside a body, about: properties, routing and the history of deaths.
const HEAD_BYTES: usize = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PublishResult {
    Confirmed,
    Refused,
    /// It had no route, or its transaction was rolled back.
    Returned,
}

/// A fault destroyed bytes of a classic store among which a message was.
#[derive(Debug)]
struct Exposure {
    loss: Loss,
    node: usize,
    at: u64,
}

/// A client has rejected a message, and has then deleted the first queue on the same channel.
#[derive(Debug, Clone, Copy)]
pub struct Rejection {
    /// The client's node.
    pub node: usize,
    pub rejected_at: u64,
    /// When the deletion was confirmed.
    pub deleted_at: u64,
}

#[derive(Debug, Default)]
struct Message {
    /// The channel that published it.
    publisher: u64,
    length: usize,
    sent_at: u64,
    /// Its publisher's node, and the queue that this knew then.
    route: Option<(usize, Option<GroupId>)>,
    /// The broker's reply, and when it came.
    outcome: Option<(PublishResult, u64)>,
    /// Indexes into the ledger's deliveries.
    deliveries: Vec<usize>,
    /// How many of it its publisher may have put into the queue.
    copies: usize,
    exposures: Vec<Exposure>,
    rejection: Option<Rejection>,
    is_consumed: bool,
}

#[derive(Default)]
struct Entries {
    messages: Vec<Message>,
    consumers: Vec<Consumer>,
    /// Oldest first.
    deliveries: Vec<Delivery>,
    /// When each confirm came.
    confirm_times: Vec<u64>,
    /// From when to when the queue may have been deleted.
    deletions: Vec<(u64, u64)>,
}

type Check = Box<dyn Fn(&Ledger, u64)>;

pub struct Ledger {
    pub name: String,
    pub promises: Promises,
    /// The number in its bodies: its place among the world's ledgers, or the place of its first sibling.
    number: u8,
    entries: RefCell<Entries>,
    check: OnceCell<Check>,
}

impl Ledger {
    /// Opens a ledger, which the end of the run checks.
    pub fn open(world: &World, name: &str, promises: Promises) -> Rc<Self> {
        let number = u8::try_from(world.ledgers.borrow().len()).expect("a run has few ledgers");
        Ledger::open_numbered(world, name, promises, number)
    }

    /// Opens the ledger of another queue that gets the same messages. Each message must be sent in both ledgers.
    pub fn open_sibling(&self, world: &World, name: &str, promises: Promises) -> Rc<Self> {
        Ledger::open_numbered(world, name, promises, self.number)
    }

    fn open_numbered(world: &World, name: &str, promises: Promises, number: u8) -> Rc<Self> {
        note!("{name}: {promises:?}");
        promises.stages.iter().for_each(|stage| world.placements.watch(&stage.queue));

        let ledger = Rc::new(Ledger {
            name: name.into(),
            promises,
            number,
            entries: RefCell::default(),
            check: OnceCell::new(),
        });
        world.ledgers.borrow_mut().push(Rc::clone(&ledger));
        ledger
    }

    /// Notes which queue of its name a message's node knows when the message is sent.
    pub fn note_route(&self, world: &World, id: u64, node: usize) {
        let group = world.group_at(node, &self.promises.stages[0].queue);
        self.entries.borrow_mut().messages[id as usize].route = Some((node, group));
    }

    /// A new message: its number and its body.
    pub fn send(&self, publisher: u64, length: usize) -> (u64, Bytes) {
        let messages = &mut self.entries.borrow_mut().messages;
        let id = messages.len() as u64;
        messages.push(Message { publisher, length, sent_at: now(), copies: 1, ..Message::default() });
        note!("{}#{id} sent by c{publisher}, {length} bytes", self.name);
        (id, body::new(self.number, id, length))
    }

    pub fn properties(&self, id: u64) -> Properties {
        self.promises.published().properties(id)
    }

    pub fn sent_at(&self, id: u64) -> u64 {
        self.entries.borrow().messages[id as usize].sent_at
    }

    pub fn resolve(&self, id: u64, outcome: PublishResult) {
        note!("{}#{id} {outcome:?}", self.name);
        let entries = &mut *self.entries.borrow_mut();
        let message = &mut entries.messages[id as usize];
        // The confirm of a returned message follows its return.
        if message.outcome.is_none() {
            message.outcome = Some((outcome, now()));
            entries.confirm_times.extend((outcome == PublishResult::Confirmed).then(now));
        }
        self.check_refusal(id, message);
    }

    /// From now on the message is owed to the second queue.
    pub fn reject(&self, id: u64, rejection: Rejection) {
        self.entries.borrow_mut().messages[id as usize].rejection = Some(rejection);
        self.resolve(id, PublishResult::Confirmed);
    }

    /// The number of the message with this body.
    pub fn identify(&self, received: &[u8]) -> Option<u64> {
        let id = body::label(received).map(|(_, id)| id);
        let length = |id: u64| self.entries.borrow().messages.get(id as usize).map(|message| message.length);
        let id = id.filter(|id| length(*id).is_some_and(|length| body::new(self.number, *id, length) == received));
        if id.is_none() {
            violation!("{}: a body of {} bytes came that nobody published", self.name, received.len());
        }
        id
    }

    /// Has a workload's own check called with the number of each message that the queue of its name delivers.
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
        let is_before = |other: &Message| matches!(other.outcome, Some((PublishResult::Confirmed, at)) if at < sent_at || other.publisher == publisher);
        (0..id).filter(|other| is_before(&messages[*other as usize])).collect()
    }

    fn check_refusal(&self, id: u64, message: &Message) {
        let must_be_absent = match message.outcome {
            Some((PublishResult::Refused, _)) => self.promises.refusal_is_final,
            Some((PublishResult::Returned, _)) => self.is_never_deleted(),
            Some((PublishResult::Confirmed, _)) | None => false,
        };
        if must_be_absent && !message.deliveries.is_empty() {
            violation!("{}#{id} was refused, and delivered", self.name);
        }
    }

    /// A queue that is deleted may deliver a message, and never confirm it.
    pub fn is_never_deleted(&self) -> bool {
        !self.promises.removals.contains(&Loss::Deletion)
    }

    /// The publisher sends it again, and the broker may not know it for the same.
    pub fn allow_copy(&self, id: u64) {
        self.entries.borrow_mut().messages[id as usize].copies += 1;
    }

    /// Notes that a fault destroys the part of a node's classic store in which a message lies.
    pub fn expose(&self, id: u64, loss: Loss, node: usize) {
        let messages = &mut self.entries.borrow_mut().messages;
        if let Some(message) = messages.get_mut(id as usize).filter(|message| !message.is_consumed) {
            note!("{}#{id} is exposed at {}: {loss:?}", self.name, HOSTS[node]);
            message.exposures.push(Exposure { loss, node, at: now() });
        }
    }

    /// The bytes of the messages that a queue may still hold.
    pub fn live_bytes(&self) -> u64 {
        let messages = &self.entries.borrow().messages;
        messages.iter().filter(|message| !message.is_consumed).map(|message| (message.length + HEAD_BYTES) as u64).sum()
    }

    /// Checks all deliveries so far.
    pub fn audit(&self, world: &World) {
        History { world, health: &world.health.borrow(), ledger: self, entries: &self.entries.borrow() }.audit();
    }

    /// Notes that a client asks to delete the queue. The request may take effect until
    /// [`end_deletion`](Self::end_deletion).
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
        let entries = self.entries.borrow();
        let health = world.health.borrow();
        let history = History { world, health: &health, ledger: self, entries: &entries };

        let is_missing = |message: &Message| {
            !message.is_consumed && matches!(message.outcome, Some((PublishResult::Confirmed, at)) if at < before)
        };
        let missing = (0..).zip(&entries.messages).filter(|(_, message)| is_missing(message));
        missing.map(|(id, message)| (id, history.excuse(id, message))).collect()
    }

    /// The missing messages that no rule excuses.
    pub fn owed(&self, world: &World, before: u64) -> Vec<u64> {
        self.missing(world, before).into_iter().filter(|(_, loss)| loss.is_none()).map(|(id, _)| id).collect()
    }
}
