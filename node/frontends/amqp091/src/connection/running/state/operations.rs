//! The work that runs beside a connection's event loop: slow methods, closes of channels, and the update of a token.

use std::pin::Pin;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use warren_broker::BrokerError;
use warren_proto::amqp091::ProtocolError;

use crate::channel::{Channel, MethodReply};

/// The result of an operation.
pub struct Done {
    /// The operation's channel, or 0.
    pub number: u16,
    pub outcome: Completion,
}

pub enum Completion {
    /// The method has finished, and gives the channel back.
    Method { channel: Box<Channel>, reply: Result<MethodReply, ProtocolError> },
    /// The channel's session has ended, because the client closed the channel or because of `error`.
    Ended { error: Option<ProtocolError>, in_time: bool },
    /// `connection.update-secret` has finished. It concerns no channel.
    Secret(Result<(), BrokerError>),
}

impl Done {
    /// The channel that a slow method gives back. `None` after a close.
    pub fn into_channel(self) -> Option<Channel> {
        match self.outcome {
            Completion::Method { channel, .. } => Some(*channel),
            Completion::Ended { .. } | Completion::Secret(_) => None,
        }
    }
}

/// Each busy channel has one operation, and the connection at most one of its own.
#[derive(Default)]
pub struct Operations {
    running: FuturesUnordered<Pin<Box<dyn Future<Output = Done> + Send>>>,
    updates_secret: bool,
}

impl Operations {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// Starts a slow method or a close, which owns its channel meanwhile.
    pub fn start(&mut self, operation: impl Future<Output = Done> + Send + 'static) {
        self.running.push(Box::pin(operation));
    }

    /// Starts to verify a new token. Call [`end_secret_update`](Self::end_secret_update) with its result.
    pub fn start_secret_update(&mut self, update: impl Future<Output = Result<(), BrokerError>> + Send + 'static) {
        debug_assert!(!self.updates_secret, "all frames wait for the update of a token");
        self.updates_secret = true;
        self.start(async move { Done { number: 0, outcome: Completion::Secret(update.await) } });
    }

    /// Whether a new token is being verified. Later frames wait for that.
    pub fn updates_secret(&self) -> bool {
        self.updates_secret
    }

    pub fn end_secret_update(&mut self) {
        debug_assert!(self.updates_secret, "no token was being verified");
        self.updates_secret = false;
    }

    /// Drives the operations until one finishes. `None` if there is none. Cancel safe.
    pub fn next_done(&mut self) -> impl Future<Output = Option<Done>> + Send {
        self.running.next()
    }
}
