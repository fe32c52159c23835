//! The task that fills one backlog, and sends it to its queues once their nodes are back.

use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashSet;
use tokio::sync::mpsc;
use warren_env::time::Instant;
use warren_memory::intake::{SpoolDirectory, SpoolOwner};
use warren_proto::ids::GroupId;

use super::backlog::{Backlog, StoredPublish, Unreadable};
use super::{Arrival, Destination};
use crate::queue_rpc::registry::{EventReceiver, Sessions};
use crate::queue_rpc::router::QueueRouter;
use crate::session::Session;
use crate::session::confirms::Cause;
use crate::session::linger::{Caller, LINGER};

const TICK: Duration = Duration::from_millis(100);
/// Bytes that are published between two checks for back-pressure: about one read of a socket.
const CHUNK_BYTES: usize = 128 << 10;

pub(super) struct BacklogSender {
    router: Arc<QueueRouter>,
    destination: Destination,
    arrivals: mpsc::UnboundedReceiver<Arrival>,
    backlog: Backlog,
    /// Whether the node's frontends have been told that the disk refuses the backlog's publishes.
    is_refused: bool,
    /// The oldest publish, which has left the backlog and waits for its queues.
    next: Option<StoredPublish>,
    session: Session,
    events: EventReceiver,
    /// The closes that wait for this backlog.
    callers: Vec<Arc<Caller>>,
    /// When a queue last accepted a publish, or was last seen to wait for its nodes.
    progress_at: Instant,
    /// The queues that have taken nothing for [`LINGER`]. The rest of their publishes is dropped at once.
    abandoned: FxHashSet<GroupId>,
    /// The number of publishes that have arrived.
    total: usize,
    /// Whether this backlog has logged a drop for lack of room.
    has_dropped: bool,
}

impl BacklogSender {
    pub fn new(
        router: &Arc<QueueRouter>,
        destination: Destination,
        directory: &Arc<SpoolDirectory>,
        arrivals: mpsc::UnboundedReceiver<Arrival>,
    ) -> Self {
        let (sender, events) = Sessions::channel(router.entry_reader());
        let session = Session::open(router, sender);

        let owner = SpoolOwner {
            directory: Arc::clone(directory),
            account: router.sessions().budget().closed_channels.account(&destination.vhost),
            connection: session.id().id,
            disk_margin: SpoolOwner::BACKLOG_MARGIN,
            content: "backlog of closed channels",
            wake: Box::new(session.waker()),
        };
        BacklogSender {
            router: Arc::clone(router),
            destination,
            arrivals,
            backlog: Backlog::new(Arc::new(owner), &router.sessions().budget().held_publishes),
            is_refused: false,
            next: None,
            session,
            events,
            callers: Vec::new(),
            progress_at: Instant::now(),
            abandoned: FxHashSet::default(),
            total: 0,
            has_dropped: false,
        }
    }

    /// Runs until the queues have replied to every publish.
    pub async fn run(mut self) {
        let vhost = Arc::clone(&self.destination.vhost);
        let peers = self.destination.nodes.iter().filter(|node| **node != self.router.me);
        let names = peers.map(|node| self.router.queue_transport().name_of(*node));
        let nodes = names.collect::<Vec<_>>().join(", ");
        tracing::info!(vhost = &*vhost, nodes, "keeping publishes of closed channels for absent nodes");

        let mut tick_at = Instant::now() + TICK;
        loop {
            let pending = self.pending_copies();
            tokio::select! {
                Some(arrival) = self.arrivals.recv() => self.store(arrival),
                Some(event) = self.events.recv() => self.session.handle_while_closing(event),
                () = tokio::time::sleep_until(tick_at) => {
                    tick_at = Instant::now() + TICK;
                    self.tick();
                }
            }
            while let Some(event) = self.events.try_recv() {
                self.session.handle_while_closing(event);
            }
            if self.pending_copies() < pending {
                self.progress_at = Instant::now();
            }

            self.send();
            self.backlog.flush();
            if std::mem::replace(&mut self.is_refused, self.backlog.is_refused()) != self.is_refused {
                self.router.closed_channels.set_refused(&self.destination, self.is_refused);
            }
            self.release_callers();
            let is_done = self.backlog.is_empty() && self.next.is_none() && self.pending_copies() == 0;
            if is_done && self.router.closed_channels.remove(&self.destination, &self.arrivals) {
                break;
            }
        }

        tracing::info!(vhost = &*vhost, nodes, publishes = self.total, "backlog of closed channels has ended");
        drop(self.session.close());
    }

