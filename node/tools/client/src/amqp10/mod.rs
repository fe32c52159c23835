//! A pipelining AMQP 1.0 client. Its links are on one session, with handles counted from 0.

mod management;
#[cfg(test)]
mod tests;

use std::io;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use warren_net::Socket;
use warren_proto::amqp10::{
    AMQP_HEADER, Attach, Begin, Binary, Close, Decode, DeliveryCount, DeliveryId, DeliveryState, Detach, Disposition,
    EMPTY_FRAME, Encode, Encoded, End, Flow, Frame, FrameKind, MIN_MAX_FRAME_SIZE, Open, Performative, Role,
    SASL_HEADER, SaslInit, SaslMechanisms, SaslOutcome, SenderSettleMode, Source, Symbol, Target, Transfer, TransferId,
    Value, address, write_frame, write_sasl_frame, write_transfer,
};

use crate::uri::Uri;
use crate::wire::Wire;

/// How long the broker may take to reply to a handshake.
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_FRAME_SIZE: u32 = 128 << 10;
/// Bytes of a transfer frame besides its payload, at most.
const TRANSFER_OVERHEAD: usize = 40;
/// Credit alone limits deliveries.
const WINDOW: u32 = 1 << 30;

/// The error with which the broker has ended a link, the session or the connection. The client returns it inside an
/// [`io::Error`].
#[derive(Debug, thiserror::Error)]
#[error("{condition}: {description}")]
pub struct RemoteError {
    /// A symbol such as `amqp:resource-deleted`.
    pub condition: String,
    /// Empty if the broker gave none.
    pub description: String,
}

impl RemoteError {
    /// The broker's error, if that is what `error` carries.
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

/// What the broker sent.
#[derive(Debug)]
pub enum Event<'a> {
    /// The outcome of the publishes from one id to another.
    Outcome(DeliveryId, DeliveryId, DeliveryState<'a>),
    /// A whole message.
    Message(DeliveryId, &'a [u8]),
}

/// A link to attach.
#[derive(Default)]
pub struct LinkSpec<'a> {
    /// The link's name.
    pub name: &'a str,
    /// This end's role.
    pub role: Role,
    /// The address at the broker.
    pub address: &'a str,
    /// Whether messages are sent settled.
    pub settled: bool,
    /// The source's filter.
    pub filter: warren_proto::amqp10::Map<'a>,
    /// The link's properties.
    pub properties: warren_proto::amqp10::Map<'a>,
}

#[derive(Default)]
struct Link {
    remote_handle: Option<u32>,
    role: Role,
    settled: bool,
    delivery_count: DeliveryCount,
    credit: u32,
    partial: Option<(DeliveryId, Vec<u8>)>,
}

#[derive(Default)]
struct State {
    max_frame_size: u32,
    heartbeat: Option<Duration>,
    /// `begin` and `attach` frames without a reply.
    awaited: usize,
    next_incoming_id: TransferId,
    next_outgoing_id: TransferId,
    remote_window: u32,
    next_delivery_id: DeliveryId,
    links: Vec<Link>,
}

/// A connection. Methods that are not `async` only buffer frames; [`exchange`](Self::exchange) sends them.
pub struct Client {
    wire: Wire,
    state: State,
}

impl Client {
    /// Connects and begins `sessions` sessions, at least one.
    #[warren_env::boxed]
    pub async fn open(uri: &Uri, sessions: u16) -> io::Result<Self> {
        Self::open_as(uri, sessions, "warren-perf").await
    }

    /// [`open`](Self::open) with a container id.
    #[warren_env::boxed]
    pub async fn open_as(uri: &Uri, sessions: u16, container_id: &str) -> io::Result<Self> {
        let mut socket = uri.dial().await?;
        timeout(uri.timeout, login(&mut socket, uri)).await??;
        let hostname = uri.hostname.clone().unwrap_or_else(|| format!("vhost:{}", uri.vhost));
        let mut output = BytesMut::new();
        let heartbeat = uri.heartbeat.filter(|seconds| *seconds > 0);
        let open = Open {
            container_id,
            idle_time_out: heartbeat.map(|seconds| u32::from(seconds) * 1000),
            channel_max: uri.channel_max.checked_sub(1),
            hostname: Some(&hostname),
            max_frame_size: Some(crate::lower_limit(uri.frame_max, MAX_FRAME_SIZE)),
            ..Open::default()
        };
        write_frame(&mut output, 0, &open);
        for channel in 0..sessions {
            write_frame(
                &mut output,
                channel,
                &Begin { incoming_window: WINDOW, outgoing_window: WINDOW, ..Begin::default() },
            );
        }
        let state = State { awaited: sessions.into(), ..State::default() };
        let mut client = Client { wire: Wire::new(socket, output, &EMPTY_FRAME), state };
        client.await_replies().await?;
        client.wire.heartbeat_interval = client.state.heartbeat;
        client.wire.idle_timeout = heartbeat.map(|seconds| Duration::from_secs(seconds.into()) * 2);
        Ok(client)
    }

