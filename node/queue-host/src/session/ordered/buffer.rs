//! The operations of a stream that have no reply, in their order, and how far they have been sent.
//!
//! Publishes and commands are answered independently: a classic queue replies to a command at once, and confirms the
//! publish before it only after a write. So publishes and commands are kept in separate lists, and each command records
//! its place among the publishes. Places are *indexes*, which count the stream's publishes from 0 and, unlike sequence
//! numbers, never start again.

use std::collections::VecDeque;
use std::sync::Arc;

use warren_memory::budget::shrink;
use warren_memory::intake::{LARGE, MessageCharge};
use warren_proto::batch::FULL_COMMANDS;
use warren_proto::ids::SessionRef;

use super::commands::{Commands, PendingCommand};
use super::room::RoomWait;
use crate::queue_rpc::protocol::{QueueItem, QueueRequest, QueuedMessage};
use crate::session::publish::reroute::Addressing;

/// Bytes of messages without a reply at which the publisher has to wait. The limit is scaled up for a distant queue or
/// a slow disk.
pub(in crate::session) const BYTES_SOFT_LIMIT: usize = 2 << 20;
/// Unanswered requests with publishes at which the publisher has to wait, unless the queue is far away. The publishes
/// for one queue from one socket read form one request.
pub(super) const REQUESTS_SOFT_LIMIT: usize = 32;
/// Publishes that may await the sync of a local classic queue, even if they are large. The queue does not write those
/// that are acknowledged before their turn, and consumers commonly acknowledge up to a hundred at once.
const AWAITING_SYNC: usize = 128;
/// Bytes of messages at which a request is closed. A request goes into one log entry whole.
pub(super) const REQUEST_BYTES: usize = 512 << 10;
/// Replaces [`REQUEST_BYTES`] while messages wait for disk space. A request is refused whole, so a small one fits sooner.
const PROBE_BYTES: usize = 64 << 10;
/// What a publish in flight costs besides its content: it is kept here, and is part of a request.
pub(super) const PUBLISH_OVERHEAD: usize = size_of::<PendingPublish>() + size_of::<QueuedMessage>();
/// The sequence number with which a queue accepts a publisher that it does not know.
pub(super) const FIRST_SEQ: u64 = 1;

/// A message to which its queue has not replied.
#[derive(Debug, Clone)]
pub(in crate::session) struct PendingPublish {
    /// Its number in the session's [`Confirms`](crate::session::confirms::Confirms), if its outcome is wanted.
    pub confirm: Option<u64>,
    pub message: QueuedMessage,
    pub addressing: Addressing,
    /// Whether the publish waits for a planned restart of its queue's node. Otherwise its publisher gets a rejection.
    pub awaits_restart: bool,
    /// Whether a classic queue has to sync the message before it replies.
    pub needs_sync: bool,
    /// Counts a large message against the intake.
    pub charge: Option<Arc<MessageCharge>>,
}

impl PendingPublish {
    /// Lets this copy wait without its publisher, and returns the confirm that the publisher is owed now.
    pub fn release_publisher(&mut self) -> Option<u64> {
        // The copy counts against the budget for held publishes. In the intake it would hold up other large messages.
        self.charge = None;
        self.awaits_restart = true;
        self.confirm.take()
    }
}

/// Names an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OperationId {
    Publish { index: u64 },
    Command { number: u64 },
}

/// The limits on unanswered requests and bytes, at which the publisher has to wait.
#[derive(Debug)]
struct SendWindow {
    requests: usize,
    bytes: usize,
}

impl Default for SendWindow {
    fn default() -> Self {
        SendWindow { requests: REQUESTS_SOFT_LIMIT, bytes: BYTES_SOFT_LIMIT }
    }
}

/// What still fits into a request.
struct RequestRoom {
    operations: usize,
    bytes: usize,
}

/// The operations without a reply. Four indexes divide the publishes:
///
/// ```text
///  answered │ in flight │ to be sent again │ never sent │
///          head       cursor           high_water     end()
/// ```
#[derive(Debug, Default)]
pub(in crate::session) struct SendBuffer {
    pub commands: Commands,
    pub(super) room: RoomWait,
    publishes: VecDeque<PendingPublish>,
    /// The index of the first of `publishes`.
    head: u64,
    /// The next publish to send. Those before it are in flight.
    cursor: u64,
    /// Publishes from here on were never sent.
    high_water: u64,
    /// Publishes below this were sent more than once.
    resent_below: u64,
    /// Publishes below this may have reached the queue before it forgot their sequence.
    in_doubt_below: u64,
    /// The index that has [`FIRST_SEQ`].
    sequence_start: u64,
    /// The size of all `publishes`.
    bytes: usize,
    /// The size of the publishes before the cursor.
    bytes_in_flight: usize,
    /// Where the publishes of each request in flight end.
    request_ends: VecDeque<u64>,
    window: SendWindow,
}

