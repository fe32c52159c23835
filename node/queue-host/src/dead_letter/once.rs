//! At most once: dead messages are published, and dropped if they have no route or a target refuses them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use rustc_hash::FxHashMap;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};
use warren_metastore::records::{Queue, QueueKind, Stored};
use warren_proto::ids::GroupId;
use warren_queues::quorum::{DeadLetter, DeadReason};

use super::deaths::Rewritten;
use super::pins::Pins;
use super::quota::{Lease, Quota};
use super::source::{Route, Source, Unread, queued, stored};
use super::{DeadLetters, DropCause, Treatment};
use crate::queue_rpc::registry::{EventReceiver, SessionEvent, Sessions};
use crate::session::Session;
use crate::session::confirms::Token;

/// How long the task waits for more before it ends.
const IDLE: Duration = Duration::from_secs(10);
/// How long it waits for confirms after its queue has stopped.
const LINGER: Duration = Duration::from_secs(60);
/// How long a message without a route waits for this node's metadata to catch up.
const FENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often its session looks at what is pending.
const TICK: Duration = Duration::from_millis(100);
/// Dead messages of a queue that wait to be published: beyond that, expiry and other work that can wait does.
const CROWDED: usize = 64 * 1024;
/// The same while those of all queues together take more than the node's memory for dead letters.
const CROWDED_ON_FULL_NODE: usize = 1024;
/// While so many wait, more are dropped: they die faster than they can be published.
const FULL: usize = 1024 * 1024;

/// A queue that keeps its dead letters stored until their targets have replied, so that a restart loses none.
pub(crate) trait Holder: Send + Sync {
    /// Removes the messages with these ids: they have arrived, or are dropped.
    fn release(self: Arc<Self>, msg_ids: &[u64]);
}

/// What a queue's leader has for its task.
struct Post {
    reason: DeadReason,
    to: DeadLetter,
    messages: Vec<Unread>,
    /// Called once all messages are read.
    published: Box<dyn FnOnce() + Send>,
    /// In the counts of the queue and of the node.
    waiting: [Waiting; 2],
    posted_at: Instant,
}

/// Counts messages that wait, until it is dropped.
struct Waiting(Arc<AtomicUsize>, usize);

impl Waiting {
    fn new(total: &Arc<AtomicUsize>, count: usize) -> Self {
        let mut waiting = Waiting(Arc::clone(total), 0);
        waiting.add(count);
        waiting
    }

    fn add(&mut self, count: usize) {
        self.0.fetch_add(count, Ordering::Relaxed);
        self.1 += count;
    }

