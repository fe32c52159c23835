//! A consumer whose channel is at its shared prefetch limit gives back the deliveries that its client has not seen, and
//! gets no more until it attaches again.

use bytes::BufMut;

use crate::wire::{DecodeError, Reader, put_varint};

/// The last request to withhold a consumer. It is kept after the consumer has resumed: a repeat of the request must
/// change nothing, since the client may have seen later deliveries by then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Withholding {
    /// Serial numbers start at 1, so 0 means that there was no request.
    serial: u64,
    /// The id of the first delivery after that request.
    next_msg_id: u64,
    is_in_force: bool,
}

impl Withholding {
    /// Records a request. Returns false for a repeat.
    pub fn begin(&mut self, serial: u64, next_msg_id: u64) -> bool {
        let is_new = serial > self.serial;
        if is_new {
            *self = Withholding { serial, next_msg_id, is_in_force: true };
        }
        is_new
    }

    /// The consumer has attached again.
    pub fn end(&mut self) {
        self.is_in_force = false;
    }

    #[inline]
    pub fn is_in_force(&self) -> bool {
        self.is_in_force
    }

    /// The id from which on deliveries count again.
    pub fn next_msg_id(&self) -> u64 {
        self.next_msg_id
    }

    pub fn encode(&self, out: &mut impl BufMut) {
        put_varint(out, self.serial);
        put_varint(out, self.next_msg_id);
        out.put_u8(self.is_in_force.into());
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Withholding { serial: r.varint()?, next_msg_id: r.varint()?, is_in_force: r.flag("withholding")? })
    }
}
