//! Returns the messages of a link's queue to the upstream, a batch at a time.
//!
//! The link first peeks at the queue, and takes only the messages that can go. A message that has to stay is therefore
//! not delivered again and again, and the messages behind it keep their order. A taken message is acknowledged once the
//! upstream has confirmed it. A failure here leaves the link's other direction running.
//!
//! Each batch waits for an [`AlarmProbe`], so that messages stay in the queue while the upstream has a resource alarm.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use warren_broker::moves::queue_config;
use warren_broker::queue_rpc::protocol::Body;
use warren_client::Uri;
use warren_metastore::projections::QueueTarget;
use warren_proto::message::Message;

use super::alarm_probe::AlarmProbe;
use super::outgoing::{Rules, Trial};
use super::pool::{Connections, Pools, Role, connect};
use super::tally::{Direction, Tallies};
use crate::end::amqp091::Remote;
use crate::end::{self, Delivery, End, Sink};
use crate::error::{Error, Result};
use crate::federation::queue::{MAX_POLL, forward};
use crate::pump::{AckMode, Pump, Transform};
use crate::worker::Worker;

const BATCH_MESSAGES: u64 = 256;
/// A batch ends with the message that reaches this size.
const BATCH_BYTES: usize = 4 << 20;
/// How long opening the way back may take. An upstream with a resource alarm does not reply.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a batch or a probe may go without a reply before the status says so.
const SLOW_CONFIRM: Duration = Duration::from_secs(5);
/// Pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long messages stay behind a refused one before the link asks the upstream anew.
const RENEGOTIATE_AFTER: Duration = Duration::from_secs(60);
/// The field of a link's status that says why its messages do not go back.
const PROBLEM: &str = "return_error";

pub struct WayBack<'a> {
    worker: &'a Worker,
    queue: &'a QueueTarget,
    uri: Uri,
    connection_name: &'a str,
    pool: Arc<Connections>,
    pump: &'a mut Option<Pump>,
    probe: AlarmProbe,
    rules: Rules,
    /// The trial whose message is on its way.
    trial: Option<Trial>,
    /// Since when the queue's first message has had to stay.
    held_since: Option<Instant>,
    /// When the latest batch was sent.
    sent_at: Instant,
    /// Whether the latest wait brought no confirm, although the batch is older than [`SLOW_CONFIRM`].
    is_overdue: bool,
    retry_at: Instant,
}

impl<'a> WayBack<'a> {
    pub fn new(
        worker: &'a Worker,
        queue: &'a QueueTarget,
        uri: Uri,
        connection_name: &'a str,
        pump: &'a mut Option<Pump>,
    ) -> Self {
        WayBack {
            worker,
            queue,
            pool: worker.broker.service::<Pools>().get(&uri, Role::Publishing),
            uri,
            connection_name,
            pump,
            probe: AlarmProbe::default(),
            rules: Rules::new(&worker.key.source),
            trial: None,
            held_since: None,
            sent_at: Instant::now(),
            is_overdue: false,
            retry_at: Instant::now(),
        }
    }

    /// Whether the next batch may be sent.
    pub fn is_due(&self) -> bool {
        Instant::now() >= self.retry_at && self.pump.as_ref().is_none_or(|pump| pump.in_flight() == 0)
    }

    /// Notes that no message waits to go back.
    pub fn rest(&mut self) {
        self.held_since = None;
        self.worker.report.set_detail(PROBLEM, None);
    }

    /// Awaits the outstanding confirms, and leaves all other messages to the local queue.
    pub async fn close(&mut self) {
        self.close_pump().await;
        self.rest();
    }

    /// Sends a batch to an upstream queue that has `waiting` ready messages.
    pub async fn send(&mut self, waiting: u64) {
        if let Err(error) = self.try_send(waiting).await {
            self.fail(error).await;
        }
    }

    /// Waits a moment for the confirms of the current batch, and returns how many have come.
    pub async fn await_confirms(&mut self) -> u64 {
        let Some(pump) = self.pump.as_mut() else { return 0 };
        let in_flight = pump.in_flight();
        // An idle pump gets a turn too, in which it handles the replies of its queue.
        let time = if in_flight > 0 { MAX_POLL } else { Duration::ZERO };
        let outcome = forward(pump, time, in_flight.max(1)).await;
        self.is_overdue = matches!(outcome, Ok(0)) && in_flight > 0 && self.sent_at.elapsed() >= SLOW_CONFIRM;

        match outcome.and_then(|confirmed| pump.source.flush().map(|()| confirmed)) {
            Ok(0) if pump.progress().pending > 0 => {
                self.report(&Error::UpstreamFull);
                0
            }
            Ok(0) if self.is_overdue => {
                self.report(&Error::UpstreamSilent);
                0
            }
            Ok(0) => 0,
            Ok(confirmed) => {
                if let Some(trial) = self.trial.take() {
                    self.rules.note_accepted(trial);
                }
                self.rest();
                confirmed
            }
            Err(error) => {
                self.fail(error).await;
                0
            }
        }
    }

    async fn try_send(&mut self, waiting: u64) -> Result {
        if self.held_since.take_if(|since| since.elapsed() >= RENEGOTIATE_AFTER).is_some() {
            self.close_pump().await;
            self.rules.forget_trials();
        }
        if self.pump.is_none() {
            timeout(OPEN_TIMEOUT, self.open()).await.map_err(|_| Error::UpstreamSilent)??;
        }

        self.rules.refresh(self.worker, self.queue);
        match self.count_movable(waiting).await {
            Ok(0) => Ok(()),
            Ok(count) => self.take(count).await,
            Err(obstacle) => {
                self.held_since.get_or_insert_with(Instant::now);
                self.report(&obstacle);
                Ok(())
            }
        }
    }

