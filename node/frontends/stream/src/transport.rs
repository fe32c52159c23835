//! A socket with its buffers.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncWriteExt, Interest};
use warren_broker::Traffic;
use warren_broker::stats::Stats;
use warren_env::time::Instant;
use warren_net::Socket;
use warren_proto::amqp091::{Egress, FrameSink};
use warren_proto::stream::{Code, FrameError, FrameWriter, Request, split_frame};

const MIN_READ: usize = 4 << 10;
const MAX_READ: usize = 512 << 10;
/// How long a client may take to read the last frames and close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub enum End {
    #[error("closed by the client")]
    Closed,
    #[error("{1}")]
    Refused(Code, String),
    #[error(transparent)]
    Lost(#[from] io::Error),
}

impl From<FrameError> for End {
    fn from(error: FrameError) -> Self {
        let code = if matches!(error, FrameError::TooLarge(_)) { Code::FrameTooLarge } else { Code::UnknownFrame };
        End::Refused(code, error.to_string())
    }
}

pub struct Transport {
    pub socket: Socket,
    pub traffic: Arc<Traffic>,
    pub output: Egress,
    pub frame_max: usize,
    pub last_read: Instant,
    pub last_write: Instant,
    stats: Arc<Stats>,
    input: BytesMut,
    read_size: usize,
}

fn unless_blocked(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        other => other.map(Some),
    }
}

impl Transport {
    pub fn new(socket: Socket, frame_max: usize, stats: Arc<Stats>) -> Self {
        Transport {
            socket,
            stats,
            traffic: Arc::default(),
            output: Egress::new(),
            frame_max,
            last_read: Instant::now(),
            last_write: Instant::now(),
            input: BytesMut::new(),
            read_size: MIN_READ,
        }
    }

    pub fn send(&mut self, frame: FrameWriter) {
        if let Some(code) = frame.error() {
            self.stats.count_stream_error(code as u16);
        }
        self.output.put_body(&frame.finish());
    }

    /// The next request that has been read.
    pub fn buffered(&mut self) -> Result<Option<Request>, FrameError> {
        let frame = split_frame(&mut self.input, self.frame_max)?;
        if frame.as_ref().is_some_and(|frame| frame.len() > 4 * MAX_READ) {
            // What follows would keep the frame's memory.
            self.input = self.input[..].into();
        }
        frame.map(Request::decode).transpose()
    }

    /// Bytes that were read and not taken.
    pub fn buffered_bytes(&self) -> usize {
        self.input.len()
    }

    pub async fn request(&mut self) -> Result<Request, End> {
        loop {
            match self.buffered()? {
                Some(request) => return Ok(request),
                None => self.exchange(self.output.is_empty()).await?,
            }
        }
    }

    /// Waits until the socket is ready, then writes once and, if asked, reads once. Cancel safe.
    pub async fn exchange(&mut self, read: bool) -> io::Result<()> {
        let interest = match (read, self.output.is_empty()) {
            (true, true) => Interest::READABLE,
            (true, false) => Interest::READABLE | Interest::WRITABLE,
            (false, false) => Interest::WRITABLE,
            (false, true) => return std::future::pending().await,
        };
        self.socket.ready(interest).await?;
        if !self.output.is_empty() {
            self.write()?;
        }
        if read { self.read() } else { Ok(()) }
    }

    fn write(&mut self) -> io::Result<()> {
        let mut slices = [IoSlice::new(&[]); 64];
        let count = self.output.chunks_vectored(&mut slices);
        if let Some(written) = unless_blocked(self.socket.try_write_vectored(&slices[..count]))? {
            self.output.advance(written);
            self.traffic.wrote(written);
            self.last_write = Instant::now();
        }
        self.traffic.pending.store(self.output.len() as u64, Relaxed);
        Ok(())
    }

    fn read(&mut self) -> io::Result<()> {
        if self.input.capacity() - self.input.len() < self.read_size / 2 {
            self.input.reserve(self.read_size);
        }
        if let Some(read) = unless_blocked(self.socket.try_read_buf(&mut self.input))? {
            self.traffic.read(read);
            (self.last_read, self.read_size) = (Instant::now(), (read * 4).clamp(MIN_READ, MAX_READ));
        }
        Ok(())
    }

    /// Frees empty buffers.
    pub fn shrink(&mut self) {
        self.output.shrink(0);
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
    }

    /// Writes the rest and closes. Unread input would make the kernel send a reset, which can overtake it.
    pub async fn close(mut self) {
        let closing = async {
            while !self.output.is_empty() {
                self.exchange(false).await?;
            }
            self.socket.shutdown().await?;
            tokio::io::copy(&mut self.socket, &mut tokio::io::sink()).await
        };
        if tokio::time::timeout(CLOSE_TIMEOUT, closing).await.is_err() {
            self.socket.abort();
        }
    }
}
