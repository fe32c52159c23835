//! The signals that ask a run to end, and who sent them.

use std::collections::VecDeque;
use std::io;

use rustix::process::Signal;
use signal_hook::iterator::backend::SignalDelivery;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use tokio::net::UnixStream;

use crate::process::status;

/// A signal that this process has got.
#[derive(Clone, Copy, Debug)]
pub struct Received {
    pub signal: Signal,
    /// Whether it came from the terminal, and so has reached the rest of this process's group too.
    pub is_from_terminal: bool,
}

/// While this exists, SIGINT, SIGQUIT, SIGTERM and SIGHUP do not end the process. They wait here to be taken.
pub struct Signals {
    delivery: SignalDelivery<UnixStream, WithRawSiginfo>,
    waiting: VecDeque<Received>,
    had_terminal: bool,
}

impl Signals {
    pub fn new() -> io::Result<Self> {
        let mut handled = vec![Signal::INT, Signal::QUIT, Signal::TERM];
        // With a handler for SIGHUP under `nohup`, the command would no longer inherit that the signal is ignored.
        if !status::ignores(Signal::HUP) {
            handled.push(Signal::HUP);
        }

        let (read, write) = std::os::unix::net::UnixStream::pair()?;
        read.set_nonblocking(true)?;
        let numbers = handled.into_iter().map(Signal::as_raw);
        let delivery = SignalDelivery::with_pipe(UnixStream::from_std(read)?, write, WithRawSiginfo, numbers)?;
        Ok(Signals { delivery, waiting: VecDeque::new(), had_terminal: status::has_terminal() })
    }

    /// The oldest signal that has not been taken.
    pub fn peek(&mut self) -> Option<Received> {
        for info in self.delivery.pending() {
            let Some(signal) = Signal::from_named_raw(info.si_signo) else { continue };
            // The codes of signals from other processes are zero or negative.
            let is_from_kernel = info.si_code > 0;
            let is_from_terminal = if signal == Signal::HUP { self.is_hangup(is_from_kernel) } else { is_from_kernel };
            self.waiting.push_back(Received { signal, is_from_terminal });
        }
        self.waiting.front().copied()
    }

    /// Whether a SIGHUP went to the whole group. When a terminal closes, the kernel signals only the session's leader.
    /// That is usually a shell, which then signals its jobs, as the kernel does when the leader exits.
    fn is_hangup(&self, is_from_kernel: bool) -> bool {
        let has_lost_terminal = self.had_terminal && !status::has_terminal();
        !status::leads_session() && (is_from_kernel || has_lost_terminal)
    }

    pub fn take(&mut self) -> Option<Received> {
        self.peek();
        self.waiting.pop_front()
    }

    /// Waits until there is a signal to take, and returns it without taking it.
    pub async fn arrival(&mut self) -> Received {
        loop {
            if let Some(received) = self.peek() {
                return received;
            }
            // The socket only wakes this task. The runtime takes it for readable until a read has found it empty.
            let socket = self.delivery.get_read();
            let _ = socket.readable().await;
            let _ = socket.try_read(&mut [0]);
        }
    }
}

/// The status that a shell reports for a process which the signal with this number has ended.
pub fn exit_status(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}
