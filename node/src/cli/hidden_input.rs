//! Keeps a terminal from showing a password while it is typed.

use std::io::{self, stdin};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};

/// The status that a shell reports for a process that SIGINT has ended.
const INTERRUPTED: i32 = 130;

/// Turns the echo of standard input off until it is dropped.
pub struct HiddenInput(Termios);

impl HiddenInput {
    /// `None` if standard input is not a terminal.
    pub fn begin() -> Option<Self> {
        let before = tcgetattr(stdin()).ok()?;
        let mut hidden = before.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        // The final newline is still shown, so that the command's output begins on a line of its own.
        hidden.local_modes.insert(LocalModes::ECHONL);
        let _ = restore_on_interrupt(before.clone());
        tcsetattr(stdin(), OptionalActions::Now, &hidden).ok()?;
        Some(HiddenInput(before))
    }
}

/// Ctrl-C would end the process without a drop, and not every shell turns the echo on again. The handler gets a thread
/// of its own, since the caller's blocks while it reads.
fn restore_on_interrupt(before: Termios) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut interrupts = {
        let _entered = runtime.enter();
        signal(SignalKind::interrupt())?
    };
    std::thread::spawn(move || {
        runtime.block_on(interrupts.recv());
        drop(HiddenInput(before));
        std::process::exit(INTERRUPTED)
    });
    Ok(())
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.0);
    }
}
