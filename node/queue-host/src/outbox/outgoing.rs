//! A letter's message in the form in which it is passed on, and its route.

use std::sync::Arc;

use bytes::Bytes;
use warren_env::time::Instant;
use warren_metastore::projections::{QueueTarget, Routed};
use warren_proto::ids::GroupId;
use warren_proto::message::{KeysHeader, Message};
use warren_queues::outbox::{Letter, SourceName};
use warren_queues::quorum::Attributes;
use warren_recent_history::Passed;

use super::missing_routes::Probe;
use super::quota::Grant;
use super::released::Released;
use super::source::{Strategy, Summary};
use crate::dead_letter::DropCause;
use crate::dead_letter::deaths::{Rewritten, public_keys, rewrite};
use crate::queue_rpc::protocol::QueuedMessage;
use crate::queue_rpc::router::QueueRouter;
use crate::symptoms::{RetryLoops, describe};

/// A message in memory, shared by the pipelines of its targets.
pub(super) struct Outgoing {
    form: Form,
    delivery_count: u32,
    _memory: Arc<Grant>,
}

enum Form {
    Dead(Rewritten),
    Released(Released),
    Result(Message),
}

/// Where a message goes now.
pub(super) struct Route {
    /// At least one queue, or why there is none.
    pub queues: Result<Routed, DropCause>,
    /// The exchanges that are to remember the message.
    pub history: Passed,
}

impl Outgoing {
    /// `None` if the stored message cannot be parsed, which no later attempt would change.
    pub fn new(container: Bytes, letter: &Letter, queue: &str, outbox: &Summary, memory: Arc<Grant>) -> Option<Self> {
        let stored = Message::parse(container).ok()?;
        let form = match outbox.config.strategy {
            Strategy::Release(hold) => Form::Released(Released::new(stored, hold, queue)?),
            Strategy::Result => Form::Result(stored),
            Strategy::Wait | Strategy::AtMostOnce | Strategy::AtLeastOnce => {
                Form::Dead(rewrite(&stored, queue, letter.reason, &outbox.address, warren_env::time::wall_ms())?)
            }
        };
        Some(Outgoing { form, delivery_count: letter.delivery_count, _memory: memory })
    }

    /// Reports a dead letter of the group's queue that has been rejected there again and again.
    pub fn check_for_retry_loop(&self, router: &QueueRouter, group: GroupId) {
        if let Form::Dead(Rewritten { message, rejections: Some(rejections), .. }) = &self.form {
            router.stats.totals::<RetryLoops>().add(group, *rejections, Instant::now(), || describe(message.clone()));
        }
    }

    pub fn message(&self) -> &Message {
        match &self.form {
            Form::Dead(dead) => &dead.message,
            Form::Released(released) => &released.message,
            Form::Result(message) => message,
        }
    }

    /// Gives the message the id by which its targets share its body.
    pub fn set_body_id(&mut self, id: u64) {
        let (Form::Dead(Rewritten { message, .. }) | Form::Released(Released { message, .. }) | Form::Result(message)) =
            &mut self.form;
        *message = message.with_body_id(id);
    }

    /// The message as an exchange has released it, if one has.
    pub fn released(&self) -> Option<&Released> {
        match &self.form {
            Form::Released(released) => Some(released),
            Form::Dead(_) | Form::Result(_) => None,
        }
    }

    /// What the route depends on. `None` for a result, which does not follow the outbox's exchange.
    pub fn probe(&self) -> Option<Probe> {
        match &self.form {
            Form::Dead(dead) => Some(Probe { keys: dead.keys.clone(), died_in: dead.died_in.clone() }),
            Form::Released(released) => Some(Probe { keys: released.keys(), died_in: Vec::new() }),
            Form::Result(_) => None,
        }
    }

    /// Follows the bindings of `exchange` in this node's metadata. A result follows those of its own exchange.
    pub fn route(&self, router: &QueueRouter, source: &SourceName, exchange: &str) -> Route {
        match &self.form {
            Form::Dead(dead) => route_dead(dead, router, &source.vhost, exchange),
            Form::Result(message) => route_result(message, router, &source.vhost),
            Form::Released(released) => {
                let (queues, history) = released.route(router, &source.vhost, exchange);
                Route { queues: non_empty(queues, DropCause::Unroutable), history }
            }
        }
    }

    /// The message as it is published to the target `queue`.
    pub fn copy_for(&self, queue: &QueueTarget) -> QueuedMessage {
        let message = self.message();
        let (head, ttl_ms) = match &self.form {
            Form::Dead(_) => (message.head().clone(), None),
            Form::Result(_) => (message.head().clone(), message.expiration_ms()),
            Form::Released(released) => (released.head_for(queue), message.expiration_ms()),
        };
        let attributes = Attributes { delivery_count: self.delivery_count, priority: message.priority(), ttl_ms };
        QueuedMessage { head, body: message.body().clone(), attributes }
    }
}

fn route_dead(dead: &Rewritten, router: &QueueRouter, vhost: &str, exchange: &str) -> Route {
    let view = router.metadata().projections().peek();
    let exists = view.vhost(vhost).is_some_and(|vhost| exchange.is_empty() || vhost.exchange(exchange).is_some());
    if !exists {
        return Route { queues: Err(DropCause::NoExchange), history: Passed::default() };
    }

    let keys: Vec<&[u8]> = dead.keys.iter().map(|key| &key[..]).collect();
    let (queues, history) = warren_recent_history::route(&view, router.me(), (vhost, exchange), &keys, &dead.message);
    let queues = non_empty(queues, DropCause::Unroutable).and_then(|mut queues| {
        queues.retain(|queue| !dead.is_cycle(&queue.name));
        non_empty(queues, DropCause::Cycle)
    });
    Route { queues, history }
}

/// Routes a result again after all its targets were deleted.
fn route_result(message: &Message, router: &QueueRouter, vhost: &str) -> Route {
    let hidden_keys = message.keys_in(KeysHeader::Bcc).into_iter().flatten();
    let keys: Vec<&[u8]> = public_keys(message).chain(hidden_keys).collect();
    let view = router.metadata().projections().peek();

    // Recent-history exchanges have already stored the message at its commit.
    let (queues, _) = warren_recent_history::route(&view, router.me(), (vhost, message.exchange()), &keys, message);
    Route { queues: non_empty(queues, DropCause::Unroutable), history: Passed::default() }
}

fn non_empty(queues: Routed, cause: DropCause) -> Result<Routed, DropCause> {
    if queues.is_empty() { Err(cause) } else { Ok(queues) }
}
