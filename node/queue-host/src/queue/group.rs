//! A quorum queue's member on this node: the queue machine, and what its leader does about the machine's effects.

mod apply;
mod checkpoint;
mod context;
mod copy;
mod delivery;
mod effects;
mod handling;
mod headers;
mod legacy_outbox;
mod legacy_put;
mod mirror;
mod options;
mod outbox;
mod requests;
mod sessions;
mod stats;
mod timers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use warren_metastore::records::QueueKind;
use warren_proto::batch::{Batch, BatchBuilder};
use warren_proto::ids::{MachineVersion, NodeId, SessionRef};
use warren_queues::outbox::SourceName;
use warren_queues::quorum::{Command, Config, Effects, Features, MV1, PriorityMode, Queue, TimerKey};
use warren_raft::live_commands::LiveCommands;
use warren_raft::machine::{
    Applied, Checkpoint, Frozen, GroupCx, MachineSnapshot, Refusal, RestoreError, Role, StateMachine,
};

use self::requests::not_leader;
use crate::key_budget::KeyCharge;
use crate::queue::pins::Pins;
use crate::queue::protocol::{QueueEvent, ToQueue, ToSession};
use crate::queue_rpc::pacing::{AckWaits, Acks};
use crate::queue_rpc::sequencer::Sequencer;
use crate::queue_rpc::small::{SMALL_BYTES, SMALL_ITEMS};
use crate::standby::Content as _;

pub use checkpoint::CheckpointConfig;
pub(crate) use checkpoint::{EncodedBacklog, FrozenBacklog};
pub use context::{GroupContext, GroupMetadata};
pub use handling::GateTotals;
pub(super) use mirror::member_arguments;
pub use mirror::{Exported, HandoverRequest, HandoverStep};
pub use outbox::OutboxRequest;
pub(crate) use outbox::member_source;
#[cfg(test)]
pub(crate) use requests::command;
pub(super) use requests::refusal;
pub use requests::refuse;

/// In a longer queue even one command can take long: a purge, or the snapshot that it triggers.
const BRIEF_BACKLOG: u64 = 20_000;
/// The least that a message takes in the log beside its body.
const MIN_MESSAGE_OVERHEAD: u64 = 16;

/// What reaches a quorum queue's member.
#[derive(Debug)]
pub enum GroupRequest {
    /// From a session.
    Session(ToQueue),
    /// A node has become suspected, gone or evicted.
    NodeDown(NodeId),
    /// A node can be reached again.
    NodeUp(NodeId),
    /// The queue's policies changed.
    Configure,
    /// Nodes have left the cluster for good.
    NodesLeft(Vec<NodeId>),
    /// A member's node has too many deduplication keys.
    EvictKeys {
        /// How many the queue may keep.
        keep: u64,
    },
}

