//! Moves messages from a source to a destination.
//!
//! A rejected message stays unacknowledged and is published again from here. Requeueing it would count towards the
//! source's delivery limit, and a full destination would make the source drop messages. The same goes for a
//! message that the destination [refuses](crate::refusals) with an error, or [cannot route](crate::unroutable).
//!
//! Another broker may count the end of a subscription towards that limit too, for example at its consumer timeout. Before
//! a message reaches the limit, a shovel [forwards from memory](Pump::detach_source) instead of subscribing again.
//!
//! Nothing is acknowledged during a backup's [hold](warren_broker::moves::MoveHold), since the backup may have opened
//! only the destination so far. This applies to remote ends too, because any host name may lead back to this cluster.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};
use warren_broker::meter::Charge;
use warren_broker::moves::Mover;
use warren_proto::ids::Reference;
use warren_proto::message::Message;

use crate::end::detached::Detached;
use crate::end::{Delivery, End, Event, Subscription};
use crate::error::{Error, Result};
use crate::federation::moving::tally::Counter;
use crate::job::Key;
use crate::refusals::{OnRefusal, Refusals};
use crate::rejected::Rejected;
use crate::shovel::stream::{Tracker, Verdict};
use crate::status::{Flow, Progress};
use crate::unroutable::{Copies, Kept, OnUnroutable, Unroutable};
use crate::worker::Worker;

/// Bytes of messages in memory above which the source is not read.
const MAX_HELD_BYTES: usize = 32 << 20;
/// The same while the node's budget for all pumps is spent.
const RESERVE_BYTES: usize = 128 << 10;
/// Pause in publishing after a rejection, unless the retries are [paced](crate::rejected).
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The failed deliveries from which a message is *at risk* of being dropped by its source. No broker reports its limit,
/// so this is half of RabbitMQ's default. The other half is left for restarts of the shovel.
const RISKY_FAILURES: u32 = 10;
/// Interval between checks for the end of a backup's hold, while acknowledgements wait for it.
const BACKUP_POLL: Duration = Duration::from_millis(100);
/// How long a stopping pump waits for confirms, and a resuming one for the failed end to close.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// Bytes of a consumer tag that leave room for a number.
const MAX_TAG_PREFIX: usize = 230;

/// When a message is acknowledged at the source.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum AckMode {
    OnConfirm,
    OnPublish,
}

/// Makes the message to publish. `None` drops the delivery.
pub type Transform = Box<dyn FnMut(Delivery) -> Result<Option<Message>> + Send>;

/// A message that the destination has not confirmed.
pub struct Held {
    /// Its delivery tag at the source.
    pub tag: u64,
    pub message: Message,
    /// The revision of the routes that it has to follow.
    pub announced: Reference,
}

/// What a pump reports once it has let go of its source.
struct Detachment {
    problem: String,
    /// What was left of the quota. Forwarding a copy does not lower it, since the source delivers the message again.
    remaining: Option<u64>,
}

pub struct Pump {
    worker: Key,
    pub source: Box<dyn End>,
    destination: Box<dyn End>,
    mode: AckMode,
    transform: Transform,
    /// Deliveries still to be taken, if there is a limit.
    pub quota: Option<u64>,
    /// Counts the confirmed messages of a cutover's link.
    pub counter: Option<Counter>,
    /// Follows the position in a source that may be a stream.
    pub tracker: Option<Arc<Tracker>>,
    pub on_refusal: OnRefusal,
    refusals: Refusals,
    pub on_unroutable: OnUnroutable,
    unroutable: Unroutable,
    rejected: Rejected,
    /// The tags of the unacknowledged deliveries with at least [`RISKY_FAILURES`].
    at_risk: BTreeSet<u64>,
    detachment: Option<Detachment>,
    /// The first delivery tag of the source's present consumer.
    window_start: u64,
    /// How many deliveries of that consumer were unroutable.
    window_kept: usize,
    /// Set when a delivery cannot be decoded. Later deliveries then stay unacknowledged behind it.
    is_stuck: bool,
    unacknowledged: BTreeSet<u64>,
    pending: VecDeque<Held>,
    /// By the destination's sequence number.
    unconfirmed: BTreeMap<u64, Held>,
    held_bytes: usize,
    /// The same in the node's budget, with the cost of keeping each message.
    charge: Charge,
    /// Due to be sent. Only a backup keeps them here beyond a turn.
    acks: Vec<u64>,
    /// The tags that this turn has published, if the mode acknowledges them before their confirms.
    early_acks: Vec<u64>,
    mover: Mover,
    retry_at: Option<Instant>,
    forwarded: u64,
    destination_failed: bool,
}

