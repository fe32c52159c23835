//! What is missing, late or broken.

#![allow(missing_docs, reason = "each variant's text says what it and its fields are")]

use thiserror::Error;

/// What does not exist, or cannot be reached.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Missing {
    #[error("no vhost '{vhost}'")]
    Vhost { vhost: String },
    #[error("no stream '{name}' in vhost '{vhost}'")]
    Stream { name: String, vhost: String },
    #[error("home node of durable queue '{queue}' in vhost '{vhost}' is down or inaccessible")]
    HomeNode { queue: String, vhost: String },
    // RabbitMQ's AMQP 1.0 client for Java retries a consumer only if it finds the words after the colon.
    #[error(
        "stream '{stream}' in vhost '{vhost}' has no running replica: the stream queue does not have a running replica \
         on the local node or any other"
    )]
    RunningReplica { stream: String, vhost: String },
    #[error("no queue '{name}' in vhost '{vhost}'")]
    Queue { name: String, vhost: String },
    #[error("no exchange '{name}' in vhost '{vhost}'")]
    Exchange { name: String, vhost: String },
}

/// What did not reply in time.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Unavailable {
    #[error("the node is paused because it cannot reach a majority of the cluster")]
    Paused,
    #[error(
        "{operation} '{object}' timed out: the metadata store may have lost its majority, and it is not known \
         whether it was done"
    )]
    WriteTimedOut { operation: &'static str, object: String },
    #[error(
        "{operation} '{object}' timed out: the metadata store is busy or slow, and it is not known whether it was done"
    )]
    WriteTooSlow { operation: &'static str, object: String },
    #[error("{operation} '{object}' failed: {cause}")]
    WriteFailed { operation: &'static str, object: String, cause: String },
    #[error("the metadata store has lost its majority")]
    NoMajority,
    #[error("queue '{queue}' in vhost '{vhost}' has no leader: the operation timed out")]
    NoLeader { queue: String, vhost: String },
}

/// What went wrong inside the broker.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Failure {
    #[error("no random numbers: {cause}")]
    NoRandomNumbers { cause: String },
    #[error("failed to read the transaction from disk, and it may be partly applied: {cause}")]
    UnreadableTransaction { cause: String },
    #[error("failed to delete the legacy store: {cause}")]
    LegacyStorePurge { cause: String },
    #[error("{operation} '{object}' was refused: {cause}")]
    WriteRefused { operation: &'static str, object: String, cause: String },
    #[error("{cause}")]
    UnreadableRecord { cause: String },
    #[error("unexpected reply from {from}: {reply}")]
    UnexpectedReply { from: &'static str, reply: String },
    #[error("{cause}")]
    TaskFailed { cause: String },
    #[error("queue '{queue}' in vhost '{vhost}' has a member that does not support this yet")]
    OutdatedMember { queue: String, vhost: String },
    #[error("the message could not be read")]
    UnreadableMessage,
    #[error("the queue answered {reply}")]
    UnexpectedSessionReply { reply: String },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_the_words_that_the_java_client_looks_for() {
        let stream = Missing::RunningReplica { stream: "s".into(), vhost: "/".into() }.to_string();
        assert!(stream.contains("stream queue does not have a running replica on the local node"), "{stream}");

        let queue = Missing::Queue { name: "q".into(), vhost: "/".into() }.to_string();
        assert!(queue.contains("no queue '") && queue.contains("in vhost '"), "{queue}");
    }
}
