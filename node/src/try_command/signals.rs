//! The signals that ask a run to end.

use std::io;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};

use crate::process::status;

/// While this exists, none of these signals ends the process.
pub struct Signals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    /// None under `nohup`. With a handler here, the command would no longer inherit that the signal is ignored.
    hangup: Option<unix::Signal>,
}

impl Signals {
    pub fn new() -> io::Result<Self> {
        Ok(Signals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: if status::ignores(Signal::HUP) { None } else { Some(signal(SignalKind::hangup())?) },
        })
    }

    pub async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.interrupt.recv() => Signal::INT,
            _ = self.terminate.recv() => Signal::TERM,
            Some(()) = async { self.hangup.as_mut()?.recv().await } => Signal::HUP,
        }
    }
}

/// The status that a shell reports for a process which the signal with this number has ended.
pub fn exit_status(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}