impl Pump {
    pub fn new(
        worker: &Worker,
        source: Box<dyn End>,
        destination: Box<dyn End>,
        mode: AckMode,
        transform: Transform,
    ) -> Self {
        Pump {
            worker: worker.key.clone(),
            source,
            destination,
            mode,
            transform,
            quota: None,
            counter: None,
            tracker: None,
            on_refusal: OnRefusal::Fail,
            refusals: Refusals::default(),
            on_unroutable: OnUnroutable::Keep,
            unroutable: Unroutable::default(),
            rejected: Rejected::default(),
            at_risk: BTreeSet::new(),
            detachment: None,
            window_start: 0,
            window_kept: 0,
            is_stuck: false,
            unacknowledged: BTreeSet::new(),
            pending: VecDeque::new(),
            unconfirmed: BTreeMap::new(),
            held_bytes: 0,
            charge: worker.broker.sessions().budget().forwarding.charge(0),
            acks: Vec::new(),
            early_acks: Vec::new(),
            mover: Mover::new(Arc::clone(worker.broker.sessions().move_hold()), &worker.key.to_string()),
            retry_at: None,
            forwarded: 0,
            destination_failed: false,
        }
    }

    /// Whether the whole quota is confirmed and acknowledged.
    pub fn is_finished(&self) -> bool {
        self.quota == Some(0) && self.in_flight() == 0 && self.unroutable.count() == 0 && self.acks.is_empty()
    }

    /// The messages that the pump has taken, and is trying to forward now.
    pub fn in_flight(&self) -> u64 {
        (self.pending.len() + self.rejected.count() + self.unconfirmed.len()) as u64
    }

    /// Whether the pump has taken a message that the destination does not have yet.
    pub fn holds_messages(&self) -> bool {
        self.in_flight() > 0 || self.unroutable.count() > 0 || self.is_stuck
    }

    /// Whether a few more subscriptions could make the source drop a message that the pump holds.
    pub fn holds_message_at_risk(&self) -> bool {
        !self.at_risk.is_empty() && self.holds_messages()
    }

    /// Closes the source, which takes its messages back. The pump goes on forwarding its copies of them.
    #[warren_env::boxed]
    pub async fn detach_source(&mut self) {
        let cause = self.problem().unwrap_or("the destination is full, blocked or down");
        let problem = format!(
            "stopped reading, because the source may drop a message at its delivery limit; forwarding goes on once the \
             destination takes the messages that it holds, or when it is restarted: {cause}"
        );
        self.detachment = Some(Detachment { problem, remaining: self.progress().remaining });
        let source = std::mem::replace(&mut self.source, Box::new(Detached));
        let _ = timeout(STOP_TIMEOUT, source.close()).await;
    }

    /// Whether confirms are outstanding, and no acknowledgement waits for a backup.
    pub fn awaits_only_confirms(&self) -> bool {
        !self.unconfirmed.is_empty() && self.acks.is_empty()
    }

    /// Publishes a delivery that the caller has [fetched](End::fetch) from the source.
    pub fn push(&mut self, delivery: Delivery) -> Result {
        self.take(delivery)?;
        self.publish().inspect_err(|_| self.destination_failed = true)
    }

