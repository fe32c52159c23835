//! Messages that a *mover* has taken out of the queue: a shovel, a federation link, a move or a redrive.
//!
//! A mover removes a message once another queue has confirmed it. A standby copies each queue at its own pace, so it
//! may see the removal and never the publish. Its copy of the source therefore keeps such messages for a while, and an
//! unplanned promotion requeues them.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes};
use warren_proto::ids::Reference;
use warren_proto::table::TableRef;

use super::handling::Key;
use super::messages::{Message, Messages, ReturnRule, When};
use super::snapshot::{message, put_message};
use super::state::{Meta, Queue};
use super::version::MV5;
use crate::consumer::ConsumerRef;
use crate::msg_ids::MsgIds;
use crate::selection::{Page, Selection};
use crate::wire::{DecodeError, Reader, option, put_option, put_varint};

/// The argument by which a consumer says that it is a mover. Its value does not matter.
pub const MOVER_ARGUMENT: &str = "x-warren-mover";

const WITH_GROUP: u8 = 1;
/// From version 9.
const WITH_TOKEN: u8 = 2;

/// What a queue knows of its movers.
#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The last command by which one has removed messages, from version 5 on.
    pub last: Option<Reference>,
    /// Not state: collects those messages while a copy applies an entry.
    pub recorded: Option<Vec<Moved>>,
}

/// A message, and what held it back in its queue.
#[derive(Debug)]
pub(super) struct Moved {
    message: Message,
    group: Option<u64>,
    not_before_ms: Option<u64>,
    /// The digest of the token under which it was deferred.
    token: Option<Key>,
    /// When it left, by the queue's clock.
    left_ms: u64,
}

impl Moved {
    fn new(messages: &Messages, message: Message, left_ms: u64) -> Self {
        let group = messages.gates().and_then(|gates| gates.group_of(message.reference));
        Moved { token: messages.token_of(message.reference), message, group, not_before_ms: None, left_ms }
    }

    /// For a message that no consumer holds, and that may so be delayed or blocked.
    fn waiting(messages: &Messages, message: Message, left_ms: u64) -> Self {
        match messages.gates().and_then(|gates| gates.groups.find_blocked(message.reference)) {
            Some((group, pending)) => Moved {
                group: Some(group),
                not_before_ms: Some(pending.not_before_ms).filter(|at| *at > 0),
                ..Moved::new(messages, message, left_ms)
            },
            None => {
                Moved { not_before_ms: messages.due_at(message.reference), ..Moved::new(messages, message, left_ms) }
            }
        }
    }
}

/// The moved messages that a copy keeps, oldest first, each with the time since when. They must stay readable.
#[derive(Debug, Default)]
pub struct MovedMessages(VecDeque<(u64, Moved)>);

impl MovedMessages {
    /// Forgets those that were kept before `before_ms`. Returns the bytes of their bodies.
    pub fn release(&mut self, before_ms: u64) -> u64 {
        let count = self.0.partition_point(|(at_ms, _)| *at_ms < before_ms);
        let bytes = self.0.drain(..count).map(|(_, moved)| u64::from(moved.message.size)).sum();
        if self.0.is_empty() {
            self.0.shrink_to_fit();
        }
        bytes
    }

    /// When the oldest was kept.
    pub fn oldest_ms(&self) -> Option<u64> {
        self.0.front().map(|(at_ms, _)| *at_ms)
    }

    /// Where each is in the log, and where its annotations are.
    pub fn references(&self) -> impl Iterator<Item = Reference> {
        self.0.iter().flat_map(|(_, moved)| {
            let annotations = moved.message.annotations().into_iter().flat_map(|annotations| annotations.commands());
            std::iter::once(moved.message.reference).chain(annotations.map(|(command, _)| command))
        })
    }

