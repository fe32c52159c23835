//! Packets that were read and wait until the session has sent its publishes on.

use std::io;
use std::time::Duration;

use warren_env::time::Instant;

/// How long a connection waits for its queues without looking whether the client is still there.
const HANGUP_DELAY: Duration = Duration::from_secs(2);

#[derive(Default)]
pub enum Pacing {
    /// No packet waits.
    #[default]
    Flowing,
    Waiting(Box<Waiting>),
    /// The client is gone or replaced. What it sent is handled at once, since its will and its successor come behind
    /// that.
    Ending,
}

pub struct Waiting {
    since: Instant,
    /// How the input ends behind the packets.
    error: Option<io::Error>,
    /// The wait has lasted for so long that the input behind the packets is searched for pings.
    reads_ahead: bool,
}

impl Pacing {
    pub fn is_waiting(&self) -> bool {
        matches!(self, Pacing::Waiting(_))
    }

    /// Whether a client that has published and left would only now be noticed. Its packets keep their pace until then.
    pub fn has_just_paused(&self) -> bool {
        matches!(self, Pacing::Waiting(waiting) if waiting.since.elapsed() < HANGUP_DELAY)
    }

    /// Returns whether the remaining packets are to wait.
    pub fn pause(&mut self) -> bool {
        if matches!(self, Pacing::Flowing) {
            *self = Pacing::Waiting(Box::new(Waiting { since: Instant::now(), error: None, reads_ahead: false }));
        }
        self.is_waiting()
    }

    /// Makes the remaining packets wait, and lets the connection read behind them until the wait ends.
    pub fn start_reading_ahead(&mut self) {
        self.pause();
        if let Pacing::Waiting(waiting) = self {
            waiting.reads_ahead = true;
        }
    }

    pub fn reads_ahead(&self) -> bool {
        matches!(self, Pacing::Waiting(waiting) if waiting.reads_ahead && waiting.error.is_none())
    }

    /// Ends the wait, and returns how the input ends.
    pub fn resume(&mut self) -> io::Result<()> {
        match std::mem::take(self) {
            Pacing::Waiting(waiting) => waiting.error.map_or(Ok(()), Err),
            other => {
                *self = other;
                Ok(())
            }
        }
    }

    /// Keeps the end of the input for later if packets wait before it.
    pub fn defer(&mut self, read: io::Result<()>) -> io::Result<()> {
        let Pacing::Waiting(waiting) = self else { return read };
        waiting.error = read.err();
        Ok(())
    }
}