    /// Attaches a link to a queue. To be called before anything is sent or granted.
    #[warren_env::boxed]
    pub async fn attach(&mut self, role: Role, queue: &str, settled: bool) -> io::Result<()> {
        let address = address::of_queue(queue);
        self.attach_link(LinkSpec { name: queue, role, address: &address, settled, ..LinkSpec::default() })
            .await
            .map(drop)
    }

    /// Attaches a link while no delivery is outstanding, and returns its handle.
    #[warren_env::boxed]
    pub async fn attach_link(&mut self, spec: LinkSpec<'_>) -> io::Result<usize> {
        let LinkSpec { name, role, address, settled, filter, properties } = spec;
        // A link normally has an address only at the broker's end. For the two management links (requests and replies),
        // RabbitMQ requires it as both source and target.
        let address_of = |end| (role == end || address == management::ADDRESS).then_some(address);
        let source = Encoded::new(Source { address: address_of(Role::Receiver), filter, ..Source::default() });
        let target = Encoded::new(Target { address: address_of(Role::Sender), ..Target::default() });
        let attach = Attach {
            name,
            properties,
            handle: self.state.links.len() as u32,
            role,
            snd_settle_mode: if settled { SenderSettleMode::Settled } else { SenderSettleMode::Unsettled },
            source: source.value(),
            target: target.value(),
            initial_delivery_count: (role == Role::Sender).then_some(DeliveryCount(0)),
            ..Attach::default()
        };
        write_frame(&mut self.wire.output, 0, &attach);
        self.state.links.push(Link { role, settled, ..Link::default() });
        self.state.awaited += 1;
        self.await_replies().await?;
        Ok(self.state.links.len() - 1)
    }

    async fn await_replies(&mut self) -> io::Result<()> {
        let replies = async {
            while self.state.awaited > 0 {
                self.exchange(TIMEOUT, |_| {}).await?;
            }
            Ok(())
        };
        timeout(TIMEOUT, replies).await?
    }

    /// Whether credit, the session window and the output buffer allow a message of `len` bytes.
    pub fn can_send(&self, handle: usize, len: usize) -> bool {
        let room = self.state.remote_window as usize * (self.state.max_frame_size as usize - TRANSFER_OVERHEAD);
        self.state.links[handle].credit > 0 && len <= room && self.wire.output.len() < MAX_FRAME_SIZE as usize
    }

    /// Publishes an encoded message, after [`can_send`](Self::can_send).
    pub fn send(&mut self, handle: usize, mut message: &[u8]) -> DeliveryId {
        let state = &mut self.state;
        let link = &mut state.links[handle];
        let id = state.next_delivery_id;
        (link.credit, link.delivery_count) = (link.credit - 1, link.delivery_count.plus(1));
        state.next_delivery_id = id.plus(1);
        let tag = id.0.to_be_bytes();
        let transfer = Transfer {
            handle: handle as u32,
            delivery_id: Some(id),
            delivery_tag: Some(Binary(&tag)),
            message_format: Some(0),
            settled: Some(link.settled),
            ..Transfer::default()
        };
        while !message.is_empty() {
            let fits = write_transfer(&mut self.wire.output, 0, &transfer, message.len(), state.max_frame_size);
            self.wire.output.extend_from_slice(&message[..fits]);
            message = &message[fits..];
            (state.next_outgoing_id, state.remote_window) = (state.next_outgoing_id.plus(1), state.remote_window - 1);
        }
        id
    }

    /// Restores the credit of the receiving links that have used half of it, whatever has been settled.
    pub fn top_up(&mut self, credit: u32) {
        (0..self.state.links.len()).for_each(|handle| self.top_up_link(handle, credit));
    }