/// A command whose reply somebody waits for.
#[derive(Debug, Clone, Copy)]
struct Awaited {
    position: u16,
    session: SessionRef,
    correlation: u64,
    awaits: Awaits,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Awaits {
    Reply,
    /// The reply to a command that must not be sent twice.
    ReplyWithoutRetry,
    /// The state of this consumer's credit.
    Credit(warren_queues::ConsumerKey),
    /// The id from which on this withheld consumer's deliveries count again.
    Withholding(warren_queues::ConsumerKey),
    /// The queue's stats, once it is renewed.
    Stats,
}

/// Publishes of a session in the batch that is being collected.
#[derive(Debug)]
struct Staged {
    session: SessionRef,
    first_seq: u64,
    count: u64,
}

/// A proposed entry with commands whose replies sessions wait for.
#[derive(Debug)]
struct AwaitedEntry {
    index: u64,
    term: u64,
    replies: Vec<Awaited>,
    acks: Option<Acks>,
}

/// A quorum queue's member, as the Raft host drives it.
pub struct QuorumMachine {
    context: Arc<GroupContext>,
    queue: Queue,
    /// The machine version of the last entry applied.
    version: MachineVersion,
    fx: Effects,
    /// The commands in the batch that is being collected whose replies sessions wait for.
    staged: Vec<Awaited>,
    staged_publishes: Vec<Staged>,
    /// How many messages that batch settles.
    staged_acks: u64,
    /// Leader: keeps the requests of each session in order.
    sequencer: Sequencer,
    ack_waits: AckWaits,
    awaited: VecDeque<AwaitedEntry>,
    /// Leader: the sessions that publish or consume here, and whose loss the queue has to be told of.
    monitored: BTreeSet<SessionRef>,
    timers: BTreeMap<TimerKey, u64>,
    /// Leader: commands that follow from what happened outside, to be appended with the next tick.
    follow_ups: Vec<Command>,
    /// Leader: nodes whose own member delivers to their sessions.
    delivering: Vec<NodeId>,
    /// Leader: nodes with deliveries to make once they learn the commit index.
    urgent: Vec<NodeId>,
    /// Leader: when it last checked which sessions are alive, in the group's time.
    rechecked_at: u64,
    /// Leader: when it last pinged the sessions of other nodes.
    pinged_at: u64,
    /// Leader: when the configuration is compared next; 0 = at once.
    configure_at: u64,
    /// Leader: the queue's configuration could not be compared since this node has not caught up with the metadata.
    unconfigured: bool,
    /// Leader: the configuration that was appended last. The queue has it once its entry is applied.
    appended_config: Option<Config>,
    /// Leader: the features that were appended last.
    appended_features: Option<Features>,
    options: options::OptionsLeader,
    declared: handling::Declared,
    keys: KeyCharge,
    mirror: Option<Box<mirror::MirrorState>>,
    /// The declared priority mode. The queue gets it through the log, since older members ignore the argument.
    priority_mode: PriorityMode,
    force_snapshot: bool,
    /// Set while the queue is long.
    known_blocks: Option<checkpoint::KnownBlocks>,
    /// Entries whose messages have left the queue, and are still to be read.
    pins: Pins,
    /// What snapshots would have freed at most, had nothing been pinned.
    pinned_bytes: u64,
    /// Takes over `pinned_bytes` once the pins are gone, for the next snapshot to free.
    unpinned_bytes: u64,
    headers: headers::HeaderBytes,
    outbox: outbox::OutboxLeader,
    legacy: Option<Box<legacy_outbox::LegacyOutbox>>,
    /// What the queue was called, once this node has seen its deletion.
    deleted: Option<Box<SourceName>>,
    /// Leader: when it last said that the queue is unused.
    unused_reported_at: u64,
    /// Leader: when it last tried to expire the queue.
    expiry_proposed_at: u64,
    /// Leader: when it was elected.
    elected_at: u64,
}

impl QuorumMachine {
    /// A member that has applied nothing.
    pub fn new(context: Arc<GroupContext>, config: Config) -> Self {
        QuorumMachine {
            keys: context.sessions.budget().deduplication.charge(),
            context,
            queue: Queue::new(config),
            version: MV1,
            fx: Effects::new(),
            staged: Vec::new(),
            staged_publishes: Vec::new(),
            staged_acks: 0,
            sequencer: Sequencer::default(),
            ack_waits: AckWaits::default(),
            awaited: VecDeque::new(),
            monitored: BTreeSet::new(),
            timers: BTreeMap::new(),
            follow_ups: Vec::new(),
            delivering: Vec::new(),
            urgent: Vec::new(),
            rechecked_at: 0,
            pinged_at: 0,
            configure_at: 0,
            unconfigured: false,
            appended_config: None,
            appended_features: None,
            options: Default::default(),
            declared: Default::default(),
            mirror: None,
            priority_mode: PriorityMode::default(),
            force_snapshot: false,
            known_blocks: None,
            pins: Pins::default(),
            pinned_bytes: 0,
            unpinned_bytes: 0,
            headers: Default::default(),
            outbox: Default::default(),
            legacy: None,
            deleted: None,
            unused_reported_at: 0,
            expiry_proposed_at: 0,
            elected_at: 0,
        }
    }

    /// Sets the priority mode that this member gives the queue when it leads.
    pub fn with_priority_mode(self, priority_mode: PriorityMode) -> Self {
        QuorumMachine { priority_mode, ..self }
    }

