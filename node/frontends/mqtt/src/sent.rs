//! The QoS 2 messages that a session has sent to its client, so that it can drop second copies. No I/O.
//!
//! A message is a duplicate only if it is recorded here. Its age proves nothing: any number of later ones can overtake
//! it while another consumer holds it, or until its publisher resends it. Second copies come in two ways:
//!
//! - A publisher resends an unfinished publish. That message is among the last [`WINDOW`] of its origin, but the resend
//!   can come much later. So the newest window of each origin is kept.
//! - A queue redelivers an unacknowledged message. That message is among the last that this session sent, but can be
//!   far behind the newest of its origin, whose messages may mostly go to other sessions. So the most recently used
//!   windows are kept too.

use std::collections::{BTreeSet, VecDeque};

use bytes::{Buf, BufMut};

use crate::flows::Identity;

/// Sequence numbers in a window.
pub const WINDOW: u64 = u128::BITS as u64;
/// Windows in each list, at most. It keeps a session record within the size of a metadata payload.
const MAX_WINDOWS: usize = 1024;
/// Recent windows beyond one for each unsettled delivery. A classic queue that crashes forgets its last settlements.
const SPARE_WINDOWS: usize = 64;

/// Which of [`WINDOW`] consecutive sequence numbers of one origin were sent.
#[derive(Debug, Clone, Copy)]
struct SequenceWindow {
    last: Identity,
    /// Bit n stands for the sequence number n below the last.
    bits: u128,
}

impl SequenceWindow {
    /// Returns whether it was there already. The window slides up to a later number, and ignores one that is too old.
    fn insert(&mut self, sequence: u64) -> bool {
        let shifted = |bits: u128, by: u64| bits.unbounded_shl(u32::try_from(by).unwrap_or(u32::MAX));
        self.bits = shifted(self.bits, sequence.saturating_sub(self.last.sequence));
        self.last.sequence = self.last.sequence.max(sequence);

        let bit = shifted(1, self.last.sequence - sequence);
        let known = self.bits & bit != 0;
        self.bits |= bit;
        known
    }
}

/// Both lists begin with the window that was used least recently.
#[derive(Debug, Default)]
pub struct Sent {
    /// One for each origin.
    newest: VecDeque<SequenceWindow>,
    /// These begin at multiples of [`WINDOW`], and never slide.
    recent: VecDeque<SequenceWindow>,
}

impl Sent {
    /// Returns whether the message was sent before. Its queue has up to `prefetch` unsettled deliveries.
    pub fn insert(&mut self, identity: Identity, prefetch: u16) -> bool {
        let record = |list: &mut VecDeque<SequenceWindow>, at: Option<usize>, last: Identity, limit: usize| {
            let mut window = at.and_then(|at| list.remove(at)).unwrap_or(SequenceWindow { last, bits: 0 });
            let known = window.insert(identity.sequence);
            if at.is_none() && list.len() >= limit {
                list.pop_front();
            }
            list.push_back(window);
            known
        };

        let at = self.newest.iter().rposition(|window| window.last.origin == identity.origin);
        let in_newest = record(&mut self.newest, at, identity, MAX_WINDOWS);

        let last = Identity { sequence: identity.sequence | (WINDOW - 1), ..identity };
        let at = self.recent.iter().rposition(|window| window.last == last);
        let in_recent = record(&mut self.recent, at, last, (usize::from(prefetch) + SPARE_WINDOWS).min(MAX_WINDOWS));
        in_newest || in_recent
    }

    /// Writes one list, in which an origin's newest window comes last.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u16((self.recent.len() + self.newest.len()) as u16);
        for window in self.recent.iter().chain(&self.newest) {
            out.put_u64(window.last.origin);
            out.put_u64(window.last.sequence);
            out.put_u128(window.bits);
        }
    }

    pub fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mut windows = Vec::new();
        for _ in 0..bytes.try_get_u16().ok()? {
            let last = Identity { origin: bytes.try_get_u64().ok()?, sequence: bytes.try_get_u64().ok()? };
            windows.push(SequenceWindow { last, bits: bytes.try_get_u128().ok()? });
        }

        let mut sent = Sent::default();
        let mut origins = BTreeSet::new();
        for window in windows.into_iter().rev() {
            let list = if origins.insert(window.last.origin) { &mut sent.newest } else { &mut sent.recent };
            list.push_front(window);
        }
        Some(sent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFETCH: u16 = 10;

    /// Each message comes on a new connection.
    fn is_duplicate(sent: &mut Sent, origin: u64, sequence: u64) -> bool {
        let mut stored = Vec::new();
        sent.encode(&mut stored);
        *sent = Sent::decode(&mut &stored[..]).unwrap();
        sent.insert(Identity { origin, sequence }, PREFETCH)
    }

    #[test]
    fn a_message_is_sent_once_however_many_have_overtaken_it() {
        for step in [1, WINDOW, 1 << 40] {
            let mut sent = Sent::default();
            assert!((2..300).all(|number| !is_duplicate(&mut sent, 7, number * step)));
            assert!(!is_duplicate(&mut sent, 7, 1));
            assert!(is_duplicate(&mut sent, 7, 1));
        }
    }

    #[test]
    fn the_last_deliveries_are_known_however_far_apart_they_were_published() {
        let mut sent = Sent::default();
        assert!((0..300).all(|number| !is_duplicate(&mut sent, 7, number * 1000)));
        assert!((230..300).all(|number| is_duplicate(&mut sent, 7, number * 1000)));
        assert_eq!(sent.recent.len(), usize::from(PREFETCH) + SPARE_WINDOWS);
    }

    #[test]
    fn the_last_messages_of_an_origin_outlast_the_traffic_of_another() {
        let mut sent = Sent::default();
        assert!((100..100 + WINDOW).all(|sequence| !is_duplicate(&mut sent, 7, sequence)));
        assert!((0..300).all(|number| !is_duplicate(&mut sent, 8, number * 1000)));
        assert!((100..100 + WINDOW).all(|sequence| is_duplicate(&mut sent, 7, sequence)));
    }
}