    /// The form for a snapshot.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut last = 0;
        for (at_ms, moved) in &self.0 {
            put_varint(&mut out, *at_ms);
            put_message(&mut out, &mut last, &moved.message);
            put_varint(&mut out, moved.left_ms);
            put_option(&mut out, moved.not_before_ms);
            out.put_u8(moved.group.map_or(0, |_| WITH_GROUP) | moved.token.map_or(0, |_| WITH_TOKEN));
            if let Some(group) = moved.group {
                out.put_u64_le(group);
            }
            if let Some(token) = moved.token {
                out.put_slice(&token);
            }
        }
        out
    }

    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(encoded: &[u8]) -> Result<Self, DecodeError> {
        let bytes = Bytes::copy_from_slice(encoded);
        let mut r = Reader::new(&bytes);
        let mut all = VecDeque::new();
        let mut last = 0;
        while r.remaining() > 0 {
            let at_ms = r.varint()?;
            let message = message(&mut r, &bytes, &mut last)?;
            let left_ms = r.varint()?;
            let not_before_ms = option(&mut r)?;

            let flags = r.u8()?;
            if flags & !(WITH_GROUP | WITH_TOKEN) != 0 {
                return Err(DecodeError::Value("flags of a moved message"));
            }
            let group = (flags & WITH_GROUP != 0).then(|| r.u64_le()).transpose()?;
            let token = (flags & WITH_TOKEN != 0).then(|| r.array()).transpose()?;
            all.push_back((at_ms, Moved { message, group, not_before_ms, token, left_ms }));
        }
        Ok(MovedMessages(all))
    }
}

impl Queue {
    /// The last command by which a mover has removed messages. Between two states that agree on it, none was moved.
    pub fn last_move(&self) -> Option<Reference> {
        self.moves.last
    }

    /// Collects the messages that the next commands move, until [`keep_moved`](Self::keep_moved).
    pub fn record_moves(&mut self) {
        self.moves.recorded = Some(Vec::new());
    }

    /// Adds them to `kept`. `at_ms` does not decrease from call to call.
    pub fn keep_moved(&mut self, kept: &mut MovedMessages, at_ms: u64) {
        kept.0.extend(self.moves.recorded.take().into_iter().flatten().map(|moved| (at_ms, moved)));
    }

    /// Comes before a consumer's acknowledgement is applied.
    pub(super) fn note_acknowledged(&mut self, meta: &Meta, consumer: &ConsumerRef, ids: &MsgIds) {
        let Some(consumer) = self.consumers.key_of(consumer).and_then(|key| self.consumers.get(key)) else { return };
        if meta.version < MV5 || TableRef::new(&consumer.meta.args).get(MOVER_ARGUMENT).is_none() {
            return;
        }
        self.moves.last = Some(meta.reference);

        let Some(recorded) = &mut self.moves.recorded else { return };
        for run in ids.runs() {
            let held = consumer.held.iter_from(run.start).take_while(|(id, _)| *id - run.start < run.count);
            recorded.extend(held.map(|(_, message)| Moved::new(&self.messages, message.clone(), meta.ts_ms)));
        }
    }

    /// Comes before a job deletes messages. The command does not say whether the job has copied them.
    pub(super) fn note_deleted(&mut self, meta: &Meta, selection: &Selection) {
        if meta.version < MV5 || selection.ids().is_empty() {
            return;
        }
        self.moves.last = Some(meta.reference);

        // The page needs no limit: a job selects its messages from one page, so the selection spans at most that many.
        let Some(recorded) = &mut self.moves.recorded else { return };
        let mut page = Page::new(selection.span(), usize::MAX);
        self.messages.fill(&mut page);
        let selected = page.into_messages().filter(|message| selection.contains(message.reference.0));
        recorded.extend(selected.map(|message| Moved::waiting(&self.messages, message, meta.ts_ms)));
    }

    /// Puts messages back, as if their mover had returned them. Adds `shift_ms` to their delays.
    pub(super) fn requeue_moved(&mut self, moved: MovedMessages, rule: &ReturnRule, shift_ms: i64) {
        // Remove duplicates, because one acknowledgement can name a message twice.
        let mut moved: Vec<Moved> = moved.0.into_iter().map(|(_, moved)| moved).collect();
        moved.sort_by_key(|moved| moved.message.reference);
        moved.dedup_by_key(|moved| moved.message.reference);

        let shift = |at_ms: u64| at_ms.saturating_add_signed(shift_ms);
        for Moved { mut message, group, not_before_ms, token, left_ms } in moved {
            // Give the message the time to live that it had when it was moved out, because it might not have expired in
            // its target queue.
            let extend = |at_ms: u64| rule.now_ms.saturating_add(at_ms.saturating_sub(left_ms).max(1));
            message.expiry = When::from(message.expiry.get().map(extend));
            self.messages.hold_again(&message, group);

            let rule = ReturnRule { limit: None, deliver_at: not_before_ms.map(shift), token, ..*rule };
            let dead = self.messages.requeue(message, &rule);
            debug_assert!(dead.is_none());
        }
    }
}
