//! Signals that end a run early.

use std::io;

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::run::progress;

/// Ctrl-C, `kill` or a closed terminal. No number of them skips the healing of a fault or the deletion of the queues.
pub(super) struct Interrupts {
    /// Ends the load and the current fault.
    pub(super) first: CancellationToken,
    /// Also kills a command that begins a fault, and gives up the drain.
    pub(super) second: CancellationToken,
}

impl Interrupts {
    /// Takes over the signals for the rest of the process's life.
    pub(super) fn listen() -> io::Result<Self> {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut hangup = signal(SignalKind::hangup())?;
        let first = CancellationToken::new();
        let second = CancellationToken::new();
        let interrupts = Interrupts { first: first.clone(), second: second.clone() };

        tokio::spawn(async move {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
                _ = hangup.recv() => {}
            }
            first.cancel();
            progress::print("Interrupted: healing, draining and judging. Another Ctrl-C skips the drain.");

            // Only Ctrl-C counts again: a closing terminal and `timeout` each send their signal twice.
            interrupt.recv().await;
            second.cancel();
            progress::print("Interrupted again: healing, and deleting the queues.");
        });
        Ok(interrupts)
    }
}
