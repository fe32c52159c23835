//! The rest of a read whose next frame cannot be handled yet, because a queue or the client is slow.

use warren_proto::amqp091::{Frame, Frames};

/// Nothing more is taken from the socket while frames are held, so they all come from one buffer.
#[derive(Default)]
pub struct HeldFrames {
    /// The frame that has to wait, and those behind it.
    frames: Option<(Frame, Frames)>,
    /// The size of the buffer that the latest frames are slices of.
    buffer_bytes: usize,
}

impl HeldFrames {
    pub fn is_empty(&self) -> bool {
        self.frames.is_none()
    }

    /// Notes the size of a buffer of frames that was taken from the socket.
    pub fn begin_buffer(&mut self, bytes: usize) {
        debug_assert!(self.is_empty(), "new frames would overtake the held ones");
        self.buffer_bytes = bytes;
    }

    pub fn hold(&mut self, first: Frame, rest: Frames) {
        debug_assert!(self.is_empty(), "the frames that are held already would be lost");
        self.frames = Some((first, rest));
    }

    pub fn take(&mut self) -> Option<(Frame, Frames)> {
        self.frames.take()
    }

    /// The memory that the held frames keep in use, which is their whole buffer.
    pub fn bytes(&self) -> usize {
        if self.is_empty() { 0 } else { self.buffer_bytes }
    }

    /// The held frames in their order, without malformed ones.
    pub fn iter(&self) -> impl Iterator<Item = Frame> {
        self.frames.clone().into_iter().flat_map(|(first, rest)| std::iter::once(first).chain(rest.flatten()))
    }
}
