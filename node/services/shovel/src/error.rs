//! Why a worker's connections ended. The texts appear in status and logs, and hold no credentials.

use warren_broker::BrokerError;
use warren_broker::error::Missing;
use warren_client::amqp10::RemoteError;
use warren_client::{Uri, amqp091};
use warren_proto::amqp10::condition::RESOURCE_DELETED;

use crate::problem::InvalidDefinition;

pub type Result<T = ()> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to connect to {uri}: {cause}")]
    Connect { uri: String, cause: Box<Error> },
    #[error("{}", warren_client::AMBIGUOUS_URI)]
    AmbiguousUri,
    #[error("the consumer was cancelled: its queue was deleted or a delivery timed out")]
    Cancelled,
    #[error("the destination queue does not exist")]
    Unroutable,
    #[error("the destination has no route for it; add a binding, or set dest-unroutable to drop")]
    NoRoute,
    #[error("a message of {0} bytes is larger than max_message_size")]
    TooLarge(usize),
    #[error("the source stream lacks the message at the shovel's position, and may have been replaced")]
    StreamReplaced,
    #[error(
        "the upstream queue '{0}' has another consumer, which would take half of its messages; if that is another \
         cluster of this name, stop its link, or rename this cluster with set_cluster_name"
    )]
    SharedQueue(String),
    #[error("the broker does not support {0}")]
    Unsupported(&'static str),
    #[error("invalid definition: {0}")]
    Definition(InvalidDefinition),
    #[error("invalid definition: no URI")]
    NoUri,
    #[error("invalid definition: an upstream with move needs a URI with a host")]
    MoveWithoutHost,
    #[error("the upstream's queue rejects messages: it is full or unavailable")]
    UpstreamFull,
    #[error("the upstream does not reply, and may have a resource alarm")]
    UpstreamSilent,
    #[error("the next message cannot go back unchanged: {0}")]
    Unreturnable(#[from] warren_client::republish::Refusal),
    #[error("internal error: the worker panicked")]
    Panicked,
    #[error("malformed AMQP 1.0 message: {0}")]
    Sections(#[from] warren_proto::amqp10::DecodeError),
    #[error("malformed message properties: {0}")]
    Properties(#[from] warren_proto::amqp091::MalformedArguments),
    #[error(transparent)]
    Stored(#[from] warren_proto::message::MessageError),
    #[error(transparent)]
    Record(#[from] warren_metastore::records::Invalid),
    #[error(transparent)]
    Write(#[from] warren_broker::metadata::WriteError),
    #[error(transparent)]
    Encrypt(#[from] warren_broker::uri_cipher::EncryptError),
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error(transparent)]
    Revoked(#[from] warren_broker::access::Revoked),
    #[error(transparent)]
    Amqp091(#[from] amqp091::Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl Error {
    /// A failure to connect, without a cause that might quote a part of the password.
    pub fn connect(uri: &Uri, cause: Error) -> Self {
        let cause = if uri.ambiguous { Error::AmbiguousUri } else { cause };
        Error::Connect { uri: uri.to_string(), cause: Box::new(cause) }
    }

    pub fn is_not_found(&self) -> bool {
        matches!(self, Error::Broker(BrokerError::NotFound(_)) | Error::Amqp091(amqp091::Error::ChannelClosed(404, _)))
    }

    /// Whether the error says that a queue does not exist.
    pub fn is_missing_queue(&self) -> bool {
        match self {
            Error::Broker(BrokerError::NotFound(missing)) => matches!(**missing, Missing::Queue { .. }),
            // Another broker gives the same reply code for a queue whose node is down, so only its text can tell.
            Error::Amqp091(amqp091::Error::ChannelClosed(404, text)) => text.contains("no queue '"),
            _ => false,
        }
    }

    /// Whether a subscription has ended as it does when its queue is deleted.
    pub fn may_be_deletion(&self) -> bool {
        match self {
            Error::Io(error) => RemoteError::of(error).is_some_and(|remote| remote.condition == RESOURCE_DELETED),
            other => matches!(other, Error::Cancelled),
        }
    }

    /// Whether another broker has refused something and closed the channel.
    pub fn is_channel_closed(&self) -> bool {
        matches!(self, Error::Amqp091(amqp091::Error::ChannelClosed(..)))
    }

    pub fn is_precondition_failed(&self) -> bool {
        matches!(
            self,
            Error::Broker(BrokerError::PreconditionFailed(_)) | Error::Amqp091(amqp091::Error::ChannelClosed(406, _))
        )
    }
}
