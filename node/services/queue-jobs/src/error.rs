//! Why a job does not start, fails, or leaves a message behind.

use warren_broker::BrokerError;
use warren_broker::metadata::WriteError;
use warren_broker::queue::cursor::CursorError;
use warren_management::messages::InvalidCondition;
use warren_management::{Code, Error};
use warren_metastore::records::Invalid;

#[derive(Debug, thiserror::Error)]
pub enum JobError {
    #[error("a move needs `to`, the queue to move to")]
    NoTarget,
    #[error("a deletion takes no `to`")]
    TargetOfDeletion,
    #[error("`{field}` must be greater than 0")]
    Zero { field: &'static str },
    #[error(transparent)]
    Condition(#[from] InvalidCondition),
    #[error("queue '{queue}' is of type {kind}: messages can be taken only from classic and quorum queues")]
    QueueType { queue: String, kind: &'static str },
    #[error("job {id} is running on this queue: wait for it, or cancel it")]
    Busy { id: String },
    #[error("the queue's node already runs {limit} jobs")]
    TooMany { limit: usize },
    #[error("no running node knows this job. If its node has stopped, the remaining messages are still in the queue")]
    Unknown,
    #[error("the queue has no reachable leader")]
    NoLeader,
    #[error("no reply from {}", nodes.join(", "))]
    Unresponsive { nodes: Vec<String> },
    #[error("the job was interrupted")]
    Interrupted,
    #[error("the job was interrupted, since job {by} has taken over its queue: {}", repeats(*copies))]
    Overtaken { by: String, copies: usize },
    #[error("the job was interrupted, since its node reaches no majority of the cluster: {}", repeats(*copies))]
    CutOff { copies: usize },
    #[error("a job on a replicated queue needs a majority of the cluster's nodes")]
    NoMajority,
    #[error("{}", WriteError::Slow)]
    SlowMetadata,
    #[error("the queue has just got another job, or is no longer available")]
    ClaimRefused,
    #[error(transparent)]
    Record(#[from] Invalid),
    #[error("user '{user}' no longer has the permissions for this job")]
    Revoked { user: String },
    #[error("the token of user '{user}' has expired")]
    Expired { user: String },
    #[error(transparent)]
    Target(#[from] Skip),
    #[error(transparent)]
    Cursor(#[from] CursorError),
    #[error(transparent)]
    Broker(#[from] BrokerError),
}

fn repeats(copies: usize) -> String {
    match copies {
        0 => "it has repeated no message".to_owned(),
        1 => "its last message may have arrived twice".to_owned(),
        _ => format!("its last {copies} messages may have arrived twice"),
    }
}

/// Why a selected message was not moved or deleted.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Skip {
    #[error("not a dead letter")]
    NeverDied,
    #[error("not a readable message")]
    Malformed,
    #[error("no longer waiting in the queue")]
    Taken,
    #[error("the target is the queue itself")]
    SameQueue,
    #[error("queue '{queue}' does not exist")]
    Missing { queue: String },
    #[error("queue '{queue}' is internal, and takes no moved messages")]
    Internal { queue: String },
    #[error("queue '{queue}' is full")]
    Full { queue: String },
    #[error("too large for a disk of queue '{queue}'")]
    TooLarge { queue: String },
    #[error("queue '{queue}' is unavailable")]
    Unavailable { queue: String },
    #[error("not confirmed by queue '{queue}', which may still get a copy")]
    Unconfirmed { queue: String },
}

impl From<JobError> for Error {
    fn from(error: JobError) -> Self {
        let code = match error {
            JobError::Broker(error) | JobError::Cursor(CursorError::Queue(error)) => return error.into(),
            JobError::Record(error) => return error.into(),
            JobError::NoTarget
            | JobError::TargetOfDeletion
            | JobError::Zero { .. }
            | JobError::Condition(_)
            | JobError::QueueType { .. }
            | JobError::Target(_) => Code::Invalid,
            JobError::Busy { .. }
            | JobError::TooMany { .. }
            | JobError::Interrupted
            | JobError::Overtaken { .. }
            | JobError::CutOff { .. }
            | JobError::ClaimRefused => Code::Unavailable,
            JobError::Revoked { .. } | JobError::Expired { .. } => Code::AccessRefused,
            JobError::Unknown => Code::NotFound,
            JobError::NoLeader
            | JobError::NoMajority
            | JobError::SlowMetadata
            | JobError::Unresponsive { .. }
            | JobError::Cursor(_) => Code::Timeout,
        };
        Error::new(code, error.to_string())
    }
}
