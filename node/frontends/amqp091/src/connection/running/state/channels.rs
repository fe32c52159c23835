//! The channel numbers that a connection has in use, and the way from a queue's event to its channel.

use rustc_hash::{FxHashMap, FxHashSet};
use warren_proto::ids::SessionRef;

use super::Busy;
use crate::channel::Channel;

/// A channel number in use.
pub enum Slot {
    Open(Box<Channel>),
    /// The channel runs a slow method or is closing, and its frames and events wait here.
    Busy(Box<Busy>),
    /// `channel.close` was sent: everything is ignored until the client has replied.
    Closing,
}

impl Slot {
    /// Whether the channel has a publish that waits for an authorisation backend.
    pub fn awaits_backend(&self) -> bool {
        matches!(self, Slot::Busy(busy) if busy.awaits_backend())
    }
}

#[derive(Default)]
pub struct Channels {
    slots: FxHashMap<u16, Slot>,
    /// The channel of each session. A session leaves when its channel begins to close, so that its last events cannot
    /// reach a later channel with the same number.
    sessions: FxHashMap<SessionRef, u16>,
    /// Channels that had an incomplete message when they were last looked at, oldest first.
    assembling: Vec<u16>,
    /// The busy and closed channels that had confirms or transactions when they were last open.
    reporting: FxHashSet<u16>,
}

impl Channels {
    /// How many numbers are in use, including those of closing channels.
    pub fn count(&self) -> usize {
        self.slots.len()
    }

    pub fn numbers(&self) -> impl Iterator<Item = u16> {
        self.slots.keys().copied()
    }

    pub fn slot(&self, number: u16) -> Option<&Slot> {
        self.slots.get(&number)
    }

    #[inline]
    pub fn slot_mut(&mut self, number: u16) -> Option<&mut Slot> {
        self.slots.get_mut(&number)
    }

    pub fn slots(&self) -> impl Iterator<Item = &Slot> {
        self.slots.values()
    }

    pub fn slots_mut(&mut self) -> impl Iterator<Item = &mut Slot> {
        self.slots.values_mut()
    }

    /// The channel with this number, unless it is busy or closing.
    pub fn get(&self, number: u16) -> Option<&Channel> {
        let Some(Slot::Open(channel)) = self.slots.get(&number) else { return None };
        Some(channel)
    }

    /// The channel with this number, unless it is busy or closing.
    #[inline]
    pub fn get_mut(&mut self, number: u16) -> Option<&mut Channel> {
        let Some(Slot::Open(channel)) = self.slots.get_mut(&number) else { return None };
        Some(channel)
    }