impl SendBuffer {
    pub fn is_empty(&self) -> bool {
        self.publishes.len() + self.commands.len() == 0
    }

    /// The number of publishes.
    pub fn publishes(&self) -> usize {
        self.publishes.len()
    }

    /// Whether a publish or an atomic commit with results has no reply.
    pub fn has_messages(&self) -> bool {
        self.bytes() > 0
    }

    pub fn has_unsent_publishes(&self) -> bool {
        self.cursor < self.end()
    }

    /// Whether the publisher should wait. The limits are soft: publishes that were already read from the socket are
    /// still accepted.
    pub fn is_full(&self) -> bool {
        // Unsent bytes stay limited to `BYTES_SOFT_LIMIT` even if the window was widened, because only bytes in flight
        // count in the node's budget for publishes.
        self.request_ends.len() >= self.window.requests
            || self.bytes >= self.window.bytes.min(self.bytes_in_flight + BYTES_SOFT_LIMIT)
    }

    /// The scale at which the window holds [`AWAITING_SYNC`] publishes like the present ones.
    pub fn scale_for_sync(&self) -> usize {
        if !self.publishes.back().is_some_and(|newest| newest.needs_sync) {
            return 1;
        }
        (self.bytes / self.publishes.len() * AWAITING_SYNC).div_ceil(BYTES_SOFT_LIMIT).max(1)
    }

    pub(super) fn scale_window(&mut self, scale: usize, max_bytes: usize) {
        let bytes = (scale * BYTES_SOFT_LIMIT).min(max_bytes).max(BYTES_SOFT_LIMIT);
        self.window = SendWindow { requests: scale * REQUESTS_SOFT_LIMIT, bytes };
    }

    /// Whether there are enough bytes for a large message to be among them.
    pub fn may_have_large(&self) -> bool {
        self.bytes > LARGE
    }

    /// The intake charges of the large messages in this buffer.
    pub fn charges(&self) -> impl Iterator<Item = &MessageCharge> {
        self.publishes.iter().filter_map(|publish| publish.charge.as_deref())
    }

    /// The bytes of memory that all publishes take.
    pub fn memory(&self) -> usize {
        self.bytes + self.publishes.len() * PUBLISH_OVERHEAD
    }

    /// The bytes of memory that the publishes in flight take.
    pub fn memory_in_flight(&self) -> usize {
        self.bytes_in_flight + (self.cursor - self.head) as usize * PUBLISH_OVERHEAD
    }

    /// The bytes of memory that the publishes take that are not in flight.
    pub(super) fn memory_unsent(&self) -> usize {
        self.memory() - self.memory_in_flight()
    }

