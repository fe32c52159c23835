//! The queue that messages died in, and the way from there to their next queues.

use std::sync::Arc;

use bytes::Bytes;
use rustc_hash::FxHashSet;
use warren_metastore::projections::Routed;
use warren_metastore::records::{Queue, QueueKind};
use warren_proto::ids::GroupId;
use warren_proto::message::Message;
use warren_queues::quorum::{Attributes, DeadLetter, DeadReason};
use warren_raft::machine::detached_command;

use super::DeadLetters;
use super::deaths::{Rewritten, rewrite};
use super::quota::{Lease, Quota};
use crate::queue_rpc::protocol::{Body, Delivery, QueuedMessage, load_bodies};
use crate::queue_rpc::router::QueueRouter;
use crate::recent_history::{self, Passed};

/// Bytes that are read from the log at a time.
const CHUNK_BYTES: usize = 1 << 20;
/// Messages that are read at a time.
const CHUNK: usize = 256;
/// Reads of a classic queue's store before an I/O error counts as permanent. The store pauses after each failure.
const STORE_ATTEMPTS: usize = 60;
/// Cycles that are remembered as told.
const MAX_TOLD: usize = 1024;

/// A dead message whose body is still in its queue's storage, and its size in bytes.
pub(super) type Unread = (Delivery, u32);

pub(super) struct Source {
    pub router: Arc<QueueRouter>,
    pub group: GroupId,
    pub kind: QueueKind,
    pub vhost: Arc<str>,
    pub name: Arc<str>,
    told: FxHashSet<Arc<str>>,
    /// Of the latest route.
    passed: Passed,
}

/// Where a dead message goes.
pub(super) enum Route {
    /// There is no such exchange.
    NoExchange,
    /// To these queues, without those that it would only come back to; `cycles`: there were such.
    Queues { queues: Routed, cycles: bool },
}

impl Source {
    /// `None` if the queue is gone.
    pub fn new(router: Arc<QueueRouter>, group: GroupId) -> Option<Self> {
        let record = router.metadata().queue_of_group(group)?;
        Some(Source::of(router, &record))
    }

    /// For a queue that may be gone.
    pub fn of(router: Arc<QueueRouter>, queue: &Queue) -> Self {
        let (vhost, name) = (queue.vhost.clone(), queue.name.clone());
        Source {
            router,
            group: queue.group,
            kind: queue.kind,
            vhost,
            name,
            told: FxHashSet::default(),
            passed: Passed::default(),
        }
    }

    pub fn quota(&self) -> Quota {
        Quota::new(self.router.sessions().budget().dead_letters.clone())
    }

    /// The first of `messages`, as many as one read takes, with the bodies that are in the entry cache.
    fn chunk(&self, messages: &[Unread]) -> Vec<Delivery> {
        let entries = self.router.entry_reader();
        let (mut chunk, mut bytes, mut index, mut cached) = (Vec::new(), 0, None, None);
        for (message, _) in messages.iter().take(CHUNK) {
            let mut message = message.clone();
            if let Some(reference) = message.body.in_log() {
                if index.replace(reference.index()) != Some(reference.index()) {
                    cached = entries.cached(self.group, reference.index());
                    // The size of headers on disk is not known before they are read; that of an entry bounds it.
                    bytes += if cached.is_none() { CHUNK_BYTES / 2 } else { 0 };
                }
                if let Some(batch) = &cached {
                    message.body.load_from(detached_command(batch, reference.position()));
                }
            }
            bytes += message.body.len();
            chunk.push(message);
            if bytes >= CHUNK_BYTES {
                break;
            }
        }
        chunk
    }

    /// Reads the first of `messages`, at least one and at most what the lease covers. `None` if that went wrong.
    #[warren_env::boxed]
    pub async fn load(
        &self,
        shared: &DeadLetters,
        messages: &[Unread],
        mut lease: Lease,
    ) -> Option<(Vec<Delivery>, Arc<Lease>)> {
        let mut chunk = self.chunk(&messages[..lease.count]);
        if chunk.iter().any(|message| message.body.needs_read()) {
            chunk = self.read(shared, chunk).await?;
        } else if chunk.len() < messages.len() {
            // A backlog without a route would otherwise keep the thread.
            tokio::task::yield_now().await;
        }
        lease.resize(chunk.iter().map(|message| message.body.len() as u32));
        chunk.truncate(lease.count);
        Some((chunk, Arc::new(lease)))
    }

