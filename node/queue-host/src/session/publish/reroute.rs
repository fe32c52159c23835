//! Routes publishes again whose queue was deleted before it replied, or that found no route on a node that was cut off.
//!
//! This node may have routed them by old metadata, when the queue had long been deleted and declared again. So a
//! publish to a deleted queue is not simply confirmed. It waits until this node's metadata has caught up, and is then
//! routed by the current bindings. The same goes for a publish without a route while the nodes that this node cannot
//! reach may have declared one.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bincode::{Decode, Encode};
use tokio::sync::oneshot::{self, error::TryRecvError};
use warren_metastore::projections::{QueueTarget, Routed};
use warren_proto::ids::{GroupId, SessionRef};
use warren_proto::message::{KeysHeader, Message};
use warren_raft::defect::Defect;

use super::Publishing;
use super::confirms::{Cause, Unroutable};
use crate::direct_reply::NO_QUEUE;
use crate::queue_rpc::protocol::{NO_TERM, QueueEvent, ToSession};
use crate::queue_rpc::router::QueueRouter;
use crate::session::driver::Driver;
use crate::session::ordered::{BYTES_SOFT_LIMIT, PendingPublish};

/// How long publishes wait for this node's metadata to catch up before they are rejected.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// How a message came to a queue, which decides what becomes of it if that queue is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(in crate::session) enum Addressing {
    /// The message is for this queue and no other, so it is rejected.
    Direct,
    /// An exchange chose the queue.
    Routed {
        /// There was no other target, so the message can take a whole new route without arriving twice.
        sole: bool,
        /// Its publisher wants it back if it reaches no queue.
        mandatory: bool,
    },
}

/// Why a publish has to be routed again.
enum Origin {
    /// This queue was deleted.
    Deleted(Arc<QueueTarget>),
    /// The publish had no route in this virtual host.
    Unrouted(Arc<str>),
}

impl Origin {
    fn vhost(&self) -> &str {
        match self {
            Origin::Deleted(queue) => &queue.vhost,
            Origin::Unrouted(vhost) => vhost,
        }
    }

    fn group(&self) -> GroupId {
        match self {
            Origin::Deleted(queue) => queue.group,
            Origin::Unrouted(_) => NO_QUEUE,
        }
    }

    /// Whether `queue` takes the place of the deleted queue, or of the missing route.
    fn is_succeeded_by(&self, queue: &QueueTarget) -> bool {
        match self {
            Origin::Deleted(deleted) => queue.name == deleted.name,
            Origin::Unrouted(_) => true,
        }
    }
}

struct StrandedPublish {
    origin: Origin,
    /// Its enqueuer and sequence number, if the queue may have got it.
    sent_as: Option<(SessionRef, u64)>,
    publish: PendingPublish,
    /// Whether the running wait for fresh metadata (`Stranded::fence`) began after this publish, so that its result
    /// applies to the publish.
    fenced: bool,
}

/// A session's publishes that have to be routed again, in publish order for each queue.
///
/// Invariant: a publish is marked as fenced only while the fence that will decide it is running.
#[derive(Default)]
pub(super) struct Stranded {
    publishes: Vec<StrandedPublish>,
    bytes: usize,
    /// The result of the running *fence*, which is a wait for this node's metadata to catch up. False if it failed.
    fence: Option<oneshot::Receiver<bool>>,
}

impl Stranded {
    fn add(&mut self, origin: Origin, sent_as: Option<(SessionRef, u64)>, publish: PendingPublish) {
        self.bytes += publish.message.len();
        self.publishes.push(StrandedPublish { origin, sent_as, publish, fenced: false });
    }

    pub fn len(&self) -> usize {
        self.publishes.len()
    }

    /// Whether the session should stop taking publishes.
    pub fn is_full(&self) -> bool {
        self.bytes >= BYTES_SOFT_LIMIT
    }

    fn take_if(&mut self, mut wanted: impl FnMut(&StrandedPublish) -> bool) -> Vec<StrandedPublish> {
        let taken: Vec<_> = self.publishes.extract_if(.., |stranded| wanted(stranded)).collect();
        self.bytes -= taken.iter().map(|stranded| stranded.publish.message.len()).sum::<usize>();
        taken
    }

