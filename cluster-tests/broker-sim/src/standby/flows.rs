//! Accounts for the messages that go through a chain of queues, or into a stream, at either site.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use warren_queue_features::Messages;

use crate::system::now;
use crate::trace::violation;
use crate::world::Attempt;

#[derive(Default)]
pub struct Flow {
    /// Each dead-letters to the next. Publishers use the first one's name as their key.
    pub queues: Vec<String>,
    pub exchange: String,
    pub is_stream: bool,
    /// A shovel or job takes the place of dead-lettering, and repeats messages whenever it is interrupted.
    pub is_shovelled: bool,
    pub features: Messages,
    /// By id.
    messages: RefCell<Vec<Message>>,
    /// The id at each offset of a stream, and when a reader first saw it.
    offsets: RefCell<BTreeMap<u64, (usize, u64)>>,
    /// Lower ids may have been between two queues at an unplanned promotion, and be in both.
    unique_from: Cell<usize>,
}

#[derive(Default)]
struct Message {
    length: usize,
    /// `None` again once its loss is excused.
    confirmed_at: Option<u64>,
    /// A consumer has sent an acknowledgement.
    is_consumed: bool,
    /// It was there at the end.
    is_found: bool,
}

impl Flow {
    pub fn new(queues: &[&str]) -> Self {
        Flow { queues: queues.iter().map(|name| (*name).to_owned()).collect(), ..Flow::default() }
    }

    fn body(&self, id: usize, length: usize) -> Bytes {
        let label = format!("{id} {} ", self.queues[0]);
        label.repeat(1 + length / label.len()).into()
    }

    /// The id and body of a new message.
    pub fn send(&self, length: usize) -> (usize, Bytes) {
        let mut messages = self.messages.borrow_mut();
        let id = messages.len();
        messages.push(Message { length, ..Message::default() });
        (id, self.body(id, length))
    }

    pub fn confirm(&self, id: usize) {
        self.messages.borrow_mut()[id].confirmed_at = Some(now());
    }

    pub fn confirmed(&self) -> usize {
        self.messages.borrow().iter().filter(|message| message.confirmed_at.is_some()).count()
    }

    /// The id of a body, which must be exactly as it was sent.
    pub fn identify(&self, body: &Bytes) -> Attempt<usize> {
        let id = String::from_utf8_lossy(body).split(' ').next().and_then(|id| id.parse::<usize>().ok());
        let is_intact =
            |id: &usize| self.messages.borrow().get(*id).is_some_and(|sent| self.body(*id, sent.length) == *body);
        id.filter(is_intact).ok_or_else(|| {
            violation!("{} has a message that nobody sent", self.queues[0]);
            "a foreign message".into()
        })
    }

    pub fn consume(&self, id: usize) {
        self.messages.borrow_mut()[id].is_consumed = true;
    }

    /// A reader of the stream has seen a message.
    pub fn read(&self, offset: u64, id: usize) {
        let (first, _) = *self.offsets.borrow_mut().entry(offset).or_insert((id, now()));
        if first != id {
            violation!("offset {offset} of {} holds #{first} and #{id}", self.queues[0]);
        }
    }

    /// The last consumers have got a message, with no fault that could repeat it.
    pub fn find(&self, id: usize) {
        let is_unique = !self.is_shovelled && id >= self.unique_from.get();
        if std::mem::replace(&mut self.messages.borrow_mut()[id].is_found, true) && is_unique {
            violation!("{}#{id} is there twice", self.queues[0]);
        }
    }

    /// An unplanned promotion promises nothing for the time from `complete_at` on.
    pub fn excuse_from(&self, complete_at: u64) {
        for message in self.messages.borrow_mut().iter_mut() {
            message.confirmed_at.take_if(|at| *at >= complete_at);
        }
        self.offsets.borrow_mut().retain(|_, (_, seen_at)| *seen_at < complete_at);
        if self.queues.len() > 1 || !self.exchange.is_empty() {
            self.unique_from.set(self.messages.borrow().len());
        }
    }

    pub fn check_complete(&self) -> Attempt {
        let messages = self.messages.borrow();
        let is_lost = |message: &Message| message.confirmed_at.is_some() && !message.is_consumed && !message.is_found;
        let Some(first) = messages.iter().position(is_lost) else { return Ok(()) };
        let count = messages.iter().filter(|message| is_lost(message)).count();
        let at = messages[first].confirmed_at.unwrap_or_default();
        Err(format!("{count} confirmed messages are lost, the first {}#{first} of {at},", self.queues[0]).into())
    }
}
