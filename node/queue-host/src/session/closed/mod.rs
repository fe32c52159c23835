//! Keeps the publishes that closed channels leave for queues whose nodes are suspected or restarting, or that have
//! lost their majority.
//!
//! Flow control cannot bound these publishes, because it never slows a client that connects for each message. So a
//! closed session *hands over* the publishes that their queue has certainly not received, and ends. Those publishes
//! join a *backlog*, which is in memory while the account `closed_channels` has room, and otherwise in a file. Once the
//! nodes are back, one session sends the backlog in the order in which the channels closed.
//!
//! A backlog keeps all that it is given. Once it is *full*, because neither memory nor the disk has room, a frontend
//! [admits](QueueRouter::has_room_for_all) no further publish for its queues. That publish waits in its connection with all
//! the input behind it, so no job is acknowledged before its result is safe.
//!
//! Publishes that the queue may have got stay in their own session, whose identity lets the queue recognise a resend.
//! Only the sessions that were open when the node fell silent have such publishes.

mod backlog;
mod sender;
mod undelivered;

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::mpsc;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::NodeId;

use self::sender::BacklogSender;
pub use self::undelivered::{Obstacle, Undelivered};
use super::linger::Caller;
use super::ordered::{PendingPublish, has_only_qos0_subscribers};
use crate::queue_rpc::router::QueueRouter;
use crate::route::Route;

/// Names what holds back the backlogs of a virtual host, such as "a disk alarm", if anything does.
pub type Pressure = Box<dyn Fn(&str) -> Option<&'static str> + Send + Sync>;

/// The key of a backlog. All queues of a backlog are on the same nodes, so no queue waits for a node that it does not
/// need.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Destination {
    vhost: Arc<str>,
    nodes: Vec<NodeId>,
}

impl Destination {
    fn of(target: &QueueTarget) -> Self {
        let mut nodes = target.nodes();
        nodes.sort_unstable();
        Destination { vhost: Arc::clone(&target.vhost), nodes }
    }
}

/// What a backlog does with a [`Run`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retention {
    Keep,
    /// Keeps the run while the disk keeps up. Its queues have only MQTT QoS 0 subscribers, and hold up no publisher.
    Qos0,
}

/// A sequence of publishes, each of which goes to all of the `targets`.
struct Run {
    targets: Vec<Arc<QueueTarget>>,
    publishes: Vec<PendingPublish>,
    retention: Retention,
}

impl Run {
    /// Whether `publishes` are further copies of this run's messages, as after a fan-out.
    fn has_same_messages(&self, publishes: &[PendingPublish]) -> bool {
        let is_same = |(a, b): (&PendingPublish, &PendingPublish)| {
            std::ptr::eq(&a.message.head[..], &b.message.head[..])
                && std::ptr::eq(&a.message.body[..], &b.message.body[..])
                && (a.message.attributes, a.addressing) == (b.message.attributes, b.addressing)
        };
        self.publishes.len() == publishes.len() && self.publishes.iter().zip(publishes).all(is_same)
    }
}

/// What one closed session hands over.
#[derive(Default)]
pub(super) struct Handover(FxHashMap<Destination, Vec<Run>>);

impl Handover {
    /// Adds all of the session's publishes for one queue.
    pub fn add(&mut self, target: &Arc<QueueTarget>, publishes: Vec<PendingPublish>, retention: Retention) {
        let runs = self.0.entry(Destination::of(target)).or_default();
        match runs.last_mut().filter(|last| last.retention == retention && last.has_same_messages(&publishes)) {
            Some(last) => last.targets.push(Arc::clone(target)),
            None => runs.push(Run { targets: vec![Arc::clone(target)], publishes, retention }),
        }
    }
}

/// The part of a [`Handover`] for one backlog.
struct Arrival {
    runs: Vec<Run>,
    /// The channel's close waits for as long as the backlog keeps this reference.
    caller: Option<Arc<Caller>>,
}

struct BacklogHandle {
    arrivals: mpsc::UnboundedSender<Arrival>,
    /// Any of the backlog's queues.
    target: Arc<QueueTarget>,
    /// Whether the disk refuses the backlog's publishes.
    is_refused: bool,
    /// Whether the backlog has had a publish that must not be dropped. Only copies for QoS 0 subscribers may be.
    must_arrive: bool,
}

/// The backlogs of one node.
#[derive(Default)]
pub struct ClosedChannels {
    pressure: OnceLock<Pressure>,
    backlogs: Mutex<FxHashMap<Destination, BacklogHandle>>,
    /// The number of backlogs that the disk refuses. Every publish reads this, so it takes no lock.
    refused: AtomicUsize,
    /// The closed sessions that keep their own publishes, by their ids.
    lingering: Mutex<FxHashMap<u64, Lingering>>,
}

/// One of the queues for which a closed session keeps its publishes.
pub(super) struct Lingering {
    pub queue: Arc<QueueTarget>,
    /// Whether the queue's disks lack room. Otherwise the queue is absent.
    pub awaits_room: bool,
}

impl ClosedChannels {
    /// Makes the backlogs obey alarms and quotas.
    pub fn set_pressure(&self, pressure: Pressure) {
        let _ = self.pressure.set(pressure);
    }

