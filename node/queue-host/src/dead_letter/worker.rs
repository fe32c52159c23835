//! At least once: the queue keeps a dead message until every queue that it was routed to has confirmed it.
//!
//! One worker per queue, on its leader's node. It attaches itself by a command in the queue's log, gets messages as far as
//! its prefetch goes, and says which have arrived. A new leader's worker gets all again that the old one had.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};
use warren_proto::ids::{GroupId, SessionRef};
use warren_queues::quorum::DeadLetter;

use super::forwarder::Forwarder;
use super::source::Source;
use super::{DeadLetters, Kept};
use crate::queue_rpc::protocol::{QueueEvent, QueueItem, QueueReply, QueueRequest, ToQueue, ToSession};
use crate::queue_rpc::registry::{SessionEvent, Sessions};
use crate::session::Session;

/// How often the worker looks at what is pending.
const TICK: Duration = Duration::from_millis(100);
/// Its own commands have correlations from here on, so that they are not taken for its session's.
const OWN: u64 = 1 << 62;
/// Commands to the queue are resent after this long without a reply.
const RESEND_INTERVAL: Duration = Duration::from_secs(5);

/// Messages that a queue checked out to the worker of `session`.
pub(crate) struct Handout {
    pub session: SessionRef,
    pub to: DeadLetter,
    /// Whether the queue's machine version lets the worker raise its prefetch past unroutable messages.
    pub may_park: bool,
    pub messages: Vec<Kept>,
}

/// The leader's end of its worker, which ends with it.
pub(crate) struct Worker(mpsc::UnboundedSender<Handout>);

impl Worker {
    /// Starts a worker for the queue that `group` runs.
    pub fn start(shared: &Arc<DeadLetters>, group: GroupId) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        shared.runtime.spawn(run(Arc::clone(shared), group, receiver));
        Worker(sender)
    }

    /// Whether it still runs.
    pub fn is_alive(&self) -> bool {
        !self.0.is_closed()
    }

    /// Passes messages to the worker.
    pub fn deliver(&self, handout: Handout) {
        let _ = self.0.send(handout);
    }
}

async fn run(shared: Arc<DeadLetters>, group: GroupId, mut handouts: mpsc::UnboundedReceiver<Handout>) {
    let Some(source) = shared.booted().await.and_then(|router| Source::new(router, group)) else { return };
    let _working = shared.working(group);
    let (events, mut receiver) = Sessions::channel(source.router.entry_reader());
    let session = Session::open(&source.router, events);
    let mut forwarder = Forwarder::new(Arc::clone(&shared), source, session);
    let mut commands = Commands { pending: Vec::new(), sent_at: Instant::now(), correlation: OWN, prefetch: 0 };
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut unused = Vec::new();
    let mut more = false;
    // A worker that was replaced must not attach: it would take its successor's place.
    while !handouts.is_closed() {
        commands.send(&mut forwarder);
        tokio::select! {
            handout = handouts.recv() => match handout {
                Some(handout) => forwarder.receive(handout),
                None => break,
            },
            event = receiver.recv() => match event {
                Some(SessionEvent::Queue(to)) if to.group == group && is_own(&to) => {
                    if !commands.replied(&to.event) {
                        break;
                    }
                }
                Some(SessionEvent::Queue(to)) => forwarder.session.handle(to, &mut unused),
                Some(SessionEvent::NodeUp(node)) => forwarder.session.node_up(node),
                Some(_) => {}
                None => break,
            },
            _ = tick.tick(), if forwarder.has_work() || !commands.pending.is_empty() => {
                forwarder.session.tick(&mut unused);
                forwarder.retry();
            }
            () = forwarder.quota.turn() => {}
            () = tokio::task::yield_now(), if more => {}
        }
        unused.clear();
        forwarder.take_confirms();
        let Ok(took) = forwarder.fill_window().await else {
            tracing::warn!(queue = &*forwarder.source.name, "failed to read dead letters; restarting their worker");
            break;
        };
        more = took;
        forwarder.session.flush();
    }
    // Not closed in order: what is pending is the next worker's.
}

/// Whether an event replies to a command of the worker's own.
fn is_own(to: &ToSession) -> bool {
    match &to.event {
        QueueEvent::Replied { correlation, .. } => *correlation >= OWN,
        QueueEvent::NotLeader { correlations, .. } => correlations.iter().any(|correlation| *correlation >= OWN),
        _ => false,
    }
}

/// The worker's commands to its queue's member on this node, one request at a time.
struct Commands {
    pending: Vec<QueueRequest>,
    sent_at: Instant,
    /// Of the last command sent.
    correlation: u64,
    /// The last one sent.
    prefetch: u32,
}

impl Commands {
    fn send(&mut self, forwarder: &mut Forwarder) {
        if self.pending.is_empty() {
            // Before the settlement, or the queue would refill the places of messages that were parked.
            if self.prefetch != forwarder.prefetch() {
                self.prefetch = forwarder.prefetch();
                self.pending.push(QueueRequest::DlxAttach { prefetch: self.prefetch });
            }
            if !forwarder.finished.is_empty() {
                self.pending.push(QueueRequest::DlxSettle { ids: std::mem::take(&mut forwarder.finished) });
            }
        } else if self.sent_at.elapsed() < RESEND_INTERVAL {
            return;
        }
        if self.pending.is_empty() {
            return;
        }
        self.sent_at = Instant::now();
        let items = self.pending.iter().cloned().map(|request| {
            self.correlation += 1;
            QueueItem::Command { correlation: self.correlation, request }
        });
        let Source { router, group, .. } = &forwarder.source;
        router
            .queue_transport()
            .to_queue(router.me(), ToQueue { group: *group, from: forwarder.session.id(), items: items.collect() });
    }

    /// Returns whether this worker is still wanted.
    fn replied(&mut self, event: &QueueEvent) -> bool {
        match event {
            QueueEvent::Replied { correlation, reply } => {
                if *correlation == self.correlation {
                    self.pending.clear();
                }
                !matches!(reply, QueueReply::NotFound | QueueReply::Unsupported)
            }
            // Another leader has a worker of its own.
            QueueEvent::NotLeader { busy, .. } => *busy,
            _ => true,
        }
    }
}
