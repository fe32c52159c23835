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
    consumer: Bytes,
    pub delivery_tag: u64,
    settlement: Settlement,
}

fn parse_id(id: &str) -> Option<(&str, &str, u64)> {
    // From the right, because the client chooses what is in the consumer tag.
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

    fn acknowledge(&mut self, headers: &Headers<'_>, settlement: Settlement) -> Result<(), Fault> {
        let name = if self.state.version == Version::V12 { "id" } else { "message-id" };
        let id = required(headers, name)?;
        let (consumer, session, delivery_tag) =
            parse_id(id).ok_or(InvalidHeader { name, expected: "the id of a MESSAGE" })?;
        // After a reconnect, the same tags stand for another message.
        let known = self.subscriptions.get_key_value(consumer.as_bytes()).filter(|_| session == self.state.session_id);
        let (consumer, _) = known.ok_or_else(|| Fault::NoSubscription { id: id.to_owned() })?;
        let acknowledgement = Acknowledgement { consumer: consumer.clone(), delivery_tag, settlement };
        match headers.text("transaction")? {
            Some(transaction) => self.defer_acknowledgement(transaction, acknowledgement),
            None => self.settle(acknowledgement),
        }
    }

    pub(super) fn settle(&mut self, acknowledgement: Acknowledgement) -> Result<(), Fault> {
        let Acknowledgement { consumer, delivery_tag, settlement } = acknowledgement;
        if let Some(AckMode::Client { unsettled }) = self.subscriptions.get_mut(&consumer).map(|found| &mut found.ack)
            && let Ok(last) = unsettled.binary_search(&delivery_tag)
        {
            return Ok(unsettled.drain(..=last).try_for_each(|tag| self.session.settle(tag, false, settlement))?);
        }
        Ok(self.session.settle(delivery_tag, false, settlement)?)
    }
}
