//! One HTTP/2 stream, read and written by readiness like a socket.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BufMut, Bytes};
use h2::{RecvStream, SendStream};
use parking_lot::Mutex;

use super::Peer;

/// Bytes of one write, at most, and of a stream's output that waits for the socket.
pub const SEND_BUFFER: usize = 64 << 10;

/// The locks are never contended. They let one task wait for both directions.
pub struct Http2Stream {
    pub peer: Arc<Peer>,
    pub logged_in: Arc<AtomicBool>,
    incoming: Mutex<Incoming>,
    outgoing: Mutex<SendStream<Bytes>>,
}

struct Incoming {
    stream: RecvStream,
    /// The unread part of a DATA frame.
    chunk: Bytes,
}

impl Incoming {
    /// Ready with whether `chunk` has data. Otherwise the stream has ended or was reset.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        while self.chunk.is_empty() {
            let Some(Ok(chunk)) = ready!(self.stream.poll_data(cx)) else { return Poll::Ready(false) };
            self.chunk = chunk;
        }
        Poll::Ready(true)
    }
}

impl Http2Stream {
    pub fn new(peer: Arc<Peer>, logged_in: Arc<AtomicBool>, stream: RecvStream, outgoing: SendStream<Bytes>) -> Self {
        Http2Stream {
            peer,
            logged_in,
            incoming: Mutex::new(Incoming { stream, chunk: Bytes::new() }),
            outgoing: Mutex::new(outgoing),
        }
    }

    pub fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.incoming.lock().poll_fill(cx).map(drop)
    }

    pub fn poll_reset(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.outgoing.lock().poll_reset(cx).map(drop)
    }

    /// Ready with the bytes that may be sent, or with `None` once the stream is closed.
    pub fn poll_capacity(&self, cx: &mut Context<'_>, wanted: usize) -> Poll<Option<usize>> {
        let mut outgoing = self.outgoing.lock();
        outgoing.reserve_capacity(wanted);
        match outgoing.capacity() {
            0 => outgoing.poll_capacity(cx).map(|capacity| capacity?.ok()),
            capacity => Poll::Ready(Some(capacity)),
        }
    }

    /// The client's window opens by what is read, so back pressure reaches this stream alone.
    pub fn try_read_buf(&mut self, buffer: &mut impl BufMut) -> io::Result<usize> {
        let incoming = self.incoming.get_mut();
        let mut total = 0;
        while buffer.has_remaining_mut() {
            match incoming.poll_fill(&mut Context::from_waker(Waker::noop())) {
                Poll::Pending if total == 0 => return Err(ErrorKind::WouldBlock.into()),
                Poll::Pending | Poll::Ready(false) => break,
                Poll::Ready(true) => {}
            }
            let len = incoming.chunk.len().min(buffer.remaining_mut());
            buffer.put_slice(&incoming.chunk.split_to(len));
            total += len;
        }
        // Ignore a failure to reopen the flow-control window: a stream that was reset has no window, but the bytes just
        // read must still be returned.
        let _ = incoming.stream.flow_control().release_capacity(total);
        Ok(total)
    }

    pub fn try_write_buf(&mut self, bytes: &mut impl Buf) -> io::Result<usize> {
        let wanted = bytes.remaining().min(SEND_BUFFER);
        let len = match self.poll_capacity(&mut Context::from_waker(Waker::noop()), wanted) {
            Poll::Pending => return Err(ErrorKind::WouldBlock.into()),
            Poll::Ready(capacity) => capacity.ok_or(ErrorKind::BrokenPipe)?.min(wanted),
        };
        self.outgoing.get_mut().send_data(bytes.copy_to_bytes(len), false).map_err(io::Error::other)?;
        Ok(len)
    }

    #[warren_env::boxed]
    pub async fn shutdown(&mut self) -> Result<(), h2::Error> {
        self.outgoing.get_mut().send_data(Bytes::new(), true)?;
        let stream = &mut self.incoming.get_mut().stream;
        while let Some(chunk) = stream.data().await {
            stream.flow_control().release_capacity(chunk?.len())?;
        }
        Ok(())
    }

    pub fn abort(&mut self) {
        self.outgoing.get_mut().send_reset(h2::Reason::CANCEL);
    }
}