    /// Names a message that cannot be forwarded, with the reason.
    pub fn problem(&self) -> Option<&str> {
        match &self.detachment {
            Some(detachment) => Some(&detachment.problem),
            None => self.refusals.problem().or(self.unroutable.problem()),
        }
    }

    /// Like [`problem`](Self::problem), for a message that the destination refuses with an error.
    pub fn refusal(&self) -> Option<&str> {
        self.refusals.problem()
    }

    /// Renews the source's `subscription` if unroutable messages take half of its prefetch window. They would otherwise
    /// come to fill the window, and stop the messages that have a route.
    pub async fn free_window(&mut self, subscription: &Subscription<'_>) -> Result {
        let is_clogged = self.window_kept > 0 && 2 * self.window_kept >= subscription.prefetch.into();
        // A new consumer of what may be a stream would start at another offset.
        if !is_clogged || self.unroutable.is_full() || self.quota == Some(0) || self.tracker.is_some() {
            return Ok(());
        }

        self.window_start = self.unacknowledged.last().map_or(0, |tag| *tag).max(self.window_start) + 1;
        self.window_kept = 0;
        let prefix = &subscription.tag[..subscription.tag.floor_char_boundary(MAX_TAG_PREFIX)];
        let tag = format!("{prefix}-{}", self.window_start);
        self.source.resubscribe(&Subscription { tag: &tag, ..*subscription }).await
    }

    /// Whether the source may still count earlier consumers of this pump, for the messages that they hold.
    pub fn has_resubscribed(&self) -> bool {
        self.window_start > 0
    }

    pub fn progress(&self) -> Progress {
        let pending = (self.pending.len() + self.rejected.count()) as u64;
        let unconfirmed = self.unconfirmed.len() as u64;
        let unroutable = self.unroutable.count() as u64;
        let flow = if self.destination.is_blocked() {
            Flow::Blocked
        } else if pending > 0 && unconfirmed == 0 {
            Flow::Throttled
        } else {
            Flow::Running
        };
        let remaining = match &self.detachment {
            Some(detachment) => detachment.remaining,
            // Include the acknowledgements that a backup holds back, since the source redelivers those messages after a
            // reconnect.
            None => self.quota.map(|quota| quota + self.unacknowledged_count()),
        };
        Progress { flow, forwarded: self.forwarded, pending, unconfirmed, unroutable, remaining }
    }

    /// The deliveries that count towards the quota, and that the source has not been told to drop.
    fn unacknowledged_count(&self) -> u64 {
        // A copy that is being retried is in flight too.
        self.in_flight() + (self.unroutable.count() - self.unroutable.retrying() + self.acks.len()) as u64
    }

    /// Which unroutable messages stay in memory. A stream takes no message back, and a quota must not count one twice.
    fn copies(&self) -> Copies {
        if self.tracker.is_some() || self.quota.is_some() {
            Copies::All
        } else if self.charge.is_spent() {
            Copies::One
        } else {
            Copies::Bounded
        }
    }

    /// Pauses the source while the pump holds its share of the node's memory.
    fn limit_intake(&mut self) {
        let held = self.held_bytes + self.in_flight() as usize * size_of::<Held>();
        self.charge.set(held);
        let limit = if self.charge.is_spent() { RESERVE_BYTES } else { MAX_HELD_BYTES };
        // Copies that have a bound of their own must not stop the messages that have a route.
        let exempt = if self.copies() == Copies::All { 0 } else { self.unroutable.copy_bytes() };
        self.source.pause(held - exempt > limit || self.destination.is_draining());
    }

    /// Waits for either end, and handles one batch. Cancel safe.
    pub async fn turn(&mut self) -> Result {
        let outcome = self.exchange().await;
        if let Err(error) = &outcome
            && self.destination_failed
        {
            let suspects = Vec::from_iter(self.unconfirmed.values().map(|held| (held.tag, &held.message)));
            self.refusals.note_failure(&suspects, error);
        }
        outcome
    }

