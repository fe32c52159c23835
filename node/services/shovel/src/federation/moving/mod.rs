//! The queue link of a cutover, which an upstream with `move` gets. It differs from an ordinary one in that it leaves
//! messages and upstream as they are:
//!
//! - A message keeps its exchange, routing key, `user_id`, deaths and redelivery mark, and gets no header.
//! - The links of a node share one connection to the upstream, and a link declares no queue there.
//! - A client that polls counts as a consumer.
//! - Once it has had a consumer to feed, it keeps the upstream's queue from expiring or deleting itself.
//! - Its own queue does not expire while it waits for its consumers.
//!
//! With `two-way`, it also [returns](way_back) messages while only the upstream has consumers. A message moves only
//! towards a consumer, so none travels while nobody consumes.
//! The local queue wakes the link as soon as it has a message and no consumer, since its length limit or time to live
//! could remove that message before the next poll.

mod alarm_probe;
mod outgoing;
mod pool;
pub mod signals;
pub mod tally;
pub mod used;
mod way_back;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use warren_broker::error::no_queue;
use warren_broker::moves::queue_config;
use warren_broker::publisher::adopt_deaths;
use warren_broker::queue::unattended::UnattendedWatch;
use warren_client::amqp091::Connection;
use warren_metastore::projections::QueueTarget;
use warren_proto::amqp091::{BasicGet, FieldTable, Method, QueueDeclareOk};

use super::Upstream;
use super::queue::{MAX_POLL, MIN_POLL, PRIORITY, STATS_TIMEOUT, forward, has_consumer};
use crate::end::amqp091::Remote;
use crate::end::topology::{check_queue, short};
use crate::end::{self, FETCH_TAG, HEARTBEAT, Sink, Subscription};
use crate::error::{Error, Result};
use crate::pump::{Pump, Transform};
use crate::worker::{Pumps, Worker};
use pool::{Pools, Role, connect};
use tally::{Direction, Tallies};
use used::UsedLinks;
use way_back::WayBack;

/// Interval between looks for a queue that the upstream lacks. RabbitMQ logs each as an error.
const MISSING_POLL: Duration = Duration::from_secs(10);
/// The longest interval between two renewals of the upstream's expiring queue.
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// The most messages that are fetched at a time from an auto-delete queue, for a client that polls.
const GET_BATCH: u32 = 32;

#[warren_env::boxed]
pub async fn run(worker: &Worker, upstream: &Upstream, pumps: &mut Pumps) -> Result {
    let key = &worker.key;
    let queue =
        worker.broker.metadata().queue_target(&key.vhost, &key.name).ok_or_else(|| no_queue(&key.vhost, &key.name))?;
    let uri = warren_env::random::rng().choice(&upstream.uris).filter(|uri| uri.given.address);
    let uri = uri.ok_or(Error::MoveWithoutHost)?;
    let mut uri = worker.settings.amqp091_tls.apply(uri);
    uri.heartbeat.get_or_insert(HEARTBEAT);

    let tag = upstream.tag(&key.upstream);
    let pool = worker.broker.service::<Pools>().get(&uri, Role::Consuming);
    let connection = connect(&pool, &uri, &tag).await.map_err(|cause| Error::connect(&uri, cause))?;
    uri.ambiguous = false;
    worker.started([("uri".into(), uri.to_string()), ("consumer_tag".into(), tag.clone())]);

    let now = Instant::now();
    let mut link = Link {
        worker,
        upstream,
        queue: &queue,
        tag: &tag,
        connection,
        pump: &mut pumps.forward,
        way_back: WayBack::new(worker, &queue, uri, &tag, &mut pumps.second),
        unattended: UnattendedWatch::default(),
        is_subscribed: false,
        has_served: false,
        missing_until: now,
        renewed_at: now,
        probed_at: now,
    };
    let mut poll = MAX_POLL;
    loop {
        // Watch the queue before reading its counts, so that no message arrives unnoticed in between.
        link.watch_queue().await;
        let returned = link.follow_consumers().await?;

        // Go on at once after a batch, because the messages that it has left in the queue do not wake the link again.
        let is_busy = link.pump_for(if returned > 0 { Duration::ZERO } else { poll }).await?;
        poll = if is_busy || returned > 0 { MIN_POLL } else { MAX_POLL.min(poll * 2) };
    }
}

