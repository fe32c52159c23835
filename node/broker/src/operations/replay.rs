//! Gives a new binding the history of its `x-recent-history` exchange.

use std::time::Duration;

use bytes::Bytes;
use warren_metastore::projections::Routed;
use warren_metastore::records::{Binding, DestinationKind, Exchange, Stored};
use warren_proto::message::{KeysHeader, Message};
use warren_queue_host::recent_history;
use warren_queue_host::session::registry::Sessions;

use super::Topology;
use crate::{Attributes, EventReceiver, QueuedMessage, Session, SessionEvent};

/// How long a bind waits for queues to take the history.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval of retries while a queue owes a reply.
const TICK: Duration = Duration::from_millis(100);
/// Messages between two flushes, at which back-pressure shows.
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
            tracing::warn!(%vhost, exchange = %source, %destination, "a full or unavailable queue missed recent history");
        }
        drop(session.close());
    }

    /// Returns how many messages were rejected.
    async fn publish_history(
        &self,
        history: Vec<Bytes>,
        binding: &Binding,
        session: &mut Session,
        events: &mut EventReceiver,
    ) -> usize {
        let (mut history, mut rejected) = (history.into_iter(), 0);
        let mut ticks = tokio::time::interval(TICK);
        loop {
            for _ in 0..BATCH {
                if session.is_blocked() {
                    break;
                }
                let Some(Ok(message)) = history.next().map(Message::parse) else { break };
                let attributes =
                    Attributes { delivery_count: 0, priority: message.priority(), ttl_ms: message.expiration_ms() };
                let queued = QueuedMessage { head: message.head().clone(), body: message.body().clone(), attributes };
                session.publish(&self.route_replayed(&message, binding), queued);
            }
            session.flush();
            rejected += session.take_confirms().map_or(0, |resolved| resolved.nacks.len());
            let has_more = !history.as_slice().is_empty();
            if !has_more && session.unconfirmed() == 0 {
                return rejected;
            }
            tokio::select! {
                Some(SessionEvent::Queue(event)) = events.recv() => session.handle(event, &mut Vec::new()),
                _ = ticks.tick() => session.tick(&mut Vec::new()),
                () = tokio::task::yield_now(), if has_more && !session.is_blocked() => {}
            }
        }
    }

    /// The queues behind the binding. Other history exchanges on the way record the message.
    fn route_replayed(&self, message: &Message, binding: &Binding) -> Routed {
        let view = self.metadata.projections().peek();
        if binding.destination_kind == DestinationKind::Queue {
            return view.queue(&binding.vhost, &binding.destination).cloned().into_iter().collect();
        }
        let (converted, mut keys) = (message.clone().into_amqp091(), vec![message.routing_key()]);
        for header in [KeysHeader::Cc, KeysHeader::Bcc] {
            keys.extend(converted.keys_in(header).into_iter().flatten());
        }
        let (queues, mut passed) =
            recent_history::route(&view, self.me, (&binding.vhost, &binding.destination), &keys, message);
        passed.exchanges.retain(|exchange| exchange.name != binding.source);
        self.router.history.record(&passed, message.head(), message.body());
        queues
    }
}
