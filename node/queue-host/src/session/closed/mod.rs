//! Keeps the publishes that closed channels leave for queues whose nodes are suspected or restarting.
//!
//! Flow control cannot bound these publishes, because it never slows a client that connects for each message. So a
//! closed session *hands over* the publishes that their queue has certainly not received, and ends. Those publishes
//! join a *backlog*, which is in memory while the account `closed_channels` has room, and otherwise in a file. Once the
//! nodes are back, one session sends the backlog in the order in which the channels closed.
//!
//! Publishes that the queue may have got stay in their own session, whose identity lets the queue recognise a resend.
//! Only the sessions that were open when the node fell silent have such publishes.

mod backlog;
mod sender;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::mpsc;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::NodeId;

use self::sender::BacklogSender;
use super::linger::Caller;
use super::ordered::PendingPublish;
use crate::budget::Budget;
use crate::intake::SpoolDirectory;
use crate::queue_rpc::router::QueueRouter;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The key of a backlog. All queues of a backlog are on the same nodes, so no queue waits for a node that it does not
/// need.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Destination {
    vhost: Arc<str>,
    nodes: Vec<NodeId>,
}

impl Destination {
    fn of(target: &QueueTarget) -> Self {
        let members = || target.members().iter().map(|member| member.node).collect();
        let mut nodes: Vec<NodeId> = target.sole_node().map_or_else(members, |home| vec![home]);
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
    /// Only counts the run, because the backlog [is full](QueueRouter::has_full_backlog_for). The close still waits,
    /// which slows its client.
    Drop,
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
    is_refused: Arc<AtomicBool>,
}

/// The backlogs of one node.
#[derive(Default)]
pub struct ClosedChannels {
    directory: OnceLock<Arc<SpoolDirectory>>,
    backlogs: Mutex<FxHashMap<Destination, BacklogHandle>>,
}

impl ClosedChannels {
    /// Sets the place for the backlogs' files. Until then, closed sessions keep their publishes.
    pub fn set_directory(&self, directory: Arc<SpoolDirectory>) {
        let _ = self.directory.set(directory);
    }

    pub(super) fn is_ready(&self) -> bool {
        self.directory.get().is_some()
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
            let directory = self.closed_channels.directory.get().expect("sessions hand over only once it is set");
            let mut backlogs = self.closed_channels.backlogs.lock();
            let backlog = backlogs.entry(destination).or_insert_with_key(|destination| {
                let (arrivals, receiver) = mpsc::unbounded_channel();
                let sender = BacklogSender::new(self, destination.clone(), directory, receiver);
                let is_refused = Arc::clone(&sender.is_refused);
                tokio::spawn(sender.run());
                BacklogHandle { arrivals, target: Arc::clone(&runs[0].targets[0]), is_refused }
            });

            let caller = caller.filter(|_| runs.iter().any(|run| run.retention != Retention::Qos0)).cloned();
            let _ = backlog.arrivals.send(Arrival { runs, caller });
        }
    }

    /// Whether the backlog for a queue has no room in memory or on disk.
    ///
    /// What the disk refuses counts as held publishes. Flow control then holds open channels, but not a client that
    /// connects for each message. Such clients could set the memory alarm, which would cost the clients of healthy
    /// queues their messages too.
    pub(super) fn has_full_backlog_for(&self, target: &QueueTarget) -> bool {
        let is_refused = |backlog: &BacklogHandle| backlog.is_refused.load(Relaxed);
        is_overdrawn(self.sessions().budget())
            && self.closed_channels.backlogs.lock().get(&Destination::of(target)).is_some_and(is_refused)
    }

    /// Whether any backlog [is full](Self::has_full_backlog_for). Cheap enough to call for each settlement.
    #[inline]
    pub(super) fn has_full_backlog(&self) -> bool {
        let is_refused = |backlog: &BacklogHandle| backlog.is_refused.load(Relaxed);
        is_overdrawn(self.sessions().budget()) && self.closed_channels.backlogs.lock().values().any(is_refused)
    }

    /// The number of backlogs of closed channels whose nodes are back, and which are being sent.
    pub fn backlogs_being_sent(&self) -> usize {
        let backlogs = self.closed_channels.backlogs.lock();
        backlogs.values().filter(|backlog| !self.is_absent(&backlog.target)).count()
    }

    /// Waits until no [backlog is being sent](Self::backlogs_being_sent). Call this before the node stops, because it
    /// has the only copy of those publishes.
    #[warren_env::boxed]
    pub async fn await_backlogs(&self) {
        while self.backlogs_being_sent() > 0 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Whether held publishes are a quarter above their limit. That margin lets flow control act before any drop.
#[inline]
fn is_overdrawn(budget: &Budget) -> bool {
    let held = &budget.held_publishes;
    held.used().saturating_sub(held.limit()) >= held.limit() / 4
}

#[cfg(test)]
mod tests {
    use warren_metastore::records::QueueKind;
    use warren_proto::ids::GroupId;

    use super::*;
    use crate::session::fixtures::{budget, publish, target};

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

    #[test]
    fn flow_control_acts_before_the_budget_is_overdrawn() {
        let budget = budget();
        let held = &budget.held_publishes;

        let _within_margin = held.charge(held.limit() + held.limit() / 4 - 1);
        assert!(held.is_spent());
        assert!(!is_overdrawn(&budget));

        let last_byte = held.charge(1);
        assert!(is_overdrawn(&budget));

        drop(last_byte);
        assert!(!is_overdrawn(&budget));
    }
}
