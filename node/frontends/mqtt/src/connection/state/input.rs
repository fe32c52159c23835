//! Whether a connection handles the packets that it has read, or lets them wait for its queues.
//!
//! The bytes are in the transport's buffer. While the first packet waits, the connection may read ahead, and take pings
//! and acknowledgements from behind that packet.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use warren_env::time::Instant;

use crate::read_ahead::ReadAhead;

/// How long a connection waits for its queues without looking whether the client is still there.
const HANGUP_DELAY: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Input {
    pacing: Pacing,
    /// Set if the input was read or searched while publishes were held.
    read_ahead: Option<Box<ReadAhead>>,
    is_greeted: bool,
    has_published: bool,
    skips_publishes: bool,
}

#[derive(Default)]
enum Pacing {
    /// No packet waits.
    #[default]
    Flowing,
    Waiting(Box<Waiting>),
    /// The client is gone or replaced. What it sent is handled at once, since its will and its successor come behind
    /// that. This state is final.
    Ending,
}

struct Waiting {
    since: Instant,
    /// How the input ends behind the packets.
    error: Option<io::Error>,
    /// The wait has lasted for so long that the input behind the packets is searched for pings.
    reads_ahead: bool,
}

impl Input {
    /// Whether CONNACK was sent. No other packet may precede it, not even the reply to a ping.
    pub fn is_greeted(&self) -> bool {
        self.is_greeted
    }

    pub fn note_connack(&mut self) {
        debug_assert!(!self.is_greeted, "a connection sends one CONNACK");
        self.is_greeted = true;
    }

    /// Whether the client is a publisher, to which alarms, quotas and the back-pressure of queues apply.
    pub fn has_published(&self) -> bool {
        self.has_published
    }

    #[inline]
    pub fn note_publish(&mut self) {
        self.has_published = true;
    }

    /// Whether the client has left at its quota, so that the publishes which are still in its input are skipped.
    pub fn skips_publishes(&self) -> bool {
        self.skips_publishes
    }

    pub fn skip_publishes(&mut self) {
        self.skips_publishes = true;
    }

    /// Whether packets have been read and wait to be handled.
    pub fn is_waiting(&self) -> bool {
        matches!(self.pacing, Pacing::Waiting(_))
    }

    /// Whether a client that has published and left would only now be noticed. Its packets keep their pace until then.
    pub fn has_just_paused(&self) -> bool {
        matches!(&self.pacing, Pacing::Waiting(waiting) if waiting.since.elapsed() < HANGUP_DELAY)
    }

    /// Makes the remaining packets wait, unless the connection is ending. Returns whether they wait.
    pub fn pause(&mut self) -> bool {
        if matches!(self.pacing, Pacing::Flowing) {
            self.pacing = Pacing::Waiting(Box::new(Waiting { since: Instant::now(), error: None, reads_ahead: false }));
        }
        self.is_waiting()
    }

    /// Ends the wait, and returns how the input ends.
    pub fn resume(&mut self) -> io::Result<()> {
        debug_assert!(self.is_waiting(), "only input that waits is resumed");
        match std::mem::take(&mut self.pacing) {
            Pacing::Waiting(waiting) => waiting.error.map_or(Ok(()), Err),
            other => {
                self.pacing = other;
                Ok(())
            }
        }
    }

    /// Lets no packet wait from now on, because the client is gone or replaced.
    pub fn stop_pacing(&mut self) {
        self.pacing = Pacing::Ending;
    }

    /// Keeps the end of the input for later if packets wait before it.
    pub fn defer(&mut self, read: io::Result<()>) -> io::Result<()> {
        let Pacing::Waiting(waiting) = &mut self.pacing else { return read };
        waiting.error = read.err();
        Ok(())
    }

    /// Makes the remaining packets wait, and lets the connection read behind them until the wait ends.
    pub fn start_reading_ahead(&mut self) {
        self.pause();
        if let Pacing::Waiting(waiting) = &mut self.pacing {
            waiting.reads_ahead = true;
        }
    }

    pub fn reads_ahead(&self) -> bool {
        matches!(&self.pacing, Pacing::Waiting(waiting) if waiting.reads_ahead && waiting.error.is_none())
    }

    /// Notes that `len` bytes were read without arming the gate.
    pub fn note_read_ahead(&mut self, len: usize) {
        self.read_ahead.get_or_insert_default().extend(len);
    }

    /// Notes that the gate is being armed for the whole buffer, so that no part of it counts as read ahead.
    pub fn forget_read_ahead(&mut self) {
        self.read_ahead = None;
    }

    /// Removes the pings and the acknowledgements of deliveries from `buffer`, and returns them.
    pub fn take_passing(&mut self, buffer: &mut BytesMut) -> BytesMut {
        self.read_ahead.get_or_insert_default().take_passing(buffer)
    }

    /// Removes only the pings from `buffer`, and returns their number.
    pub fn take_pings(&mut self, buffer: &mut BytesMut) -> usize {
        debug_assert!(self.is_greeted, "no ping is answered before CONNACK");
        self.read_ahead.get_or_insert_default().take_pings(buffer)
    }

    /// Call this before taking a packet from the start of `buffer`. Returns whether that packet was read ahead, in
    /// which case the caller has to arm the gate.
    #[inline]
    pub fn begin_packet(&mut self, buffer: &[u8]) -> bool {
        let Some(ahead) = &mut self.read_ahead else { return false };
        ahead.rewind();
        let was_read_ahead = !ahead.is_armed_for(buffer);
        if was_read_ahead {
            self.forget_read_ahead();
        }
        was_read_ahead
    }
}
