//! Session flow control (section 2.5.6), and the output that waits for the client's window.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};
use warren_broker::session::Outstanding;
use warren_broker::session_state::SessionState;
use warren_broker::{Session as Queues, Settlement};
use warren_proto::amqp10::{
    Begin, Binary, DeliveryCount, DeliveryId, Encoded, Flow, Symbol, Transfer, TransferId, condition, write_transfer,
};
use warren_proto::egress::FrameSink;

use super::Io;
use crate::context::Context;
use crate::fault::Fault;

/// Frames of a new session's incoming window.
const INITIAL_WINDOW: u32 = 400;
/// Bytes of waiting output from which deliveries are left with their queues.
const BACKLOG_BYTES: usize = 4 << 20;
/// The session ends once this many `flow` frames wait. Only a client that keeps requesting echoes can reach the limit.
const MAX_PENDING: usize = 1 << 17;

/// The link's part of a `flow`.
#[derive(Clone, Copy, Default)]
pub struct LinkFlow {
    pub handle: u32,
    pub delivery_count: DeliveryCount,
    pub credit: u32,
    pub available: Option<u32>,
    pub drain: bool,
    /// Whether the link is its queue's single active consumer, if that has changed.
    pub active: Option<bool>,
}

/// Names a message on its way to the client.
#[derive(Clone, Copy)]
pub struct Envelope {
    pub handle: u32,
    pub settled: bool,
    /// The broker's delivery tag, if the message is from a queue.
    pub tag: Option<u64>,
}

/// A delivery that the client has not settled.
pub struct Unsettled {
    pub handle: u32,
    pub tag: u64,
    pub timed_out: bool,
}

enum Pending {
    /// `id` is set once its first frame is written.
    Message {
        envelope: Envelope,
        id: Option<DeliveryId>,
        prefix: Bytes,
        body: Bytes,
    },
    Flow(LinkFlow),
}

impl Pending {
    fn size(&self) -> usize {
        size_of::<Self>() + if let Pending::Message { prefix, body, .. } = self { prefix.len() + body.len() } else { 0 }
    }
}

pub struct Windows {
    channel: u16,
    max_frame_size: u32,
    next_incoming_id: TransferId,
    /// Frames that are still accepted. While the window is closed, this is the margin for those in flight.
    incoming: u32,
    size: u32,
    max_size: u32,
    closed: bool,
    next_outgoing_id: TransferId,
    remote_incoming: u32,
    /// The client's outgoing window, and the id from which it counts.
    remote_outgoing: (u32, TransferId),
    pending: VecDeque<Pending>,
    pending_bytes: usize,
    /// Numbered from 1; see [`delivery_id`].
    pub unsettled: Outstanding<Unsettled>,
}

/// The id of the session's `number`th delivery.
pub fn delivery_id(number: u64) -> DeliveryId {
    DeliveryId((number - 1) as u32)
}

impl Windows {
    pub fn state(&self) -> SessionState {
        let (window, from) = self.remote_outgoing;
        SessionState {
            channel_number: self.channel,
            next_incoming_id: self.next_incoming_id.0,
            incoming_window: self.incoming.min(self.advertised()),
            next_outgoing_id: self.next_outgoing_id.0,
            remote_incoming_window: self.remote_incoming,
            remote_outgoing_window: window.saturating_sub(self.next_incoming_id.0.wrapping_sub(from.0)),
            outgoing_unsettled_deliveries: self.unsettled.len(),
            ..SessionState::default()
        }
    }

    pub fn new(cx: &Context, channel: u16, begin: &Begin<'_>, closed: bool) -> Self {
        let max_size = cx.settings.tuning.max_incoming_window;
        let size = INITIAL_WINDOW.min(max_size);
        Windows {
            channel,
            max_frame_size: cx.max_frame_size,
            next_incoming_id: begin.next_outgoing_id,
            incoming: size,
            size,
            max_size,
            closed,
            next_outgoing_id: TransferId(0),
            remote_incoming: begin.incoming_window,
            remote_outgoing: (begin.outgoing_window, begin.next_outgoing_id),
            pending: VecDeque::new(),
            pending_bytes: 0,
            unsettled: Outstanding::default(),
        }
    }

