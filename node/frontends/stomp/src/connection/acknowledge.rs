//! ACK and NACK.

use std::collections::VecDeque;

use bytes::Bytes;
use warren_broker::Settlement;
use warren_proto::stomp::{Headers, InvalidHeader, Version};

use super::Connection;
use crate::arguments::required;
use crate::fault::Fault;

/// Stands between the parts of a message's id: the consumer tag, the session and the delivery tag.
pub const ID_SEPARATOR: &str = "@@";

pub enum AckMode {
    Auto,
    /// An acknowledgement also covers the subscription's earlier messages, whose delivery tags these are.
    Client {
        unsettled: VecDeque<u64>,
    },
    ClientIndividual,
}

impl AckMode {
    pub fn of(subscribe: &Headers<'_>) -> Result<Self, InvalidHeader> {
        match subscribe.get("ack") {
            None | Some(b"auto") => Ok(AckMode::Auto),
            Some(b"client") => Ok(AckMode::Client { unsettled: VecDeque::new() }),
            Some(b"client-individual") => Ok(AckMode::ClientIndividual),
            Some(_) => Err(InvalidHeader { name: "ack", expected: "auto, client or client-individual" }),
        }
    }
}

/// What an ACK or a NACK asks for.
pub struct Acknowledgement {
    /// `None` if nothing is left of its subscription.
    consumer: Option<Bytes>,
    pub delivery_tag: u64,
    settlement: Settlement,
}

fn parse_id(id: &str) -> Option<(&str, &str, u64)> {
    // Split from the right, because the consumer tag comes from the client and may contain the separator.
    let (rest, delivery_tag) = id.rsplit_once(ID_SEPARATOR)?;
    let (consumer, session) = rest.rsplit_once(ID_SEPARATOR)?;
    Some((consumer, session, delivery_tag.parse().ok()?))
}

impl Connection {
    pub(super) fn ack(&mut self, headers: &Headers<'_>) -> Result<(), Fault> {
        self.acknowledge(headers, Settlement::Ack)
    }

    /// It counts as a failed delivery. STOMP has no other way to say so, and a poison message would circle for ever.
    pub(super) fn nack(&mut self, headers: &Headers<'_>) -> Result<(), Fault> {
        let settlement = match headers.flag("requeue").unwrap_or(self.stomp.settings.nack_requeues) {
            true => Settlement::Requeue { failed: true },
            false => Settlement::Discard { failed: true },
        };
        self.acknowledge(headers, settlement)
    }

    fn id_header(&self) -> &'static str {
        if self.state.version == Version::V12 { "id" } else { "message-id" }
    }

    /// The delivery tag that an ACK or a NACK names.
    pub(super) fn settled_tag(&self, headers: &Headers<'_>) -> Option<u64> {
        parse_id(required(headers, self.id_header()).ok()?).map(|(_, _, delivery_tag)| delivery_tag)
    }

    fn acknowledge(&mut self, headers: &Headers<'_>, settlement: Settlement) -> Result<(), Fault> {
        let name = self.id_header();
        let id = required(headers, name)?;
        let (consumer, session, delivery_tag) =
            parse_id(id).ok_or(InvalidHeader { name, expected: "the id of a MESSAGE" })?;
        // Refuse an id from an earlier connection: after a reconnect, the same tags stand for another message.
        if session != self.state.session_id {
            return Err(Fault::NoSubscription { id: id.to_owned() });
        }
        let live = self.subscriptions.get_key_value(consumer.as_bytes()).map(|(tag, _)| tag);
        let consumer = live.or_else(|| self.ended.get_key_value(consumer.as_bytes()).map(|(tag, _)| tag)).cloned();
        let acknowledgement = Acknowledgement { consumer, delivery_tag, settlement };
        match headers.text("transaction")? {
            Some(transaction) => self.defer_acknowledgement(transaction, acknowledgement),
            None => self.settle(acknowledgement),
        }
    }

    pub(super) fn settle(&mut self, acknowledgement: Acknowledgement) -> Result<(), Fault> {
        Ok(self
            .take_settlements(acknowledgement)
            .try_for_each(|(tag, settlement)| self.session.settle(tag, false, settlement))?)
    }

    /// The delivery tags that an ACK or a NACK covers, each with its outcome. Their subscription forgets them.
    pub(super) fn take_settlements(
        &mut self,
        acknowledgement: Acknowledgement,
    ) -> impl Iterator<Item = (u64, Settlement)> + use<> {
        let Acknowledgement { consumer, delivery_tag, settlement } = acknowledgement;
        let earlier = consumer.and_then(|consumer| self.take_covered(&consumer, delivery_tag)).unwrap_or_default();
        earlier.into_iter().chain([delivery_tag]).map(move |tag| (tag, settlement))
    }

    /// Forgets a delivery with `ack:client` and the earlier ones of its subscription, and returns the latter.
    fn take_covered(&mut self, consumer: &Bytes, delivery_tag: u64) -> Option<Vec<u64>> {
        let take = |unsettled: &mut VecDeque<u64>| {
            let last = unsettled.binary_search(&delivery_tag).ok()?;
            Some(unsettled.drain(..=last).take(last).collect::<Vec<_>>())
        };
        if let Some(AckMode::Client { unsettled }) = self.subscriptions.get_mut(consumer).map(|live| &mut live.ack)
            && let Some(earlier) = take(unsettled)
        {
            return Some(earlier);
        }
        let ended = self.ended.get_mut(consumer)?;
        let earlier = ended.iter_mut().find_map(take);
        ended.retain(|unsettled| !unsettled.is_empty());
        if ended.is_empty() {
            self.ended.remove(consumer);
        }
        earlier
    }
}
