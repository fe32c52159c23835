//! A pipelining AMQP 0-9-1 client with one channel, on a connection of its own or on a shared [`Connection`].

mod shared;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::timeout;
use warren_net::Socket;
use warren_proto::amqp091::{
    Assembly, BasicDeliver, BasicGetOk, BasicReturn, ChannelClose, ChannelCloseOk, ChannelOpen, ConnectionClose,
    ConnectionCloseOk, ConnectionOpen, ConnectionStartOk, ConnectionTuneOk, Content, FRAME_END, FieldTable, Frame,
    FrameKind, FrameLimits, Method, OutgoingContent, ProtocolError, RawPublish, ShortStr, write_publish,
};

use crate::wire::Wire;
use crate::{Uri, lower_limit};
pub use shared::Connection;
use shared::Subchannel;

/// The channel that is used on a connection of its own.
pub const CHANNEL: u16 = 1;
/// How long a broker may take to reply. Declaring a queue on a loaded cluster takes seconds.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const MIN_FRAME_MAX: u32 = 4096;
const FRAME_MAX: u32 = 128 << 10;
/// Unsent bytes above which nothing more is published.
const MAX_OUTPUT: usize = 1 << 20;
const HEARTBEAT: &[u8] = &[8, 0, 0, 0, 0, 0, 0, FRAME_END];

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The broker closed the channel with this code and text. [`Client::open_channel`] opens it again.
    #[error("{0} {1}")]
    ChannelClosed(u16, ShortStr),
    /// The broker closed the connection with this code and text.
    #[error("{0} {1}")]
    ConnectionClosed(u16, ShortStr),
    /// The broker sent a method out of turn.
    #[error("the broker sent an unexpected method")]
    Unexpected,
    /// The broker sent a malformed frame.
    #[error("the peer does not speak AMQP 0-9-1: {0}")]
    Protocol(#[from] ProtocolError),
    /// The connection failed or timed out.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// What the broker sent unasked.
#[derive(Debug)]
pub enum Event {
    /// A message for a consumer, or without a consumer tag the one of a `basic.get-ok`.
    Delivery(Content<BasicDeliver>),
    /// The outcome of publishes.
    Confirm {
        /// The publish's sequence number.
        tag: u64,
        /// It covers all earlier publishes too.
        multiple: bool,
        /// `basic.ack` rather than `basic.nack`.
        accepted: bool,
    },
    /// A mandatory message had no route. Its confirm follows.
    Returned(Content<BasicReturn>),
    /// The broker cancelled a consumer.
    Cancelled,
}

/// The method of a message that is being received.
#[derive(Debug)]
enum Incoming {
    Delivery(BasicDeliver),
    Return(BasicReturn),
}

/// Where a client's frames go.
enum Transport {
    Socket(Box<Wire>),
    Shared(Subchannel),
}

impl Transport {
    fn channel(&self) -> u16 {
        match self {
            Transport::Socket(_) => CHANNEL,
            Transport::Shared(subchannel) => subchannel.channel(),
        }
    }

    fn output(&mut self) -> &mut BytesMut {
        match self {
            Transport::Socket(wire) => &mut wire.output,
            Transport::Shared(subchannel) => &mut subchannel.output,
        }
    }

    fn next_frame(&mut self) -> Result<Option<Frame>, ProtocolError> {
        match self {
            Transport::Socket(wire) => FrameLimits::new(FRAME_MAX).decode(&mut wire.input),
            Transport::Shared(subchannel) => Ok(subchannel.next_frame()),
        }
    }
}

/// A channel. Methods that are not `async` only buffer frames.
pub struct Client {
    transport: Transport,
    frame_max: u32,
    server_properties: FieldTable,
    blocked: bool,
    assembly: Assembly<Incoming>,
    awaited: usize,
    replies: VecDeque<Method>,
    events: VecDeque<Event>,
}

impl Client {
    fn new(transport: Transport) -> Self {
        Client {
            transport,
            frame_max: FRAME_MAX,
            server_properties: FieldTable::new(),
            blocked: false,
            assembly: Assembly::default(),
            awaited: 0,
            replies: VecDeque::new(),
            events: VecDeque::new(),
        }
    }

    /// Connects under a connection name, logs in and opens the channel.
    #[warren_env::boxed]
    pub async fn open(uri: &Uri, name: &str) -> Result<Self, Error> {
        Client::open_with(uri, name, &[]).await
    }

    /// [`open`](Self::open) that announces further capabilities.
    #[warren_env::boxed]
    pub async fn open_with(uri: &Uri, name: &str, capabilities: &[&'static str]) -> Result<Self, Error> {
        let (mut client, _) = Client::connect(uri, name, capabilities).await?;
        client.open_channel().await?;
        Ok(client)
    }

    /// [`open`](Self::open) for callers with a loop of their own. Returns the socket and the frame size.
    #[warren_env::boxed]
    pub async fn open_socket(uri: &Uri, name: &str) -> Result<(Socket, u32), Error> {
        match Client::open(uri, name).await? {
            Client { transport: Transport::Socket(wire), frame_max, .. } => Ok((wire.socket, frame_max)),
            Client { transport: Transport::Shared(_), .. } => Err(Error::Unexpected),
        }
    }

    /// Also returns the limit on channels.
    async fn connect(uri: &Uri, name: &str, capabilities: &[&'static str]) -> Result<(Self, u16), Error> {
        let wire = Wire::new(uri.dial().await?, BytesMut::from(&b"AMQP\x00\x00\x09\x01"[..]), HEARTBEAT);
        let mut client = Client { awaited: 1, ..Client::new(Transport::Socket(Box::new(wire))) };
        let channel_max =
            timeout(uri.timeout, client.login(uri, name, capabilities)).await.map_err(io::Error::from)??;
        Ok((client, channel_max))
    }

    async fn login(&mut self, uri: &Uri, name: &str, capabilities: &[&'static str]) -> Result<u16, Error> {
        let Method::ConnectionStart(start) = self.reply().await? else { return Err(Error::Unexpected) };
        let (mechanism, response) =
            uri.sasl(|name| start.mechanisms.split(|byte| *byte == b' ').any(|m| m == name.as_bytes()))?;
        self.server_properties = start.server_properties;
        self.request_on(
            0,
            &ConnectionStartOk {
                client_properties: client_properties(name, capabilities),
                mechanism: ShortStr::from_static(mechanism),
                response: response.into(),
                locale: ShortStr::from_static("en_US"),
            }
            .into(),
        );
        let Method::ConnectionTune(tune) = self.reply().await? else { return Err(Error::Unexpected) };
        self.frame_max = lower_limit(lower_limit(tune.frame_max, uri.frame_max), FRAME_MAX).max(MIN_FRAME_MAX);
        let channel_max = lower_limit(tune.channel_max.into(), uri.channel_max.into()) as u16;
        let heartbeat = uri.heartbeat.unwrap_or(0);
        ConnectionTuneOk { channel_max, frame_max: self.frame_max, heartbeat }.write_frame(0, self.transport.output());
        if let (1.., Transport::Socket(wire)) = (heartbeat, &mut self.transport) {
            let period = Duration::from_secs(heartbeat.into());
            (wire.heartbeat_interval, wire.idle_timeout) = (Some(period / 2), Some(period * 2));
        }
        self.request_on(
            0,
            &ConnectionOpen { virtual_host: ShortStr::truncated(&uri.vhost), ..Default::default() }.into(),
        );
        self.reply().await.map(|_| channel_max)
    }

    /// Opens the channel after the broker has closed it.
    #[warren_env::boxed]
    pub async fn open_channel(&mut self) -> Result<(), Error> {
        if let Transport::Shared(subchannel) = &mut self.transport {
            *subchannel = Subchannel::open(Arc::clone(&subchannel.connection)).await?;
        }
        self.request_channel().await
    }

    async fn request_channel(&mut self) -> Result<(), Error> {
        self.call(ChannelOpen::default()).await.map(drop)
    }

    /// The largest frame that may be sent.
    pub fn frame_max(&self) -> u32 {
        self.frame_max
    }

    /// What the broker said about itself.
    pub fn server_properties(&self) -> &FieldTable {
        &self.server_properties
    }

    /// Sends a method that has no reply.
    pub fn send(&mut self, method: impl Into<Method>) {
        let channel = self.transport.channel();
        method.into().write_frame(channel, self.transport.output());
    }

    /// Sends a method whose [`reply`](Self::reply) is taken later.
    pub fn request(&mut self, method: &Method) {
        self.request_on(self.transport.channel(), method);
    }

    fn request_on(&mut self, channel: u16, method: &Method) {
        method.write_frame(channel, self.transport.output());
        self.awaited += 1;
    }

    /// Waits for the oldest outstanding reply. Events are kept meanwhile.
    pub async fn reply(&mut self) -> Result<Method, Error> {
        self.pause(false);
        let reply = async {
            loop {
                match self.replies.pop_front() {
                    Some(reply) => return Ok(reply),
                    None => self.exchange().await?,
                }
            }
        };
        timeout(REPLY_TIMEOUT, reply).await.map_err(io::Error::from)?
    }

    /// Sends a method and waits for its reply.
    pub async fn call(&mut self, method: impl Into<Method>) -> Result<Method, Error> {
        self.request(&method.into());
        self.reply().await
    }

    /// Whether the broker has a resource alarm.
    pub fn is_blocked(&self) -> bool {
        self.blocked
    }

    /// Whether the broker and the output buffer take another message.
    pub fn can_publish(&self) -> bool {
        !self.blocked && !matches!(&self.transport, Transport::Socket(wire) if wire.output.len() >= MAX_OUTPUT)
    }

    /// Publishes a message whose property block `properties` writes.
    pub fn publish<'a>(
        &mut self,
        publish: impl Into<RawPublish<'a>>,
        properties: impl FnOnce(&mut BytesMut),
        body: &Bytes,
    ) {
        let content =
            OutgoingContent { channel: self.transport.channel(), frame_max: self.frame_max, properties, body };
        write_publish(self.transport.output(), publish, content);
    }

    /// Stops or resumes reading. Heartbeats are still sent.
    pub fn pause(&mut self, paused: bool) {
        match &mut self.transport {
            Transport::Socket(wire) => wire.paused = paused,
            Transport::Shared(subchannel) => subchannel.paused = paused,
        }
    }

    /// Writes what the socket takes now.
    pub fn flush(&mut self) -> io::Result<()> {
        match &mut self.transport {
            Transport::Socket(wire) => wire.flush(),
            Transport::Shared(subchannel) => subchannel.flush(),
        }
    }

    /// The events that have arrived, oldest first.
    pub fn events(&mut self) -> &mut VecDeque<Event> {
        &mut self.events
    }

    /// Writes and reads once. Cancel safe.
    pub async fn exchange(&mut self) -> Result<(), Error> {
        match &mut self.transport {
            Transport::Socket(wire) => wire.exchange(FRAME_MAX as usize).await?,
            Transport::Shared(subchannel) => subchannel.exchange().await?,
        }
        while let Some(frame) = self.transport.next_frame()? {
            match frame.kind {
                FrameKind::Heartbeat => {}
                FrameKind::Method => self.handle(Method::decode(&frame.payload)?)?,
                FrameKind::Header | FrameKind::Body => {
                    if let Some(Content { method, properties, body }) = self.assembly.frame(frame)? {
                        self.events.push_back(match method {
                            Incoming::Delivery(method) => Event::Delivery(Content { method, properties, body }),
                            Incoming::Return(method) => Event::Returned(Content { method, properties, body }),
                        });
                    }
                }
            }
        }
        Ok(())
    }

    fn handle(&mut self, method: Method) -> Result<(), Error> {
        if method.has_content() {
            self.assembly.expect_method()?;
        }
        match method {
            Method::BasicDeliver(deliver) => self.assembly.begin(Incoming::Delivery(deliver), BasicDeliver::IDS),
            Method::BasicGetOk(got) => {
                let BasicGetOk { delivery_tag, redelivered, exchange, routing_key, .. } = got.clone();
                let deliver = BasicDeliver { delivery_tag, redelivered, exchange, routing_key, ..Default::default() };
                self.assembly.begin(Incoming::Delivery(deliver), BasicGetOk::IDS);
                self.awaited = self.awaited.checked_sub(1).ok_or(Error::Unexpected)?;
                self.replies.push_back(got.into());
            }
            Method::BasicReturn(method) => self.assembly.begin(Incoming::Return(method), BasicReturn::IDS),
            Method::BasicAck(ack) => {
                self.events.push_back(Event::Confirm { tag: ack.delivery_tag, multiple: ack.multiple, accepted: true })
            }
            Method::BasicNack(nack) => self.events.push_back(Event::Confirm {
                tag: nack.delivery_tag,
                multiple: nack.multiple,
                accepted: false,
            }),
            Method::BasicCancel(_) => self.events.push_back(Event::Cancelled),
            Method::ConnectionBlocked(_) => self.blocked = true,
            Method::ConnectionUnblocked(_) => self.blocked = false,
            Method::ChannelClose(close) => {
                self.send(ChannelCloseOk {});
                self.awaited = 0;
                self.replies.clear();
                return Err(Error::ChannelClosed(close.reply_code, close.reply_text));
            }
            Method::ConnectionClose(close) => {
                ConnectionCloseOk {}.write_frame(0, self.transport.output());
                let _ = self.flush();
                return Err(Error::ConnectionClosed(close.reply_code, close.reply_text));
            }
            reply => {
                self.awaited = self.awaited.checked_sub(1).ok_or(Error::Unexpected)?;
                self.replies.push_back(reply);
            }
        }
        Ok(())
    }

    /// Ends the channel before [`close`](Self::close): RabbitMQ may drop the last acknowledgements of a channel that
    /// ends with its connection. A shared connection does this itself.
    #[warren_env::boxed]
    pub async fn close_channel(&mut self) {
        if let Transport::Socket(_) = self.transport {
            let _ = self.call(ChannelClose { reply_code: 200, ..Default::default() }).await;
        }
    }

    /// Sends what is buffered, and closes the connection unless it is shared.
    pub async fn close(mut self) {
        if let Transport::Shared(_) = self.transport {
            return;
        }
        self.request_on(0, &ConnectionClose { reply_code: 200, ..Default::default() }.into());
        while self.reply().await.is_ok_and(|reply| !matches!(reply, Method::ConnectionCloseOk(_))) {}
    }
}

fn client_properties(name: &str, further: &[&'static str]) -> FieldTable {
    let capabilities = [
        "publisher_confirms",
        "basic.nack",
        "consumer_cancel_notify",
        "connection.blocked",
        "authentication_failure_close",
    ];
    FieldTable::new()
        .with("product", "Warren")
        .with("version", env!("CARGO_PKG_VERSION"))
        .with("connection_name", name)
        .with(
            "capabilities",
            capabilities.iter().chain(further).fold(FieldTable::new(), |table, name| table.with(name, true)),
        )
}