    fn remove(&mut self, count: usize) {
        self.0.fetch_sub(count, Ordering::Relaxed);
        self.1 -= count;
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

/// A queue's way to publish dead messages. Its task runs while there are any.
#[derive(Default)]
pub(crate) struct Outlet {
    sender: Option<mpsc::UnboundedSender<Post>>,
    waiting: Arc<AtomicUsize>,
    record: Option<Arc<Stored<Queue>>>,
    holder: Option<Weak<dyn Holder>>,
}

impl Outlet {
    /// For a queue that holds its dead letters. They can still be read after it is deleted.
    pub fn held_by(holder: Weak<dyn Holder>, record: Arc<Stored<Queue>>) -> Self {
        Outlet { record: Some(record), holder: Some(holder), ..Outlet::default() }
    }

    /// For a queue that holds its dead letters in its log.
    pub fn reporting_to(holder: Weak<dyn Holder>) -> Self {
        Outlet { holder: Some(holder), ..Outlet::default() }
    }

    /// Publishes messages of the queue that `group` runs. `indexes`: where they lie in its log, ascending or not.
    pub fn publish(
        &mut self,
        shared: &Arc<DeadLetters>,
        group: GroupId,
        reason: DeadReason,
        to: &DeadLetter,
        messages: Vec<Unread>,
        (pins, indexes): (&Pins, Vec<u64>),
    ) {
        let count = messages.len();
        if self.waiting.load(Ordering::Relaxed) >= FULL {
            shared.dropped(group, DropCause::Overload, count);
            shared.count(QueueKind::Quorum, reason, Treatment::Disabled, count as u64);
            return;
        }
        let pinned = pins.pin(indexes);
        self.publish_then(shared, group, reason, to, messages, move || drop(pinned));
    }

    /// Publishes messages, then calls `published` on the outlet's task. The caller bounds what waits.
    pub fn publish_then(
        &mut self,
        shared: &Arc<DeadLetters>,
        group: GroupId,
        reason: DeadReason,
        to: &DeadLetter,
        messages: Vec<Unread>,
        published: impl FnOnce() + Send + 'static,
    ) {
        let (count, published) = (messages.len(), Box::new(published));
        let waiting = [&self.waiting, &shared.in_flight].map(|total| Waiting::new(total, count));
        let post = Post { reason, to: to.clone(), messages, published, waiting, posted_at: Instant::now() };
        let rejected = match &self.sender {
            Some(sender) => sender.send(post).err().map(|error| error.0),
            None => Some(post),
        };
        if let Some(post) = rejected {
            let (sender, receiver) = mpsc::unbounded_channel();
            let _ = sender.send(post);
            self.sender = Some(sender);
            shared.runtime.spawn(run(Arc::clone(shared), group, self.record.clone(), self.holder.clone(), receiver));
        }
    }

    /// Whether no message is left to be read from the queue's storage.
    pub fn is_idle(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) == 0
    }

    /// Whether so many wait that what makes more should wait as well.
    pub fn is_crowded(&self, shared: &DeadLetters) -> bool {
        let node_is_full = || {
            let bytes = shared.in_flight.load(Ordering::Relaxed) * size_of::<Unread>();
            shared.router().is_some_and(|router| bytes >= router.sessions().budget().dead_letters.limit())
        };
        let waiting = self.waiting.load(Ordering::Relaxed);
        waiting >= CROWDED || (waiting >= CROWDED_ON_FULL_NODE && node_is_full())
    }
}

async fn run(
    shared: Arc<DeadLetters>,
    group: GroupId,
    record: Option<Arc<Stored<Queue>>>,
    holder: Option<Weak<dyn Holder>>,
    mut posts: mpsc::UnboundedReceiver<Post>,
) {
    let source = shared.booted().await.and_then(|router| match &record {
        Some(record) => Some(Source::of(router, record)),
        None => Source::new(router, group),
    });
    if let Some(source) = source {
        serve(&shared, source, holder, &mut posts).await;
    }
    posts.close();
    while let Some(post) = posts.recv().await {
        unreadable(
            &shared,
            group,
            record.as_ref().map_or(QueueKind::Quorum, |record| record.kind),
            post.reason,
            post.messages.len(),
        );
    }
}

fn unreadable(shared: &DeadLetters, group: GroupId, kind: QueueKind, reason: DeadReason, count: usize) {
    shared.count(kind, reason, Treatment::Disabled, count as u64);
    shared.dropped(group, DropCause::Unreadable, count);
}

async fn serve(
    shared: &DeadLetters,
    source: Source,
    holder: Option<Weak<dyn Holder>>,
    posts: &mut mpsc::UnboundedReceiver<Post>,
) {
    let (events, mut receiver) = Sessions::channel(source.router.entry_reader());
    let mut session = Session::open(&source.router, events);
    session.select_confirms();
    session.wait_for_leaders();
    // One target's refusal must not release a message that another has yet to confirm.
    session.report_all_failures();
    let unconfirmed = Waiting::new(&shared.in_flight, 0);
    let mut task = Task {
        shared,
        quota: source.quota(),
        source,
        session,
        unconfirmed,
        holder,
        held: FxHashMap::default(),
        fenced_at: None,
    };
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut idle_since = Instant::now();
    let mut unused = Vec::new();
    let mut open = true;
    // A queue that holds its dead letters posts each only once, so this task stays for them as long as that queue does.
    let is_held = |task: &Task<'_>| task.holder.as_ref().is_some_and(|holder| holder.strong_count() > 0);
    while open || (task.unconfirmed.1 > 0 && (idle_since.elapsed() < LINGER || is_held(&task))) {
        tokio::select! {
            post = posts.recv(), if open && !task.session.is_blocked() => {
                match post {
                    Some(post) => task.publish(post, &mut receiver).await,
                    None => open = false,
                }
                idle_since = Instant::now();
            }
            event = receiver.recv() => match event {
                Some(SessionEvent::Queue(to)) => task.session.handle(to, &mut unused),
                Some(SessionEvent::NodeUp(node)) => task.session.node_up(node),
                Some(_) => {}
                None => break,
            },
            _ = tick.tick() => {
                task.session.tick(&mut unused);
                if idle_since.elapsed() >= IDLE && !task.session.is_waiting() {
                    // What was sent meanwhile is still taken.
                    posts.close();
                }
            }
        }
        unused.clear();
        task.flush();
    }
    shared.dropped(task.source.group, DropCause::Refused, task.unconfirmed.1);
    drop(task.session.close());
}

struct Task<'a> {
    shared: &'a DeadLetters,
    source: Source,
    session: Session,
    quota: Quota,
    unconfirmed: Waiting,
    holder: Option<Weak<dyn Holder>>,
    /// The holder's ids of the unconfirmed messages.
    held: FxHashMap<Token, u64>,
    /// When the latest metadata fence began; it covers all earlier posts.
    fenced_at: Option<Instant>,
}

