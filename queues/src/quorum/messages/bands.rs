//! Messages that were never delivered, in one FIFO for each priority. Such a FIFO is called a *band*.

use std::mem;

use warren_proto::ids::{MachineVersion, Reference};

use super::fifo::IndexedFifo;
use super::message::{Message, When};
use super::packed::PackedFifo;
use crate::quorum::config::PriorityMode;
use crate::quorum::version::MV2;
use crate::selection::{Page, Selection};

/// The highest priority that counts; what is above is treated like it.
pub(in crate::quorum) const MAX_PRIORITY: u8 = 31;
/// The priority of a message that has none, and of normal messages in fair mode.
const NORMAL: u8 = 4;
/// The priority of high messages in fair mode.
const HIGH: u8 = 9;
/// From here on, a priority counts as high.
const FIRST_HIGH: u8 = 5;
/// Fair mode: while messages of high priority wait too, normal ones get one turn in this many.
const TURNS: u8 = 3;

#[derive(Debug)]
struct Band {
    priority: u8,
    fifo: PackedFifo,
    /// Messages that waited for their group or their time, or were requeued to the back, so their references do not
    /// ascend. Each has the place in the log at which it got ready, which orders it among those of `fifo`.
    admitted: IndexedFifo<(Reference, Message)>,
}

impl Band {
    fn len(&self) -> usize {
        self.fifo.len() + self.admitted.len()
    }

    /// The first admitted message, if it is the first of all.
    fn admitted_head(&self) -> Option<&(Reference, Message)> {
        self.admitted.front().filter(|(position, _)| self.fifo.head().is_none_or(|head| *position <= head))
    }

    fn head(&self) -> Option<Reference> {
        self.admitted_head().map(|(position, _)| *position).or_else(|| self.fifo.head())
    }

    fn head_expiry(&self) -> When {
        self.admitted_head().map_or_else(|| self.fifo.head_expiry(), |(_, message)| message.expiry)
    }

    fn pop(&mut self) -> Option<Message> {
        if self.admitted_head().is_none() {
            return self.fifo.pop();
        }
        self.admitted.pop_front().map(|(_, message)| message)
    }

    /// Its messages in their order, each with the place in the log at which it got ready.
    fn messages(&self) -> impl Iterator<Item = (Reference, Message)> + '_ {
        let mut fifo = self.fifo.iter().peekable();
        let mut admitted = self.admitted.iter().peekable();
        std::iter::from_fn(move || {
            let first = admitted.next_if(|(position, _)| fifo.peek().is_none_or(|head| *position <= head.reference));
            first.cloned().or_else(|| fifo.next().map(|message| (message.reference, message)))
        })
    }
}

#[derive(Debug, Default)]
pub(in crate::quorum) struct Bands {
    /// Descending by priority; only those that were ever used.
    bands: Vec<Band>,
    len: usize,
    /// Fair mode: whose turn it is.
    turn: u8,
    pub mode: PriorityMode,
    /// Set in a mirrored queue, whose priorities are its bands.
    pub max_priority: Option<u8>,
    /// Set in a queue that was mirrored. It *inherited* the messages before this place, and they go first.
    pub converted_at: Option<Reference>,
}

/// The band of a message.
fn band_of(priority: Option<u8>, strict: bool) -> u8 {
    let priority = priority.unwrap_or(NORMAL).min(MAX_PRIORITY);
    match strict {
        true => priority,
        false if priority >= FIRST_HIGH => HIGH,
        false => NORMAL,
    }
}

impl Bands {
    pub fn memory(&self) -> usize {
        self.bands.iter().map(|band| band.fifo.memory() + band.admitted.memory()).sum()
    }

    /// The part of that for messages that waited at a gate.
    pub fn admitted_memory(&self) -> usize {
        self.bands.iter().map(|band| band.admitted.memory()).sum()
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn turn(&self) -> u8 {
        self.turn
    }

    pub fn restore_turn(&mut self, turn: u8) {
        self.turn = turn % TURNS;
    }

    /// The FIFOs that are not empty, by descending priority.
    pub fn iter(&self) -> impl Iterator<Item = (u8, &PackedFifo)> {
        self.bands.iter().filter(|band| band.fifo.len() > 0).map(|band| (band.priority, &band.fifo))
    }

    /// All messages: the inherited ones, and then by descending priority.
    pub fn messages(&self) -> impl Iterator<Item = Message> + '_ {
        let is_inherited = move |(position, _): &(Reference, Message)| self.is_inherited(*position);
        let inherited = self.inherited_band().into_iter().flat_map(move |at| self.bands[at].messages());
        let others = self.bands.iter().flat_map(move |band| band.messages().skip_while(is_inherited));
        inherited.take_while(is_inherited).chain(others).map(|(_, message)| message)
    }

    fn is_inherited(&self, reference: Reference) -> bool {
        self.converted_at.is_some_and(|converted_at| reference < converted_at)
    }

    /// The band that begins with inherited messages. Only a queue without priorities is converted, so there is one at
    /// most.
    fn inherited_band(&self) -> Option<usize> {
        self.converted_at?;
        self.bands.iter().position(|band| band.head().is_some_and(|head| self.is_inherited(head)))
    }

    /// Band, position and message of those that are in no FIFO.
    pub fn admitted(&self) -> impl Iterator<Item = (u8, Reference, &Message)> {
        self.bands.iter().flat_map(|band| band.admitted.iter().map(|(at, message)| (band.priority, *at, message)))
    }

    /// The admitted messages that are the first of their bands.
    pub fn admitted_heads(&self) -> impl Iterator<Item = &Message> {
        self.bands.iter().filter_map(Band::admitted_head).map(|(_, message)| message)
    }