    /// The channels that are neither busy nor closing, with their numbers.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (u16, &mut Channel)> {
        self.slots.iter_mut().filter_map(|(number, slot)| match slot {
            Slot::Open(channel) => Some((*number, &mut **channel)),
            Slot::Busy(_) | Slot::Closing => None,
        })
    }

    /// Adds a new channel under a number that is not in use.
    pub fn open(&mut self, number: u16, channel: Channel) {
        self.sessions.insert(channel.session_id(), number);
        self.reporting.remove(&number);
        self.occupy(number, Slot::Open(Box::new(channel)));
    }

    /// Takes an open channel out for a slow method, and leaves the slot that `busy` makes.
    pub fn lend(&mut self, number: u16, busy: impl FnOnce(&Channel) -> Busy) -> Option<Box<Channel>> {
        let Some(Slot::Open(channel)) = self.slots.remove(&number) else { return None };
        self.occupy(number, Slot::Busy(Box::new(busy(&channel))));
        self.reporting.extend(channel.reports_outcomes().then_some(number));
        // Events must find the channel's slot while the operation owns the channel.
        self.sessions.extend(channel.session_ids().into_iter().map(|session| (session, number)));
        Some(channel)
    }

    /// Takes an open channel out to close it, with an error if it has `failed`. Its slot is busy meanwhile.
    pub fn begin_close(&mut self, number: u16, failed: bool) -> Option<Box<Channel>> {
        let Some(Slot::Open(channel)) = self.slots.remove(&number) else { return None };
        self.occupy(number, Slot::Busy(Box::new(Busy::closing(failed))));
        self.reporting.extend(channel.reports_outcomes().then_some(number));
        self.sessions.retain(|_, of| *of != number);
        Some(channel)
    }

    /// Removes the slot of a channel whose operation has finished. The number is then free, unless the caller goes on
    /// with [`give_back`](Self::give_back) or [`await_close_ok`](Self::await_close_ok).
    pub fn take_busy(&mut self, number: u16) -> Option<Box<Busy>> {
        let Some(Slot::Busy(busy)) = self.slots.remove(&number) else { return None };
        Some(busy)
    }

    /// Returns a channel that was lent to a slow method.
    pub fn give_back(&mut self, number: u16, channel: Box<Channel>) {
        self.occupy(number, Slot::Open(channel));
    }

    /// Keeps the number of a channel that the server has closed, until the client replies.
    pub fn await_close_ok(&mut self, number: u16) {
        debug_assert!(!self.has_sessions(number), "a closed channel has no session");
        self.occupy(number, Slot::Closing);
    }

    /// Frees a number after the client's `channel.close-ok`.
    pub fn free(&mut self, number: u16) {
        let slot = self.slots.remove(&number);
        debug_assert!(matches!(slot, Some(Slot::Closing)), "channel {number} was not closed by the server");
    }

    /// Empties all slots, and returns the open channels. Dropping the busy slots aborts their operations.
    pub fn drain(&mut self) -> impl Iterator<Item = Channel> {
        self.sessions.clear();
        self.slots.drain().filter_map(|(number, slot)| match slot {
            Slot::Open(channel) => {
                self.reporting.extend(channel.reports_outcomes().then_some(number));
                Some(*channel)
            }
            Slot::Busy(_) | Slot::Closing => None,
        })
    }

    /// Whether the client of a channel would notice that a publish was discarded.
    pub fn reports_outcomes(&self, number: u16) -> bool {
        self.get(number).map_or_else(|| self.reporting.contains(&number), Channel::reports_outcomes)
    }

    fn occupy(&mut self, number: u16, slot: Slot) {
        let previous = self.slots.insert(number, slot);
        debug_assert!(previous.is_none(), "channel {number} is in use");
    }

    fn has_sessions(&self, number: u16) -> bool {
        self.sessions.values().any(|of| *of == number)
    }

    /// The channel of a session that is known already.
    #[inline]
    pub fn number_of(&self, session: SessionRef) -> Option<u16> {
        self.sessions.get(&session).copied()
    }

    /// Finds the channel of an identity that a session took on later, and remembers it.
    pub fn adopt(&mut self, session: SessionRef) -> Option<u16> {
        let number = self.slots.iter().find_map(|(number, slot)| match slot {
            Slot::Open(channel) if channel.owns(session) => Some(*number),
            Slot::Open(_) | Slot::Busy(_) | Slot::Closing => None,
        })?;
        self.sessions.insert(session, number);
        Some(number)
    }

    /// Notes that a channel has an incomplete message at the end of a batch.
    pub fn note_assembling(&mut self, number: u16) {
        if !self.assembling.contains(&number) {
            self.assembling.push(number);
        }
    }

    /// Returns the bytes of all incomplete messages, and forgets the channels that no longer have one.
    pub fn count_incomplete(&mut self) -> usize {
        let mut bytes = 0;
        self.assembling.retain(|number| {
            let Some(Slot::Open(channel)) = self.slots.get(number) else { return false };
            bytes += channel.incomplete_bytes();
            channel.incomplete_bytes() > 0
        });
        bytes
    }

    /// Whether `test` holds for any channel with an incomplete message.
    pub fn any_assembling(&mut self, mut test: impl FnMut(&mut Channel) -> bool) -> bool {
        self.assembling.iter().any(|number| {
            let Some(Slot::Open(channel)) = self.slots.get_mut(number) else { return false };
            test(channel)
        })
    }

    /// Forgets the channel whose incomplete message began last, and returns its number.
    pub fn pop_assembling(&mut self) -> Option<u16> {
        self.assembling.pop()
    }
}
