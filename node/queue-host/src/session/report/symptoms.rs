//! What a client's session adds to the node's [symptoms](crate::symptoms).

use std::sync::Arc;

use bytes::Bytes;
use warren_env::time::Instant;
use warren_proto::ids::SessionRef;
use warren_proto::message::Message;

use crate::queue_rpc::protocol::Settlement;
use crate::route::Route;
use crate::session::consume::unacked::Unacked;
use crate::stats::{Protocol, Stats};
use crate::symptoms::{Loop, Loops, MIN_RETURNS, Return, UnroutablePublishes, describe, fingerprint, remember_key};

/// The most redeliveries that a session tracks at a time. A message in a requeue loop is redelivered so often that it
/// is soon among them.
const MAX_FOLLOWED: usize = 16;

/// Records a session's unroutable publishes and requeue loops. It records nothing for the broker's own sessions, and
/// allocates only when there is something to record.
#[derive(Default)]
pub(in crate::session) struct Symptoms {
    /// The virtual host, if unroutable publishes are worth noting.
    vhost: Option<Arc<str>>,
    follows_redeliveries: bool,
    dropped: Option<Box<Dropped>>,
    followed: Option<Box<Followed>>,
}

/// Consecutive unroutable publishes to one exchange, since the last flush.
struct Dropped {
    exchange: Arc<str>,
    messages: u64,
    keys: Vec<String>,
}

/// Unsettled redeliveries. Dropping it counts them as returned, as their queues do when a session ends.
struct Followed {
    stats: Arc<Stats>,
    deliveries: Vec<(Unacked, Return)>,
}

impl Drop for Followed {
    fn drop(&mut self) {
        for (_, returned) in self.deliveries.drain(..) {
            self.stats.totals::<Loops>().returned(returned, Instant::now());
        }
    }
}

/// A message that its queue has handed out before.
pub(in crate::session) struct Redelivery<'a> {
    pub delivery: Unacked,
    /// A lower bound on how often the message was delivered before.
    pub acquired_count: u32,
    pub container: &'a Bytes,
    pub session: SessionRef,
    pub tag: &'a [u8],
}

impl Symptoms {
    pub fn of_client(protocol: Protocol, vhost: &Arc<str>) -> Self {
        Symptoms {
            // Ignore unroutable MQTT publishes, because a topic without subscribers is normal.
            vhost: (protocol.family() != "mqtt").then(|| Arc::clone(vhost)),
            // Ignore redeliveries over the HTTP API, whose users look at messages by fetching and requeueing them.
            follows_redeliveries: protocol != Protocol::Http,
            ..Symptoms::default()
        }
    }

    /// Notes a publish that reaches no queue, and whose publisher is not told.
    #[cold]
    pub fn dropped(&mut self, stats: &Stats, route: &Route, head: &Bytes) {
        // Do not report the message if a recent-history exchange has stored it, or if the frontend has excluded its
        // queues.
        let is_astray = self.vhost.is_some() && route.history.exchanges.is_empty() && !route.narrowed;
        let Some(exchange) = route.exchange.as_ref().filter(|_| is_astray) else { return };
        if self.dropped.as_ref().is_some_and(|dropped| dropped.exchange != *exchange) {
            self.flush(stats);
        }

        let new = || Box::new(Dropped { exchange: Arc::clone(exchange), messages: 0, keys: Vec::new() });
        let dropped = self.dropped.get_or_insert_with(new);
        dropped.messages += 1;
        if let Ok(message) = Message::parse(head.clone()) {
            remember_key(&mut dropped.keys, &message.routing_key_lossy());
        }
    }

    /// Adds the gathered unroutable publishes to the node's table, which is thus locked only once per batch.
    #[inline]
    pub fn flush(&mut self, stats: &Stats) {
        if let Some(dropped) = self.dropped.take()
            && let Some(vhost) = &self.vhost
        {
            let Dropped { exchange, messages, keys } = *dropped;
            stats.totals::<UnroutablePublishes>().add(vhost, &exchange, messages, keys);
        }
    }

    /// Follows a redelivery until it is settled, if there is room. `unsettled` counts the session's other deliveries.
    #[cold]
    pub fn redelivered(&mut self, stats: &Arc<Stats>, redelivery: Redelivery<'_>, unsettled: usize) {
        let Redelivery { delivery, acquired_count, container, session, tag } = redelivery;
        let is_full = self.followed.as_ref().is_some_and(|followed| followed.deliveries.len() == MAX_FOLLOWED);
        if !self.follows_redeliveries || (is_full && unsettled > 0) {
            return;
        }
        if is_full {
            // The session has no unsettled deliveries, so the tracked ones were requeued without a settlement, as after
            // a consumer timeout. Stop tracking them.
            self.followed = None;
        }

        let Ok(message) = Message::parse(container.clone()) else { return };
        let fingerprint = fingerprint(&message);
        let seen = stats.totals::<Loops>().returns(delivery.group, fingerprint, Instant::now());
        let returns = seen.max(acquired_count.into()) + 1;
        let message = if returns >= MIN_RETURNS { describe(message) } else { String::new() };
        let outcome = Loop { group: delivery.group, returns, session, tag: tag.to_vec(), message };

        let new = || Box::new(Followed { stats: Arc::clone(stats), deliveries: Vec::new() });
        self.followed.get_or_insert_with(new).deliveries.push((delivery, Return { fingerprint, outcome }));
    }

    #[inline]
    pub fn settled(&mut self, delivery: Unacked, settlement: Settlement) {
        if let Some(followed) = &mut self.followed
            && !followed.settled(delivery, settlement)
        {
            self.followed = None;
        }
    }

    pub fn check_invariants(&self) {
        if let Some(followed) = &self.followed {
            assert!((1..=MAX_FOLLOWED).contains(&followed.deliveries.len()), "none or too many are followed");
        }
    }
}

impl Followed {
    /// Returns whether any delivery is left.
    fn settled(&mut self, delivery: Unacked, settlement: Settlement) -> bool {
        if let Some(at) = self.deliveries.iter().position(|(known, _)| *known == delivery) {
            let (_, returned) = self.deliveries.remove(at);
            let loops = self.stats.totals::<Loops>();
            match settlement {
                Settlement::Requeue { .. } => loops.returned(returned, Instant::now()),
                Settlement::Ack | Settlement::Discard { .. } => loops.settled(delivery.group, returned.fingerprint),
            }
        }
        !self.deliveries.is_empty()
    }
}
