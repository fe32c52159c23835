//! A session: its links, driven by the client's frames and by events from queues.
//!
//! An `Err` from any method here ends the session. Errors that end only a link are handled where they arise.

mod attach;
mod browse;
mod confirms;
mod deferral;
mod deliver;
mod detach;
mod events;
mod filters;
mod incoming;
mod label;
mod outgoing;
mod pairs;
mod publish;
mod settle;
mod windows;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use rustc_hash::FxHashMap;
use warren_broker::{Channel, ChannelStats, Output, Publisher};
use warren_connection::Transport;
use warren_proto::amqp10::{Begin, Encode, Flow, Performative, Role, condition, write_frame};
use warren_proto::egress::FrameSink;
use warren_proto::ids::{GroupId, SessionRef};

use crate::context::Context;
use crate::fault::Fault;
use crate::terminus::{Destination, Terminus};
use attach::Attaching;
use browse::Browser;
use confirms::Confirms;
use incoming::Incoming;
use outgoing::Outgoing;
use pairs::Pair;
use windows::{LinkFlow, Windows};

/// Where the sessions of a connection put their effects, and the buffers that they share.
pub struct Io {
    pub transport: Transport,
    /// What sessions wait for.
    pub operations: FuturesUnordered<BoxFuture<'static, (SessionRef, Completion)>>,
    /// Memory for the heads of messages.
    arena: BytesMut,
    outputs: Vec<Output>,
    max_frame_size: usize,
    /// Set once a frame was too large to be sent. The connection then ends.
    pub oversized: Option<Fault>,
}

impl Io {
    pub fn new(transport: Transport, max_frame_size: u32) -> Self {
        Io {
            transport,
            operations: FuturesUnordered::new(),
            arena: BytesMut::new(),
            outputs: Vec::new(),
            max_frame_size: max_frame_size as usize,
            oversized: None,
        }
    }

    pub fn send(&mut self, channel: u16, performative: &impl Encode) {
        // Send nothing after a frame was dropped as too large: later frames would make no sense without it.
        if self.oversized.is_some() {
            return;
        }
        let out = self.transport.output.buffer();
        let start = out.len();
        write_frame(out, channel, performative);
        let size = out.len() - start;
        if let Err(fault) = self.check_size(size) {
            self.transport.output.buffer().truncate(start);
            self.oversized = Some(fault);
        }
    }

    /// Fails if the client does not take a frame with this performative, which cannot be split.
    fn check_fits(&self, performative: &impl Encode) -> Result<(), Fault> {
        let mut frame = BytesMut::new();
        write_frame(&mut frame, 0, performative);
        self.check_size(frame.len())
    }

    fn check_size(&self, size: usize) -> Result<(), Fault> {
        if size <= self.max_frame_size {
            return Ok(());
        }
        let text = format!("a reply of {size} bytes exceeds max-frame-size {}", self.max_frame_size);
        Err(Fault::new(condition::FRAME_SIZE_TOO_SMALL, text))
    }

    /// Frees the buffers of an idle connection.
    pub fn shrink(&mut self) {
        self.transport.shrink();
        (self.arena, self.outputs) = Default::default();
    }
}

/// The result of an operation.
pub enum Completion {
    Resolved(LinkId, Result<Terminus, Fault>),
    Browsed(LinkId, Result<warren_broker::browse::Page, Fault>),
    Responded {
        pair: u32,
        response: Result<Bytes, Fault>,
    },
    /// The queues have applied the end of the session.
    Ended,
}

/// Tells a link from earlier ones with the same handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkId {
    handle: u32,
    serial: u32,
}

/// A handle in use. The broker uses the same handle as the client.
enum Link {
    Attaching(Box<Attaching>),
    Incoming(Box<Incoming>),
    Outgoing(Box<Outgoing>),
    /// Detached by the broker. So many deliveries may still be on their way from the client.
    Detached {
        credit: u32,
    },
}

