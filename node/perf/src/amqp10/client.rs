//! A pipelining AMQP 1.0 client for load and fault tests. Its links are on one session, with handles counted from 0.

use std::io;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};
use warren_net::Socket;
use warren_proto::amqp10::{
    AMQP_HEADER, Attach, Begin, Binary, Close, Decode, DeliveryCount, DeliveryId, DeliveryState, Detach, Disposition,
    EMPTY_FRAME, Encode, Encoded, End, Flow, Frame, FrameKind, MIN_MAX_FRAME_SIZE, Open, Performative, Role,
    SASL_HEADER, SaslInit, SaslOutcome, SenderSettleMode, Source, Symbol, Target, Transfer, TransferId, Value, address,
    write_frame, write_sasl_frame, write_transfer,
};

use crate::connection::dial;
use crate::uri::Uri;

/// How long the broker may take to reply to a handshake.
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_FRAME_SIZE: u32 = 128 << 10;
/// Bytes of a transfer frame besides its payload, at most.
const TRANSFER_OVERHEAD: usize = 40;
/// Credit alone limits deliveries.
const WINDOW: u32 = 1 << 30;

/// What the broker sent.
#[derive(Debug)]
pub enum Event<'a> {
    /// The outcome of the publishes from one id to another.
    Outcome(DeliveryId, DeliveryId, DeliveryState<'a>),
    /// A whole message.
    Message(DeliveryId, &'a [u8]),
}

#[derive(Default)]
struct Link {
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
    socket: Socket,
    input: BytesMut,
    output: BytesMut,
    last_write: Instant,
    state: State,
}

impl Client {
    /// Connects and begins `sessions` sessions, at least one.
    pub async fn open(uri: &Uri, sessions: u16) -> io::Result<Self> {
        let mut socket = dial(uri).await?;
        timeout(TIMEOUT, login(&mut socket, uri)).await??;
        let (mut output, hostname) = (BytesMut::new(), format!("vhost:{}", uri.vhost));
        let open = Open {
            container_id: "warren-perf",
            hostname: Some(&hostname),
            max_frame_size: Some(MAX_FRAME_SIZE),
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
        let mut client = Client { socket, input: BytesMut::new(), output, last_write: Instant::now(), state };
        client.await_replies().await?;
        Ok(client)
    }

    /// Attaches a link to a queue. To be called before anything is sent or granted.
    pub async fn attach(&mut self, role: Role, queue: &str, settled: bool) -> io::Result<()> {
        let address = address::of_queue(queue);
        let source =
            Encoded::new(Source { address: (role == Role::Receiver).then_some(&*address), ..Source::default() });
        let target = Encoded::new(Target { address: (role == Role::Sender).then_some(&*address), ..Target::default() });
        let attach = Attach {
            name: queue,
            handle: self.state.links.len() as u32,
            role,
            snd_settle_mode: if settled { SenderSettleMode::Settled } else { SenderSettleMode::Unsettled },
            source: source.value(),
            target: target.value(),
            initial_delivery_count: (role == Role::Sender).then_some(DeliveryCount(0)),
            ..Attach::default()
        };
        write_frame(&mut self.output, 0, &attach);
        self.state.links.push(Link { role, settled, ..Link::default() });
        self.state.awaited += 1;
        self.await_replies().await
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
        self.state.links[handle].credit > 0 && len <= room && self.output.len() < MAX_FRAME_SIZE as usize
    }

    /// Publishes an encoded message, after [`can_send`](Self::can_send).
    pub fn send(&mut self, handle: usize, mut message: &[u8]) -> DeliveryId {
        let state = &mut self.state;
        let (link, id) = (&mut state.links[handle], state.next_delivery_id);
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
            let fits = write_transfer(&mut self.output, 0, &transfer, message.len(), state.max_frame_size);
            self.output.extend_from_slice(&message[..fits]);
            message = &message[fits..];
            (state.next_outgoing_id, state.remote_window) = (state.next_outgoing_id.plus(1), state.remote_window - 1);
        }
        id
    }

    /// Restores the credit of the receiving links that have used half of it, whatever has been settled.
    pub fn top_up(&mut self, credit: u32) {
        let State { links, next_incoming_id, next_outgoing_id, .. } = &mut self.state;
        for (handle, link) in
            (0..).zip(links).filter(|(_, link)| link.role == Role::Receiver && link.credit <= credit / 2)
        {
            link.credit = credit;
            let flow = Flow {
                next_incoming_id: Some(*next_incoming_id),
                incoming_window: WINDOW,
                next_outgoing_id: *next_outgoing_id,
                outgoing_window: WINDOW,
                handle: Some(handle),
                delivery_count: Some(link.delivery_count),
                link_credit: Some(credit),
                ..Flow::default()
            };
            write_frame(&mut self.output, 0, &flow);
        }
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
        write_frame(&mut self.output, 0, &disposition);
    }

    /// Writes and reads once, waiting up to `wait` if neither is possible. Any end of a link is an error. Cancel safe.
    pub async fn exchange(&mut self, wait: Duration, mut on_event: impl FnMut(Event<'_>)) -> io::Result<()> {
        if self.output.is_empty() && self.state.heartbeat.is_some_and(|every| self.last_write.elapsed() >= every) {
            self.output.extend_from_slice(&EMPTY_FRAME);
        }
        tokio::task::yield_now().await;
        tokio::select! {
            biased;
            ready = self.socket.writable(), if !self.output.is_empty() => ready?,
            ready = self.socket.readable() => ready?,
            () = async { if !wait.is_zero() { sleep(wait).await } } => return Ok(()),
        }
        if !self.output.is_empty()
            && let Some(written) = unless_blocked(self.socket.try_write(&self.output))?
        {
            self.output.advance(written);
            self.last_write = Instant::now();
        }
        self.input.reserve(if self.state.links.is_empty() { 1024 } else { MAX_FRAME_SIZE as usize });
        if unless_blocked(self.socket.try_read_buf(&mut self.input))? == Some(0) {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the broker closed the connection"));
        }
        let mut rest = &self.input[..];
        while let Some(frame) = Frame::read(&mut rest, FrameKind::Amqp, MAX_FRAME_SIZE).map_err(io::Error::other)? {
            if !frame.body.is_empty() {
                self.state.handle(frame.body, &mut on_event)?;
            }
        }
        self.input.advance(self.input.len() - rest.len());
        Ok(())
    }

    /// Sends what is buffered, and closes the connection.
    pub async fn close(mut self) {
        write_frame(&mut self.output, 0, &Close::default());
        let _ = timeout(TIMEOUT, async { while self.exchange(TIMEOUT, |_| {}).await.is_ok() {} }).await;
    }
}

impl State {
    fn link(&mut self, handle: u32) -> io::Result<&mut Link> {
        self.links.get_mut(handle as usize).ok_or_else(|| io::Error::other("the broker used an unknown handle"))
    }

    #[inline]
    fn handle(&mut self, body: &[u8], on_event: &mut impl FnMut(Event<'_>)) -> io::Result<()> {
        let (performative, payload) = Performative::decode(body).map_err(io::Error::other)?;
        match &performative {
            Performative::Transfer(transfer) => {
                self.next_incoming_id = self.next_incoming_id.plus(1);
                self.link(transfer.handle)?.receive(transfer, payload, on_event);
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
                self.link(attach.handle)?.delivery_count = attach.initial_delivery_count.unwrap_or_default();
                self.awaited = self.awaited.saturating_sub(1);
            }
            Performative::Detach(Detach { error, .. })
            | Performative::End(End { error })
            | Performative::Close(Close { error }) => {
                let reason = error.map(|error| format!("{}: {}", error.condition.0, error.description.unwrap_or("")));
                return Err(io::Error::other(reason.unwrap_or_else(|| "closed by the broker".into())));
            }
        }
        Ok(())
    }
}

impl Link {
    #[inline]
    fn receive(&mut self, transfer: &Transfer<'_>, payload: &[u8], on_event: &mut impl FnMut(Event<'_>)) {
        let id = transfer.delivery_id.unwrap_or_default();
        if transfer.more || self.partial.is_some() {
            self.partial.get_or_insert((id, Vec::new())).1.extend_from_slice(payload);
        }
        if !transfer.more {
            (self.credit, self.delivery_count) = (self.credit.saturating_sub(1), self.delivery_count.plus(1));
            match self.partial.take() {
                Some((id, message)) => on_event(Event::Message(id, &message)),
                None => on_event(Event::Message(id, payload)),
            }
        }
    }
}

fn unless_blocked(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        other => other.map(Some),
    }
}

async fn login(socket: &mut Socket, uri: &Uri) -> io::Result<()> {
    exchange_headers(socket, SASL_HEADER).await?;
    read_sasl_frame(socket).await?;
    let (mut out, response) = (BytesMut::new(), format!("\0{}\0{}", uri.user, uri.password));
    let init =
        SaslInit { mechanism: Symbol("PLAIN"), initial_response: Some(Binary(response.as_bytes())), hostname: None };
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