    pub fn check_invariants(&self) {
        let bytes: usize = self.publishes.iter().map(|stranded| stranded.publish.message.len()).sum();
        assert_eq!(self.bytes, bytes, "wrong size of the stranded publishes");
        let any_fenced = self.publishes.iter().any(|stranded| stranded.fenced);
        assert!(self.fence.is_some() || !any_fenced, "a stranded publish has outlived its fence");
    }
}

impl StrandedPublish {
    /// The queues that the publish goes to now, as far as this node knows.
    fn new_route(&self, router: &QueueRouter) -> Routed {
        let mut queues = Routed::new();
        let Addressing::Routed { sole, .. } = self.publish.addressing else { return queues };
        let container = [&self.publish.message.head[..], &self.publish.message.body].concat();
        let Ok(message) = Message::parse(container.into()) else { return queues };

        let mut keys = vec![message.routing_key()];
        for header in [KeysHeader::Cc, KeysHeader::Bcc] {
            keys.extend(message.keys_in(header).into_iter().flatten());
        }
        if let Some(vhost) = router.metadata().projections().peek().vhost(self.origin.vhost()) {
            vhost.route_on(router.me(), message.exchange(), &keys, Some(&message), &mut queues);
        }

        // If the message had several targets, only the redeclared queue is sure not to have it already.
        queues.retain(|queue| queue.group != self.origin.group() && (sole || self.origin.is_succeeded_by(queue)));
        queues
    }

    /// Whether the new route includes a [successor](Origin::is_succeeded_by), or one of `next`, the targets of the
    /// following message.
    fn has_successor(&self, router: &QueueRouter, next: &[Arc<QueueTarget>]) -> bool {
        let route = self.new_route(router);
        route
            .iter()
            .any(|queue| self.origin.is_succeeded_by(queue) || next.iter().any(|other| other.group == queue.group))
    }
}

impl Publishing {
    pub fn has_publishes_for(&self, driver: &Driver, group: GroupId) -> bool {
        driver.streams.get(&group).is_some_and(|stream| stream.pending().publishes() > 0)
            || self.has_backlog_for(group)
            || self.stranded.iter().flat_map(|all| &all.publishes).any(|stranded| stranded.origin.group() == group)
    }

    /// Whether publishes wait to be routed again, or a fence for them is running.
    pub fn has_stranded(&self) -> bool {
        self.stranded.is_some()
    }

    /// Keeps a publish whose queue is deleted.
    pub(super) fn strand(
        &mut self,
        target: &Arc<QueueTarget>,
        sent_as: Option<(SessionRef, u64)>,
        publish: PendingPublish,
    ) {
        match publish.confirm {
            Some(number) if Defect::ConfirmDeleted.is_injected() => self.confirms.resolve(number, true),
            _ => self.stranded.get_or_insert_default().add(Origin::Deleted(Arc::clone(target)), sent_as, publish),
        }
    }

    /// Keeps a publish that has no route until this node knows whether that is final.
    pub(super) fn strand_unrouted(&mut self, vhost: &Arc<str>, publish: PendingPublish) {
        self.stranded.get_or_insert_default().add(Origin::Unrouted(Arc::clone(vhost)), None, publish);
    }

    /// Takes back what a deleted queue has not confirmed.
    pub fn strand_pending(&mut self, driver: &mut Driver, group: GroupId) {
        let Some(stream) = driver.streams.get_mut(&group) else { return };
        let target = Arc::clone(stream.target());
        let enqueuer = stream.enqueuer();
        for (seq, publish) in stream.take_publishes() {
            self.strand(&target, seq.map(|seq| (enqueuer, seq)), publish);
        }
    }

    /// Takes back the unconfirmed publishes of all queues that this node knows to be deleted.
    pub fn strand_deleted(&mut self, driver: &mut Driver) {
        self.strand_deleted_shares(driver);
        if driver.streams.load().publishes == 0 {
            return;
        }
        let metadata = driver.router.metadata();
        let deleted = driver
            .streams
            .select(|stream| stream.pending().publishes() > 0 && !metadata.has_queue(stream.target().group));
        deleted.into_iter().for_each(|group| self.strand_pending(driver, group));
    }