    fn send_event(&self, session: SessionRef, cx: &GroupCx<'_>, event: QueueEvent) {
        let group = cx.group;
        let leader = self.context.me;
        let term = cx.term;
        self.context.queue_transport.to_session(ToSession { session, group, leader, term, event });
    }

    /// Tells the sessions that the queue is gone. Each member tells those of its node, since there may be no leader.
    fn end_sessions(&self, cx: &GroupCx<'_>) {
        for (session, _) in self.queue.sessions() {
            if cx.role == Role::Leader || session.node == self.context.me {
                self.send_event(session, cx, QueueEvent::Eol);
            }
        }
    }

    /// Tells a publisher what became of its messages.
    fn confirm(&self, session: SessionRef, cx: &GroupCx<'_>, outcome: QueueEvent) {
        warren_raft::failpoint!("queue.confirm", ());
        self.send_event(session, cx, outcome);
    }
}

impl StateMachine for QuorumMachine {
    type Request = GroupRequest;

    fn supported(&self) -> RangeInclusive<MachineVersion> {
        self.context.supported.clone()
    }

    fn drain_for_upgrade(&mut self) -> bool {
        // Mirroring begins with one member, and a policy may ask for more at any time. A version never falls, so the
        // queue waits for every node that could become a mirror.
        if self.kind() == QueueKind::Classic && !self.context.metadata.all_nodes_support(*self.context.supported.end())
        {
            return false;
        }
        self.legacy.as_mut().is_none_or(|legacy| legacy.drain_for_upgrade(warren_env::time::Instant::now()))
    }

    fn prepare(&mut self, request: GroupRequest, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        if self.configure_at == 0 && self.serves() {
            // Policies must apply from a new leader's first request on, and to a new queue's first message.
            self.configure(out, cx);
        }

        match request {
            request if !self.serves() => self.refuse(request, Refusal::Busy, cx),
            GroupRequest::Session(to) if to.publishes_or_subscribes() && self.context.metadata.is_sealed(cx.group) => {
                self.refuse(GroupRequest::Session(to), Refusal::Busy, cx);
            }
            GroupRequest::Session(to) if !self.sequencer.admit(&to, cx.now_ms) => {
                self.refuse(GroupRequest::Session(to), Refusal::Busy, cx);
            }
            GroupRequest::Session(to) => {
                for item in to.items {
                    self.append_item(to.from, item, out, cx);
                }
            }
            GroupRequest::NodeDown(node) => self.node_down(node, out, cx),
            GroupRequest::NodeUp(node) => {
                if self.monitored.iter().any(|s| s.node == node) {
                    // Its effects tell the node's sessions, and the node says which of them are gone.
                    self.append(&Command::NodeUp { node }, out);
                }
            }
            GroupRequest::Configure => self.configure(out, cx),
            GroupRequest::EvictKeys { keep } => self.evict_keys(keep, out),
            GroupRequest::NodesLeft(nodes) => {
                let nodes = self.nodes_to_purge(nodes);
                if !nodes.is_empty() {
                    self.append(&Command::PurgeNodes { nodes }, out);
                }
            }
        }
    }

    fn proposed(&mut self, outcome: Result<(u64, u64), Refusal>, cx: &GroupCx<'_>) {
        self.step_proposed(outcome);
        self.outbox_proposed(outcome);
        self.on_proposed(outcome, cx);
    }

    fn refuse(&mut self, request: GroupRequest, why: Refusal, cx: &GroupCx<'_>) {
        let GroupRequest::Session(to) = request else { return };
        let (leader, busy) = refusal(why);
        refuse(&self.context.queue_transport, self.context.me, cx.term, to, leader, busy);
    }

    fn apply(&mut self, entry: Applied, cx: &GroupCx<'_>) {
        let place = (entry.index, entry.term);
        self.apply_entry(entry, cx);
        self.step_applied(place, cx);
        self.outbox_applied(place, cx);
        self.keys.set(cx.group, self.queue.gate_counts().keys);
    }

    fn is_deferrable(&self, request: &GroupRequest) -> bool {
        matches!(request, GroupRequest::Session(to) if to.items.iter().all(|item| self.is_idle_ack(item)))
    }

