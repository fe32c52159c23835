//! Gives a new binding the history of its `x-recent-history` exchange.

use std::time::Duration;

use warren_cluster::alarms::Work;
use warren_env::time::Instant;
use warren_metastore::projections::Routed;
use warren_metastore::records::{Binding, DestinationKind, Exchange, Stored};
use warren_proto::message::{KeysHeader, Message};
use warren_queue_host::session::registry::Sessions;
use warren_recent_history::Missed;

use super::Topology;
use crate::{Attributes, EventReceiver, QueuedMessage, Session, SessionEvent};

/// How long a bind waits for queues to take the history.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(15);
/// How long one queue behind a bound exchange may hold up the others. After that it misses messages.
const MAX_STALL: Duration = Duration::from_secs(5);
/// Interval of retries while a queue owes a reply.
const TICK: Duration = Duration::from_millis(100);
/// Messages that are published between two flushes. Back-pressure becomes visible only after a flush.
const BATCH: usize = 128;

impl Topology {
    /// Returns once the queues have the history, so that what the client publishes next comes after it. The binding
    /// stands whatever becomes of the replay.
    pub(super) async fn replay_history(&self, source: &Stored<Exchange>, binding: &Binding) {
        let Some(bound_at) = binding.mod_revision(&self.metadata.tree()) else { return };
        let history = self.router.history.missed(source, bound_at).await;

        let (sender, mut events) = Sessions::channel(self.router.entry_reader());
        let mut session = Session::open(&self.router, sender);
        session.select_confirms();

        let replay = self.publish_history(history, binding, &mut session, &mut events);
        if tokio::time::timeout(REPLAY_TIMEOUT, replay).await != Ok(0) {
            let Binding { vhost, source, destination, .. } = binding;
            tracing::warn!(%vhost, exchange = %source, %destination, "history not fully replayed: an alarm, or a full or unavailable queue");
        }
        drop(session.close());
    }

    /// Returns how many messages missed a queue.
    async fn publish_history(
        &self,
        history: Missed<'_>,
        binding: &Binding,
        session: &mut Session,
        events: &mut EventReceiver,
    ) -> usize {
        let mut history = history.peekable();
        let mut rejected = 0;
        let mut blocked_since: Option<Instant> = None;
        let mut ticks = tokio::time::interval(TICK);
        loop {
            blocked_since = session.is_blocked().then(|| blocked_since.unwrap_or_else(Instant::now));
            let skips_blocked = binding.destination_kind == DestinationKind::Exchange
                && blocked_since.is_some_and(|since| since.elapsed() >= MAX_STALL);
            // Alarms do not block binds, but a replay fills memory and disk as publishes do, so it pauses during one.
            let is_alarmed = self.alarms.pressure(Work::Publish).is_some();
            let may_publish = |session: &Session| !is_alarmed && (skips_blocked || !session.is_blocked());

            for _ in 0..BATCH {
                if !may_publish(session) {
                    break;
                }
                let Some(Ok(message)) = history.next().map(Message::parse) else { break };
                let attributes =
                    Attributes { delivery_count: 0, priority: message.priority(), ttl_ms: message.expiration_ms() };
                let queued = QueuedMessage { head: message.head().clone(), body: message.body().clone(), attributes };

                let mut queues = self.route_replayed(&message, binding);
                let routed = queues.len();
                queues.retain(|queue| !(skips_blocked && session.is_blocked_at(queue.group)));
                rejected += usize::from(queues.len() < routed);
                session.publish(&queues, queued);
            }

            session.flush();
            rejected += session.take_confirms().map_or(0, |resolved| resolved.nacks.len());
            let has_more = history.peek().is_some();
            if !has_more && session.unconfirmed() == 0 {
                return rejected;
            }

            tokio::select! {
                Some(SessionEvent::Queue(event)) = events.recv() => session.handle(event, &mut Vec::new()),
                _ = ticks.tick() => session.tick(&mut Vec::new()),
                () = tokio::task::yield_now(), if has_more && may_publish(session) => {}
            }
        }
    }

    /// The queues behind the binding. Other history exchanges on the way record the message.
    fn route_replayed(&self, message: &Message, binding: &Binding) -> Routed {
        let view = self.metadata.projections().peek();
        if binding.destination_kind == DestinationKind::Queue {
            return view.queue(&binding.vhost, &binding.destination).cloned().into_iter().collect();
        }

        let converted = message.clone().into_amqp091();
        let mut keys = vec![message.routing_key()];
        for header in [KeysHeader::Cc, KeysHeader::Bcc] {
            keys.extend(converted.keys_in(header).into_iter().flatten());
        }

        let (queues, mut passed) =
            warren_recent_history::route(&view, self.me, (&binding.vhost, &binding.destination), &keys, message);
        passed.exchanges.retain(|exchange| exchange.name != binding.source);
        self.router.history.record(&passed, message.head(), message.body());
        queues
    }
}
