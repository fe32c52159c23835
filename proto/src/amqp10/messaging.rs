//! Message headers, outcomes and termini (sections 3.2, 3.4 and 3.5).

use super::composite::{Binary, Decode, Symbol, composites, descriptor};
use super::encode::Encode;
use super::performative::Error;
use super::value::{DecodeError, Map, Value};

composites! {
    /// The section that intermediaries may change.
    Header = HEADER {
        durable: Option<bool>,
        priority: Option<u8>,
        ttl: Option<u32>,
        first_acquirer: Option<bool>,
        delivery_count: Option<u32>,
    }

    /// The standard properties of the bare message. Only `user_id` is type-checked: clients differ on the rest.
    Properties<'a> = PROPERTIES {
        message_id: Value<'a>,
        user_id: Option<Binary<'a>>,
        to: Value<'a>,
        subject: Value<'a>,
        reply_to: Value<'a>,
        correlation_id: Value<'a>,
        content_type: Value<'a>,
        content_encoding: Value<'a>,
        absolute_expiry_time: Value<'a>,
        creation_time: Value<'a>,
        group_id: Value<'a>,
        group_sequence: Value<'a>,
        reply_to_group_id: Value<'a>,
    }

    /// Where a link's messages come from.
    Source<'a> = SOURCE {
        address: Option<&'a str>,
        durable: Option<u32>,
        expiry_policy: Option<Symbol<'a>>,
        timeout: Option<u32>,
        dynamic: bool,
        dynamic_node_properties: Map<'a>,
        distribution_mode: Option<Symbol<'a>>,
        filter: Map<'a>,
        default_outcome: Value<'a>,
        outcomes: Value<'a>,
        capabilities: Value<'a>,
    }

    /// Where a link's messages go.
    Target<'a> = TARGET {
        address: Option<&'a str>,
        durable: Option<u32>,
        expiry_policy: Option<Symbol<'a>>,
        timeout: Option<u32>,
        dynamic: bool,
        dynamic_node_properties: Map<'a>,
        capabilities: Value<'a>,
    }

    /// The message was processed.
    Accepted = ACCEPTED {}

    /// The message cannot be processed.
    Rejected<'a> = REJECTED {
        error: Option<Error<'a>>,
    }

    /// The message was not acted on.
    Released = RELEASED {}

    /// The message was not processed, and is to be changed.
    Modified<'a> = MODIFIED {
        delivery_failed: bool,
        undeliverable_here: bool,
        message_annotations: Map<'a>,
    }
}

/// The state of a delivery outside a transaction.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum DeliveryState<'a> {
    /// Partly received; the only state that is no outcome.
    Received,
    /// See [`Accepted`].
    Accepted,
    /// See [`Rejected`]. The error is not decoded, since some clients leave out its mandatory condition.
    Rejected,
    /// See [`Released`].
    Released,
    /// See [`Modified`].
    Modified(Modified<'a>),
}

impl<'a> Decode<'a> for DeliveryState<'a> {
    fn decode(value: Value<'a>) -> Result<Self, DecodeError> {
        match value.described() {
            Some((descriptor::RECEIVED, _)) => Ok(Self::Received),
            Some((descriptor::ACCEPTED, _)) => Ok(Self::Accepted),
            Some((descriptor::REJECTED, _)) => Ok(Self::Rejected),
            Some((descriptor::RELEASED, _)) => Ok(Self::Released),
            Some((descriptor::MODIFIED, fields)) => Modified::from_fields(fields).map(Self::Modified),
            _ => Err(DecodeError::Invalid("unknown delivery state")),
        }
    }
}