struct Link<'a> {
    worker: &'a Worker,
    upstream: &'a Upstream,
    queue: &'a QueueTarget,
    tag: &'a str,
    connection: Arc<Connection>,
    /// Brings the upstream's messages. It takes a channel, so it is opened only once it is needed.
    pump: &'a mut Option<Pump>,
    way_back: WayBack<'a>,
    /// Wakes the link when the local queue has messages that may have to go back.
    unattended: UnattendedWatch,
    is_subscribed: bool,
    /// Whether the local queue has had a consumer. Until then, the upstream's queue is left to its own clients.
    has_served: bool,
    /// The upstream lacked the queue, and is not asked again before this time.
    missing_until: Instant,
    /// When the local queue's expiry was last restarted.
    renewed_at: Instant,
    /// When the upstream's queue was last declared passively.
    probed_at: Instant,
}

impl Link<'_> {
    /// Watches the local queue while the link is two-way, unless a client that polls keeps the messages here.
    async fn watch_queue(&mut self) {
        let signals = &self.worker.signals;
        if !signals.options().is_two_way || signals.is_polled() {
            self.unattended = UnattendedWatch::default();
        } else if !self.unattended.is_active() {
            self.unattended = self.worker.broker.watch_unattended(self.queue.group).await;
        }
    }

    /// Decides which way messages go now. Returns how many have gone back to the upstream.
    async fn follow_consumers(&mut self) -> Result<u64> {
        self.connection.check()?;
        let stats = self.worker.broker.queue_stats(self.queue, STATS_TIMEOUT).await?;
        let expires = queue_config(&self.worker.broker, self.queue).expires_ms.map(Duration::from_millis);
        let is_consumed = has_consumer(&stats);
        let is_polled = self.worker.signals.is_polled();
        let has_demand = stats.ready == 0 && (is_consumed || is_polled);
        if !self.has_served && (is_consumed || is_polled) {
            let broker = &self.worker.broker;
            let directory = broker.config().data.clone();
            broker.service::<UsedLinks>().add(self.worker.key.id(), directory).await?;
            self.has_served = true;
        }

        if self.queue.record().auto_delete {
            // The end of a subscription could delete the upstream's queue. So the link subscribes only for a consumer,
            // whose leaving deletes the local queue too, and serves a client that polls with gets.
            self.set_subscribed(self.is_subscribed || is_consumed).await?;
            if has_demand && !self.is_subscribed {
                self.get().await?;
            }
        } else {
            // Bring the whole backlog of an expiring queue to its consumer, since it would go if the link failed.
            self.set_subscribed(has_demand || (is_consumed && expires.is_some())).await?;
        }
        if let Some(expires) = expires {
            self.renew(expires).await?;
        }

        // Any consumer of a client keeps the messages here, also one that is waiting or has a low priority.
        let has_client = is_polled || stats.consumers.iter().any(|found| !found.tag.starts_with(FETCH_TAG.as_bytes()));
        let is_two_way = self.worker.signals.options().is_two_way;
        let may_return = is_two_way && !has_client && !self.is_subscribed;
        if !may_return {
            self.way_back.close().await;
        }
        // A cutover begins its drain when this field is gone, so the way back is closed first.
        self.worker.report.set_detail("direction", is_two_way.then(|| "two-way".to_owned()));

        if may_return && self.way_back.is_due() {
            let counts = if stats.ready > 0 { self.probe().await? } else { None };
            match counts.filter(|counts| counts.consumer_count > 0) {
                Some(counts) => self.way_back.send(counts.message_count.into()).await,
                None => self.way_back.rest(),
            }
        }
        Ok(self.way_back.await_confirms().await)
    }

    /// Brings messages for at most `time`, or until the local queue wakes the link. Returns false if the time has passed
    /// with neither a message nor a wake-up.
    async fn pump_for(&mut self, time: Duration) -> Result<bool> {
        let Some(pump) = self.pump.as_mut() else {
            return Ok(timeout(time, self.unattended.wait()).await.is_ok());
        };
        let is_busy = tokio::select! {
            biased;
            brought = forward(pump, time, self.upstream.prefetch.into()) => brought? > 0,
            () = self.unattended.wait() => true,
        };
        self.worker.follow(pump);
        Ok(is_busy)
    }

    async fn set_subscribed(&mut self, is_wanted: bool) -> Result {
        if is_wanted == self.is_subscribed {
            return Ok(());
        }
        if self.pump.is_none() {
            self.probe().await?;
        }
        let Some(pump) = self.pump.as_mut() else { return Ok(()) };

        if is_wanted {
            let arguments = FieldTable::new().with("x-priority", PRIORITY);
            let queue = &self.worker.key.source;
            let subscription =
                Subscription { queue, tag: self.tag, prefetch: self.upstream.prefetch, arguments: &arguments };
            pump.source.subscribe(&subscription).await?;
        } else {
            pump.source.unsubscribe().await?;
        }
        self.is_subscribed = is_wanted;
        Ok(())
    }

    /// Asks the upstream for a batch of messages, which reach the pump as deliveries.
    async fn get(&mut self) -> Result {
        let ready = self.probe().await?.map_or(0, |counts| counts.message_count);
        if let Some(pump) = self.pump.as_mut().filter(|pump| pump.in_flight() == 0) {
            let get = Method::from(BasicGet { queue: short(&self.worker.key.source), ..Default::default() });
            pump.source.apply(vec![get; ready.min(GET_BATCH) as usize]).await?;
        }
        Ok(())
    }

    /// Restarts the expiry of both queues, where that is due.
    async fn renew(&mut self, expires: Duration) -> Result {
        if self.renewed_at.elapsed() >= MAX_POLL {
            self.worker.broker.router().renew(self.queue, STATS_TIMEOUT).await?;
            self.renewed_at = Instant::now();
        }
        let is_due = self.probed_at.elapsed() >= MAX_RENEWAL_INTERVAL.min(expires / 4);
        if is_due && self.has_served && !self.is_subscribed {
            self.probe().await?;
        }
        Ok(())
    }

    /// Reads the counts of the upstream's queue, which also restarts its expiry. `None` if the queue is missing.
    async fn probe(&mut self) -> Result<Option<QueueDeclareOk>> {
        debug_assert!(!self.is_subscribed, "the link would count its own consumer");
        if Instant::now() < self.missing_until {
            return Ok(None);
        }
        if self.pump.is_none() {
            *self.pump = Some(open_pump(self.worker, self.upstream, &self.connection).await?);
        }
        let Some(pump) = self.pump.as_mut() else { return Ok(None) };

        self.probed_at = Instant::now();
        match pump.source.apply(vec![check_queue(&self.worker.key.source)]).await {
            Err(error) if error.is_not_found() => {}
            counts => return counts.map(Some),
        }

        // The refusal has closed the channel, so the pump's delivery tags are no longer valid.
        self.missing_until = Instant::now() + MISSING_POLL;
        if let Some(pump) = self.pump.take() {
            self.worker.report.closed(pump.progress());
            pump.close(self.worker.close_timeout()).await;
        }
        Ok(None)
    }
}

async fn open_pump(worker: &Worker, upstream: &Upstream, connection: &Arc<Connection>) -> Result<Pump> {
    let source = Remote::new(connection.channel().await?).leaving_above(worker.settings.max_message_size);
    let mut destination = end::downstream(worker)?;
    destination.start_publishing(Sink::Put(&worker.key.name)).await?;

    let name = worker.key.name.clone();
    let transform: Transform = Box::new(move |delivery| {
        let message = adopt_deaths(delivery.message)?;
        Ok(Some(if delivery.redelivered { message.redelivered_in(&name) } else { message }))
    });
    let mut pump = Pump::new(worker, Box::new(source), destination, upstream.ack_mode, transform);
    pump.counter = Some(worker.broker.service::<Tallies>().counter(&worker.key, Direction::Forward));
    Ok(pump)
}