    /// The lengths of the bands that are not empty, by descending priority.
    pub fn lengths(&self) -> impl Iterator<Item = (u8, u64)> + '_ {
        self.bands.iter().filter(|band| band.len() > 0).map(|band| (band.priority, band.len() as u64))
    }

    /// Messages of a high priority.
    pub fn high(&self) -> u64 {
        self.lengths().filter(|(priority, _)| *priority >= FIRST_HIGH).map(|(_, len)| len).sum()
    }

    pub fn restore(&mut self, priority: u8, fifo: PackedFifo) {
        self.len += fifo.len();
        let at = self.bands.partition_point(|band| band.priority > priority);
        self.bands.insert(at, Band { priority, fifo, admitted: IndexedFifo::default() });
    }

    #[allow(clippy::too_many_arguments)]
    pub fn push(
        &mut self,
        priority: Option<u8>,
        version: MachineVersion,
        reference: Reference,
        size: u32,
        carried: u32,
        expiry: When,
    ) {
        let priority = self.max_priority.and(priority).unwrap_or_else(|| band_of(priority, self.is_strict(version)));
        self.band_or_insert(priority).fifo.push(reference, size, carried, expiry);
        self.len += 1;
    }

    /// The band of a priority, from version 2 on.
    pub fn band_of(&self, priority: Option<u8>) -> u8 {
        band_of(priority, self.is_strict(MV2))
    }

    pub fn admit(&mut self, band: u8, position: Reference, message: Message) {
        self.band_or_insert(band).admitted.push_back((position, message));
        self.len += 1;
    }

    fn band_or_insert(&mut self, priority: u8) -> &mut Band {
        let at = self.bands.partition_point(|band| band.priority > priority);
        if self.bands.get(at).is_none_or(|band| band.priority != priority) {
            self.bands.insert(at, Band { priority, fifo: PackedFifo::default(), admitted: IndexedFifo::default() });
        }
        &mut self.bands[at]
    }

    /// Takes the next message: an inherited one, else of the highest priority, or as fair mode shares turns.
    pub fn take(&mut self, version: MachineVersion) -> Option<Message> {
        let at = match self.inherited_band() {
            Some(at) => at,
            None if self.is_strict(version) => self.first()?,
            None => self.fair()?,
        };
        let message = self.bands[at].pop()?;
        self.len -= 1;
        Some(message)
    }

    /// Version 1 knows fair mode only.
    fn is_strict(&self, version: MachineVersion) -> bool {
        version >= MV2 && self.mode == PriorityMode::Strict
    }

    /// Offers the messages to a page.
    pub fn fill(&self, page: &mut Page<Message>) {
        for band in &self.bands {
            band.fifo.fill(page);
            band.admitted.fill(page, |(_, message)| message);
        }
    }

    /// Removes the selected messages.
    pub fn delete(&mut self, selection: &Selection) -> Vec<Message> {
        let mut deleted = Vec::new();
        for band in &mut self.bands {
            band.fifo.delete(selection, &mut deleted);
            deleted.extend(band.admitted.delete(selection).into_iter().map(|(_, message)| message));
        }
        self.len -= deleted.len();
        deleted
    }

    pub fn shorten_blocks(&mut self, block_len: usize) {
        self.bands.iter_mut().for_each(|band| band.fifo.shorten_blocks(block_len));
    }

    /// Drops all messages.
    pub fn clear(&mut self) {
        self.bands = Vec::new();
        self.len = 0;
    }

    fn first(&self) -> Option<usize> {
        self.bands.iter().position(|band| band.len() > 0)
    }

    /// The band to serve in fair mode: two high messages for each normal one, which never passes an older high one.
    fn fair(&mut self) -> Option<usize> {
        let first = self.first()?;
        let next = (self.turn + 1) % TURNS;
        let turn = mem::replace(&mut self.turn, next);
        let high = &self.bands[first];
        if turn + 1 < TURNS || high.priority < FIRST_HIGH {
            return Some(first);
        }

        // It is the turn of normal priority. Serve its first message only if that is older than the first message of
        // high priority.
        let normal = self.bands.iter().position(|band| band.priority < FIRST_HIGH && band.len() > 0);
        Some(normal.filter(|at| self.bands[*at].head() < high.head()).unwrap_or(first))
    }

    /// Takes the head of a band that has expired, the highest band first.
    pub fn take_expired(&mut self, now_ms: u64) -> Option<Message> {
        let band = self.bands.iter_mut().find(|band| band.head_expiry().is_past(now_ms))?;
        let message = band.pop()?;
        self.len -= 1;
        Some(message)
    }

    /// Takes up to `limit` messages that expire by `cutoff_ms` from anywhere in the bands, the highest band first.
    pub fn take_swept(&mut self, cutoff_ms: u64, limit: usize) -> Vec<Message> {
        let mut expired = Vec::new();
        for band in &mut self.bands {
            expired.extend(band.fifo.take_expired(cutoff_ms, limit - expired.len()));
            let admitted = band.admitted.take_expired(cutoff_ms, limit - expired.len());
            expired.extend(admitted.into_iter().map(|(_, message)| message));
        }
        self.len -= expired.len();
        expired
    }

    /// No message expires before this time.
    #[inline]
    pub fn earliest_expiry(&self) -> Option<u64> {
        self.bands
            .iter()
            .flat_map(|band| [band.fifo.earliest_expiry(), band.admitted.earliest_expiry()])
            .flatten()
            .min()
    }

    /// When the first head expires.
    pub fn next_expiry(&self) -> Option<u64> {
        self.bands.iter().filter_map(|band| band.head_expiry().get()).min()
    }
}