    async fn exchange(&mut self) -> Result {
        self.limit_intake();
        self.source.flush()?;
        self.destination.flush().inspect_err(|_| self.destination_failed = true)?;
        tokio::task::coop::consume_budget().await;
        let mut deliveries = Vec::new();
        let mut outcomes = Vec::new();
        let reroute_at = self.unroutable.retry_at();
        let probe_at = self.rejected.probe_at();
        let waited = tokio::select! {
            waited = self.source.wait(&mut deliveries) => waited,
            waited = self.destination.wait(&mut outcomes) => waited.inspect_err(|_| self.destination_failed = true),
            () = sleep_until(self.retry_at.unwrap_or_else(Instant::now)), if self.retry_at.is_some() => {
                self.retry_at = None;
                self.pending.make_contiguous().sort_by_key(|held| held.tag);
                Ok(())
            }
            () = sleep_until(reroute_at.unwrap_or_else(Instant::now)), if reroute_at.is_some() => {
                self.unroutable.take_retries().into_iter().rev().for_each(|held| self.pending.push_front(held));
                Ok(())
            }
            () = sleep_until(probe_at.unwrap_or_else(Instant::now)), if probe_at.is_some() => {
                let probe = self.rejected.take_probe();
                self.retry(probe);
                Ok(())
            }
            () = await_backup(&self.acks) => Ok(()),
            () = await_save(self.tracker.as_deref()) => Ok(()),
        };
        let handled = outcomes.into_iter().chain(deliveries).try_for_each(|event| self.handle(event));
        let outcome = waited.and(handled).and_then(|()| self.publish().inspect_err(|_| self.destination_failed = true));
        self.send_acks();
        outcome
    }

    /// Lets the source drop its messages, unless a backup forbids that.
    fn send_acks(&mut self) {
        if self.acks.is_empty() && self.early_acks.is_empty() {
            return;
        }
        if !self.mover.try_release(self.early_acks.len()) {
            // A backup holds acknowledgements back. Drop the early ones: their messages are acknowledged once they are
            // confirmed.
            self.early_acks.clear();
            return;
        }

        for tag in &self.early_acks {
            self.unacknowledged.remove(tag);
            self.at_risk.remove(tag);
        }
        self.acks.append(&mut self.early_acks);
        self.flush_acks();
    }

    fn flush_acks(&mut self) {
        self.acks.sort_unstable();
        self.source.acknowledge(&self.acks, self.unacknowledged.first().copied().unwrap_or(u64::MAX));
        self.acks.clear();
    }

    /// Whether the last error was the destination's. The pump can then go on with another one.
    pub fn destination_failed(&self) -> bool {
        self.destination_failed
    }

    /// Keeps the source's connection alive, and returns only its error. Cancel safe.
    #[warren_env::boxed]
    pub async fn hold(&mut self) -> Result {
        loop {
            self.limit_intake();
            self.source.flush()?;
            let mut deliveries = Vec::new();
            tokio::select! {
                biased;
                waited = self.source.wait(&mut deliveries) => waited?,
                () = await_backup(&self.acks) => {}
            }
            deliveries.into_iter().try_for_each(|event| self.handle(event))?;
            self.send_acks();
        }
    }

    /// Goes on with another destination, which gets all that is unconfirmed.
    #[warren_env::boxed]
    pub async fn resume(&mut self, destination: Box<dyn End>, transform: Transform) {
        let failed = std::mem::replace(&mut self.destination, destination);
        self.pending.extend(std::mem::take(&mut self.unconfirmed).into_values());
        (self.transform, self.destination_failed, self.retry_at) = (transform, false, Some(Instant::now()));
        let _ = timeout(STOP_TIMEOUT, failed.close()).await;
    }

