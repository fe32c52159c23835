//! A socket with buffers and heartbeats.

use std::io;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::time::{Instant, sleep_until};
use warren_net::Socket;

pub struct Wire {
    pub socket: Socket,
    pub input: BytesMut,
    pub output: BytesMut,
    /// Nothing is read, and the broker's silence is no error.
    pub paused: bool,
    pub heartbeat_interval: Option<Duration>,
    pub idle_timeout: Option<Duration>,
    heartbeat: &'static [u8],
    last_read: Instant,
    last_write: Instant,
}

impl Wire {
    pub fn new(socket: Socket, output: BytesMut, heartbeat: &'static [u8]) -> Self {
        let now = Instant::now();
        Wire {
            socket,
            input: BytesMut::new(),
            output,
            paused: false,
            heartbeat_interval: None,
            idle_timeout: None,
            heartbeat,
            last_read: now,
            last_write: now,
        }
    }

    /// Writes what the socket takes now.
    pub fn flush(&mut self) -> io::Result<()> {
        if self.heartbeat_due().is_some_and(|due| due <= Instant::now()) {
            self.output.extend_from_slice(self.heartbeat);
        }
        if !self.output.is_empty()
            && let Some(written) = unless_blocked(self.socket.try_write(&self.output))?
        {
            self.output.advance(written);
            self.last_write = Instant::now();
        }
        Ok(())
    }

    fn heartbeat_due(&self) -> Option<Instant> {
        self.heartbeat_interval.filter(|_| self.output.is_empty()).map(|interval| self.last_write + interval)
    }

    /// Waits for the socket or a timer, then writes and reads once. Cancel safe.
    pub async fn exchange(&mut self, read_size: usize) -> io::Result<()> {
        let dead_at = self.idle_timeout.filter(|_| !self.paused).map(|timeout| self.last_read + timeout);
        let timer = self.heartbeat_due().into_iter().chain(dead_at).min();
        tokio::select! {
            biased;
            ready = self.socket.writable(), if !self.output.is_empty() => ready?,
            ready = self.socket.readable(), if !self.paused => ready?,
            () = sleep_until(timer.unwrap_or(self.last_read)), if timer.is_some() => {}
            else => std::future::pending().await,
        }
        self.flush()?;
        if self.paused {
            return Ok(());
        }
        if self.input.capacity() - self.input.len() < read_size / 4 {
            self.input.reserve(read_size);
        }
        match unless_blocked(self.socket.try_read_buf(&mut self.input))? {
            Some(0) => return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the broker closed the connection")),
            Some(_) => self.last_read = Instant::now(),
            None if dead_at.is_some_and(|at| at <= Instant::now()) => {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "missed heartbeats from the broker"));
            }
            None => {}
        }
        Ok(())
    }
}

fn unless_blocked(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        other => other.map(Some),
    }
}
