//! Marks a publish as a [put](Put). The mark travels before the message's head, and the queue's leader takes it off.

use bytes::Bytes;
use warren_queues::Put;

/// The first byte of a mark. No message format begins with this byte.
const MARK: u8 = 0xee;

/// Instructions to the queue that accompany a *put*: a publish with its own rules for length limits, such as that of a
/// restored, imported or moved message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    /// The cluster time at which the message is due, whatever delay its headers ask for; 0 for at once.
    pub due_at_ms: u64,
    /// The kind of put.
    pub put: Put,
}

impl Mark {
    /// Marks a publish whose sender retries it. Its headers decide its delay.
    pub const RETRIED: Mark = Mark { due_at_ms: 0, put: Put::Retried };

    /// Whether a head has the mark [`RETRIED`](Self::RETRIED), and the head without that mark.
    #[inline]
    pub fn split_retried(head: &[u8]) -> (bool, &[u8]) {
        match Mark::split(head) {
            Some((Mark::RETRIED, own)) => (true, own),
            _ => (false, head),
        }
    }

    /// Returns `head` with this mark in front of it.
    pub fn prefix(self, head: &[u8]) -> Bytes {
        [&[MARK, self.put as u8][..], &self.due_at_ms.to_be_bytes(), head].concat().into()
    }

    /// The mark and the message's own head.
    #[inline]
    pub fn split(head: &[u8]) -> Option<(Mark, &[u8])> {
        let [MARK, code, rest @ ..] = head else { return None };
        let put = Put::from_code(*code)?;
        let (time, head) = rest.split_first_chunk()?;
        Some((Mark { due_at_ms: u64::from_be_bytes(*time), put }, head))
    }
}

/// Whether a head has a mark. The queue, not the session, decides whether its length limit applies to
/// such a message.
#[inline]
pub fn is_put(head: &[u8]) -> bool {
    head.first() == Some(&MARK)
}