    fn pending_copies(&self) -> usize {
        self.session.publishing.pending_copies(&self.session.driver.streams)
    }

    fn store(&mut self, Arrival { runs, caller }: Arrival) {
        let sessions = self.router.sessions();
        for run in runs {
            if !self.backlog.has_room_for(&run, sessions.budget().closed_channels.limit()) {
                if !std::mem::replace(&mut self.has_dropped, true) {
                    let vhost = &*self.destination.vhost;
                    tracing::warn!(vhost, "dropping QoS 0 messages of closed channels: no room in memory or on disk");
                }
                let copies = run.publishes.len() as u64;
                run.targets
                    .iter()
                    .for_each(|queue| sessions.count_dropped_for(queue.group, Cause::Unavailable, copies));
                continue;
            }

            run.targets.iter().for_each(|target| _ = self.abandoned.remove(&target.group));
            self.total += run.publishes.len();
            self.backlog.push(&run);
        }
        self.callers.extend(caller);
    }

    /// Lets the waiting closes finish if the queue's node is known to be away and the disk has caught up. While that
    /// node is only suspected, a close keeps waiting, as it does for a session that keeps its publishes.
    fn release_callers(&mut self) {
        let is_away = self.next.as_ref().is_some_and(|next| self.router.home_is_lost(&next.targets[0]));
        if is_away && self.backlog.unwritten_bytes() == 0 {
            self.callers.clear();
        }
    }

    /// Publishes as far as back-pressure, alarms and the quota allow.
    fn send(&mut self) {
        self.session.flush();
        while !self.session.is_blocked() && self.router.closed_channels.pressure_on(&self.destination.vhost).is_none() {
            let mut bytes = 0;
            while bytes < CHUNK_BYTES
                && !self.session.is_saturated()
                && let Some(publish) = self.next_publish()
            {
                bytes += size_of::<StoredPublish>() + publish.message.len();
                self.publish(publish);
            }
            if bytes == 0 {
                return;
            }
            self.progress_at = Instant::now();
            self.session.flush();
        }
    }

    /// Takes the oldest publish, unless its queues still wait for their nodes. It then stays in the backlog,
    /// because in the session it would use up the memory budget of open channels.
    fn next_publish(&mut self) -> Option<StoredPublish> {
        if self.next.is_none() {
            self.next = self.backlog.pop().unwrap_or_else(|Unreadable { publishes }| {
                self.router.sessions().count_dropped_publishes(publishes as u64);
                None
            });
        }
        self.next.take_if(|next| !self.router.is_awaited(&next.targets[0]))
    }

    fn publish(&mut self, StoredPublish { mut targets, message, addressing }: StoredPublish) {
        for target in targets.extract_if(.., |target| self.abandoned.contains(&target.group)) {
            self.router.sessions().count_dropped_for(target.group, Cause::Unavailable, 1);
        }
        let Session { publishing, driver, .. } = &mut self.session;
        publishing.enqueue(driver, &targets, message, addressing, None, None);
    }

    /// Runs the session's timers, and gives up on queues that take nothing although their nodes are there.
    fn tick(&mut self) {
        let now = Instant::now();
        self.session.tick(&mut Vec::new());
        self.callers.retain(|caller| caller.is_waiting());

        if self.pending_copies() == 0 || self.session.waits_for_nodes() {
            self.progress_at = now;
        }
        if now < self.progress_at + LINGER {
            return;
        }

        for group in self.session.driver.streams.select(|stream| stream.pending().publishes() > 0) {
            self.session.drive(group, now, |stream, _, events| stream.abandon_publishes(events));
            self.abandoned.insert(group);
        }
        let vhost = &*self.destination.vhost;
        tracing::warn!(vhost, queues = self.abandoned.len(), "dropping publishes of closed channels: no reply");
        self.progress_at = now;
    }
}
