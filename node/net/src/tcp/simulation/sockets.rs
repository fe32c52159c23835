//! Simulated listeners and streams, with the methods of tokio's.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BufMut};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf, Ready};

use super::state::{End, EndId, Port, Segment};
use super::{Interface, Network};

#[derive(Debug)]
pub(in crate::tcp) struct Listener {
    network: Network,
    port: Port,
    address: SocketAddr,
}

#[derive(Debug)]
pub(in crate::tcp) struct Stream {
    network: Network,
    id: EndId,
}

impl Interface {
    pub fn listen(self, address: SocketAddr, backlog: u32) -> io::Result<Listener> {
        let port = self.network.with(|state| state.listen(self.ip, address, backlog))?;
        Ok(Listener { network: self.network, port: (self.ip, port), address: SocketAddr::new(address.ip(), port) })
    }

    pub async fn connect(self, address: SocketAddr) -> io::Result<Stream> {
        let id = self.network.with(|state| state.connect(self.ip, address))?;
        let stream = Stream { network: self.network, id };
        let outcome = |end: &End| (end.established || end.is_reset).then_some(end.established);
        let established = poll_fn(|cx| stream.poll_until(cx, outcome)).await;
        if established { Ok(stream) } else { Err(io::ErrorKind::ConnectionRefused.into()) }
    }
}

fn register(wakers: &mut Vec<Waker>, cx: &Context<'_>) {
    if !wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
        wakers.push(cx.waker().clone());
    }
}

impl Listener {
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    pub fn poll_accept(&self, cx: &Context<'_>) -> Poll<Stream> {
        let accepted = self.network.with(|state| {
            let queue = state.listeners.get_mut(&self.port).expect("kept until the listener is dropped");
            let Some(id) = queue.waiting.pop_front() else {
                register(&mut queue.wakers, cx);
                return Poll::Pending;
            };
            // The accept has made room in the backlog, so deliver any SYN that was waiting for it.
            state.deliver_all();
            Poll::Ready(id)
        });
        accepted.map(|id| Stream { network: self.network.clone(), id })
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.network.with(|state| state.stop_listening(self.port));
    }
}

/// The part of `interest` that holds. As with the kernel, a hangup also satisfies an interest in priority data.
fn readiness(end: &End, interest: Interest) -> Ready {
    let conditions = [
        (Ready::READABLE, interest.is_readable() && !end.received.is_empty()),
        (Ready::READ_CLOSED, interest != Interest::WRITABLE && (end.fin_received || end.is_reset)),
        (Ready::WRITABLE, interest.is_writable() && end.window > 0),
        (Ready::WRITE_CLOSED, interest.is_writable() && (end.fin_sent || end.is_reset)),
    ];
    conditions.into_iter().filter(|(_, holds)| *holds).fold(Ready::EMPTY, |all, (ready, _)| all | ready)
}

/// How many bytes a read of at most `room` gets.
fn readable_bytes(end: &End, room: usize) -> io::Result<usize> {
    match end.received.len() {
        0 if end.fin_received => Ok(0),
        0 if end.is_reset => Err(io::ErrorKind::ConnectionReset.into()),
        0 => Err(io::ErrorKind::WouldBlock.into()),
        length => Ok(length.min(room)),
    }
}

impl Stream {
    fn poll_until<T>(&self, cx: &Context<'_>, outcome: impl FnOnce(&End) -> Option<T>) -> Poll<T> {
        self.network.with(|state| {
            let end = state.end(self.id);
            let Some(outcome) = outcome(end) else {
                register(&mut end.wakers, cx);
                return Poll::Pending;
            };
            Poll::Ready(outcome)
        })
    }

    fn poll_ready(&self, cx: &Context<'_>, interest: Interest) -> Poll<Ready> {
        self.poll_until(cx, |end| Some(readiness(end, interest)).filter(|ready| !ready.is_empty()))
    }

    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.network.with(|state| state.end(self.id.peer()).address))
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.network.with(|state| state.end(self.id).address))
    }

    pub fn set_zero_linger(&self) -> io::Result<()> {
        self.network.with(|state| state.end(self.id).reset_on_close = true);
        Ok(())
    }

    pub async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        Ok(poll_fn(|cx| self.poll_ready(cx, interest)).await)
    }

    pub fn poll_read_ready(&self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        self.poll_ready(cx, Interest::READABLE).map(|_| Ok(()))
    }

    pub fn poll_write_ready(&self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        self.poll_ready(cx, Interest::WRITABLE).map(|_| Ok(()))
    }

    pub async fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.ready(Interest::READABLE).await?;
        self.network.with(|state| {
            let end = state.end(self.id);
            let length = readable_bytes(end, buffer.len())?;
            buffer[..length].copy_from_slice(&end.received.make_contiguous()[..length]);
            Ok(length)
        })
    }

    pub fn try_read_buf(&self, buffer: &mut impl BufMut) -> io::Result<usize> {
        let room = buffer.chunk_mut().len();
        self.network.with(|state| {
            let end = state.end(self.id);
            let length = readable_bytes(end, room)?;
            buffer.put(Buf::take(&mut end.received, length));
            if length > 0 {
                state.end(self.id.peer()).window += length;
                state.wake(self.id.peer());
            }
            Ok(length)
        })
    }

    pub fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.network.with(|state| {
            let is_detached = state.is_detached(self.id);
            let end = state.end(self.id);
            if is_detached || end.fin_sent || end.is_reset {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            if end.window == 0 {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let mut bytes = Vec::new();
            for slice in slices {
                bytes.extend_from_slice(&slice[..slice.len().min(end.window - bytes.len())]);
            }
            let length = bytes.len();
            end.window -= length;
            if length > 0 {
                state.send(self.id, Segment::Data(bytes));
            }
            Ok(length)
        })
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_ready(cx, Interest::READABLE));
        Poll::Ready(self.try_read_buf(buffer).map(drop))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_ready(cx, Interest::WRITABLE));
        Poll::Ready(self.try_write_vectored(slices))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.network.with(|state| state.shut_down(self.id));
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.network.with(|state| state.close(self.id));
    }
}