    fn is_brief(&self, batch: &Bytes) -> bool {
        batch.len() <= SMALL_BYTES
            && self.queue.message_count() <= BRIEF_BACKLOG
            && Batch::parse(batch.clone()).is_ok_and(|batch| batch.len() <= SMALL_ITEMS)
    }

    fn role_changed(&mut self, cx: &GroupCx<'_>) {
        self.sequencer.reset();
        if cx.role == Role::Leader {
            self.elected_at = cx.now_ms;
            self.monitored.clear();
            self.timers.clear();
            self.follow_ups.clear();
            self.delivering.clear();
            self.fx.clear();
            self.forget_appended_config();

            // The machine's effects set the timers and monitors again, and tell the sessions.
            self.queue.become_leader(&mut self.fx);
            self.perform(None, cx);
            if self.queue.work_owed() {
                self.follow_ups.push(Command::Continue);
            }
        } else if cx.role == Role::Follower {
            for entry in std::mem::take(&mut self.awaited) {
                // The next leader may still commit the entry, and `NotLeader` invites a retry.
                for awaited in entry.replies.into_iter().filter(|a| a.awaits != Awaits::ReplyWithoutRetry) {
                    self.send_event(awaited.session, cx, not_leader(cx.leader, vec![awaited.correlation], None, false));
                }
            }
            self.monitored.clear();
            self.timers.clear();
            self.follow_ups.clear();
        }
        self.outbox_role_changed(cx);
    }

    fn followers(&mut self, keeping_up: &[NodeId], cx: &GroupCx<'_>) {
        let before = std::mem::replace(&mut self.delivering, keeping_up.to_vec());
        for node in before.into_iter().filter(|node| !keeping_up.contains(node)) {
            // The member on a node that fell behind may not have delivered everything. Sessions drop what they already
            // have.
            self.queue.redeliver(node, &mut self.fx);
        }
        self.perform(None, cx);
    }

    fn urgent_followers(&mut self) -> Option<&mut Vec<NodeId>> {
        Some(&mut self.urgent)
    }

    fn tick(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        if self.serves() {
            self.on_tick(out, cx);
        }
    }

    fn wake_at(&self) -> Option<u64> {
        self.next_tick_at().filter(|_| self.serves())
    }

    fn deadline(&self) -> Option<u64> {
        self.next_delivery_at()
    }

    fn reclaimable_bytes(&self) -> u64 {
        if self.force_snapshot {
            return u64::MAX;
        }
        self.queue.reclaimable_bytes().saturating_add(self.headers.reclaimable()).saturating_add(self.unpinned_bytes)
    }

    fn snapshot(&mut self) -> MachineSnapshot {
        self.take_snapshot()
    }

    fn freeze(&mut self) -> Option<Frozen<Checkpoint>> {
        self.freeze_long_queue().map(|backlog| Frozen::new(move || backlog.checkpoint()))
    }

    fn live_commands(&self) -> LiveCommands {
        LiveCommands::new(self.live_references())
    }

    fn restore(
        &mut self,
        state: &[u8],
        _index: u64,
        version: MachineVersion,
        cx: &GroupCx<'_>,
    ) -> Result<(), RestoreError> {
        self.version = version;
        self.queue = Queue::decode_state(state).map_err(RestoreError::new)?;
        self.headers = headers::HeaderBytes::restored(self.queue.message_count());
        self.keys.set(cx.group, self.queue.gate_counts().keys);

        self.fx.clear();
        // This member has skipped the entries up to the snapshot, so its node's sessions may lack their deliveries.
        self.queue.redeliver(self.context.me, &mut self.fx);
        self.perform(None, cx);
        Ok(())
    }

    fn digest(&self) -> Option<u64> {
        Some(self.queue.digest())
    }

    fn stopped(&mut self, cx: &GroupCx<'_>) {
        self.retire_log();
        self.outbox = Default::default();
        self.legacy = None;
        if self.deleted.is_none() && self.context.metadata.is_deleted(cx.group) {
            self.end_sessions(cx);
        }
    }
}

#[cfg(test)]
mod tests;
