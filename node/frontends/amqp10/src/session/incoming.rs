//! A link on which the client sends: its credit, and the assembly of messages from frames.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use warren_broker::session_state::IncomingLink;
use warren_proto::amqp10::{
    Attach, DeliveryCount, DeliveryId, ReceiverSettleMode, SenderSettleMode, Transfer, condition,
};

use super::label::Label;
use super::publish::Prepared;
use super::{LinkFlow, LinkId};
use crate::context::Context;
use crate::fault::Fault;
use crate::settings::ErrorScope;
use crate::terminus::{Destination, TemporaryQueue};

/// The credit of a new publisher.
const INITIAL_CREDIT: u32 = 170;
/// The credit of a management link.
const MANAGEMENT_CREDIT: u32 = 8;
/// Credit doubles each time queues have confirmed this many times as many messages.
const GRANTS_PER_STEP: u64 = 4;
/// Credit does not grow beyond so many bytes of the link's recent messages.
const CREDIT_BYTES: u64 = 4 << 20;
/// Bytes of incomplete messages on one connection, unless two of the largest size need more.
const PARTIAL_BYTES: usize = 64 << 20;
/// The standard's limit on a delivery tag, in bytes.
const MAX_TAG: usize = 32;

/// What a delivery's first frame says about it.
#[derive(Clone, Copy)]
pub struct Delivery {
    pub id: DeliveryId,
    pub settled: bool,
    tag: [u8; MAX_TAG],
    tag_len: u8,
}

impl Delivery {
    pub fn tag(&self) -> &[u8] {
        &self.tag[..self.tag_len.into()]
    }
}

/// A message whose last frame has not arrived. It counts against the connection's budget until it is dropped.
struct Partial {
    cx: Arc<Context>,
    delivery: Delivery,
    payload: Vec<u8>,
}

impl Partial {
    fn append(&mut self, payload: &[u8]) -> Result<(), Fault> {
        self.payload.extend_from_slice(payload);
        let budget = PARTIAL_BYTES.max(2 * self.cx.settings.max_message_size);
        if self.cx.partial_bytes.fetch_add(payload.len(), Relaxed) > budget {
            let text = format!("incomplete messages on this connection exceed {budget} bytes");
            return Err(Fault::new(condition::RESOURCE_LIMIT_EXCEEDED, text));
        }
        Ok(())
    }

    fn take(&mut self) -> Vec<u8> {
        self.cx.partial_bytes.fetch_sub(self.payload.len(), Relaxed);
        std::mem::take(&mut self.payload)
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        self.take();
    }
}

pub struct Incoming {
    label: Label,
    pub id: LinkId,
    pub destination: Destination,
    mode: SenderSettleMode,
    delivery_count: DeliveryCount,
    pub credit: u32,
    /// What the credit is restored to.
    full_credit: u32,
    /// Deliveries that queues, or the management node, have not finished with.
    pub unconfirmed: u32,
    /// Whether new credit is withheld.
    pub paused: bool,
    /// Messages and bytes confirmed since `full_credit` was last set.
    confirmed: (u64, u64),
    partial: Option<Box<Partial>>,
    /// The last publish, for reuse by one that differs only in its body.
    pub prepared: Prepared,
    _temporary: Option<TemporaryQueue>,
}

impl Incoming {
    pub fn new(
        id: LinkId,
        attach: &Attach<'_>,
        destination: Destination,
        temporary: Option<TemporaryQueue>,
        max_credit: u32,
    ) -> Self {
        let (mode, credit) = match destination {
            Destination::Management => (SenderSettleMode::Mixed, MANAGEMENT_CREDIT),
            _ => (attach.snd_settle_mode, INITIAL_CREDIT.min(max_credit)),
        };
        Incoming {
            id,
            destination,
            mode,
            delivery_count: attach.initial_delivery_count.unwrap_or_default(),
            credit,
            full_credit: credit,
            unconfirmed: 0,
            paused: false,
            confirmed: (0, 0),
            partial: None,
            prepared: Prepared::default(),
            label: Label::of(attach),
            _temporary: temporary,
        }
    }

    pub fn flow(&self) -> LinkFlow {
        LinkFlow {
            handle: self.id.handle,
            delivery_count: self.delivery_count,
            credit: self.credit,
            ..LinkFlow::default()
        }
    }

    pub fn state(&self, max_message_size: usize) -> IncomingLink {
        IncomingLink {
            handle: self.id.handle,
            link_name: self.label.name.clone(),
            target_address: self.label.address.clone(),
            snd_settle_mode: match self.mode {
                SenderSettleMode::Unsettled => "unsettled",
                SenderSettleMode::Settled => "settled",
                SenderSettleMode::Mixed => "mixed",
            },
            max_message_size: max_message_size as u64,
            delivery_count: self.delivery_count.0,
            credit: self.credit,
            unconfirmed_messages: self.unconfirmed,
        }
    }