    fn pressure_on(&self, vhost: &str) -> Option<&'static str> {
        self.pressure.get()?(vhost)
    }

    fn set_refused(&self, destination: &Destination, is_refused: bool) {
        let mut backlogs = self.backlogs.lock();
        if let Some(backlog) = backlogs.get_mut(destination) {
            backlog.is_refused = is_refused;
        }
        self.refused.store(backlogs.values().filter(|backlog| backlog.is_refused).count(), Relaxed);
    }

    pub(super) fn note_lingering(&self, session: u64, kept: Option<Lingering>) {
        let mut lingering = self.lingering.lock();
        match kept {
            Some(kept) => lingering.insert(session, kept),
            None => lingering.remove(&session),
        };
    }

    /// The number of backlogs, whether they wait for their nodes or are being sent.
    pub fn backlog_count(&self) -> usize {
        self.backlogs.lock().len()
    }

    /// Ends a backlog that has become empty. Returns false if more publishes have arrived meanwhile.
    fn remove(&self, destination: &Destination, arrivals: &mpsc::UnboundedReceiver<Arrival>) -> bool {
        // Arrivals are sent under this lock, so none can follow the check.
        let mut backlogs = self.backlogs.lock();
        arrivals.is_empty() && backlogs.remove(destination).is_some()
    }
}

impl QueueRouter {
    /// Appends a closed session's publishes to their backlogs, which are started on first use.
    pub(super) fn hand_over(self: &Arc<Self>, handover: Handover, caller: Option<&Arc<Caller>>) {
        for (destination, runs) in handover.0 {
            let directory = self.sessions().spools().expect("sessions hand over only once it is set");
            let mut backlogs = self.closed_channels.backlogs.lock();
            let backlog = backlogs.entry(destination).or_insert_with_key(|destination| {
                let (arrivals, receiver) = mpsc::unbounded_channel();
                let sender = BacklogSender::new(self, destination.clone(), directory, receiver);
                tokio::spawn(sender.run());
                let target = Arc::clone(&runs[0].targets[0]);
                BacklogHandle { arrivals, target, is_refused: false, must_arrive: false }
            });

            let must_arrive = runs.iter().any(|run| run.retention == Retention::Keep);
            backlog.must_arrive |= must_arrive;
            let caller = caller.filter(|_| must_arrive).cloned();
            let _ = backlog.arrivals.send(Arrival { runs, caller });
        }
    }

    /// Whether [`has_room_for_all`](Self::has_room_for_all) can be false for any route. Cheap enough to call for each publish.
    #[inline]
    pub fn may_lack_room(&self) -> bool {
        self.closed_channels.refused.load(Relaxed) > 0 || self.queue_transport().is_reply_path_congested(self.me())
    }

    /// Whether a publish with this route may be admitted. It has to wait while one of its queues is absent and has a
    /// full backlog, which ends when that queue is back or deleted, or its only node is gone. It never waits for a
    /// consumer, so it cannot deadlock with one.
    ///
    /// What the disk refuses counts as held publishes. Flow control then holds open channels, but not a client that
    /// connects for each message. Such clients could set the memory alarm, which would block all other publishers too.
    /// For the same reason, a direct reply waits while the way to its requester's backlog is congested.
    pub fn has_room_for_all(&self, route: &Route) -> bool {
        let transport = self.queue_transport();
        route.queues.iter().all(|queue| self.has_room_for(queue))
            && !route.replies.iter().any(|address| transport.is_reply_path_congested(address.session.node))
    }

    fn has_room_for(&self, queue: &QueueTarget) -> bool {
        let is_refused = |backlog: &BacklogHandle| backlog.is_refused;
        let is_full = self.may_lack_room()
            && self.sessions().budget().held_publishes.is_spent()
            && self.closed_channels.backlogs.lock().get(&Destination::of(queue)).is_some_and(is_refused);
        !is_full || !self.holds_up_publishers(queue)
    }

    /// Whether a queue is [paused](Self::is_paused) or lacks a majority, and publishers have to wait for it.
    pub fn holds_up_publishers(&self, queue: &QueueTarget) -> bool {
        !has_only_qos0_subscribers(queue) && self.is_awaited(queue)
    }
}

#[cfg(test)]
mod tests {
    use warren_metastore::records::QueueKind;
    use warren_proto::ids::GroupId;

    use super::*;
    use crate::session::fixtures::{publish, target};

    #[test]
    fn the_copies_of_a_fan_out_are_kept_once() {
        let [first, second, third] = [1, 2, 3].map(|group| target(QueueKind::Classic, GroupId(group)));
        let publishes = vec![publish(1), publish(2)];
        let mut handover = Handover::default();
        handover.add(&first, publishes.clone(), Retention::Keep);
        handover.add(&second, publishes, Retention::Keep);
        handover.add(&third, vec![publish(1), publish(2)], Retention::Keep);

        let queues: Vec<usize> = handover.0.values().flatten().map(|run| run.targets.len()).collect();
        assert_eq!(queues, [2, 1]);
    }
}
