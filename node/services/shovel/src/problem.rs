//! What is wrong with a definition. The texts quote no values, which may hold passwords.

use warren_broker::uri_cipher::UNDECRYPTABLE;
use warren_client::UriError;

/// All that is wrong with a definition, in the order in which it was found.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.texts().join("; "))]
pub struct InvalidDefinition {
    pub(crate) problems: Vec<Problem>,
}

impl InvalidDefinition {
    /// One text for each problem.
    pub(crate) fn texts(&self) -> Vec<String> {
        self.problems.iter().map(Problem::to_string).collect()
    }
}

impl From<Problem> for InvalidDefinition {
    fn from(problem: Problem) -> Self {
        InvalidDefinition { problems: vec![problem] }
    }
}

/// One broken rule. A `prefix` is `src` or `dest`.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    #[error("the definition must be an object")]
    NotAnObject,
    #[error("an upstream set must be a list")]
    NotAList,
    #[error("element {number}: {problem}")]
    InElement { number: usize, problem: Box<Problem> },
    #[error("Key \"{key}\" not found")]
    MissingKey { key: String },
    #[error("Unrecognised key {key:?}")]
    UnknownKey { key: String },
    #[error("{key} should be {expected}")]
    InvalidValue { key: String, expected: String },
    #[error("{key}: {error}")]
    InvalidUri { key: String, error: InvalidUri },
    #[error("{prefix}-address must begin with /queues/ or /exchanges/ if the URI has no host")]
    InvalidLocalAddress { prefix: String },
    #[error("Cannot specify '{prefix}-exchange' and '{prefix}-queue'")]
    ExchangeWithQueue { prefix: String },
    #[error("{prefix}-queue must not be empty")]
    EmptyQueue { prefix: String },
    #[error("Cannot specify 'no-ack' and numerical 'src-delete-after'")]
    CountWithoutAcks,
    #[error("dest-unroutable cannot be drop if the destination is a queue")]
    DropWithQueue,
    #[error("dest-unroutable can be keep only with the ack-mode on-confirm")]
    KeepWithoutConfirms,
    #[error("Must specify 'src-exchange' or 'src-queue'")]
    NoSource,
    #[error("src-delete-after cannot be queue-length for an amqp10 source")]
    QueueLengthUnsupported,
    #[error("src-consumer-args: an amqp10 source does not take {name:?}")]
    UnsupportedConsumerArgument { name: String },
    #[error("dest-publish-properties: {name:?} is unknown or has an invalid value")]
    InvalidPublishProperty { name: String },
    #[error("dest-properties: {name:?} is not a string")]
    InvalidProperty { name: String },
}

/// A part of a definition that RabbitMQ accepts and that cannot apply as written. The worker runs, and warns of it.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Adjustment {
    #[error("dest-properties: {name:?} is unknown and is skipped")]
    UnknownProperty { name: String },
    #[error("dest-message-annotations: {name:?} does not begin with x- and is skipped")]
    ReservedAnnotation { name: String },
    #[error("{key} is lowered to 65535")]
    LoweredPrefetch { key: String },
}

/// Why a URI of a definition is refused.
#[derive(Debug, thiserror::Error)]
pub enum InvalidUri {
    #[error("{UNDECRYPTABLE}")]
    Undecryptable,
    #[error("'@', '/', '?' and '#' within a part of a URI must be percent-encoded")]
    UnescapedDelimiter,
    #[error(transparent)]
    Syntax(#[from] UriError),
}
