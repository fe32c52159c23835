//! Publishes copies, and finds out which of them are safe in their queues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use warren_broker::session::confirms::Cause;
use warren_broker::session::registry::Sessions;
use warren_broker::{Broker, EventReceiver, QueuedMessage, Session, SessionEvent};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Hold, QueueKind};

use crate::error::Skip;

/// How long the targets may take for one batch.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);
const TICK: Duration = Duration::from_millis(100);

/// The copy of the source's message `id`.
pub struct Outgoing {
    pub id: u64,
    pub target: Arc<QueueTarget>,
    pub message: QueuedMessage,
}

/// The queue of this name, if messages of `source` can be moved to it.
pub fn target(broker: &Broker, source: &QueueTarget, name: &str) -> Result<Arc<QueueTarget>, Skip> {
    match broker.metadata().queue_target(&source.vhost, name) {
        None => Err(Skip::Missing { queue: name.to_owned() }),
        Some(target) if target.group == source.group => Err(Skip::SameQueue),
        // Refuse internal queues. An MQTT QoS 0 queue confirms messages that it drops, and a holding queue would bypass
        // the permissions of its exchange.
        Some(target)
            if !matches!(target.kind, QueueKind::Classic | QueueKind::Quorum | QueueKind::Stream)
                || Hold::of_queue(name, target.kind).is_some() =>
        {
            Err(Skip::Internal { queue: name.to_owned() })
        }
        Some(target) => Ok(target),
    }
}

pub struct Sender {
    session: Session,
    events: EventReceiver,
    /// Targets that did not take a message. They get no later ones, which would overtake it.
    refusals: BTreeMap<Arc<str>, Skip>,
}

impl Sender {
    pub fn open(broker: &Broker) -> Self {
        let (sender, events) = Sessions::channel(broker.entry_reader());
        let mut session = Session::open(broker.router(), sender);
        session.resend_after_restarts();
        Sender { session, events, refusals: BTreeMap::new() }
    }

    pub fn refusal(&self, queue: &str) -> Option<Skip> {
        self.refusals.get(queue).cloned()
    }

    /// Returns the ids whose copies are confirmed, and a reason for each of the others.
    pub async fn send(&mut self, batch: Vec<Outgoing>) -> (Vec<u64>, Vec<Skip>) {
        let mut open = BTreeMap::new();
        let mut confirmed = Vec::new();
        let mut skips = Vec::new();
        for Outgoing { id, target, message } in batch {
            self.session.publish_as(id, &target, message);
            open.insert(id, target);
        }
        let deadline = Instant::now() + CONFIRM_TIMEOUT;
        let mut ticks = tokio::time::interval(TICK);
        loop {
            self.session.flush();
            let resolved = self.session.take_confirms().unwrap_or_default();
            // Handle failures before acks: a publish that has both is in no queue.
            for failure in resolved.failures {
                skips.extend(open.remove(&failure.token).map(|target| self.refused(&target, failure.cause)));
            }
            confirmed.extend(resolved.acks.into_iter().filter(|id| open.remove(id).is_some()));
            if open.is_empty() || Instant::now() >= deadline {
                break;
            }
            tokio::select! {
                biased;
                _ = ticks.tick() => self.session.tick(&mut Vec::new()),
                Some(SessionEvent::Queue(event)) = self.events.recv() => self.session.handle(event, &mut Vec::new()),
            }
        }
        skips.extend(open.values().map(|target| self.refused(target, Cause::Unavailable)));
        (confirmed, skips)
    }

    fn refused(&mut self, target: &QueueTarget, cause: Cause) -> Skip {
        let queue = target.name.to_string();
        let skip = match cause {
            Cause::Full => Skip::Full { queue },
            // The queue may still take the job's other messages.
            Cause::TooLarge => return Skip::TooLarge { queue },
            // The copy may still arrive: the session may have sent it, and may resend it.
            Cause::Unavailable => Skip::Unconfirmed { queue },
            Cause::Deleted => Skip::Missing { queue },
        };
        self.give_up(target, skip)
    }

    /// Sends a target nothing after the current batch. Returns the reason.
    pub fn give_up(&mut self, target: &QueueTarget, skip: Skip) -> Skip {
        self.refusals.insert(Arc::clone(&target.name), skip.clone());
        skip
    }

    pub fn close(self) {
        drop(self.session.close());
    }
}