    /// [`top_up`](Self::top_up) for one link.
    pub fn top_up_link(&mut self, handle: usize, credit: u32) {
        let link = &self.state.links[handle];
        if link.role == Role::Receiver && credit > 0 && link.credit <= credit / 2 {
            self.grant(handle, credit, Default::default());
        }
    }

    /// Sets a receiving link's credit, in a `flow` with these properties.
    pub fn grant(&mut self, handle: usize, credit: u32, properties: warren_proto::amqp10::Map<'_>) {
        let link = &mut self.state.links[handle];
        link.credit = credit;
        let flow = Flow {
            next_incoming_id: Some(self.state.next_incoming_id),
            incoming_window: WINDOW,
            next_outgoing_id: self.state.next_outgoing_id,
            outgoing_window: WINDOW,
            handle: Some(handle as u32),
            delivery_count: Some(link.delivery_count),
            link_credit: Some(credit),
            properties,
            ..Flow::default()
        };
        write_frame(&mut self.wire.output, 0, &flow);
    }

    /// Stops or resumes reading. Heartbeats are still sent.
    pub fn pause(&mut self, paused: bool) {
        self.wire.paused = paused;
    }

    /// Writes what the socket takes now.
    pub fn flush(&mut self) -> io::Result<()> {
        self.wire.flush()
    }

    /// Settles a range of deliveries.
    pub fn settle(&mut self, first: DeliveryId, last: DeliveryId, outcome: impl Encode) {
        let state = Encoded::new(outcome);
        let disposition = Disposition {
            role: Role::Receiver,
            first,
            last: Some(last),
            settled: true,
            state: state.value(),
            batchable: false,
        };
        write_frame(&mut self.wire.output, 0, &disposition);
    }

    /// Writes and reads once, waiting up to `wait` if neither is possible. Any end of a link is an error. Cancel safe.
    pub async fn exchange(&mut self, wait: Duration, mut on_event: impl FnMut(Event<'_>)) -> io::Result<()> {
        tokio::task::yield_now().await;
        let read_size = if self.state.links.is_empty() { 1024 } else { MAX_FRAME_SIZE as usize };
        tokio::select! {
            biased;
            done = self.wire.exchange(read_size) => done?,
            () = async { if !wait.is_zero() { sleep(wait).await } } => return Ok(()),
        }
        let mut rest = &self.wire.input[..];
        while let Some(frame) = Frame::read(&mut rest, FrameKind::Amqp, MAX_FRAME_SIZE).map_err(io::Error::other)? {
            if !frame.body.is_empty() {
                self.state.handle(frame.body, &mut on_event)?;
            }
        }
        self.wire.input.advance(self.wire.input.len() - rest.len());
        Ok(())
    }

    /// Sends what is buffered, and closes the connection.
    pub async fn close(mut self) {
        write_frame(&mut self.wire.output, 0, &Close::default());
        let _ = timeout(TIMEOUT, async { while self.exchange(TIMEOUT, |_| {}).await.is_ok() {} }).await;
    }
}

impl State {
    fn link(&mut self, handle: u32) -> io::Result<&mut Link> {
        let same = self.links.get(handle as usize).is_some_and(|link| link.remote_handle == Some(handle));
        let rest = &mut self.links[if same { handle as usize } else { 0 }..];
        rest.iter_mut()
            .find(|link| link.remote_handle == Some(handle))
            .ok_or_else(|| io::Error::other("the broker used an unknown handle"))
    }