impl Task<'_> {
    /// Sends what was published, and takes the replies.
    fn flush(&mut self) {
        self.session.flush();
        if let Some(resolved) = self.session.take_confirms() {
            resolved.acks.iter().chain(&resolved.nacks).for_each(|tag| self.quota.release(*tag));
            self.unconfirmed.remove(resolved.acks.len() + resolved.nacks.len());
            let deleted =
                resolved.failures.iter().filter(|failure| resolved.acks.binary_search(&failure.token).is_ok());
            self.shared.dropped(self.source.group, DropCause::Refused, resolved.nacks.len() + deleted.count());
            let replied = resolved.acks.iter().chain(&resolved.nacks).filter_map(|token| self.held.remove(token));
            let replied: Vec<u64> = replied.collect();
            self.release(&replied);
        }
    }

    fn release(&self, msg_ids: &[u64]) {
        if !msg_ids.is_empty()
            && let Some(holder) = self.holder.as_ref().and_then(Weak::upgrade)
        {
            holder.release(msg_ids);
        }
    }

    /// Waits until the targets take more, and there is memory for the first of `messages`: one post can stand for gigabytes.
    async fn wait_for_room(&mut self, messages: &[Unread], events: &mut EventReceiver) -> Option<Lease> {
        loop {
            if !self.session.is_blocked()
                && let Some(lease) = self.quota.lease(messages.iter().map(|(_, size)| *size))
            {
                return Some(lease);
            }
            self.wait(events).await?;
        }
    }

    /// Waits until something may have changed, and takes the replies.
    async fn wait(&mut self, events: &mut EventReceiver) -> Option<()> {
        tokio::select! {
            event = events.recv() => match event? {
                SessionEvent::Queue(to) => self.session.handle(to, &mut Vec::new()),
                SessionEvent::NodeUp(node) => self.session.node_up(node),
                _ => {}
            },
            () = self.quota.turn() => {}
            () = tokio::time::sleep(TICK) => self.session.tick(&mut Vec::new()),
        }
        self.flush();
        Some(())
    }

    async fn publish(&mut self, post: Post, events: &mut EventReceiver) {
        let Post { reason, to, messages, published, waiting, posted_at } = post;
        let mut unread = messages.len();
        let mut rest = messages.as_slice();
        let mut dropped = Vec::new();
        while !rest.is_empty() {
            let Some(lease) = self.wait_for_room(rest, events).await else { break };
            let Some((chunk, lease)) = self.source.load(self.shared, rest, lease).await else { break };
            rest = &rest[chunk.len()..];
            for delivery in chunk {
                if self.session.is_saturated() {
                    self.flush();
                    while self.session.is_saturated() && self.wait(events).await.is_some() {}
                }
                let Some(rewritten) = stored(&delivery).and_then(|body| self.source.rewritten(body, reason, &to))
                else {
                    dropped.push(delivery.msg_id);
                    continue;
                };
                unread -= 1;
                let mut outcome = self.try_publish(&rewritten, reason, delivery.delivery_count, &lease);
                if outcome.is_err() && self.catch_up(posted_at).await {
                    outcome = self.try_publish(&rewritten, reason, delivery.delivery_count, &lease);
                }
                self.source.record_history(&rewritten);
                match outcome {
                    Ok(token) => self.held.extend(token.map(|token| (token, delivery.msg_id))),
                    Err(_) => dropped.push(delivery.msg_id),
                }
                self.count(reason, outcome.map(drop));
            }
            self.flush();
        }
        unreadable(self.shared, self.source.group, self.source.kind, reason, unread);
        dropped.extend(rest.iter().map(|(delivery, _)| delivery.msg_id));
        self.release(&dropped);
        published();
        drop(waiting);
    }

    fn count(&self, reason: DeadReason, outcome: Result<(), DropCause>) {
        let treatment = if outcome == Err(DropCause::NoExchange) { Treatment::Disabled } else { Treatment::AtMostOnce };
        self.shared.count(self.source.kind, reason, treatment, 1);
        if let Err(cause) = outcome {
            self.shared.dropped(self.source.group, cause, 1);
        }
    }

    fn try_publish(
        &mut self,
        rewritten: &Rewritten,
        reason: DeadReason,
        failed: u32,
        lease: &Arc<Lease>,
    ) -> Result<Option<Token>, DropCause> {
        let Route::Queues { queues, cycles } = self.source.route(rewritten, reason) else {
            return Err(DropCause::NoExchange);
        };
        if queues.is_empty() {
            return Err(if cycles { DropCause::Cycle } else { DropCause::Unroutable });
        }
        self.unconfirmed.add(1);
        let token = self.session.forward(&queues, queued(&rewritten.message, failed));
        Ok(token.inspect(|token| self.quota.hold(*token, lease)))
    }

    /// Waits for routes that were declared through other nodes before `posted_at`. Returns whether there may be new ones.
    async fn catch_up(&mut self, posted_at: Instant) -> bool {
        if self.fenced_at.is_some_and(|at| at >= posted_at) {
            return false;
        }
        self.fenced_at = Some(Instant::now());
        let metadata = self.source.router.metadata();
        metadata.has_majority() && metadata.fence(FENCE_TIMEOUT).await.is_ok()
    }
}