    /// The bytes of all messages, which is what a rewind sends.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.commands.iter().map(PendingCommand::message_bytes).sum::<usize>()
    }

    /// The index of the first publish that was never sent.
    pub(super) fn high_water(&self) -> u64 {
        self.high_water
    }

    /// The index that the next new publish gets.
    pub(super) fn end(&self) -> u64 {
        self.head + self.publishes.len() as u64
    }

    /// The sequence number of the oldest publish, or of the next if there is none.
    pub(super) fn head_seq(&self) -> u64 {
        self.seq_of(self.head)
    }

    fn seq_of(&self, index: u64) -> u64 {
        FIRST_SEQ + (index - self.sequence_start)
    }

    /// The commands that are ahead of all publishes.
    pub(super) fn leading_commands(&self) -> impl Iterator<Item = &PendingCommand> {
        self.commands.iter().take_while(move |command| command.place <= self.head)
    }

    /// The operation that has waited longest, and so the one that the retransmission timer runs for.
    pub(super) fn oldest(&self) -> Option<OperationId> {
        match self.leading_commands().next() {
            Some(command) => Some(OperationId::Command { number: command.number }),
            None => self.publishes.front().map(|_| OperationId::Publish { index: self.head }),
        }
    }

    pub(super) fn has_publishes_in_flight(&self) -> bool {
        self.cursor > self.head
    }

    /// The publishes that were sent at least once and have no reply.
    pub(super) fn unanswered(&self) -> impl ExactSizeIterator<Item = &PendingPublish> {
        self.publishes.iter().take((self.high_water - self.head) as usize)
    }

    pub(super) fn has_in_flight(&self) -> bool {
        self.has_publishes_in_flight() || self.commands.has_in_flight()
    }

    /// Whether the oldest publish was sent more than once.
    pub(super) fn is_head_resent(&self) -> bool {
        self.head < self.resent_below
    }

    #[inline]
    pub(super) fn push(&mut self, publish: PendingPublish) {
        self.bytes += publish.message.len();
        self.publishes.push_back(publish);
    }

    /// Whether something can be sent without passing the publish at `held_from`.
    pub(super) fn has_unsent(&self, held_from: u64) -> bool {
        self.due_command().is_some() || (self.cursor < self.end().min(held_from) && !self.room.is_paused())
    }

    /// The next operation to send, if that is a command.
    fn due_command(&self) -> Option<&PendingCommand> {
        self.commands.first_unsent().filter(|command| match self.room {
            RoomWait::Paused { .. } | RoomWait::Probing { .. } if command.may_pass_publishes() => true,
            RoomWait::Paused { .. } if command.message_bytes() > 0 => false,
            RoomWait::Clear | RoomWait::Paused { .. } | RoomWait::Probing { .. } => command.place <= self.cursor,
        })
    }

    /// Whether the next operation to send has messages for which the queue may still lack room.
    fn is_next_at_risk(&self) -> bool {
        self.room != RoomWait::Clear && self.due_command().is_none_or(|command| command.message_bytes() > 0)
    }

    /// Puts the next operations in flight, as many as make one request. Returns them with their sender.
    pub(super) fn next_request(
        &mut self,
        session: SessionRef,
        enqueuer: SessionRef,
        held_from: u64,
    ) -> (SessionRef, Vec<QueueItem>) {
        // Publishes and `Register` are sent as `enqueuer`, and other commands as `session`. A request has only one
        // sender, so it ends where the sender would change.
        let next_sender = |buffer: &Self| match buffer.due_command() {
            None | Some(PendingCommand { request: QueueRequest::Register, .. }) => enqueuer,
            Some(_) => session,
        };
        let from = next_sender(self);
        let start = self.cursor;

        let mut items = Vec::with_capacity(2);
        let bytes = if self.room == RoomWait::Clear { REQUEST_BYTES } else { PROBE_BYTES };
        let mut room = RequestRoom { operations: FULL_COMMANDS, bytes };
        while room.operations > 0 && room.bytes > 0 && self.has_unsent(held_from) && next_sender(self) == from {
            // A request is refused whole, so the commands so far must not share it with such messages.
            if !items.is_empty() && self.is_next_at_risk() {
                break;
            }
            if let Some(command) = self.due_command() {
                let correlation = command.number;
                items.push(QueueItem::Command { correlation, request: command.request.clone() });
                self.commands.mark_sent(correlation);
                room.operations -= 1;
            } else {
                items.push(self.next_publishes(held_from, &mut room));
            }
        }

        if self.cursor > start {
            self.request_ends.push_back(self.cursor);
        }
        self.check_invariants();
        (from, items)
    }

    /// Puts a run of publishes in flight. The run ends at the next command. It also ends at `in_doubt_below`, because
    /// `may_repeat` applies to a whole run.
    fn next_publishes(&mut self, held_from: u64, room: &mut RequestRoom) -> QueueItem {
        let start = self.cursor;
        let may_repeat = start < self.in_doubt_below;
        let next_command = self.commands.first_unsent().map_or(self.end(), |command| command.place);
        let end = next_command.min(held_from).min(if may_repeat { self.in_doubt_below } else { u64::MAX });

        // A message goes in before its size is counted, so one that is larger than a request is still sent.
        let count = room.operations.min((end - start) as usize);
        let mut messages = Vec::with_capacity(count);
        let mut needs_sync = false;
        for publish in self.publishes.range((start - self.head) as usize..).take(count) {
            let message = &publish.message;
            needs_sync |= publish.needs_sync;
            messages.push(message.clone());
            self.bytes_in_flight += message.len();
            room.bytes = room.bytes.saturating_sub(message.len());
            if room.bytes == 0 {
                break;
            }
        }
        debug_assert!(!messages.is_empty());
        room.operations -= messages.len();

        self.cursor += messages.len() as u64;
        if start < self.high_water {
            self.resent_below = self.resent_below.max(self.cursor.min(self.high_water));
        }
        self.high_water = self.high_water.max(self.cursor);
        QueueItem::Publishes { first_seq: self.seq_of(start), messages, may_repeat, needs_sync }
    }

    /// Treats all that is in flight as lost, so that the next request begins at the oldest operation.
    pub(super) fn rewind(&mut self) {
        self.commands.rewind();
        self.cursor = self.head;
        self.bytes_in_flight = 0;
        self.request_ends.clear();
    }

    /// Removes the publishes up to a sequence number, and gives `each` their confirm numbers.
    pub(super) fn complete_publishes(&mut self, last_seq: u64, mut each: impl FnMut(Option<u64>)) {
        while self.head < self.high_water
            && self.head_seq() <= last_seq
            && let Some(publish) = self.publishes.pop_front()
        {
            self.bytes -= publish.message.len();
            // After a rewind, the publish may no longer count as in flight when the reply to its earlier attempt
            // arrives.
            if self.head < self.cursor {
                self.bytes_in_flight -= publish.message.len();
            }
            self.head += 1;
            each(publish.confirm);
        }

        self.cursor = self.cursor.max(self.head);
        while self.request_ends.pop_front_if(|end| *end <= self.head).is_some() {}
        shrink(&mut self.publishes);
        self.check_invariants();
    }

    /// Like [`Self::complete_publishes`], for the publishes below an index.
    pub(super) fn remove_below(&mut self, index: u64, each: impl FnMut(Option<u64>)) {
        debug_assert!((self.head..=self.high_water).contains(&index));
        self.complete_publishes(self.seq_of(index) - 1, each);
    }

    /// Removes the publishes that were never sent, from an index on. Later ones take their sequence numbers.
    pub(super) fn truncate(&mut self, from: u64) -> VecDeque<PendingPublish> {
        let end = from.clamp(self.high_water, self.end());
        let removed = self.publishes.split_off((end - self.head) as usize);
        self.bytes -= removed.iter().map(|publish| publish.message.len()).sum::<usize>();
        self.commands.clamp_places(end);
        self.check_invariants();
        removed
    }

    /// Removes all publishes. Those that were ever sent come with their sequence numbers, which are not used again.
    pub(super) fn take_publishes(&mut self) -> impl Iterator<Item = (Option<u64>, PendingPublish)> + use<> {
        let mut sent = self.head_seq()..self.seq_of(self.high_water);

        self.head = self.high_water;
        self.cursor = self.head;
        self.bytes = 0;
        self.bytes_in_flight = 0;
        self.request_ends.clear();
        self.commands.clamp_places(self.head);

        std::mem::take(&mut self.publishes).into_iter().map(move |publish| (sent.next(), publish))
    }

    /// The index below which the queue may have stored publishes before it forgot their sequence numbers. That covers
    /// the publishes that were sent twice, and those before the sequence number `first_refused`.
    pub(super) fn possibly_taken_below(&self, first_refused: u64) -> u64 {
        let unanswered = self.head.saturating_add(first_refused.saturating_sub(self.head_seq()));
        unanswered.min(self.high_water).max(self.resent_below)
    }

    /// Calls [`PendingPublish::release_publisher`] for all publishes.
    pub(super) fn release_publishers(&mut self) -> impl Iterator<Item = u64> {
        self.publishes.iter_mut().filter_map(PendingPublish::release_publisher)
    }

    /// Marks the publishes below an index, so that they are resent with `may_repeat`.
    pub(super) fn mark_in_doubt(&mut self, below: u64) {
        self.in_doubt_below = self.in_doubt_below.max(below);
    }

    /// Gives the oldest publish the first sequence number.
    pub(super) fn restart_sequence(&mut self) {
        debug_assert!(!self.has_publishes_in_flight());
        self.sequence_start = self.head;
    }

    fn check_invariants(&self) {
        debug_assert!(self.sequence_start <= self.head && self.head <= self.cursor);
        debug_assert!(self.cursor <= self.high_water && self.high_water <= self.end());
        debug_assert!(self.resent_below <= self.high_water, "a publish was resent before it was sent");
        debug_assert_eq!(
            self.request_ends.back().copied(),
            self.has_publishes_in_flight().then_some(self.cursor),
            "the requests in flight do not end at the cursor"
        );

        debug_assert!(self.bytes_in_flight <= self.bytes);
        debug_assert!(self.has_publishes_in_flight() || self.bytes_in_flight == 0, "bytes in flight have leaked");
        debug_assert!(!self.publishes.is_empty() || self.bytes == 0, "bytes have outlived their publishes");
    }

    pub(super) fn release_memory(&mut self) {
        if self.publishes.is_empty() {
            self.publishes = VecDeque::new();
        }
    }
}
