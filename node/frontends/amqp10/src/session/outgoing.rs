//! A link on which the client receives, and its credit (section 2.6.7).

use bytes::Bytes;
use warren_broker::session::CreditGrant;
use warren_broker::session_state::{LinkFilter, OutgoingLink};
use warren_proto::amqp10::{Attach, DeliveryCount, Encoded, Flow, condition};

use super::deliver::Prefix;
use super::label::Label;
use super::windows::Envelope;
use super::{Io, Link, LinkFlow, Session};
use crate::fault::Fault;
use crate::terminus::{Origin, TemporaryQueue};

/// The link's part of a receiver's `flow`.
#[derive(Clone, Copy)]
pub struct Grant {
    delivery_count: DeliveryCount,
    credit: Option<u32>,
    drain: bool,
    echo: bool,
}

impl From<&Flow<'_>> for Grant {
    fn from(flow: &Flow<'_>) -> Self {
        let delivery_count = flow.delivery_count.unwrap_or_default();
        Grant { delivery_count, credit: flow.link_credit, drain: flow.drain, echo: flow.echo }
    }
}

pub struct Outgoing {
    label: Label,
    handle: u32,
    pub origin: Origin,
    settled: bool,
    max_message_size: u64,
    /// Counts the messages that wait for the session's window too.
    delivery_count: DeliveryCount,
    pub credit: u32,
    /// Unsettled deliveries that the queue took back after the consumer timeout.
    pub timed_out: u32,
    /// The reply to the client's `attach`, until the queue has the consumer.
    pub unsent_attach: Option<Encoded>,
    pub created_at: warren_env::time::Instant,
    pub prefix: Prefix,
    /// For listings; the stream applies them.
    pub filters: Vec<LinkFilter>,
    _temporary: Option<TemporaryQueue>,
}

impl Outgoing {
    pub fn new(attach: &Attach<'_>, settled: bool, origin: Origin, temporary: Option<TemporaryQueue>) -> Self {
        Outgoing {
            handle: attach.handle,
            origin,
            settled,
            max_message_size: attach.max_message_size.filter(|size| *size > 0).unwrap_or(u64::MAX),
            delivery_count: DeliveryCount(0),
            credit: 0,
            timed_out: 0,
            unsent_attach: None,
            created_at: warren_env::time::Instant::now(),
            prefix: Prefix::default(),
            filters: Vec::new(),
            label: Label::of(attach),
            _temporary: temporary,
        }
    }

    pub fn state(&self) -> OutgoingLink {
        OutgoingLink {
            handle: self.handle,
            link_name: self.label.name.clone(),
            source_address: self.label.address.clone(),
            queue_name: if let Origin::Queue(queue) = &self.origin { Some(queue.name.clone()) } else { None },
            send_settled: self.settled,
            max_message_size: Some(self.max_message_size).filter(|size| *size < u64::MAX),
            filter: self.filters.clone(),
            delivery_count: self.delivery_count.0,
            credit: self.credit,
            consumer_timeout: self.timed_out > 0,
        }
    }

    /// Uses credit for a message. One that had left its queue when the client took credit back is sent all the same.
    #[inline]
    pub fn admit(&mut self, size: usize, tag: Option<u64>) -> Result<Envelope, Fault> {
        if size as u64 > self.max_message_size {
            let text = format!("a message of {size} bytes exceeds the link's maximum of {}", self.max_message_size);
            return Err(Fault::new(condition::MESSAGE_SIZE_EXCEEDED, text));
        }
        self.delivery_count = self.delivery_count.plus(1);
        self.credit = self.credit.saturating_sub(1);
        Ok(Envelope { handle: self.handle, settled: self.settled, tag })
    }

    /// The link's state. With `drain`, its remaining credit is used up first.
    pub fn report(&mut self, available: u64, drain: bool, active: Option<bool>) -> LinkFlow {
        if drain {
            self.delivery_count = self.delivery_count.plus(std::mem::take(&mut self.credit));
        }
        let available = Some(available.try_into().unwrap_or(u32::MAX));
        LinkFlow {
            handle: self.handle,
            delivery_count: self.delivery_count,
            credit: self.credit,
            available,
            drain,
            active,
        }
    }
}

/// A link's consumer is named after its handle.
pub fn consumer_tag(handle: u32) -> Bytes {
    handle.to_string().into()
}

/// The inverse of [`consumer_tag`].
pub fn handle_of(tag: &[u8]) -> u32 {
    tag.iter().fold(0, |handle, digit| handle * 10 + u32::from(digit - b'0'))
}

impl Session {
    pub(super) fn grant(&mut self, handle: u32, grant: Grant, io: &mut Io) {
        let Some(Link::Outgoing(link)) = self.links.get_mut(&handle) else { return };
        let Grant { delivery_count, credit, drain, echo } = grant;
        link.credit = credit.map_or(link.credit, |credit| link.delivery_count.remaining(delivery_count, credit));
        if let Some(browser) = self.browsers.get_mut(&handle) {
            browser.granted(drain);
            if echo && !drain {
                self.windows.send_flow(LinkFlow { available: None, ..link.report(0, false, None) }, io);
            }
            return;
        }
        match &mut link.origin {
            Origin::Queue(_) => {
                self.queues.grant(&consumer_tag(handle), CreditGrant { credit: link.credit, drain, echo })
            }
            Origin::Management => self.response_flow(handle, drain, echo, io),
            Origin::Replies(endpoint) => {
                endpoint.address.set_limit(endpoint.delivered + u64::from(link.credit));
                endpoint.is_draining = drain;
                if drain {
                    self.finish_draining_replies(handle, io);
                } else if echo {
                    self.windows.send_flow(link.report(0, false, None), io);
                }
            }
        }
    }

    /// Answers a request to drain, once the link has no credit or no direct reply left.
    pub(super) fn finish_draining_replies(&mut self, handle: u32, io: &mut Io) {
        if let Some(Link::Outgoing(link)) = self.links.get_mut(&handle)
            && let Origin::Replies(endpoint) = &mut link.origin
            && endpoint.is_draining
            && (link.credit == 0 || endpoint.address.drain(endpoint.delivered))
        {
            endpoint.is_draining = false;
            self.windows.send_flow(link.report(0, true, None), io);
        }
    }
}
