//! What a connection remembers of a client that has left while its input still takes effect.

use crate::connection::framed_socket::FramedError;

#[derive(Default)]
pub struct Hangup {
    /// Set if the socket has ended while methods that the client sent before are unfinished.
    error: Option<FramedError>,
    has_released: bool,
    /// The bytes that the connection had received when its held input was last searched for a close.
    searched_at: u64,
}

impl Hangup {
    /// Whether the socket has ended, so that all remaining input is in memory.
    #[inline]
    pub fn has_input_ended(&self) -> bool {
        self.error.is_some()
    }

    /// Keeps the reason for the socket's end until the client's last method has finished.
    pub fn end_input(&mut self, error: FramedError) {
        self.error = Some(error);
    }

    /// The error with which the connection ends, if its socket has.
    pub fn take_error(&mut self) -> Option<FramedError> {
        self.error.take()
    }

    /// Notes a search for a close. Returns false if nothing was `received` since the last one.
    pub fn begin_search(&mut self, received: u64) -> bool {
        std::mem::replace(&mut self.searched_at, received) != received
    }

    /// Whether the client has hung up while a publish was held, and the consumers of all channels have been released.
    pub fn has_released_consumers(&self) -> bool {
        self.has_released
    }

    pub fn note_consumers_released(&mut self) {
        debug_assert!(!self.has_released, "consumers are released once");
        self.has_released = true;
    }
}
