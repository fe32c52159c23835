//! Frame bodies (sections 2.7 and 5.3.3).

use bytes::BytesMut;

use super::composite::{Binary, Decode, Symbol, composites, decode, descriptor};
use super::encode::Encode;
use super::serial::{DeliveryCount, DeliveryId, TransferId};
use super::value::{DecodeError, Map, Value, read_described};

/// A link endpoint's role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Role {
    /// It sends messages.
    #[default]
    Sender,
    /// It receives them.
    Receiver,
}

/// Whether a sender settles deliveries as it sends them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SenderSettleMode {
    /// Never.
    Unsettled = 0,
    /// Always.
    Settled = 1,
    /// It decides for each delivery.
    #[default]
    Mixed = 2,
}

/// When a receiver settles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReceiverSettleMode {
    /// With its outcome.
    #[default]
    First = 0,
    /// After the sender has settled.
    Second = 1,
}

decode! {
    Role { Value::Bool(false) => Self::Sender, Value::Bool(true) => Self::Receiver }
    SenderSettleMode {
        Value::Ubyte(0) => Self::Unsettled,
        Value::Ubyte(1) => Self::Settled,
        Value::Ubyte(2) | Value::Null => Self::Mixed
    }
    ReceiverSettleMode { Value::Ubyte(0) | Value::Null => Self::First, Value::Ubyte(1) => Self::Second }
}

impl Encode for Role {
    fn encode(&self, out: &mut BytesMut) {
        (*self == Role::Receiver).encode(out);
    }
}

impl Encode for SenderSettleMode {
    fn encode(&self, out: &mut BytesMut) {
        (*self as u8).encode(out);
    }
}

impl Encode for ReceiverSettleMode {
    fn encode(&self, out: &mut BytesMut) {
        (*self as u8).encode(out);
    }
}

composites! {
    /// Negotiates a connection.
    Open<'a> = OPEN {
        container_id: &'a str,
        hostname: Option<&'a str>,
        max_frame_size: Option<u32>,
        channel_max: Option<u16>,
        idle_time_out: Option<u32>,
        outgoing_locales: Value<'a>,
        incoming_locales: Value<'a>,
        offered_capabilities: Value<'a>,
        desired_capabilities: Value<'a>,
        properties: Map<'a>,
    }

    /// Begins a session.
    Begin<'a> = BEGIN {
        remote_channel: Option<u16>,
        next_outgoing_id: TransferId,
        incoming_window: u32,
        outgoing_window: u32,
        handle_max: Option<u32>,
        offered_capabilities: Value<'a>,
        desired_capabilities: Value<'a>,
        properties: Map<'a>,
    }

    /// Attaches a link. The termini stay encoded, so that they can be echoed.
    Attach<'a> = ATTACH {
        name: &'a str,
        handle: u32,
        role: Role,
        snd_settle_mode: SenderSettleMode,
        rcv_settle_mode: ReceiverSettleMode,
        source: Value<'a>,
        target: Value<'a>,
        unsettled: Map<'a>,
        incomplete_unsettled: bool,
        initial_delivery_count: Option<DeliveryCount>,
        max_message_size: Option<u64>,
        offered_capabilities: Value<'a>,
        desired_capabilities: Value<'a>,
        properties: Map<'a>,
    }

    /// Updates the session's windows and, with a handle, a link's credit.
    Flow<'a> = FLOW {
        next_incoming_id: Option<TransferId>,
        incoming_window: u32,
        next_outgoing_id: TransferId,
        outgoing_window: u32,
        handle: Option<u32>,
        delivery_count: Option<DeliveryCount>,
        link_credit: Option<u32>,
        available: Option<u32>,
        drain: bool,
        echo: bool,
        properties: Map<'a>,
    }

    /// Carries a message or a part of one.
    Transfer<'a> = TRANSFER {
        handle: u32,
        delivery_id: Option<DeliveryId>,
        delivery_tag: Option<Binary<'a>>,
        message_format: Option<u32>,
        settled: Option<bool>,
        more: bool,
        rcv_settle_mode: Option<ReceiverSettleMode>,
        state: Value<'a>,
        resume: bool,
        aborted: bool,
        batchable: bool,
    }

    /// Changes the state of a range of deliveries.
    Disposition<'a> = DISPOSITION {
        role: Role,
        first: DeliveryId,
        last: Option<DeliveryId>,
        settled: bool,
        state: Value<'a>,
        batchable: bool,
    }

    /// Detaches a link.
    Detach<'a> = DETACH {
        handle: u32,
        closed: bool,
        error: Option<Error<'a>>,
    }

    /// Ends a session.
    End<'a> = END {
        error: Option<Error<'a>>,
    }

    /// Closes a connection.
    Close<'a> = CLOSE {
        error: Option<Error<'a>>,
    }

    /// Why an endpoint ended or a delivery was rejected.
    Error<'a> = ERROR {
        condition: Symbol<'a>,
        description: Option<&'a str>,
        info: Map<'a>,
    }

    /// The mechanisms that a server offers.
    SaslMechanisms<'a> = SASL_MECHANISMS {
        mechanisms: Value<'a>,
    }

    /// The client's mechanism and credentials.
    SaslInit<'a> = SASL_INIT {
        mechanism: Symbol<'a>,
        initial_response: Option<Binary<'a>>,
        hostname: Option<&'a str>,
    }

    /// The server asks for more.
    SaslChallenge<'a> = SASL_CHALLENGE {
        challenge: Binary<'a>,
    }

    /// The client's reply to a challenge.
    SaslResponse<'a> = SASL_RESPONSE {
        response: Binary<'a>,
    }

    /// The result of authentication: 0 for success, 1 for bad credentials.
    SaslOutcome<'a> = SASL_OUTCOME {
        code: u8,
        additional_data: Option<Binary<'a>>,
    }
}

/// The body of an AMQP frame.
#[derive(Debug, Clone, Copy, PartialEq)]
#[allow(missing_docs, reason = "each variant is documented by its type")]
pub enum Performative<'a> {
    Open(Open<'a>),
    Begin(Begin<'a>),
    Attach(Attach<'a>),
    Flow(Flow<'a>),
    Transfer(Transfer<'a>),
    Disposition(Disposition<'a>),
    Detach(Detach<'a>),
    End(End<'a>),
    Close(Close<'a>),
}

impl<'a> Performative<'a> {
    /// Decodes a frame body. Also returns the payload, which only a transfer may have.
    #[inline]
    pub fn decode(mut body: &'a [u8]) -> Result<(Self, &'a [u8]), DecodeError> {
        let (code, fields) = read_described(&mut body)?;
        let performative = match code {
            descriptor::TRANSFER => Self::Transfer(Transfer::from_fields(fields)?),
            _ if !body.is_empty() => return Err(DecodeError::Invalid("only a transfer may have a payload")),
            descriptor::OPEN => Self::Open(Open::from_fields(fields)?),
            descriptor::BEGIN => Self::Begin(Begin::from_fields(fields)?),
            descriptor::ATTACH => Self::Attach(Attach::from_fields(fields)?),
            descriptor::FLOW => Self::Flow(Flow::from_fields(fields)?),
            descriptor::DISPOSITION => Self::Disposition(Disposition::from_fields(fields)?),
            descriptor::DETACH => Self::Detach(Detach::from_fields(fields)?),
            descriptor::END => Self::End(End::from_fields(fields)?),
            descriptor::CLOSE => Self::Close(Close::from_fields(fields)?),
            _ => return Err(DecodeError::Invalid("unknown performative")),
        };
        Ok((performative, body))
    }
}