    async fn open(&mut self) -> Result {
        let worker = self.worker;
        let channel = connect(&self.pool, &self.uri, self.connection_name).await?.channel().await?;
        self.probe = AlarmProbe::open(channel).await?;

        let client = connect(&self.pool, &self.uri, self.connection_name).await?.channel().await?;
        let frame_max = client.frame_max();
        let mut destination = Remote::new(client);
        self.rules.negotiate(&mut destination, frame_max).await?;
        destination.start_publishing(Sink::Queue).await?;

        let unchanged: Transform = Box::new(|delivery| Ok(Some(delivery.message)));
        let mut pump =
            Pump::new(worker, end::downstream(worker)?, Box::new(destination), AckMode::OnConfirm, unchanged);
        pump.counter = Some(worker.broker.service::<Tallies>().counter(&worker.key, Direction::Back));
        *self.pump = Some(pump);
        Ok(())
    }

    /// How many of the queue's first messages make up the next batch. Fails if the very first one has to stay.
    async fn count_movable(&mut self, waiting: u64) -> Result<u16> {
        let broker = &self.worker.broker;
        let config = queue_config(broker, self.queue);
        let room = room(config.max_length, config.max_length_bytes, waiting);
        let is_stalled = self.held_since.is_some() || self.probe.silence() >= SLOW_CONFIRM;
        let is_frugal = is_stalled || broker.sessions().budget().forwarding.is_spent();
        let limit = room.min(if is_frugal { 1 } else { BATCH_MESSAGES });
        if limit == 0 {
            // Log nothing, because a slow consumer causes this again after each batch.
            let reason = "they wait for room under the length limit of the upstream's queue";
            self.worker.report.set_detail(PROBLEM, Some(reason.to_owned()));
            return Ok(0);
        }

        let mut count = 0;
        let mut bytes = 0;
        for peeked in broker.peek_local(self.queue, 0, limit as usize).await.unwrap_or_default() {
            let Body::Here(container) = peeked.body else { break };
            bytes += container.len();
            match self.rules.prepare(Message::parse(container)?, false) {
                Ok(outgoing) if outgoing.trial.is_none() => count += 1,
                first if count == 0 => return first.map(|_| 1),
                Ok(_) | Err(_) => break,
            }
            if bytes >= BATCH_BYTES {
                break;
            }
        }
        Ok(count)
    }

    async fn take(&mut self, count: u16) -> Result {
        if !self.probe.passes_within(MAX_POLL).await? {
            if self.probe.silence() >= SLOW_CONFIRM {
                self.report(&Error::UpstreamSilent);
            }
            return Ok(());
        }

        let Some(pump) = self.pump.as_mut() else { return Ok(()) };
        let taken = pump.source.fetch(&self.worker.key.name, count).await?;
        self.sent_at = Instant::now();

        // Check each message again, because the queue may have changed since the peek.
        for Delivery { tag, redelivered, failures, message } in taken {
            let outgoing = self.rules.prepare(message, redelivered)?;
            if self.trial.is_some() || (outgoing.trial.is_some() && pump.in_flight() > 0) {
                self.close_pump().await;
                return Ok(());
            }
            self.trial = outgoing.trial;
            pump.push(Delivery { tag, redelivered, failures, message: outgoing.message })?;
        }
        Ok(())
    }

    async fn fail(&mut self, error: Error) {
        let is_explained = self.trial.take().is_some_and(|trial| self.rules.note_failed(trial, &error));
        self.close_pump().await;
        if !is_explained {
            self.rules.forget_trials();
            self.report(&error);
            self.retry_at = Instant::now() + RETRY_DELAY;
        }
    }

    async fn close_pump(&mut self) {
        // Drain the pump in its slot, where a stopping worker finds it. Do not wait for confirms that are overdue,
        // because a local consumer would get more and more later messages first.
        let is_overdue = std::mem::take(&mut self.is_overdue);
        if let Some(pump) = self.pump.as_mut().filter(|pump| !is_overdue || !pump.awaits_only_confirms()) {
            pump.drain().await;
        }
        if let Some(pump) = self.pump.take() {
            pump.close(self.worker.close_timeout()).await;
        }
        self.probe = AlarmProbe::default();
        self.trial = None;
    }

    fn report(&self, error: &Error) {
        if self.worker.report.set_detail(PROBLEM, Some(error.to_string())) {
            tracing::warn!(worker = %self.worker.key, error = error.to_string(), "failed to return messages");
        }
    }
}

/// How many messages the upstream's queue takes without dropping one, if it has the local queue's limits. AMQP does not
/// tell a queue's bytes, so a queue with a limit in bytes gets messages only while it is empty.
fn room(max_length: Option<u64>, max_length_bytes: Option<u64>, waiting: u64) -> u64 {
    if max_length_bytes.is_some() && waiting > 0 { 0 } else { max_length.unwrap_or(u64::MAX).saturating_sub(waiting) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_never_exceeds_a_length_limit() {
        assert_eq!([0, 7, 10, 12].map(|waiting| room(Some(10), None, waiting)), [10, 3, 0, 0]);
        assert_eq!([0, 1].map(|waiting| room(Some(10), Some(1000), waiting)), [10, 0]);
        assert!(room(None, None, 1_000_000) > BATCH_MESSAGES);
    }
}
