//! What every member of a queue has, whatever its role.

use std::sync::Arc;

use warren_memory::key_budget::KeyCharge;
use warren_metastore::records::{Definition, Hold};
use warren_proto::ids::{GroupId, NodeId, SessionRef};
use warren_proto::table::FieldTable;
use warren_queues::ConsumerKey;
use warren_queues::outbox::SourceName;
use warren_queues::quorum::{Effects, Features, Meta, Options, PriorityMode, Queue, TimerKey};
use warren_raft::machine::{GroupCx, Role};

use super::GroupContext;
use super::checkpoint::Snapshots;
use super::headers::HeaderBytes;
use super::mirror::MirrorState;
use crate::evictions::Losses;
use crate::queue::pins::Pins;
use crate::queue_rpc::protocol::{QueueEvent, ToSession};

/// The replicated queue, and the local state that outlasts a term.
pub(super) struct Replica {
    pub context: Arc<GroupContext>,
    pub declared: Declared,
    pub queue: Queue,
    /// A buffer for the queue's effects, which is empty between two calls of the host.
    pub fx: Effects,
    /// The nodes whose members have deliveries to make as soon as they learn the commit index. The Raft host empties
    /// this list.
    pub urgent: Vec<NodeId>,
    /// Entries whose messages have left the queue, and are still to be read.
    pub pins: Pins,
    pub headers: HeaderBytes,
    pub snapshots: Snapshots,
    pub mirror: Option<Box<MirrorState>>,
    /// What the queue was called, once this node has seen its deletion.
    pub deleted: Option<Box<SourceName>>,
    keys: KeyCharge,
    /// Whether this queue is in [`GroupContext::poisoned`]. The copy spares each applied entry that list's lock.
    is_poisoned: bool,
}

/// The settings that follow from a queue's arguments, without its policies.
#[derive(Debug, Default)]
pub(super) struct Declared {
    /// The leader sets this mode with a log command, so that members with another default mode agree.
    pub priority_mode: PriorityMode,
    pub hold: Option<Hold>,
    pub has_groups: bool,
    pub features: Features,
    pub options: Options,
}

impl Declared {
    fn of_quorum_queue(arguments: &FieldTable, priority_mode: PriorityMode) -> Self {
        Declared {
            priority_mode,
            hold: warren_policy::hold(arguments),
            has_groups: warren_policy::has_message_groups(arguments),
            features: warren_policy::quorum_features(arguments, &Definition::new()),
            options: warren_policy::quorum_options(arguments, &Definition::new()),
        }
    }
}

impl Replica {
    pub fn new(context: Arc<GroupContext>, arguments: &FieldTable) -> Self {
        let mirror = MirrorState::of(arguments).map(Box::new);
        let priority_mode = warren_policy::priority_mode(arguments).unwrap_or(context.default_priority_mode);
        let declared = match mirror {
            // A mirrored queue uses the priority mode only after a conversion to a quorum queue.
            Some(_) => Declared { priority_mode, ..Declared::default() },
            None => Declared::of_quorum_queue(arguments, priority_mode),
        };

        Replica {
            keys: context.sessions.budget().deduplication.charge(),
            context,
            declared,
            queue: Queue::new(warren_policy::founding_config(arguments)),
            fx: Effects::new(),
            urgent: Vec::new(),
            pins: Pins::default(),
            headers: HeaderBytes::default(),
            snapshots: Snapshots::default(),
            mirror,
            deleted: None,
            is_poisoned: false,
        }
    }

    /// Counts the queue's deduplication keys in the node's budget.
    pub fn charge_keys(&mut self, cx: &GroupCx<'_>) {
        self.keys.set(cx.group, self.queue.gate_counts().keys);
    }

    /// Lists the queue as poisoned while this member `leads` it and it has poison messages.
    pub fn report_poison(&mut self, group: GroupId, leads: bool) {
        let is_poisoned = leads && self.queue.poison_messages() > 0;
        if std::mem::replace(&mut self.is_poisoned, is_poisoned) != is_poisoned {
            self.context.poisoned.set(group, is_poisoned);
        }
    }

    /// The queue's messages and results, whose bodies the log has to keep.
    pub fn stored_messages(&self) -> u64 {
        self.queue.message_count() + self.queue.results().len()
    }

    pub fn is_deleted(&self) -> bool {
        self.deleted.is_some() || self.queue.closed().is_some()
    }

    pub fn send_event(&self, session: SessionRef, cx: &GroupCx<'_>, event: QueueEvent) {
        let group = cx.group;
        let leader = self.context.me;
        let term = cx.term;
        self.context.queue_transport.to_session(ToSession { session, group, leader, term, event });
    }

    /// Tells the sessions that the queue is gone. Each member tells those of its node, since there may be no leader.
    pub fn end_sessions(&self, cx: &GroupCx<'_>) {
        for (session, _) in self.queue.sessions() {
            if cx.role == Role::Leader || session.node == self.context.me {
                self.send_event(session, cx, QueueEvent::Eol);
            }
        }
    }

    /// Tells a publisher what became of its messages.
    pub fn confirm(&self, session: SessionRef, cx: &GroupCx<'_>, outcome: QueueEvent) {
        warren_raft::failpoint!("queue.confirm", ());
        self.send_event(session, cx, outcome);
    }

    /// Records that a session loses a consumer because its node was evicted. Nothing else tells the session, so every
    /// member records this, even if the node is back by now. Only evictions remove a consumer by key; a session removes
    /// its own consumers by tag.
    pub fn note_eviction(&self, removed: ConsumerKey) {
        // The queue still lists the consumer as suspected even if its node is back, because `NodeUp` comes after this
        // command in the log.
        let find_idle =
            || self.queue.suspected_consumers().find_map(|(key, session)| (key == removed).then_some(session));
        let session = self.queue.disconnected_holder(removed).or_else(find_idle);
        let Some(session) = session.filter(|session| session.node != self.context.me) else { return };

        let evictions = self.context.queue_transport.evictions();
        evictions.add_losses(session.node, Losses { sessions: [session].into(), ..Losses::default() });
        evictions.changed.notify_one();
    }

    /// Records the sessions of a node that is gone from which a mirrored queue is about to take deliveries or their turn.
    /// Every member does so, since the leader may be down when that node returns.
    pub fn note_cut_off(&self, meta: &Meta, node: NodeId) {
        let transport = &self.context.queue_transport;
        for session in self.queue.holders_cut_off_with(meta, node).into_iter().filter(|_| node != self.context.me) {
            if transport.is_up(node) {
                transport.evictions().add_losses(node, Losses { sessions: [session].into(), ..Losses::default() });
                transport.evictions().changed.notify_one();
            } else {
                transport.evictions().note_loss(session);
            }
        }
    }

    /// Records that a session loses its deliveries because its `consumer-disconnected-timeout` has passed. The leader
    /// does so when it appends the timeout, and every member when it applies it, since that leader may be down when the
    /// session's node returns.
    pub fn note_timeout(&self, timer: TimerKey) {
        if let TimerKey::ConsumerDisconnected(key) = timer
            && let Some(session) = self.queue.disconnected_holder(key)
            && !self.context.queue_transport.is_up(session.node)
        {
            self.context.queue_transport.evictions().note_loss(session);
        }
    }
}