    fn handle(&mut self, event: Event) -> Result {
        match event {
            Event::Delivery(delivery) => self.take(delivery)?,
            Event::Confirmed(range) => self.confirm(range),
            Event::Rejected(range) => self.reject(range),
            Event::Unroutable(range) => match (self.on_unroutable, self.mode) {
                (OnUnroutable::Drop, _) => self.confirm(range),
                (OnUnroutable::Keep, AckMode::OnConfirm) => {
                    self.resolve(range).into_iter().for_each(|held| self.keep_unroutable(held));
                }
                // The source has dropped the message already, so it cannot wait there.
                (OnUnroutable::Keep, AckMode::OnPublish) => self.reject(range),
            },
        }
        Ok(())
    }

    fn confirm(&mut self, range: RangeInclusive<u64>) {
        let confirmed = self.resolve(range);
        if let Some(tracker) = &self.tracker {
            tracker.confirm(confirmed.iter().map(|held| held.tag));
        }

        let mut arrived = 0;
        for held in confirmed {
            self.held_bytes -= held.message.encoded_len();
            self.forwarded += 1;
            if let Some(counter) = &self.counter {
                counter.count();
            }
            if !self.acknowledge(held.tag) && self.mode == AckMode::OnPublish {
                arrived += 1;
            }
            for tag in self.unroutable.note_confirmed(&held) {
                self.unacknowledged.remove(&tag);
                self.at_risk.remove(&tag);
                self.source.requeue(tag);
            }
            self.release_rejected(&held);
        }
        self.mover.arrived(arrived);
    }

    fn reject(&mut self, range: RangeInclusive<u64>) {
        let rejected = self.resolve(range);
        // A retry that was paced stays so, although a destination in this node may have replaced the other broker.
        if self.destination.may_repeat_retries() || self.rejected.is_retrying() {
            rejected.into_iter().for_each(|held| self.rejected.keep(held));
            return;
        }

        self.pending.extend(rejected);
        if self.retry_at.is_none() {
            tracing::debug!(worker = %self.worker, "destination rejected a message");
            self.retry_at = Some(Instant::now() + RETRY_DELAY);
        }
    }

    /// Retries further rejected messages if `accepted` was one of them.
    fn release_rejected(&mut self, accepted: &Held) {
        let released = self.rejected.note_accepted(accepted);
        self.retry(released);
    }

    /// Queues messages ahead of later ones, which may be waiting for a stream's position to pass them.
    fn retry(&mut self, messages: impl IntoIterator<Item = Held>) {
        for held in messages {
            let index = self.pending.partition_point(|other| other.tag < held.tag);
            self.pending.insert(index, held);
        }
    }

    fn keep_unroutable(&mut self, held: Held) {
        self.release_rejected(&held);
        let tag = held.tag;
        let size = held.message.encoded_len();
        match self.unroutable.keep(held, self.copies()) {
            Kept::Already => return,
            Kept::InMemory => {}
            Kept::AtSource => self.held_bytes -= size,
        }

        // A stream keeps an acknowledged message, and the shovel's position stays before it until it is confirmed.
        if self.tracker.as_ref().is_some_and(|tracker| tracker.is_stream()) {
            self.acknowledge(tag);
        } else if tag >= self.window_start {
            self.window_kept += 1;
        }
    }

    fn resolve(&mut self, range: RangeInclusive<u64>) -> Vec<Held> {
        let resolved = self.unconfirmed.extract_if(range, |_, _| true).map(|(_, held)| held);
        resolved.inspect(|held| self.refusals.note_outcome(held.tag)).collect()
    }

    fn take(&mut self, delivery: Delivery) -> Result {
        let tag = delivery.tag;
        self.unacknowledged.insert(tag);
        if delivery.failures >= RISKY_FAILURES {
            self.at_risk.insert(tag);
        }
        if self.quota == Some(0) || self.is_stuck {
            return Ok(());
        }
        match self.tracker.as_ref().map(|tracker| tracker.deliver(&delivery)).transpose()? {
            None | Some(Verdict::Forward) => {}
            Some(Verdict::NoStream) => self.tracker = None,
            Some(Verdict::Skip) => {
                self.acknowledge(tag);
                return Ok(());
            }
        }

        match (self.transform)(delivery) {
            Ok(Some(message)) => {
                self.quota = self.quota.map(|quota| quota - 1);
                self.held_bytes += message.encoded_len();
                let announced = self.destination.routes().map(|routes| routes.announced()).unwrap_or_default();
                self.pending.push_back(Held { tag, message, announced });
            }
            Ok(None) => _ = self.acknowledge(tag),
            // Do not reconnect: the source would redeliver the same message, and count that towards its delivery limit.
            Err(error) => {
                self.refusals.note_left(None, &error);
                self.is_stuck = self.on_refusal != OnRefusal::Pass;
            }
        }
        Ok(())
    }

