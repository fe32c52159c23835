//! What an ERROR frame reports, and why a connection ends.

use std::io;

use warren_broker::access::Revoked;
use warren_broker::error::Precondition;
use warren_broker::intake::Stalled;
use warren_broker::session::DroppedPublish;
use warren_broker::session::unacked::UnknownTag;
use warren_broker::{BrokerError, CloseReason};
use warren_connection::{Refusal, close_text};
use warren_proto::stomp::{DestinationError, FrameError, InvalidHeader, Version};

/// Its text is the body of the ERROR frame.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("The client left while it waited for a permission")]
    Left,
    #[error("You must log in using CONNECT first")]
    NotConnected,
    #[error("The connection has logged in already")]
    AlreadyConnected,
    #[error("Supported versions are {}", Version::SUPPORTED)]
    VersionMismatch,
    #[error("Access refused for user '{user}'")]
    LoginRefused { user: String },
    #[error("Access refused: {0}")]
    LoopbackOnly(warren_broker::error::LoopbackRule),
    #[error("Virtual host '{vhost}' access denied")]
    VhostRefused { vhost: String },
    #[error(transparent)]
    NotAdmitted(Refusal),
    #[error("Could not interpret command {command:?}")]
    UnknownCommand { command: String },
    #[error("The frame must include the header '{name}'")]
    MissingHeader { name: &'static str },
    #[error("UNSUBSCRIBE must include a 'destination' or 'id' header")]
    UnnamedSubscription,
    #[error("Header 'id' is required for durable subscriptions")]
    UnnamedDurable,
    #[error(transparent)]
    InvalidHeader(#[from] InvalidHeader),
    #[error("'{destination}' is not a valid destination: {cause}")]
    Destination { destination: String, cause: DestinationError },
    #[error("A subscription identified by '{tag}' already exists.")]
    DuplicateSubscription { tag: String },
    #[error("UNSUBSCRIBE must refer to an existing subscription.")]
    UnknownSubscription,
    #[error("Message with id {id:?} has no subscription")]
    NoSubscription { id: String },
    #[error("The server has canceled a subscription: {reason}")]
    Cancelled { subscription: Option<Box<str>>, reason: String },
    #[error("Invalid transaction identifier: {name:?}")]
    UnknownTransaction { name: String },
    #[error("A SEND of the transaction was refused, so none of it is committed")]
    IncompleteTransaction,
    #[error("{code} - {0}", code = reply_name(.0).to_uppercase())]
    Broker(#[from] BrokerError),
    #[error(
        "{code} - {0}. The queue is durable. To make a temporary one, give its first frame the header durable:false; \
         persistent:false is not enough",
        code = reply_name(.0).to_uppercase()
    )]
    DurableQueue(BrokerError),
    #[error("PRECONDITION_FAILED - {0}")]
    UnknownDelivery(#[from] UnknownTag),
    #[error("PRECONDITION_FAILED - {0}")]
    Unacceptable(InvalidHeader),
    #[error("PRECONDITION_FAILED - message size {size} is larger than configured max size {limit}")]
    MessageTooLarge { size: usize, limit: usize },
    #[error("PRECONDITION_FAILED - delivery acknowledgement for queue '{queue}' timed out, see consumer_timeout")]
    AckTimeout { queue: String },
    #[error("NOT_ALLOWED - reached maximum ({limit}) of subscriptions, see consumer_max_per_channel")]
    TooManySubscriptions { limit: usize },
    #[error("A queue has rejected a message, because it is full or unavailable")]
    Rejected { receipt: Option<Vec<u8>> },
    #[error(transparent)]
    Dropped(#[from] DroppedPublish),
    #[error("A queue does not respond, so it is unknown whether it has what was sent")]
    QueueTimeout,
    #[error(transparent)]
    Stalled(#[from] Stalled),
    #[error("CONNECTION_FORCED - {}", close_text(.0))]
    Forced(CloseReason),
    #[error("CONNECTION_FORCED - credential expired")]
    Expired,
}

fn reply_name(error: &BrokerError) -> &'static str {
    match error {
        BrokerError::NotFound(_) => "not_found",
        BrokerError::AccessRefused(_) => "access_refused",
        BrokerError::ResourceLocked(_) => "resource_locked",
        BrokerError::PreconditionFailed(_) => "precondition_failed",
        BrokerError::NotImplemented(_) => "not_implemented",
        BrokerError::NotAllowed(_) => "not_allowed",
        BrokerError::Timeout(_) | BrokerError::Deprecated(_) | BrokerError::Internal(_) => "internal_error",
    }
}

impl Fault {
    /// The header `message`. Programs match on it, so it is in RabbitMQ's words.
    pub fn message(&self) -> &'static str {
        match self {
            Fault::Frame(FrameError::TooLarge { .. } | FrameError::HeadTooLarge) => "Frame too large",
            Fault::Frame(_) => "Malformed frame",
            Fault::NotConnected | Fault::AlreadyConnected => "Illegal command",
            Fault::VersionMismatch => "Version mismatch",
            Fault::LoginRefused { .. }
            | Fault::LoopbackOnly(_)
            | Fault::VhostRefused { .. }
            | Fault::NotAdmitted(_) => "Bad CONNECT",
            Fault::UnknownCommand { .. } => "Bad command",
            Fault::MissingHeader { name: "destination" } => "Missing destination",
            Fault::MissingHeader { name: "transaction" } => "Missing transaction",
            Fault::MissingHeader { .. } => "Missing header",
            Fault::UnnamedSubscription => "Missing destination or id",
            Fault::UnnamedDurable => "Missing Header",
            Fault::InvalidHeader(_) => "Invalid header",
            Fault::Destination { cause: DestinationError::Unknown, .. } => "Unknown destination",
            Fault::Destination { .. } => "Invalid destination",
            Fault::DuplicateSubscription { .. } => "Duplicated subscription identifier",
            Fault::UnknownSubscription => "No subscription found",
            Fault::NoSubscription { .. } => "Subscription not found",
            Fault::Cancelled { .. } => "Server cancelled subscription",
            Fault::UnknownTransaction { .. } | Fault::IncompleteTransaction => "Bad transaction",
            Fault::Broker(error) | Fault::DurableQueue(error) => reply_name(error),
            Fault::UnknownDelivery(_)
            | Fault::Unacceptable(_)
            | Fault::MessageTooLarge { .. }
            | Fault::AckTimeout { .. } => "precondition_failed",
            Fault::TooManySubscriptions { .. } => "not_allowed",
            Fault::Rejected { .. } | Fault::Dropped(_) => "Message rejected",
            Fault::QueueTimeout => "internal_error",
            Fault::Stalled(_) => "resource_error",
            Fault::Forced(_) | Fault::Expired | Fault::Left => "connection_forced",
        }
    }

    /// Whether a commit was refused because it could not be atomic.
    pub fn is_refused_commit(&self) -> bool {
        matches!(self, Fault::Broker(BrokerError::PreconditionFailed(cause)) if matches!(**cause, Precondition::CommitRefused { .. }))
    }

    /// Whether a declare has found its queue with another value of `durable` or `auto_delete`.
    pub fn is_lifetime_conflict(&self) -> bool {
        let Fault::Broker(BrokerError::PreconditionFailed(cause)) = self else { return false };
        let Precondition::InequivalentProperty { argument, .. } = &**cause else { return false };
        matches!(argument.as_str(), "durable" | "auto_delete")
    }

    /// Whether only the frame is refused. The specification closes the connection after any ERROR; RabbitMQ does not
    /// after these.
    pub fn is_recoverable(&self) -> bool {
        matches!(
            self,
            Fault::UnknownCommand { .. }
                | Fault::MissingHeader { .. }
                | Fault::UnnamedSubscription
                | Fault::UnnamedDurable
                | Fault::InvalidHeader(_)
                | Fault::Destination { .. }
                | Fault::UnknownSubscription
                | Fault::NoSubscription { .. }
                | Fault::UnknownTransaction { .. }
        )
    }
}

impl From<Revoked> for Fault {
    fn from(revoked: Revoked) -> Self {
        match revoked {
            Revoked::Expired => Fault::Expired,
            Revoked::Closed(reason) => Fault::Forced(reason),
        }
    }
}

/// Why a connection ends.
#[derive(Debug)]
pub enum End {
    /// The client sent DISCONNECT.
    Disconnected,
    /// The client is told of a fault.
    Fault(Fault),
    /// The client is gone or silent.
    Lost(io::Error),
}

impl<F: Into<Fault>> From<F> for End {
    fn from(fault: F) -> Self {
        End::Fault(fault.into())
    }
}
