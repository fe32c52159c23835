//! Stores publishes in order, each with its target queues, in a [`SpoolQueue`].

use std::sync::Arc;

use bincode::config::standard;
use bincode::{Decode, Encode};
use indexmap::IndexMap;
use rustc_hash::FxBuildHasher;
use warren_memory::intake::{SpoolOwner, SpoolQueue};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::GroupId;
use warren_raft::meter::{Charge, Meter};

use super::{Retention, Run};
use crate::queue_rpc::protocol::{Attributes, QueuedMessage};
use crate::session::publish::reroute::Addressing;

/// All of a publish but its head and body.
#[derive(Encode, Decode)]
struct Envelope {
    /// Positions in [`Backlog::queues`].
    queues: Vec<usize>,
    addressing: Addressing,
    delivery_count: u32,
    priority: Option<u8>,
    ttl_ms: Option<u64>,
}

pub(super) struct StoredPublish {
    /// The queues that get the message. Never empty.
    pub targets: Vec<Arc<QueueTarget>>,
    pub message: QueuedMessage,
    pub addressing: Addressing,
}

/// The publishes that were lost because their file is damaged.
#[derive(Debug)]
pub(super) struct Unreadable {
    pub publishes: usize,
}

/// A FIFO queue of publishes.
pub(super) struct Backlog {
    /// Each record is an envelope, a head and a body.
    records: SpoolQueue<3>,
    queues: IndexMap<GroupId, Arc<QueueTarget>, FxBuildHasher>,
    /// The bytes pushed since the last flush that did not have to wait for the disk.
    unwritten: usize,
    /// Charges the bytes that the disk refuses as held publishes, to block the open channels that would add more.
    refused: Charge,
}

