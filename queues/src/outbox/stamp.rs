//! The identity of an envelope, which travels in front of its message's head.

use bytes::{BufMut, Bytes};

use crate::wire::{DecodeError, Reader, put_varint};

/// The first byte of a stamped head. No message format and no other prefix begins with it.
const MARK: u8 = 0xef;
/// The mark, the epoch and two variable-length integers.
const MAX_BYTES: usize = 1 + 8 + 2 * 10;

/// A random number that a source's leader draws for the letters that it routes.
///
/// A source's state can go back, as when an operator shrinks it to an outdated replica. It then gives out numbers a
/// second time, but always under a new leader, so targets do not take the new envelopes for repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Epoch(pub u64);

/// Tells a target which envelope a message is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    /// See [`Envelope::epoch`](super::Envelope::epoch).
    pub epoch: Epoch,
    /// See [`Envelope::seq`](super::Envelope::seq).
    pub seq: u64,
    /// The source owes this target no envelope with a lower number. At most `seq`.
    pub floor: u64,
}

impl Stamp {
    /// The head under which a session publishes the message.
    pub fn prefix(&self, head: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(MAX_BYTES + head.len());
        out.put_u8(MARK);
        self.encode(&mut out);
        out.put_slice(head);
        out.into()
    }

    /// The stamp of a head, if it has one, and the message's own head.
    #[inline]
    pub fn split(head: &[u8]) -> (Option<Stamp>, &[u8]) {
        let [MARK, stamped @ ..] = head else { return (None, head) };
        let mut reader = Reader::new(stamped);
        match Stamp::decode(&mut reader) {
            Ok(stamp) => (Some(stamp), &stamped[reader.position()..]),
            Err(_) => (None, head),
        }
    }

    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        debug_assert!(self.floor <= self.seq);
        out.put_u64_le(self.epoch.0);
        put_varint(out, self.seq);
        put_varint(out, self.seq.saturating_sub(self.floor));
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let epoch = Epoch(r.u64_le()?);
        let seq = r.varint()?;
        let floor = seq.checked_sub(r.varint()?).ok_or(DecodeError::Value("floor of a stamp"))?;
        Ok(Stamp { epoch, seq, floor })
    }
}
