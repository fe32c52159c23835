//! What an operation of the broker can fail with. Each variant says what a client can do about it; frontends map it to
//! their protocol's codes (the AMQP 0.9.1 reply code is given here because RabbitMQ's other protocols borrow it).

mod access;
mod availability;
mod precondition;

use thiserror::Error;
use warren_cluster::feature_flags::{FeatureDenied, FlagRequired};
use warren_metastore::field_json::TooDeep;

pub use access::{Lock, LoopbackRule, Refusal, Restriction};
pub use availability::{Failure, Missing, Unavailable};
pub use precondition::{CommitRefusal, Precondition, Unsupported};

/// An operation that was not carried out. Clients parse the texts, many of which are RabbitMQ's.
///
/// The causes are boxed, because every publish returns a `Result` with this type.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BrokerError {
    /// No such vhost, exchange, queue or user; 404.
    #[error("{0}")]
    NotFound(Box<Missing>),
    /// The user lacks a permission, or the name is reserved; 403.
    #[error("{0}")]
    AccessRefused(Box<Refusal>),
    /// An exclusive queue of another connection; 405.
    #[error("{0}")]
    ResourceLocked(Box<Lock>),
    /// An argument, an equivalence check or a state forbids it; 406.
    #[error("{0}")]
    PreconditionFailed(Box<Precondition>),
    /// Warren does not offer this; 540.
    #[error("{0}")]
    NotImplemented(Box<Unsupported>),
    /// A limit or a rule of the connection forbids it; 530.
    #[error("{0}")]
    NotAllowed(Box<Restriction>),
    /// No majority replied in time, so the outcome is unknown, or there has been no majority for a long time; 541.
    #[error("{0}")]
    Timeout(Box<Unavailable>),
    /// A deprecated feature that is denied here; 541.
    #[error("{0}")]
    Deprecated(Box<FeatureDenied>),
    /// A fault inside the broker; 541.
    #[error("{0}")]
    Internal(Box<Failure>),
}

impl BrokerError {
    /// The rule that has barred a remote login. It is the only reason for a failed login that its client may be told.
    pub fn loopback_rule(&self) -> Option<&LoopbackRule> {
        let BrokerError::AccessRefused(refusal) = self else { return None };
        if let Refusal::LoopbackOnly { rule, .. } = &**refusal { Some(rule) } else { None }
    }

    /// The AMQP 0.9.1 reply code, and whether it closes the connection rather than the channel.
    pub fn reply_code(&self) -> (u16, bool) {
        match self {
            BrokerError::NotFound(_) => (404, false),
            BrokerError::AccessRefused(_) => (403, false),
            BrokerError::ResourceLocked(_) => (405, false),
            BrokerError::PreconditionFailed(_) => (406, false),
            BrokerError::NotImplemented(_) => (540, true),
            BrokerError::NotAllowed(_) => (530, true),
            BrokerError::Timeout(_) | BrokerError::Deprecated(_) | BrokerError::Internal(_) => (541, true),
        }
    }
}

macro_rules! from_cause {
    ($($cause:ty => $variant:ident,)*) => {$(
        impl From<$cause> for BrokerError {
            #[cold]
            fn from(cause: $cause) -> Self {
                BrokerError::$variant(Box::new(cause))
            }
        }
    )*};
}

from_cause! {
    Missing => NotFound,
    Refusal => AccessRefused,
    Lock => ResourceLocked,
    Precondition => PreconditionFailed,
    Unsupported => NotImplemented,
    Restriction => NotAllowed,
    Unavailable => Timeout,
    Failure => Internal,
    FeatureDenied => Deprecated,
}

impl From<FlagRequired> for BrokerError {
    fn from(cause: FlagRequired) -> Self {
        Precondition::FlagRequired { cause }.into()
    }
}

impl From<TooDeep> for BrokerError {
    fn from(cause: TooDeep) -> Self {
        Precondition::NestedTooDeeply { cause }.into()
    }
}

/// No queue of that name.
pub fn no_queue(vhost: &str, name: &str) -> BrokerError {
    Missing::Queue { name: name.to_owned(), vhost: vhost.to_owned() }.into()
}

/// No exchange of that name.
pub fn no_exchange(vhost: &str, name: &str) -> BrokerError {
    Missing::Exchange { name: name.to_owned(), vhost: vhost.to_owned() }.into()
}

/// An operation that streams do not have.
pub fn not_for_streams(operation: &str, vhost: &str, name: &str) -> BrokerError {
    Unsupported::ForStreams { operation: operation.to_owned(), queue: name.to_owned(), vhost: vhost.to_owned() }.into()
}
