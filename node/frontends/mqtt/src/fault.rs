//! Why a request fails or a connection ends.

use std::io;

use warren_broker::BrokerError;
use warren_broker::access::NoAnswer;
use warren_broker::metadata::WriteError;
use warren_metastore::records::Invalid;
use warren_metastore::tree::{AbortCode, MetaError};
use warren_proto::mqtt::properties::{self, Value, id};
use warren_proto::mqtt::{Reason, Violation};

/// Bytes of a reason string, at most.
const MAX_REASON_STRING: usize = 400;

/// A failure that the client is told of.
#[derive(Debug)]
pub struct Fault {
    pub reason: Reason,
    pub text: String,
}

impl Fault {
    pub fn new(reason: Reason, text: impl ToString) -> Self {
        Fault { reason, text: text.to_string() }
    }

    /// The metadata shows that a connection to another node has taken the session.
    pub fn replaced() -> Self {
        Fault::new(Reason::SESSION_TAKEN_OVER, "the client has connected to another node")
    }

    /// The reason string as encoded properties, unless it would make a packet larger than `max_packet_size`.
    pub fn properties(&self, max_packet_size: usize) -> Vec<u8> {
        const OVERHEAD: usize = 10;
        let text = self.text[..self.text.floor_char_boundary(MAX_REASON_STRING)].replace(char::is_control, " ");
        let mut encoded = Vec::new();
        if text.len() + OVERHEAD <= max_packet_size {
            properties::put(&mut encoded, id::REASON_STRING, Value::Text(&text));
        }
        encoded
    }
}

impl From<Violation> for Fault {
    fn from(violation: Violation) -> Self {
        Fault::new(violation.reason, violation.text)
    }
}

impl From<BrokerError> for Fault {
    fn from(error: BrokerError) -> Self {
        let refused = matches!(error, BrokerError::AccessRefused(_));
        Fault::new(if refused { Reason::NOT_AUTHORIZED } else { Reason::IMPLEMENTATION_SPECIFIC_ERROR }, error)
    }
}

impl From<NoAnswer> for Fault {
    fn from(error: NoAnswer) -> Self {
        Fault::new(Reason::IMPLEMENTATION_SPECIFIC_ERROR, error)
    }
}

impl From<WriteError> for Fault {
    fn from(error: WriteError) -> Self {
        if is_fenced(&error) {
            Fault::new(Reason::SESSION_TAKEN_OVER, "the connection no longer owns its session")
        } else if matches!(error, WriteError::Refused(MetaError::Aborted { code: AbortCode::LIMIT_REACHED })) {
            Fault::new(Reason::QUOTA_EXCEEDED, "the limit on queues is reached, which also bounds stored sessions")
        } else {
            Fault::new(Reason::IMPLEMENTATION_SPECIFIC_ERROR, error)
        }
    }
}

/// Whether a write failed because its session has another owner.
pub fn is_fenced(error: &WriteError) -> bool {
    matches!(error, WriteError::Refused(MetaError::Aborted { code: AbortCode::InUse }))
}

impl From<Invalid> for Fault {
    fn from(error: Invalid) -> Self {
        Fault::new(Reason::IMPLEMENTATION_SPECIFIC_ERROR, error)
    }
}

/// Why a connection ends.
#[derive(Debug)]
pub enum End {
    /// The client sent DISCONNECT.
    Disconnected,
    /// The broker closes it.
    Error(Fault),
    /// The socket failed, or the client closed it.
    Lost(io::Error),
}

impl<T> From<T> for End
where
    Fault: From<T>,
{
    fn from(fault: T) -> Self {
        End::Error(fault.into())
    }
}
