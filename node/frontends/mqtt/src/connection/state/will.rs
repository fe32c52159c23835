//! A connection's will, from its CONNECT until it is discarded or published.

use tokio::time::Instant;
use warren_proto::message::Message;

use crate::sweeper;

pub struct Will {
    message: Message,
    /// In seconds.
    delay: u32,
    storage: Storage,
    /// When the timer last looked who owns the stored copy.
    checked_at: Instant,
}

/// Whether the metadata has a copy of a will.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Storage {
    /// Only this connection has the will.
    Never,
    Pending,
    Stored,
}

impl Will {
    pub fn message(&self) -> &Message {
        &self.message
    }

    /// The message in the form that records have.
    pub fn encode(&self) -> Vec<u8> {
        [&self.message.head()[..], self.message.body()].concat()
    }

    /// The Will Delay Interval, in seconds.
    pub fn delay(&self) -> u32 {
        self.delay
    }

    pub fn storage(&self) -> Storage {
        self.storage
    }

    /// Sets the time from which the message's expiry interval counts.
    pub fn set_received_at(&mut self, now_ms: u64) {
        self.message = self.message.with_received_at(now_ms);
    }
}

/// The place of a connection's one will. It is taken out to be published, so that happens at most once.
#[derive(Default)]
pub struct WillSlot {
    will: Option<Box<Will>>,
    is_in_flight: bool,
}

impl WillSlot {
    /// Takes the will of a CONNECT, with its delay in seconds.
    pub fn accept(&mut self, message: Message, delay: u32, storage: Storage) {
        debug_assert!(self.will.is_none(), "a connection has one will");
        debug_assert!(storage != Storage::Stored, "a will is accepted before it is written");
        self.will = Some(Box::new(Will { message, delay, storage, checked_at: Instant::now() }));
    }

    pub fn get(&self) -> Option<&Will> {
        self.will.as_deref()
    }

    /// Notes that the write which stores the will has been applied.
    pub fn note_stored(&mut self) {
        if let Some(will) = self.will.as_mut().filter(|will| will.storage == Storage::Pending) {
            will.storage = Storage::Stored;
        }
    }

    /// Returns whether it is time to look who owns the stored copy, and if so restarts that interval. Only a sweep
    /// takes a will over, so looking more often than sweeps run would gain nothing.
    pub fn start_check(&mut self) -> bool {
        let Some(will) = self.will.as_mut().filter(|will| will.checked_at.elapsed() >= sweeper::INTERVAL) else {
            return false;
        };
        will.checked_at = Instant::now();
        true
    }

    /// Makes the will due as soon as the connection ends.
    pub fn cancel_delay(&mut self) {
        if let Some(will) = &mut self.will {
            will.delay = 0;
        }
    }

    pub fn discard(&mut self) {
        self.will = None;
    }

    /// Removes the will in order to publish it.
    pub fn take(&mut self) -> Option<Box<Will>> {
        self.will.take()
    }

    /// Notes that the will which was taken is being sent to at least one queue.
    pub fn note_sent(&mut self, will: &Will) {
        debug_assert!(self.will.is_none(), "a will that stays in its slot could be published twice");
        self.is_in_flight = will.storage == Storage::Stored;
    }

    /// Whether a stored will was sent to queues, which have yet to reply.
    pub fn is_in_flight(&self) -> bool {
        self.is_in_flight
    }
}
