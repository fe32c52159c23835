//! Why an operation of a workload failed. The texts go into histories and reports.

use std::io;

use serde_json::Value;

use super::caller::Failure;
use crate::client::amqp::SessionError;

/// Why a probe, a consumer or a drain did not get through.
#[derive(Debug, thiserror::Error)]
pub enum OperationError {
    /// An AMQP 0-9-1 operation failed.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// A subscription gave an error instead of a message.
    #[error(transparent)]
    Subscription(#[from] lapin::Error),
    /// A call to the metadata store failed.
    #[error(transparent)]
    Grpc(Box<tonic::Status>),
    /// Another client, or a command-line tool, failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// An operation was refused, or its outcome is unknown.
    #[error("{outcome}")]
    Unsuccessful {
        /// As the history has it.
        outcome: String,
    },
    /// A probe did not end in time.
    #[error("no answer")]
    TimedOut,
    /// A write to the metadata store did not end in time.
    #[error("no answer to a write")]
    WriteTimedOut,
    /// A read did not return the write before it.
    #[error("{written} was written, {found:?} is read")]
    ReadMismatch {
        /// The value written.
        written: u64,
        /// The value read.
        found: Option<u64>,
    },
    /// The outcome of a publish is unknown.
    #[error("no confirm from {queue} by way of node {node}")]
    Unconfirmed {
        /// The queue's name.
        queue: String,
        /// The node that it was published to.
        node: usize,
    },
    /// The node ended the subscription.
    #[error("the subscription was cancelled")]
    Cancelled,
    /// A consumer has no subscription left.
    #[error("all subscriptions have ended")]
    NoSubscriptions,
    /// A message of a stream came without `x-stream-offset`.
    #[error("a delivery has no offset")]
    MissingOffset,
    /// `list_queues` lacks a queue.
    #[error("{queue} is not listed")]
    QueueNotListed {
        /// The queue's name.
        queue: String,
    },
    /// A row of `list_queues` lacks a number.
    #[error("{queue} has no {column}: {row}")]
    MissingColumn {
        /// The queue's name.
        queue: String,
        /// The column.
        column: &'static str,
        /// The whole row.
        row: Value,
    },
}

impl From<tonic::Status> for OperationError {
    fn from(status: tonic::Status) -> Self {
        OperationError::Grpc(Box::new(status))
    }
}

impl From<Failure> for OperationError {
    fn from(failure: Failure) -> Self {
        OperationError::Unsuccessful { outcome: failure.why }
    }
}
