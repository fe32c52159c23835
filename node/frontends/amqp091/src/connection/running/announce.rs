//! Announces a close for a drain, a stop or an operator, and takes the publishes that cross it.
//!
//! A client without confirms publishes until it reads `connection.close`. So the connection sends that first, and then
//! handles input as for a client that has left, until the client answers or its time is up.

use warren_broker::CloseReason;
use warren_env::time::Instant;
use warren_proto::amqp091::{BasicConsume, BasicGet, Frame, ProtocolError, TxCommit};

use super::close::forced;
use super::state::Slot;
use super::{End, Running, method_of};
use crate::channel::Channel;
use crate::connection::close_method;

/// A `connection.close` that the client has yet to answer.
pub struct AnnouncedClose {
    pub error: ProtocolError,
    /// When the connection stops taking publishes.
    pub deadline: Instant,
}

impl Running {
    /// Announces the close that a drain or a stop has asked for, once no commit or publish is worth waiting for.
    pub(super) fn check_deferred_close(&mut self) -> Result<(), End> {
        let is_committing = |number| self.channels.get(number).is_some_and(Channel::is_committing);
        // The client may have closed in order behind a publish that waits for its permission check.
        let is_unfinished = self.backlog.parked().any(is_committing) || self.channels.slots().any(Slot::awaits_backend);
        match self.deferred_close.take_if(|close| close.is_due(is_unfinished)) {
            Some(close) => self.announce_close(&close.reason),
            None => Ok(()),
        }
    }

    pub(super) fn announce_close(&mut self, reason: &CloseReason) -> Result<(), End> {
        // Confirms that are due go out first. Each saves the client from publishing a message again.
        self.end_batch()?;

        let error = forced(reason);
        self.registration.begin_close();
        self.framed.send(0, &close_method(&error).into());
        self.framed.transport.seal();
        self.deferred_close = None;
        self.announced =
            Some(Box::new(AnnouncedClose { error, deadline: Instant::now() + CloseReason::ANSWER_TIMEOUT }));

        // Other consumers get the next messages at once. What the client holds stays, since its acknowledgements may be
        // on their way.
        self.context.departure.announce();
        for (number, channel) in self.channels.iter_mut().filter(|(_, channel)| channel.is_consuming()) {
            channel.release_consumers(u64::MAX);
            self.batch.append(number);
        }
        self.ticker.note_activity();
        self.end_batch()
    }

    /// Ends a connection whose client has not answered in time, or whose answer waits behind an alarm or a quota.
    pub(super) fn check_announced_close(&self) -> Result<(), End> {
        match &self.announced {
            Some(close) if self.back_pressure.is_blocked() || Instant::now() >= close.deadline => {
                Err(close.error.clone().into())
            }
            _ => Ok(()),
        }
    }

    /// Whether a frame has crossed the close, and must have no effect because its reply cannot be sent.
    #[inline]
    pub(super) fn is_too_late(&self, frame: &Frame) -> bool {
        self.announced.is_some() && matches!(method_of(frame), Some(TxCommit::IDS | BasicConsume::IDS | BasicGet::IDS))
    }
}
