//! A bounded queue of lines and a thread that writes them, so that a destination which stalls holds up nobody.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// Bytes at which further lines are dropped: some 20,000 lines.
const MAX_BYTES: usize = 4 << 20;

#[derive(Default)]
pub struct Spool {
    state: Mutex<State>,
    added: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<String>,
    /// Of those lines and the one that is being written.
    bytes: usize,
    dropped: u64,
    /// Lines that were ever queued, and those of them that the thread is done with.
    queued: u64,
    finished: u64,
    /// When the first flush began that has timed out since the spool was last empty.
    stalled_since: Option<Instant>,
}

impl Spool {
    /// Starts the thread, which lives as long as the process. A line that `write` fails on counts as dropped.
    pub fn start(name: &str, mut write: impl FnMut(&str) -> io::Result<()> + Send + 'static) -> io::Result<Arc<Self>> {
        let spool = Arc::new(Spool::default());
        let own = Arc::clone(&spool);
        warren_env::blocking::thread(format!("log-{name}"), move || own.drain(&mut write))?;
        Ok(spool)
    }

    fn drain(&self, write: &mut dyn FnMut(&str) -> io::Result<()>) {
        loop {
            let mut state = self.state.lock();
            let Some(line) = state.lines.pop_front() else {
                state.stalled_since = None;
                self.added.wait(&mut state);
                continue;
            };
            drop(state);

            let written = write(&line);

            let mut state = self.state.lock();
            state.bytes -= line.capacity();
            state.dropped += u64::from(written.is_err());
            state.finished += 1;
            self.written.notify_all();
        }
    }

    /// Never waits for the destination.
    pub fn push(&self, line: String) {
        let mut state = self.state.lock();
        if state.bytes >= MAX_BYTES {
            state.dropped += 1;
            return;
        }
        state.bytes += line.capacity();
        state.lines.push_back(line);
        state.queued += 1;
        self.added.notify_one();
    }

    /// Waits until the lines so far are written. During a stall `timeout` counts from its start, so it is spent once.
    pub fn flush(&self, timeout: Duration) {
        let mut state = self.state.lock();
        let wanted = state.queued;
        let start = state.stalled_since.unwrap_or_else(Instant::now);
        self.written.wait_while_until(&mut state, |state| state.finished < wanted, start + timeout);
        if state.finished < wanted {
            state.stalled_since.get_or_insert(start);
        }
    }

    pub fn dropped(&self) -> u64 {
        self.state.lock().dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_destination_gets_the_oldest_lines_later_and_the_rest_is_counted() {
        let (sender, written) = std::sync::mpsc::sync_channel(0);
        let spool =
            Spool::start("test", move |line| sender.send(line.as_bytes()[0]).map_err(io::Error::other)).unwrap();
        for letter in ["a", "b", "c", "d", "e"] {
            spool.push(letter.repeat(MAX_BYTES / 2));
        }
        spool.flush(Duration::ZERO);
        // This loop would take hours if each flush waited for its timeout.
        (0..20_000).for_each(|_| spool.flush(Duration::from_millis(500)));

        assert_eq!(spool.dropped(), 3);
        assert_eq!(written.iter().take(2).collect::<Vec<_>>(), b"ab");
        spool.push("f".to_owned());
        assert_eq!(written.recv(), Ok(b'f'));
    }
}
