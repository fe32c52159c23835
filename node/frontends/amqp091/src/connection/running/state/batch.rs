//! What the handling of one read, or of one run of events, gathers and reuses.

use bytes::BytesMut;
use warren_broker::Output;
use warren_proto::amqp091::ProtocolError;

/// Size of the buffers in which the heads of published messages are built, so that many share one allocation.
const ARENA: usize = 16 << 10;

#[derive(Default)]
pub struct Batch {
    /// Channels that have to send what they have gathered when the batch ends. One may be listed twice.
    touched: Vec<u16>,
    arena: BytesMut,
    outputs: Vec<Output>,
    /// Channels to be ended, and why.
    faulty: Vec<(u16, ProtocolError)>,
}

impl Batch {
    /// Adds a channel to the batch, unless it is in it.
    #[inline]
    pub fn touch(&mut self, number: u16) {
        if self.touched.last() != Some(&number) && !self.touched.contains(&number) {
            self.touched.push(number);
        }
    }

    /// Adds a channel without searching for it, which would take quadratic time in a loop over all channels.
    pub fn append(&mut self, number: u16) {
        self.touched.push(number);
    }

    /// Adds a channel that is about to handle a frame, and returns the buffer for the heads of its messages.
    #[inline]
    pub fn prepare(&mut self, number: u16) -> &mut BytesMut {
        self.touch(number);
        if self.arena.capacity() == 0 {
            self.arena.reserve(ARENA);
        }
        &mut self.arena
    }

    /// Ends the batch, and returns its channels.
    pub fn drain_touched(&mut self) -> impl Iterator<Item = u16> {
        self.touched.drain(..)
    }

    /// The list in which a channel collects its session's outputs while it handles an event or a tick.
    #[inline]
    pub fn outputs(&mut self) -> &mut Vec<Output> {
        &mut self.outputs
    }

    /// Notes that an event or a tick has failed, for which the channel has to be closed.
    pub fn fail(&mut self, number: u16, error: ProtocolError) {
        self.faulty.push((number, error));
    }

    /// Removes the latest failure.
    pub fn pop_failure(&mut self) -> Option<(u16, ProtocolError)> {
        self.faulty.pop()
    }

    /// Frees the buffers of a quiet connection.
    pub fn shrink(&mut self) {
        self.arena = BytesMut::new();
        self.outputs = Vec::new();
    }
}