impl Backlog {
    pub fn new(owner: Arc<SpoolOwner>, held_publishes: &Meter) -> Self {
        Backlog {
            records: SpoolQueue::new(owner),
            queues: IndexMap::default(),
            unwritten: 0,
            refused: held_publishes.charge(0),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Whether the run may be pushed. Nothing slows the publishers of a QoS 0 queue, so only `limit` bytes of their
    /// copies may wait for the disk.
    pub fn has_room_for(&self, run: &Run, limit: usize) -> bool {
        match run.retention {
            Retention::Keep => true,
            Retention::Qos0 => self.unwritten < limit,
        }
    }

    /// Whether publishes stay in memory because the disk is full or failing, as of the last flush.
    pub fn is_refused(&self) -> bool {
        self.refused.bytes() > 0
    }

    pub fn push(&mut self, run: &Run) {
        let mut position = |target: &Arc<QueueTarget>| self.queues.insert_full(target.group, Arc::clone(target)).0;
        let queues: Vec<usize> = run.targets.iter().map(&mut position).collect();

        for publish in &run.publishes {
            let QueuedMessage { head, body, attributes } = &publish.message;
            let Attributes { delivery_count, priority, ttl_ms } = *attributes;
            let addressing = publish.addressing;
            let envelope = Envelope { queues: queues.clone(), addressing, delivery_count, priority, ttl_ms };
            let envelope = bincode::encode_to_vec(envelope, standard()).expect("a vector takes any write");
            self.records.push([&envelope, head, body]);
            self.unwritten += envelope.len() + publish.message.len();
        }
    }

    /// See [`SpoolQueue::flush`].
    pub fn flush(&mut self) {
        self.records.flush();
        self.refused.set(self.records.refused_bytes());
        if !self.records.is_blocked() {
            self.unwritten = 0;
        }
    }

    /// The bytes pushed since the disk last kept up. This is 0 after a flush, unless a write is still running.
    pub fn unwritten_bytes(&self) -> usize {
        self.unwritten
    }

    /// Takes the oldest publish. Returns `None` if the backlog is empty, or if the publish must first be read from
    /// disk. The owner is woken when that read ends.
    pub fn pop(&mut self) -> Result<Option<StoredPublish>, Unreadable> {
        let Some([envelope, head, body]) = self.records.pop().map_err(|publishes| Unreadable { publishes })? else {
            return Ok(None);
        };

        let (envelope, _): (Envelope, _) =
            bincode::decode_from_slice(&envelope, standard()).map_err(|_| Unreadable { publishes: 1 })?;
        let Envelope { queues, addressing, delivery_count, priority, ttl_ms } = envelope;
        let message = QueuedMessage { head, body, attributes: Attributes { delivery_count, priority, ttl_ms } };
        let targets = queues.into_iter().map(|at| Arc::clone(&self.queues[at])).collect();
        Ok(Some(StoredPublish { targets, message, addressing }))
    }
}

#[cfg(test)]
mod tests {
    use warren_metastore::records::QueueKind;

    use super::*;
    use crate::session::fixtures::{budget, message, publish, spool_owner, target};
    use crate::session::ordered::PendingPublish;

    #[test]
    fn publishes_keep_their_order_and_their_queues_while_more_arrive() {
        let mut backlog = Backlog::new(spool_owner(), &budget().held_publishes);
        let push = |backlog: &mut Backlog, groups: &[u64], sizes: &[usize]| {
            let targets = groups.iter().map(|group| target(QueueKind::Classic, GroupId(*group))).collect();
            let publishes = sizes.iter().map(|size| PendingPublish { message: message(*size), ..publish(0) }).collect();
            backlog.push(&Run { targets, publishes, retention: Retention::Keep });
            backlog.flush();
        };
        let pop = |backlog: &mut Backlog| {
            let publish = backlog.pop().unwrap()?;
            Some((publish.targets.iter().map(|target| target.group.0).collect::<Vec<_>>(), publish.message.len()))
        };

        push(&mut backlog, &[7, 8], &[1, 2]);
        assert_eq!(pop(&mut backlog), Some((vec![7, 8], 1)));
        push(&mut backlog, &[8], &[3]);
        assert_eq!([(); 3].map(|()| pop(&mut backlog)), [Some((vec![7, 8], 2)), Some((vec![8], 3)), None]);
        assert!(backlog.is_empty());
    }

    #[tokio::test]
    async fn only_copies_for_qos_0_are_refused_while_the_disk_is_slow() {
        let limit = budget().intake.limit();
        let mut backlog = Backlog::new(spool_owner(), &budget().held_publishes);
        let publishes = vec![PendingPublish { message: message(limit / 8), ..publish(0) }];
        let mut run =
            Run { targets: vec![target(QueueKind::Classic, GroupId(7))], publishes, retention: Retention::Qos0 };

        let mut accepted = 0;
        while accepted < 100 && backlog.has_room_for(&run, limit) {
            backlog.push(&run);
            backlog.flush();
            accepted += 1;
        }
        assert!((8..=16).contains(&accepted), "{accepted} copies of an eighth of the limit were accepted");

        run.retention = Retention::Keep;
        assert!(backlog.has_room_for(&run, limit));
    }

    #[tokio::test]
    async fn what_the_disk_refuses_counts_as_held_publishes() {
        let limit = budget().intake.limit();
        let held = Meter::new(limit);
        let mut backlog = Backlog::new(spool_owner(), &held);
        let run = Run {
            targets: vec![target(QueueKind::Classic, GroupId(7))],
            publishes: vec![PendingPublish { message: message(limit / 8), ..publish(0) }],
            retention: Retention::Keep,
        };

        (0..8).for_each(|_| backlog.push(&run));
        while !backlog.is_refused() {
            backlog.flush();
            tokio::task::yield_now().await;
        }
        assert!(held.is_spent());

        assert_eq!(std::iter::from_fn(|| backlog.pop().unwrap()).count(), 8);
        backlog.flush();
        assert_eq!((held.used(), backlog.is_refused()), (0, false));
    }
}