    async fn read(&self, shared: &DeadLetters, mut chunk: Vec<Delivery>) -> Option<Vec<Delivery>> {
        let mut permit = Arc::clone(&shared.readers).acquire_owned().await.ok();
        let (entries, group) = (self.router.entry_reader(), self.group);
        let loading = warren_env::blocking::spawn(move || {
            for _ in 1..STORE_ATTEMPTS {
                let mut loaded = chunk.clone();
                load_bodies(group, &mut loaded, &entries);
                // Other queues do not wait for the retries.
                drop(permit.take());
                let mut bodies = chunk.iter().zip(&loaded).map(|(before, after)| (&before.body, &after.body));
                if !bodies.any(|pair| matches!(pair, (Body::InStore(..), Body::Unreadable))) {
                    return loaded;
                }
            }
            load_bodies(group, &mut chunk, &entries);
            chunk
        });
        loading.await.ok()
    }

    /// The dead message in its new form. `None`, and a line in the log, if it cannot be read.
    pub fn rewritten(&self, body: Bytes, reason: DeadReason, to: &DeadLetter) -> Option<Rewritten> {
        let now_ms = warren_env::time::wall_ms();
        let message = Message::parse(body).ok();
        let rewritten = message.and_then(|message| rewrite(&message, &self.name, reason, to, now_ms));
        if rewritten.is_none() {
            tracing::error!(queue = %self.name, vhost = %self.vhost, "a dead message cannot be read and goes nowhere");
        }
        rewritten
    }

    /// Adds the message that was routed last to the histories on its way. Routing is retried, so it cannot do that itself.
    pub fn record_history(&mut self, rewritten: &Rewritten) {
        let message = &rewritten.message;
        self.router.history.record(&std::mem::take(&mut self.passed), message.head(), message.body());
    }

    /// Where it goes now.
    pub fn route(&mut self, rewritten: &Rewritten, reason: DeadReason) -> Route {
        let message = &rewritten.message;
        let mut queues;
        {
            let view = self.router.metadata().projections().peek();
            let Some(vhost) = view.vhost(&self.vhost) else { return Route::NoExchange };
            if !message.exchange().is_empty() && vhost.exchange(message.exchange()).is_none() {
                return Route::NoExchange;
            }
            let keys: Vec<&[u8]> = rewritten.keys.iter().map(|key| &key[..]).collect();
            (queues, self.passed) =
                recent_history::route(&view, self.router.me(), (&self.vhost, message.exchange()), &keys, message);
        }
        let all = queues.len();
        if reason != DeadReason::Rejected {
            queues.retain(|queue| {
                let cycle = rewritten.is_cycle(&queue.name);
                if cycle && self.told.len() < MAX_TOLD && self.told.insert(Arc::clone(&queue.name)) {
                    tracing::warn!(
                        queue = %self.name,
                        vhost = %self.vhost,
                        target = %queue.name,
                        "a message has gone round from queue to queue without being rejected: it is dropped, and so are \
                         others that do the same"
                    );
                }
                !cycle
            });
        }
        Route::Queues { cycles: queues.len() < all, queues }
    }
}

/// The dead message as it goes to a queue. `failed`: deliveries that failed before.
pub(super) fn queued(message: &Message, failed: u32) -> QueuedMessage {
    let attributes = Attributes { delivery_count: failed, priority: message.priority(), ttl_ms: None };
    QueuedMessage { head: message.head().clone(), body: message.body().clone(), attributes }
}

/// The body of a loaded message; `None` if it is no longer stored.
pub(super) fn stored(delivery: &Delivery) -> Option<Bytes> {
    match &delivery.body {
        Body::Here(container) => Some(container.clone()),
        Body::InLog(..) | Body::InStore(..) | Body::Gone | Body::Unreadable => None,
    }
}
