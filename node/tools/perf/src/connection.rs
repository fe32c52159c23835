//! A connection with one channel: the handshake, and requests whose replies are awaited one by one. The hot loops of
//! producers and consumers then use its socket and inbox directly.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::timeout;
use warren_client::amqp091::Client;
use warren_net::Socket;
use warren_proto::amqp091::{
    BasicConsume, BasicQos, BasicQosOk, ConfirmSelect, ConfirmSelectOk, ConnectionClose, FieldTable, FieldValue,
    FrameKind, Method, QueueBind, QueueBindOk, QueueDeclare, QueueDeclareOk, QueueDelete, QueueDeleteOk, ShortStr,
};

use super::inbox::Inbox;
use crate::Uri;

/// How long a broker may take to reply to a request. Declaring queues on a loaded cluster takes seconds.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
pub use warren_client::amqp091::CHANNEL;

/// An open connection with an open channel.
#[derive(Debug)]
pub struct Connection {
    /// The socket.
    pub stream: Socket,
    /// What was read from it.
    pub inbox: Inbox,
    /// The negotiated largest frame.
    pub frame_max: u32,
    out: BytesMut,
}

impl Connection {
    /// Connects, logs in, and opens the channel.
    pub async fn open(uri: &Uri) -> io::Result<Self> {
        // No heartbeats: a load run notices a dead broker by its missing progress.
        let uri = Uri { heartbeat: None, ..uri.clone() };
        let (stream, frame_max) = Client::open_socket(&uri, "warren perf").await.map_err(io::Error::other)?;
        Ok(Connection { stream, inbox: Inbox::new(), frame_max, out: BytesMut::new() })
    }

    /// Declares a durable queue of the given type.
    pub async fn declare(
        &mut self,
        queue: &str,
        kind: Option<&str>,
        mut arguments: FieldTable,
    ) -> io::Result<QueueDeclareOk> {
        if let Some(kind) = kind {
            arguments.push("x-queue-type", FieldValue::text(kind));
        }
        let declare =
            QueueDeclare { queue: ShortStr::truncated(queue), durable: true, arguments, ..Default::default() };
        self.request(declare, CHANNEL, |method| match method {
            Method::QueueDeclareOk(ok) => Some(ok),
            _ => None,
        })
        .await
    }

    /// Binds a queue.
    pub async fn bind(&mut self, queue: &str, exchange: &str, key: &str) -> io::Result<()> {
        let bind = QueueBind {
            queue: ShortStr::truncated(queue),
            exchange: ShortStr::truncated(exchange),
            routing_key: ShortStr::truncated(key),
            ..Default::default()
        };
        self.request(bind, CHANNEL, |method| match method {
            Method::QueueBindOk(QueueBindOk { .. }) => Some(()),
            _ => None,
        })
        .await
    }

    /// Deletes a queue; one that does not exist is fine too.
    pub async fn delete(&mut self, queue: &str) -> io::Result<()> {
        let delete = QueueDelete { queue: ShortStr::truncated(queue), ..Default::default() };
        self.request(delete, CHANNEL, |method| match method {
            Method::QueueDeleteOk(QueueDeleteOk { .. }) => Some(()),
            _ => None,
        })
        .await
    }

    /// Turns publisher confirms on.
    pub async fn confirm(&mut self) -> io::Result<()> {
        self.request(ConfirmSelect::default(), CHANNEL, |method| match method {
            Method::ConfirmSelectOk(ConfirmSelectOk { .. }) => Some(()),
            _ => None,
        })
        .await
    }

    /// Limits unacknowledged deliveries to each consumer; 0 means no limit.
    pub async fn prefetch(&mut self, count: u16) -> io::Result<()> {
        let qos = BasicQos { prefetch_count: count, ..Default::default() };
        self.request(qos, CHANNEL, |method| match method {
            Method::BasicQosOk(BasicQosOk { .. }) => Some(()),
            _ => None,
        })
        .await
    }

    /// Asks for deliveries. The reply may come after the first of them, so it is left to the caller's loop.
    pub async fn consume(&mut self, queue: &str, no_ack: bool, replay: bool) -> io::Result<()> {
        let arguments = if replay { FieldTable::new().with("x-stream-offset", "first") } else { FieldTable::new() };
        BasicConsume { queue: ShortStr::truncated(queue), no_ack, arguments, ..Default::default() }
            .write_frame(CHANNEL, &mut self.out);
        self.send().await
    }

    /// Says goodbye. A broker that does not reply within a second is left.
    pub async fn close(mut self) {
        let close = ConnectionClose { reply_code: 200, reply_text: ShortStr::from_static("bye"), ..Default::default() };
        close.write_frame(0, &mut self.out);
        let _ = timeout(Duration::from_secs(1), async {
            self.send().await?;
            while !matches!(self.receive().await?, Method::ConnectionCloseOk(_)) {}
            io::Result::Ok(())
        })
        .await;
    }

    async fn request<T>(
        &mut self,
        method: impl Into<Method>,
        channel: u16,
        reply: impl Fn(Method) -> Option<T>,
    ) -> io::Result<T> {
        method.into().write_frame(channel, &mut self.out);
        self.send().await?;
        let received = timeout(REPLY_TIMEOUT, self.receive()).await??;
        reply(received).ok_or_else(unexpected)
    }

    async fn send(&mut self) -> io::Result<()> {
        let mut at = 0;
        while at < self.out.len() {
            self.stream.writable().await?;
            match self.stream.try_write(&self.out[at..]) {
                Ok(count) => at += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        self.out.clear();
        Ok(())
    }

    /// The next method. A close by the broker is an error with its text.
    async fn receive(&mut self) -> io::Result<Method> {
        loop {
            while let Some(frame) = self.inbox.next()? {
                if FrameKind::from_octet(frame.kind) == Some(FrameKind::Method) {
                    return checked(frame.payload);
                }
            }
            self.stream.readable().await?;
            self.inbox.fill(&mut self.stream)?;
        }
    }
}

/// Decodes a method that the hot loops do not know; what ends the connection or channel is an error.
pub fn checked(payload: &[u8]) -> io::Result<Method> {
    let method = Method::decode(&Bytes::copy_from_slice(payload))
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
    match method {
        Method::ConnectionClose(close) => Err(refused(close.reply_code, close.reply_text.as_str())),
        Method::ChannelClose(close) => Err(refused(close.reply_code, close.reply_text.as_str())),
        Method::BasicCancel(_) => Err(io::Error::other("the broker cancelled the consumer")),
        method => Ok(method),
    }
}

fn refused(code: u16, text: &str) -> io::Error {
    io::Error::other(format!("the broker closed it: {code} {text}"))
}

fn unexpected() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the broker sent an unexpected method")
}