pub struct Session {
    cx: Arc<Context>,
    channel: u16,
    queues: warren_broker::Session,
    publisher: Publisher,
    /// The message that waits for an authorisation backend, or to be admitted. The connection handles no further frame
    /// meanwhile.
    undecided: Option<Box<publish::Undecided>>,
    listing: Arc<Channel>,
    windows: Windows,
    handle_max: u32,
    links: FxHashMap<u32, Link>,
    /// The outgoing links that only take copies, by handle.
    browsers: FxHashMap<u32, Browser>,
    last_serial: u32,
    /// Attaches, reads of pages and management requests that have not completed, also those whose links are gone.
    operations: u32,
    pairs: Vec<Pair>,
    confirms: Confirms,
    /// Incoming links that may be due for credit at the end of the batch.
    low_on_credit: Vec<u32>,
    /// Queues whose deliveries were dropped because the client's window was closed.
    missed: Vec<GroupId>,
    alarm: bool,
}

impl Session {
    /// Replies to the client's `begin`.
    pub fn begin(cx: &Arc<Context>, channel: u16, begin: &Begin<'_>, alarm: bool, io: &mut Io) -> Self {
        let mut queues = warren_broker::Session::open(cx.broker.router(), cx.events.clone());
        queues.report_as(&cx.connection, channel);
        queues.count_as(warren_broker::stats::Protocol::Amqp10, &cx.caller.vhost);
        let handle_max = begin.handle_max.unwrap_or(u32::MAX).min(cx.settings.tuning.max_links - 1);
        let windows = Windows::new(cx, channel, begin, alarm);
        io.send(channel, &Begin { handle_max: Some(handle_max), ..windows.begin() });
        Session {
            cx: Arc::clone(cx),
            channel,
            publisher: Publisher::new(Arc::clone(&cx.broker), cx.caller.user.clone(), cx.caller.vhost.clone()),
            undecided: None,
            listing: cx.connection.open_channel(channel, queues.id()),
            queues,
            windows,
            handle_max,
            links: FxHashMap::default(),
            browsers: FxHashMap::default(),
            last_serial: 0,
            operations: 0,
            pairs: Vec::new(),
            confirms: Confirms::default(),
            low_on_credit: Vec::new(),
            missed: Vec::new(),
            alarm,
        }
    }

    pub fn id(&self) -> SessionRef {
        self.queues.id()
    }

    /// Handles a frame of a link. `payload` lies in `buffer`.
    #[inline]
    pub fn frame(
        &mut self,
        performative: &Performative<'_>,
        payload: &[u8],
        buffer: &Bytes,
        io: &mut Io,
    ) -> Result<(), Fault> {
        match performative {
            Performative::Transfer(transfer) => self.transfer(transfer, buffer.slice_ref(payload), io),
            Performative::Disposition(disposition) => match disposition.role {
                Role::Receiver => self.settle(disposition, io),
                Role::Sender => {
                    self.confirms.settled_by_sender(disposition);
                    Ok(())
                }
            },
            Performative::Flow(flow) => self.flow(flow, io),
            Performative::Attach(attach) => self.attach(attach, io),
            Performative::Detach(detach) => self.detach(detach, io),
            Performative::Open(_) | Performative::Begin(_) | Performative::End(_) | Performative::Close(_) => {
                Err(Fault::new(condition::ILLEGAL_STATE, "unexpected performative"))
            }
        }
    }

    fn flow(&mut self, flow: &Flow<'_>, io: &mut Io) -> Result<(), Fault> {
        self.windows.update(flow, &mut self.queues, io)?;
        let Some(handle) = flow.handle else {
            if flow.echo {
                self.windows.write_flow(None, io);
            }
            return Ok(());
        };

        // Claim before the frame's credit applies, so that the credit is not spent on the queue's backlog.
        if !flow.properties.is_empty()
            && let Err(fault) = self.claim_deferred(handle, flow.properties)
        {
            return self.fail(handle, fault, io);
        }

        match self.links.get_mut(&handle).ok_or_else(|| unattached(handle))? {
            Link::Attaching(link) => link.grant = Some(flow.into()),
            Link::Incoming(link) if flow.echo => self.windows.write_flow(Some(link.flow()), io),
            Link::Outgoing(_) => self.grant(handle, flow.into(), io),
            Link::Incoming(_) | Link::Detached { .. } => {}
        }
        Ok(())
    }