    /// Handles a confirm that arrives after the news of its queue's deletion. The publishes are not routed again,
    /// because a consumer may already have received them.
    pub fn confirm_stranded(&mut self, group: GroupId, enqueuer: SessionRef, seqs: RangeInclusive<u64>) {
        let Some(all) = &mut self.stranded else { return };
        let is_confirmed = |(from, seq): (SessionRef, u64)| from == enqueuer && seqs.contains(&seq);
        let confirmed =
            all.take_if(|stranded| stranded.origin.group() == group && stranded.sent_as.is_some_and(is_confirmed));
        for number in confirmed.into_iter().filter_map(|stranded| stranded.publish.confirm) {
            self.confirms.ack(number);
        }
    }

    /// Moves publishes to the queues that took their queue's place, without waiting for the fence. `next`: the targets
    /// of the message that follows them.
    pub(super) fn reroute_to_successors(&mut self, driver: &mut Driver, next: &[Arc<QueueTarget>]) {
        let Some(all) = &mut self.stranded else { return };
        for stranded in all.take_if(|stranded| stranded.has_successor(&driver.router, next)) {
            self.route_again(driver, stranded);
        }
    }

    /// Routes again or rejects the publishes whose fence has finished, and starts a fence for the remaining ones.
    #[inline]
    pub fn reroute(&mut self, driver: &mut Driver) {
        let Some(all) = &mut self.stranded else { return };
        if let Some(fence) = &mut all.fence {
            let caught_up = match fence.try_recv() {
                Err(TryRecvError::Empty) if !all.publishes.is_empty() => return,
                outcome => outcome == Ok(true),
            };
            all.fence = None;

            for stranded in all.take_if(|stranded| stranded.fenced) {
                let confirm = stranded.publish.confirm;
                match stranded.publish.addressing {
                    Addressing::Routed { .. } if caught_up => self.route_again(driver, stranded),
                    Addressing::Routed { .. } => self.refuse(driver, confirm, NO_QUEUE, Cause::Unavailable),
                    Addressing::Direct => self.refuse(driver, confirm, stranded.origin.group(), Cause::Deleted),
                }
            }
        }
        self.start_fence(driver);
    }

    /// Has this node's metadata catch up in the background, for all publishes that are stranded by now.
    fn start_fence(&mut self, driver: &Driver) {
        self.stranded.take_if(|all| all.publishes.is_empty());
        let Some(all) = &mut self.stranded else { return };
        all.publishes.iter_mut().for_each(|stranded| stranded.fenced = true);

        let (done, fence) = oneshot::channel();
        all.fence = Some(fence);
        let router = Arc::clone(&driver.router);
        let session = driver.id();
        let group = all.publishes[0].origin.group();
        tokio::spawn(async move {
            let _ = done.send(router.metadata().fence(FENCE_TIMEOUT).await.is_ok());
            // Wakes the session.
            let leader = session.node;
            let event = QueueEvent::Ping;
            router.sessions().dispatch(ToSession { session, group, leader, term: NO_TERM, event });
        });
    }

    fn route_again(&mut self, driver: &mut Driver, stranded: StrandedPublish) {
        let Addressing::Routed { sole, mandatory } = stranded.publish.addressing else { return };
        let route = stranded.new_route(&driver.router);
        let StrandedPublish { origin, publish, .. } = stranded;

        let mailboxes = self.mail.add(&route, &publish.message);
        if let Some(number) = publish.confirm {
            // The new targets are added before the deleted one is removed, or the publish would be confirmed early.
            self.confirms.add_targets(number, (route.len() - mailboxes) as u32, mailboxes > 0);
            self.confirms.no_route(number, origin.group(), mandatory.then_some(&publish.message));
        } else if route.is_empty() && matches!(origin, Origin::Unrouted(_)) {
            if mandatory {
                let container = [&publish.message.head[..], &publish.message.body].concat().into();
                self.confirms.unroutable(Unroutable { token: None, container });
            } else {
                driver.router.sessions().count_dropped_publishes(1);
            }
        }

        let addressing = Addressing::Routed { sole: sole && route.len() == 1, mandatory };
        self.enqueue_at_all(driver, &route, PendingPublish { addressing, ..publish });
    }
}
