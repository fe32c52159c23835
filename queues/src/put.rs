//! A *put* stores a message that an operator moves or restores. The source gives up its copy when the put is confirmed,
//! so the queue must either keep the message or refuse it. Unlike a publish, a put is never dropped for its
//! deduplication key, and evicts no other message.

use crate::enqueuer::Origin;
use crate::retention;

/// How a put meets its queue's length limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Put {
    /// It is refused if the queue has no room, and is not dead-lettered then.
    WithinLimit = 0,
    /// It is also refused if its session's previous message was, which it would overtake.
    AfterPrevious = 1,
    /// The message is stored even if the queue is full. A copy of a full queue needs this, because it includes the
    /// unacknowledged messages, which did not count for the original's limit.
    BeyondLimit = 2,
    /// The limits treat it as a publish, because the operator asked for that.
    Overflowing = 3,
    /// A publish in all respects, deduplication included, except that a full queue which refuses it makes no dead
    /// letter: its sender keeps it and tries again. From machine version 7.
    Retried = 4,
    /// Like [`BeyondLimit`](Self::BeyondLimit), and the queue's time to live does not shorten the message's own. A copy
    /// of a queue needs this for messages that were waiting before that time to live was added or lowered. Releases
    /// before 0.8 cannot read it.
    BeyondLimitAndTtl = 5,
}

impl Put {
    /// The inverse of `put as u8`, which logs store.
    pub fn from_code(code: u8) -> Option<Put> {
        [Put::WithinLimit, Put::AfterPrevious, Put::BeyondLimit, Put::Overflowing, Put::Retried, Put::BeyondLimitAndTtl]
            .get(usize::from(code))
            .copied()
    }

    pub(crate) fn is_refused(self, is_full: bool, previous_was_refused: bool) -> bool {
        match self {
            Put::WithinLimit => is_full,
            Put::AfterPrevious => is_full || previous_was_refused,
            Put::BeyondLimit | Put::BeyondLimitAndTtl | Put::Overflowing | Put::Retried => false,
        }
    }
}

/// The length up to which a queue drops nothing, because puts have taken it beyond its limits. It falls with the
/// queue's length, so a later publish evicts no more than it adds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Allowance {
    pub messages: u64,
    pub bytes: u64,
}

impl Allowance {
    /// What a queue of this length needs: nothing if it is within its limits.
    pub fn of(length: (u64, u64), max_length: Option<u64>, max_bytes: Option<u64>) -> Self {
        match retention::exceeds(length, max_length, max_bytes) {
            true => Allowance { messages: length.0, bytes: length.1 },
            false => Allowance::default(),
        }
    }

    pub fn is_none(self) -> bool {
        self.messages == 0
    }

    pub fn shrink_to(&mut self, needed: Allowance) {
        self.messages = self.messages.min(needed.messages);
        self.bytes = self.bytes.min(needed.bytes);
    }

    /// Whether a queue of this length has to drop a message.
    #[inline]
    pub fn is_exceeded(self, length: (u64, u64), max_length: Option<u64>, max_bytes: Option<u64>) -> bool {
        let max_length = max_length.map(|limit| limit.max(self.messages));
        retention::exceeds(length, max_length, max_bytes.map(|limit| limit.max(self.bytes)))
    }
}

impl Origin {
    pub(crate) fn previous(self) -> Option<Origin> {
        Some(Origin { seq: self.seq.checked_sub(1)?, ..self })
    }
}