    pub fn complete(&mut self, completion: Completion, io: &mut Io) -> Result<(), Fault> {
        self.operations -= 1;
        match completion {
            Completion::Resolved(id, terminus) => self.resolved(id, terminus, io),
            Completion::Responded { pair, response } => self.responded(pair, response, io),
            Completion::Browsed(id, page) => self.browsed(id, page, io),
            Completion::Ended => Ok(()),
        }
    }

    /// Sends what a batch of frames or events has gathered: requests to queues, then outcomes and credit.
    pub fn flush(&mut self, io: &mut Io) {
        if !self.windows.is_backlogged() {
            self.missed.drain(..).for_each(|group| self.queues.missed(group));
        }
        self.queues.flush();
        self.browse(io);
        self.write_outcomes(io);
        self.detach_after_drops(io);
        (0..self.pairs.len()).for_each(|at| self.pace_requests(at));
        while let Some(handle) = self.low_on_credit.pop() {
            if let Some(Link::Incoming(link)) = self.links.get_mut(&handle)
                && link.replenish(self.cx.settings.tuning.max_link_credit)
            {
                self.windows.make_room_for(link.credit);
                self.windows.write_flow(Some(link.flow()), io);
            }
        }
        self.windows.replenish(io);
    }

    /// Closes the incoming window during a resource alarm. A session that only manages keeps it, so that it can purge.
    pub fn set_alarm(&mut self, alarm: bool, io: &mut Io) {
        self.alarm = alarm;
        self.windows.set_closed(alarm && (self.pairs.is_empty() || self.publishers() > 0), io);
    }

    /// Whether a link for messages has no credit left, which returns when its queues confirm.
    pub fn lacks_credit(&self) -> bool {
        self.queues.is_waiting()
            && self.links.values().any(|link| matches!(link, Link::Incoming(link) if link.credit == 0))
    }

    /// The number of links on which the client sends messages.
    pub fn publishers(&self) -> usize {
        let publishes =
            |link: &&Link| matches!(link, Link::Incoming(link) if !matches!(link.destination, Destination::Management));
        self.links.values().filter(publishes).count()
    }

    fn links_changed(&mut self, io: &mut Io) {
        self.queues.count_publishers(self.publishers());
        self.set_alarm(self.alarm, io);
    }

    /// Bytes of publishes and management requests that are in progress.
    pub fn unconfirmed_bytes(&self) -> usize {
        self.confirms.bytes() + self.pairs.iter().map(Pair::queued_bytes).sum::<usize>()
    }

    fn update_listing(&self) {
        let mut state = self.windows.state();
        state.handle_max = self.handle_max;
        for link in self.links.values() {
            match link {
                Link::Incoming(link) => state.incoming_links.push(link.state(self.cx.settings.max_message_size)),
                Link::Outgoing(link) => state.outgoing_links.push(link.state()),
                Link::Attaching(_) | Link::Detached { .. } => {}
            }
        }
        self.listing.set_session_state(state);

        self.listing.set_stats(ChannelStats {
            confirm: true,
            consumers: self.queues.consumer_count() as u32,
            unacknowledged: self.queues.unacknowledged() as u32,
            unconfirmed: self.queues.unconfirmed() as u32,
            ..ChannelStats::default()
        });
    }

    /// Ends the session. Its publishes still reach their queues, and its unsettled deliveries count as failed.
    pub fn end(mut self, io: &mut Io) {
        self.write_outcomes(io);
        self.cx.connection.close_channel(self.channel);
        let id = self.id();
        let closed = self.queues.close();
        io.operations.push(Box::pin(async move {
            let _ = closed.await;
            (id, Completion::Ended)
        }));
    }
}

fn unattached(handle: u32) -> Fault {
    Fault::new(condition::UNATTACHED_HANDLE, format!("handle {handle} is not attached"))
}