    pub fn begin(&self) -> Begin<'static> {
        Begin {
            remote_channel: Some(self.channel),
            incoming_window: self.advertised(),
            outgoing_window: u32::MAX,
            ..Begin::default()
        }
    }

    fn advertised(&self) -> u32 {
        if self.closed { 0 } else { self.size }
    }

    /// Counts an incoming transfer frame.
    #[inline]
    pub fn received(&mut self) -> Result<(), Fault> {
        let violation = || Fault::new(condition::WINDOW_VIOLATION, "a transfer exceeds the incoming window");
        self.incoming = self.incoming.checked_sub(1).ok_or_else(violation)?;
        self.next_incoming_id = self.next_incoming_id.plus(1);
        Ok(())
    }

    /// Grows the incoming window, so that it does not throttle a link with this much credit.
    pub fn make_room_for(&mut self, credit: u32) {
        self.size = credit.saturating_mul(2).clamp(self.size, self.max_size);
    }

    pub fn replenish(&mut self, io: &mut Io) {
        if !self.closed && self.incoming <= self.size / 2 {
            self.write_flow(None, io);
        }
    }

    pub fn set_closed(&mut self, closed: bool, io: &mut Io) {
        if self.closed != closed {
            self.closed = closed;
            self.incoming = self.size;
            self.write_flow(None, io);
        }
    }

    /// Writes a `flow` at once. Each one restores the incoming window, unless that is closed.
    pub fn write_flow(&mut self, link: Option<LinkFlow>, io: &mut Io) {
        self.incoming = self.incoming.max(self.advertised());
        let active = link.and_then(|link| link.active);
        let properties = active.map(|active| Encoded::map(|map| map.entry(Symbol("rabbitmq:active"), active)));
        let flow = Flow {
            next_incoming_id: Some(self.next_incoming_id),
            incoming_window: self.advertised(),
            next_outgoing_id: self.next_outgoing_id,
            outgoing_window: u32::MAX,
            handle: link.map(|link| link.handle),
            delivery_count: link.map(|link| link.delivery_count),
            link_credit: link.map(|link| link.credit),
            available: link.and_then(|link| link.available),
            drain: link.is_some_and(|link| link.drain),
            echo: false,
            properties: properties.as_ref().map(Encoded::as_map).unwrap_or_default(),
        };
        io.send(self.channel, &flow);
    }

    /// Sends the `flow` of an outgoing link, behind the transfers that it counts.
    pub fn send_flow(&mut self, link: LinkFlow, io: &mut Io) {
        if self.pending.is_empty() { self.write_flow(Some(link), io) } else { self.push(Pending::Flow(link)) }
    }

    /// Takes the client's window from its `flow`.
    pub fn update(&mut self, flow: &Flow<'_>, queues: &mut Queues, io: &mut Io) -> Result<(), Fault> {
        let seen = flow.next_incoming_id.unwrap_or_default();
        if seen.since(self.next_outgoing_id) > 0 {
            let text = format!("next-incoming-id {} is ahead of next-outgoing-id {}", seen.0, self.next_outgoing_id.0);
            return Err(Fault::new(condition::WINDOW_VIOLATION, text));
        }
        self.remote_incoming = self.next_outgoing_id.remaining(seen, flow.incoming_window);
        self.remote_outgoing = (flow.outgoing_window, self.next_incoming_id);
        self.write_pending(queues, io);
        let is_flow = |pending: &&Pending| matches!(pending, Pending::Flow(_));
        if self.pending.len() > MAX_PENDING && self.pending.iter().filter(is_flow).count() > MAX_PENDING {
            return Err(Fault::new(condition::RESOURCE_LIMIT_EXCEEDED, "too many frames wait for the incoming window"));
        }
        Ok(())
    }

    pub fn is_backlogged(&self) -> bool {
        self.pending_bytes >= BACKLOG_BYTES
    }

    /// Whether a transfer can be written now.
    pub fn is_open(&self) -> bool {
        self.remote_incoming > 0
    }

    /// Sends a message as far as the window allows, and keeps the rest.
    #[inline]
    pub fn send(&mut self, envelope: Envelope, mut prefix: &[u8], mut body: Bytes, queues: &mut Queues, io: &mut Io) {
        debug_assert!(self.pending.is_empty() || !self.is_open());
        let mut id = None;
        if !self.write_frames(envelope, &mut id, &mut prefix, &mut body, queues, io) {
            self.push(Pending::Message { envelope, id, prefix: Bytes::copy_from_slice(prefix), body });
        }
    }

    /// Drops the waiting output and the unsettled deliveries of a link.
    pub fn forget(&mut self, link: u32, queues: &mut Queues, io: &mut Io) {
        self.unsettled.retain(0..=u64::MAX, |_, delivery| delivery.handle != link);
        self.pending.retain(|pending| match pending {
            Pending::Message { envelope: Envelope { handle, .. }, .. } | Pending::Flow(LinkFlow { handle, .. }) => {
                *handle != link
            }
        });
        self.pending_bytes = self.pending.iter().map(Pending::size).sum();
        self.write_pending(queues, io);
    }

    fn push(&mut self, pending: Pending) {
        self.pending_bytes += pending.size();
        self.pending.push_back(pending);
    }

    fn write_pending(&mut self, queues: &mut Queues, io: &mut Io) {
        while let Some(mut pending) = self.pending.pop_front() {
            self.pending_bytes -= pending.size();
            match &mut pending {
                Pending::Flow(link) => self.write_flow(Some(*link), io),
                Pending::Message { envelope, id, prefix, body } => {
                    if !self.write_frames(*envelope, id, prefix, body, queues, io) {
                        self.pending_bytes += pending.size();
                        return self.pending.push_front(pending);
                    }
                }
            }
        }
    }

    /// Advances `prefix` and `body` past what it writes. Returns whether the message is complete.
    #[inline]
    fn write_frames(
        &mut self,
        envelope: Envelope,
        id: &mut Option<DeliveryId>,
        prefix: &mut impl Buf,
        body: &mut Bytes,
        queues: &mut Queues,
        io: &mut Io,
    ) -> bool {
        let Envelope { handle, settled, tag } = envelope;
        while self.is_open() {
            self.remote_incoming -= 1;
            self.next_outgoing_id = self.next_outgoing_id.plus(1);
            let id = *id.get_or_insert_with(|| match tag.filter(|_| !settled) {
                Some(tag) => delivery_id(self.unsettled.push(Unsettled { handle, tag, timed_out: false })),
                None => delivery_id(self.unsettled.skip()),
            });
            let id_bytes = id.0.to_be_bytes();
            let transfer = Transfer {
                handle,
                delivery_id: Some(id),
                delivery_tag: Some(Binary(if settled { &[] } else { &id_bytes })),
                message_format: Some(0),
                settled: Some(settled),
                ..Transfer::default()
            };

            let remaining = prefix.remaining() + body.len();
            let fits =
                write_transfer(io.transport.output.buffer(), self.channel, &transfer, remaining, self.max_frame_size);
            let of_prefix = fits.min(prefix.remaining());
            io.transport.output.buffer().extend_from_slice(&prefix.chunk()[..of_prefix]);
            if fits == remaining {
                io.transport.output.put_body(body);
                if let Some(tag) = tag.filter(|_| settled) {
                    let _ = queues.settle(tag, false, Settlement::Ack);
                }
                return true;
            }
            prefix.advance(of_prefix);
            io.transport.output.put_body(&body.split_to(fits - of_prefix));
        }
        false
    }
}