    /// Lists the link for [`replenish`](Self::replenish) if half of its credit is used.
    #[inline]
    pub fn note_if_low(&self, low_on_credit: &mut Vec<u32>) {
        if self.credit <= self.full_credit / 2 && low_on_credit.last() != Some(&self.id.handle) {
            low_on_credit.push(self.id.handle);
        }
    }

    pub fn confirm(&mut self, bytes: u32) {
        self.unconfirmed -= 1;
        self.confirmed = (self.confirmed.0 + 1, self.confirmed.1 + u64::from(bytes));
    }

    /// Restores the credit if half is used and the queues keep up. Returns whether it did.
    pub fn replenish(&mut self, max_credit: u32) -> bool {
        if self.paused || self.credit.max(self.unconfirmed) > self.full_credit / 2 {
            return false;
        }
        let (messages, bytes) = self.confirmed;
        let full = u64::from(self.full_credit);
        if messages >= GRANTS_PER_STEP * full {
            let by_size = (CREDIT_BYTES / (bytes / messages).max(1)).max(INITIAL_CREDIT.into());
            self.full_credit = by_size.min(2 * full).min(max_credit.into()) as u32;
            self.confirmed = (0, 0);
        }
        // Credit is never taken back: the client may have used it already.
        self.credit = self.credit.max(self.full_credit);
        true
    }

    /// Takes a frame, and returns the message that it completes.
    #[inline]
    pub fn receive(
        &mut self,
        transfer: &Transfer<'_>,
        payload: Bytes,
        cx: &Arc<Context>,
    ) -> Result<Option<(Delivery, Bytes)>, Fault> {
        let partial = self.partial.take();
        let mut delivery = match &partial {
            None => self.begin_delivery(transfer)?,
            Some(partial) if transfer.delivery_id.is_none_or(|id| id == partial.delivery.id) => partial.delivery,
            Some(_) => return Err(Fault::invalid("a continuation transfer has another delivery-id than the first")),
        };
        if transfer.aborted {
            return Ok(None);
        }

        delivery.settled |= transfer.settled == Some(true);
        if transfer.rcv_settle_mode == Some(ReceiverSettleMode::Second) && !delivery.settled {
            return Err(Fault::unsupported("rcv-settle-mode second"));
        }
        let limit = cx.settings.max_message_size;
        if partial.as_ref().map_or(0, |partial| partial.payload.len()) + payload.len() > limit {
            let text = format!("the message is larger than the maximum of {limit} bytes");
            return Err(Fault::new(condition::MESSAGE_SIZE_EXCEEDED, text));
        }

        if partial.is_none() && !transfer.more {
            return self.check_mode(delivery).map(|()| Some((delivery, payload)));
        }
        let mut partial =
            partial.unwrap_or_else(|| Box::new(Partial { cx: Arc::clone(cx), delivery, payload: Vec::new() }));
        partial.delivery = delivery;
        partial.append(&payload)?;
        if transfer.more {
            self.partial = Some(partial);
            return Ok(None);
        }
        self.check_mode(delivery).map(|()| Some((delivery, partial.take().into())))
    }

    #[inline]
    fn begin_delivery(&mut self, transfer: &Transfer<'_>) -> Result<Delivery, Fault> {
        if self.credit == 0 {
            let manages = matches!(self.destination, Destination::Management);
            let scope = if manages { ErrorScope::Session } else { ErrorScope::Link };
            return Err(Fault::new(condition::TRANSFER_LIMIT_EXCEEDED, "the link has no credit").with_scope(scope));
        }
        self.credit -= 1;
        self.delivery_count = self.delivery_count.plus(1);
        let (Some(id), Some(tag)) = (transfer.delivery_id, transfer.delivery_tag.filter(|tag| tag.0.len() <= MAX_TAG))
        else {
            return Err(Fault::invalid("a first transfer needs a delivery-id and a delivery-tag of at most 32 bytes"));
        };
        let mut delivery = Delivery { id, settled: false, tag: [0; MAX_TAG], tag_len: tag.0.len() as u8 };
        delivery.tag[..tag.0.len()].copy_from_slice(tag.0);
        Ok(delivery)
    }

    #[inline]
    fn check_mode(&self, delivery: Delivery) -> Result<(), Fault> {
        match (self.mode, delivery.settled) {
            (SenderSettleMode::Settled, false) => Err(Fault::invalid("snd-settle-mode is settled, but settled=false")),
            (SenderSettleMode::Unsettled, true) => {
                Err(Fault::invalid("snd-settle-mode is unsettled, but settled=true"))
            }
            _ => Ok(()),
        }
    }
}
