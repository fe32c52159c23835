//! A connection's socket with its read buffer.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, timeout};
use warren_broker::Traffic;
use warren_net::Socket;
use warren_proto::amqp10::{Frame, FrameError, FrameKind, Performative};

use super::End;

/// Bounds of one read, in bytes. The size follows the traffic.
const MIN_READ: usize = 2 << 10;
const MAX_READ: usize = 128 << 10;
/// Parts of one vectored write.
const IO_SLICES: usize = 64;
/// How long the client may take to reply to `close`. Shorter than a drain or a shutdown waits.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long it may take to close its end of the socket.
const LINGER: Duration = Duration::from_secs(1);

pub struct Transport {
    pub socket: Socket,
    pub traffic: Arc<Traffic>,
    pub last_read: Instant,
    pub last_write: Instant,
    input: BytesMut,
    read_size: usize,
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

impl Transport {
    pub fn new(socket: Socket) -> Self {
        let now = Instant::now();
        Transport {
            socket,
            traffic: Arc::default(),
            last_read: now,
            last_write: now,
            input: BytesMut::new(),
            read_size: MIN_READ,
        }
    }

    /// Reads what has arrived, if anything has.
    pub fn try_read(&mut self) -> Result<(), End> {
        if self.input.capacity() - self.input.len() < self.read_size / 4 {
            self.input.reserve(self.read_size);
        }
        let room = self.input.capacity() - self.input.len();
        match self.socket.try_read_buf(&mut self.input) {
            Ok(0) => return Err(End::Lost(io::ErrorKind::UnexpectedEof.into())),
            Ok(n) => {
                let wanted = if n == room { self.read_size * 2 } else { (n * 2).max(self.read_size / 2) };
                self.read_size = wanted.clamp(MIN_READ, MAX_READ);
                self.last_read = Instant::now();
                self.traffic.read(n);
            }
            Err(error) if is_transient(&error) => {}
            Err(error) => return Err(End::Lost(error)),
        }
        Ok(())
    }

    /// Writes as much as the socket takes now.
    pub fn try_write(&mut self, output: &mut impl Buf) -> Result<(), End> {
        while output.has_remaining() {
            let mut slices = [IoSlice::new(&[]); IO_SLICES];
            let filled = output.chunks_vectored(&mut slices);
            match self.socket.try_write_vectored(&slices[..filled]) {
                Ok(0) => return Err(End::Lost(io::ErrorKind::WriteZero.into())),
                Ok(n) => {
                    output.advance(n);
                    self.last_write = Instant::now();
                    self.traffic.wrote(n);
                }
                Err(error) if is_transient(&error) => break,
                Err(error) => return Err(End::Lost(error)),
            }
        }
        self.traffic.pending.store(output.remaining() as u64, Relaxed);
        Ok(())
    }

    pub async fn write_all(&mut self, mut output: impl Buf) -> Result<(), End> {
        while output.has_remaining() {
            self.socket.writable().await.map_err(End::Lost)?;
            self.try_write(&mut output)?;
        }
        Ok(())
    }

    /// Takes the complete frames that have arrived, and returns the error of a bad one behind them.
    pub fn take_frames(&mut self, max_size: u32) -> (Bytes, Result<(), FrameError>) {
        let mut rest = &self.input[..];
        let result = loop {
            match Frame::read(&mut rest, FrameKind::Amqp, max_size) {
                Ok(Some(_)) => {}
                end => break end.map(drop),
            }
        };
        (self.input.split_to(self.input.len() - rest.len()).freeze(), result)
    }

    /// Bytes that were read and not taken.
    pub fn buffered_bytes(&self) -> usize {
        self.input.len()
    }

    async fn read_more(&mut self) -> Result<(), End> {
        self.socket.readable().await.map_err(End::Lost)?;
        tokio::task::consume_budget().await;
        self.try_read()
    }

    pub async fn read_protocol_header(&mut self) -> Result<BytesMut, End> {
        while self.input.len() < 8 {
            self.read_more().await?;
        }
        Ok(self.input.split_to(8))
    }

    /// Reads the body of the next frame that has one.
    pub async fn read_frame(&mut self, kind: FrameKind, max_size: u32) -> Result<Vec<u8>, End> {
        loop {
            let mut rest = &self.input[..];
            let body = Frame::read(&mut rest, kind, max_size)?.map(|frame| frame.body.to_vec());
            self.input.advance(self.input.len() - rest.len());
            match body {
                Some(body) if !body.is_empty() => return Ok(body),
                Some(_) => {}
                None => self.read_more().await?,
            }
        }
    }

    /// Discards frames up to the client's `close`, for a bounded time.
    pub async fn await_close(&mut self, max_size: u32) {
        let discard = async {
            while let Ok(body) = self.read_frame(FrameKind::Amqp, max_size).await
                && !matches!(Performative::decode(&body), Ok((Performative::Close(_), _)))
            {}
        };
        let _ = timeout(CLOSE_TIMEOUT, discard).await;
    }

    /// Closes the socket in order. Unread input would cause a reset, which can overtake the last frames.
    pub async fn shut_down(&mut self) {
        let linger = async {
            self.socket.shutdown().await?;
            tokio::io::copy(&mut self.socket, &mut tokio::io::sink()).await
        };
        let _ = timeout(LINGER, linger).await;
    }

    /// Frees the buffer of an idle connection.
    pub fn shrink(&mut self) {
        if self.input.is_empty() {
            (self.input, self.read_size) = (BytesMut::new(), MIN_READ);
        }
    }
}
