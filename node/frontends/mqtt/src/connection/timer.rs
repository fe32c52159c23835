//! A connection's one timer: keep alive, retries, and the release of idle buffers.

use std::io;
use std::time::Duration;

use tokio::time::Instant;
use warren_broker::HomeStatus;
use warren_connection::Framing;
use warren_proto::mqtt::Reason;

use super::Connection;
use crate::fault::{End, Fault};

impl Connection {
    fn websocket_timeout(&self) -> Option<Duration> {
        (self.transport.framing() == Framing::WebSocket).then_some(self.mqtt.settings.websocket.idle_timeout)
    }

    /// How long the client may send nothing.
    fn read_timeout(&self) -> Option<Duration> {
        self.timer.keep_alive_timeout().into_iter().chain(self.websocket_timeout()).min()
    }

    fn read_deadline(&self) -> Option<Instant> {
        self.read_timeout().map(|timeout| self.transport.last_read + timeout)
    }

    fn write_deadline(&self) -> Option<Instant> {
        self.transport.stalled_since().map(|since| since + self.mqtt.settings.send_timeout)
    }

    fn ping_time(&self) -> Option<Instant> {
        self.websocket_timeout().map(|timeout| self.transport.last_read + timeout / 2)
    }

    pub(super) fn is_silent(&self) -> bool {
        has_passed(self.read_deadline())
    }

    pub(super) fn confirm_silence(&mut self) -> bool {
        self.read_timeout().is_some_and(|timeout| self.transport.confirm_silence(timeout))
    }

    pub(super) fn next_tick(&self) -> Instant {
        let now = Instant::now();
        let deadlines = [
            self.read_deadline(),
            self.write_deadline(),
            self.acks.close_at(),
            self.ping_time().filter(|at| *at > now),
            self.registration.access_expiry(),
        ];
        deadlines.into_iter().flatten().fold(now + self.timer.interval(), Instant::min)
    }

    pub(super) fn tick(&mut self) -> Result<(), End> {
        if has_passed(self.write_deadline()) {
            return Err(End::Lost(io::Error::other("send timeout: the client does not read")));
        }
        if has_passed(self.acks.close_at()) {
            return Err(Fault::new(Reason::IMPLEMENTATION_SPECIFIC_ERROR, "a publish was rejected").into());
        }
        if has_passed(self.ping_time()) {
            self.transport.ping();
        }
        let mut outputs = Vec::new();
        self.session.tick(&mut outputs);
        self.take_outputs(outputs)?;
        self.check_session()?;
        self.watch_will()?;
        self.detached |= self.has_lost_transient_share();
        self.tick_assignments();
        self.registration.report_qos2_flows(self.flows.unfinished_qos2() as u64);
        if self.timer.has_activity() || self.session.is_waiting() || self.awaits_routes() {
            self.timer.stay_busy();
            return Ok(());
        }
        // No event announces a corrected permission.
        let expects_change =
            self.session.needs_tick() || self.record.deferred().is_some() || self.suspensions.awaits_grant();
        self.timer.back_off(expects_change);
        self.last_publish = None;
        self.last_delivery = None;
        self.transport.shrink();
        self.backlog.shrink();
        self.acks.shrink();
        Ok(())
    }

    /// Fails if the session has become unusable, so that the client reconnects and finds out.
    fn check_session(&self) -> Result<(), Fault> {
        let failed = |text: String| Err(Fault::new(Reason::IMPLEMENTATION_SPECIFIC_ERROR, text));

        // Only the session's own queues count. Disconnecting the members of a shared subscription would delete its messages.
        let router = self.mqtt.broker.router();
        if let Some(queue) = self.queues.iter().find(|queue| router.home_status(queue) == HomeStatus::Lost) {
            return failed(format!("the node of queue '{}' is down", queue.name));
        }
        let Some(own) = self.record.stored() else { return Ok(()) };
        match self.mqtt.record_of(&own.vhost, &own.client_id)? {
            Some(stored) if stored.create_revision == own.create_revision && stored.disconnected_ms.is_none() => Ok(()),
            _ => failed("the session was released while this node was unreachable".into()),
        }
    }
}

fn has_passed(deadline: Option<Instant>) -> bool {
    deadline.is_some_and(|at| at <= Instant::now())
}