    #[inline]
    fn handle(&mut self, body: &[u8], on_event: &mut impl FnMut(Event<'_>)) -> io::Result<()> {
        let (performative, payload) = Performative::decode(body).map_err(io::Error::other)?;
        match &performative {
            Performative::Transfer(transfer) => {
                self.next_incoming_id = self.next_incoming_id.plus(1);
                self.link(transfer.handle)?.receive(transfer, payload, on_event)?;
            }
            Performative::Disposition(Disposition { role: Role::Sender, .. }) => {}
            Performative::Disposition(Disposition { first, last, state, .. }) => {
                let state = DeliveryState::decode(*state).map_err(io::Error::other)?;
                on_event(Event::Outcome(*first, last.unwrap_or(*first), state));
            }
            Performative::Flow(flow) => {
                self.remote_window =
                    self.next_outgoing_id.remaining(flow.next_incoming_id.unwrap_or_default(), flow.incoming_window);
                if let (Some(handle), Some(credit)) = (flow.handle, flow.link_credit)
                    && let link @ Link { role: Role::Sender, .. } = self.link(handle)?
                {
                    link.credit = link.delivery_count.remaining(flow.delivery_count.unwrap_or_default(), credit);
                }
            }
            Performative::Open(open) => {
                self.max_frame_size = open.max_frame_size.unwrap_or(u32::MAX).clamp(MIN_MAX_FRAME_SIZE, MAX_FRAME_SIZE);
                self.heartbeat = open.idle_time_out.filter(|ms| *ms > 0).map(|ms| Duration::from_millis(ms.into()) / 2);
            }
            Performative::Begin(begin) => {
                (self.next_incoming_id, self.remote_window) = (begin.next_outgoing_id, begin.incoming_window);
                self.awaited = self.awaited.saturating_sub(1);
            }
            Performative::Attach(attach) => {
                let link = self.links.last_mut().ok_or_else(|| io::Error::other("the broker attached a link"))?;
                link.remote_handle = Some(attach.handle);
                if link.role == Role::Receiver {
                    link.delivery_count = attach.initial_delivery_count.unwrap_or_default();
                }
                // Without a terminus the link is refused, and a detach with the reason follows.
                let terminus = if link.role == Role::Sender { attach.target } else { attach.source };
                self.awaited = self.awaited.saturating_sub(usize::from(terminus != Value::Null));
            }
            Performative::Detach(Detach { error, .. })
            | Performative::End(End { error })
            | Performative::Close(Close { error }) => {
                let Some(error) = error else { return Err(io::Error::other("closed by the broker")) };
                return Err(io::Error::other(RemoteError {
                    condition: error.condition.0.to_string(),
                    description: error.description.unwrap_or_default().to_owned(),
                }));
            }
        }
        Ok(())
    }
}

impl Link {
    #[inline]
    fn receive(
        &mut self,
        transfer: &Transfer<'_>,
        payload: &[u8],
        on_event: &mut impl FnMut(Event<'_>),
    ) -> io::Result<()> {
        let id = transfer.delivery_id.unwrap_or_default();
        if self.partial.as_ref().is_some_and(|(_, bytes)| bytes.len() as u64 > warren_proto::amqp091::MAX_BODY_SIZE) {
            return Err(io::Error::other("the broker sent too large a message"));
        }
        if transfer.more || self.partial.is_some() {
            self.partial.get_or_insert((id, Vec::new())).1.extend_from_slice(payload);
        }
        if !transfer.more || transfer.aborted {
            (self.credit, self.delivery_count) = (self.credit.saturating_sub(1), self.delivery_count.plus(1));
            match self.partial.take() {
                _ if transfer.aborted => {}
                Some((id, message)) => on_event(Event::Message(id, &message)),
                None => on_event(Event::Message(id, payload)),
            }
        }
        Ok(())
    }
}

async fn login(socket: &mut Socket, uri: &Uri) -> io::Result<()> {
    exchange_headers(socket, SASL_HEADER).await?;
    let frame = read_sasl_frame(socket).await?;
    let offer = Value::read(&mut &frame[..]).and_then(SaslMechanisms::decode).map_err(io::Error::other)?;
    let (mechanism, response) = uri.sasl(|name| offer.mechanisms.multiple().any(|m| m.as_str() == Some(name)))?;
    let mut out = BytesMut::new();
    let init =
        SaslInit { mechanism: Symbol(mechanism), initial_response: Some(Binary(response.as_bytes())), hostname: None };
    write_sasl_frame(&mut out, &init);
    socket.write_all(&out).await?;
    socket.flush().await?;
    let frame = read_sasl_frame(socket).await?;
    if !Value::read(&mut &frame[..]).and_then(SaslOutcome::decode).is_ok_and(|outcome| outcome.code == 0) {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, "login refused"));
    }
    exchange_headers(socket, AMQP_HEADER).await
}

async fn exchange_headers(socket: &mut Socket, header: [u8; 8]) -> io::Result<()> {
    socket.write_all(&header).await?;
    socket.flush().await?;
    if socket.read_u64().await?.to_be_bytes() != header {
        return Err(io::Error::other("the broker does not speak AMQP 1.0"));
    }
    Ok(())
}

async fn read_sasl_frame(socket: &mut Socket) -> io::Result<Vec<u8>> {
    let size = (socket.read_u64().await? >> 32).clamp(8, MIN_MAX_FRAME_SIZE.into());
    let mut body = vec![0; size as usize - 8];
    socket.read_exact(&mut body).await?;
    Ok(body)
}
