//! Announces a close for a drain, a stop or an operator, and takes the transfers that cross it (section 2.4.3).

use tokio::time::Instant;
use warren_broker::CloseReason;
use warren_proto::amqp10::{Close, Performative};

use super::End;
use super::running::Running;
use crate::fault::Fault;

/// A `close` that the client has yet to answer.
pub struct AnnouncedClose {
    pub fault: Fault,
    /// When the connection stops taking transfers.
    pub deadline: Instant,
}

impl Running {
    pub(super) fn announce_close(&mut self, reason: CloseReason) {
        if self.announced.is_some() {
            return;
        }
        // Outcomes that are due go out first. Each saves the client from sending a message again.
        self.flush_quietly();

        let fault = self.forced(reason);
        self.registration.begin_close();
        self.io.oversized = None;
        self.io.send(0, &Close { error: Some(fault.error()) });
        self.io.transport.seal();
        self.announced =
            Some(Box::new(AnnouncedClose { fault, deadline: Instant::now() + CloseReason::ANSWER_TIMEOUT }));

        // Other consumers get the next messages at once. What the client holds stays, since its dispositions may be on
        // their way.
        for session in self.sessions.values_mut().flatten().filter(|session| session.is_consuming()) {
            session.release_consumers(u64::MAX);
        }
        self.note_activity();
    }

    /// Ends a connection whose client has not answered in time.
    pub(super) fn check_announced_close(&self) -> Result<(), End> {
        match &self.announced {
            Some(close) if Instant::now() >= close.deadline => Err(close.fault.clone().into()),
            _ => Ok(()),
        }
    }

    /// Whether a frame has crossed the close, and must have no effect. A `flow` would release pre-settled deliveries
    /// that can no longer be sent.
    #[inline]
    pub(super) fn is_too_late(&self, performative: &Performative<'_>) -> bool {
        self.announced.is_some()
            && !matches!(
                performative,
                Performative::Transfer(_) | Performative::Disposition(_) | Performative::Close(_)
            )
    }
}