    fn publish(&mut self) -> Result {
        while self.retry_at.is_none()
            && let Some(next) = self.pending.front()
            && self.may_publish(next.tag)
            && self.destination.routes().is_none_or(|routes| routes.admits(next.announced))
        {
            match self.destination.publish(&next.message) {
                Ok(None) => break,
                Ok(Some(sequence)) => {
                    if self.mode == AckMode::OnPublish && self.unacknowledged.contains(&next.tag) {
                        self.early_acks.push(next.tag);
                    }
                    self.unconfirmed.extend(self.pending.pop_front().map(|held| (sequence, held)));
                }
                Err(error @ Error::TooLarge(_)) if self.on_refusal == OnRefusal::Pass => {
                    self.refusals.note_left(Some(&next.message), &error);
                    self.held_bytes -= next.message.encoded_len();
                    self.pending.pop_front();
                }
                // Await the confirms of the earlier messages first. Otherwise they would be sent again after a
                // reconnect.
                Err(_) if !self.unconfirmed.is_empty() => break,
                Err(error) => {
                    self.refusals.note_refused(next.tag, &next.message, &error);
                    if self.on_refusal == OnRefusal::Fail {
                        return Err(error);
                    }
                    self.retry_at = Some(Instant::now() + RETRY_DELAY);
                }
            }
        }
        Ok(())
    }

    fn may_publish(&self, tag: u64) -> bool {
        let is_isolated = |tag| self.refusals.is_isolated(tag);
        let must_wait =
            self.unconfirmed.values().next().is_some_and(|other| is_isolated(other.tag) || is_isolated(tag));
        !must_wait && self.tracker.as_ref().is_none_or(|tracker| tracker.admits(tag))
    }

    /// Returns false if the delivery was acknowledged before.
    fn acknowledge(&mut self, tag: u64) -> bool {
        self.at_risk.remove(&tag);
        let is_due = self.unacknowledged.remove(&tag);
        if is_due {
            self.acks.push(tag);
        }
        is_due
    }

    /// Takes no more deliveries and awaits outstanding confirms, so that an orderly stop duplicates nothing.
    #[warren_env::boxed]
    pub async fn drain(&mut self) {
        let settle = async {
            if !self.destination_failed {
                self.quota = Some(0);
                while !self.unconfirmed.is_empty() && self.turn().await.is_ok() {}
            }
            while !self.acks.is_empty() {
                sleep(BACKUP_POLL).await;
                self.send_acks();
            }
        };
        let _ = timeout(STOP_TIMEOUT, settle).await;
    }

    pub async fn close(mut self, limit: Duration) {
        // Send the remaining acknowledgements even during a backup's hold. The backup then warns, which is better than
        // the source redelivering these messages.
        if !self.acks.is_empty() {
            self.mover.force_release();
            self.flush_acks();
        }
        let _ = timeout(limit, futures_util::future::join(self.source.close(), self.destination.close())).await;
    }
}

/// Ends when a stream's position has been saved, which may let further messages be published.
async fn await_save(tracker: Option<&Tracker>) {
    match tracker {
        Some(tracker) => tracker.await_save().await,
        None => std::future::pending().await,
    }
}

/// Ends when it is time to try again to send `acks`, and never if there are none.
async fn await_backup(acks: &[u64]) {
    if acks.is_empty() { std::future::pending().await } else { sleep(BACKUP_POLL).await }
}
