//! Mirrored classic queues: gives each classic queue the members that its default or its `ha-mode` policy asks for, or
//! none. The rule is in `placement::mirrors`.
//!
//! The node that serves a queue takes one step (`plan`) at a time, and derives the next from the queue's record, so a
//! restart or another leader goes on where it stopped. Messages move between the classic store and the Raft
//! log (`handover`) only while the queue has one member; the others are added afterwards, or removed before, like those
//! of a quorum queue. Each copy needs an `admission` first.

mod admission;
mod bodies;
mod copy;
pub mod defaults;
mod differences;
mod handover;
mod headroom;
mod member;
mod memory;
mod plan;
mod room;
mod to_quorum;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;
use warren_cluster::alarms::Alarms;
use warren_cluster::feature_flags::FeatureFlags;
use warren_cluster::feature_flags::catalogue::KHEPRI_DB;
use warren_cluster::metadata::{Metadata, Observer, WriteError};
use warren_env::time::Instant;
use warren_metastore::records::{Delta, Queue, QueueKind};
use warren_proto::ids::{GroupId, NodeId};
use warren_queue_host::queue::classic::ClassicHost;
use warren_queue_host::queue::hosts::QueueHosts;
use warren_queue_host::queue::machine::GroupMachine;
use warren_queue_host::queue::quarantine::Quarantine;
use warren_queue_host::queue_rpc::queue_transport::QueueTransport;
use warren_queue_host::queue_rpc::router::QueueRouter;
use warren_raft::log_store::MemberRole;
use warren_raft::runtime::Host;

use self::admission::Admission;
use self::bodies::Samples;
use self::plan::Step;
use self::room::{Claim, Claims, Survey};
use crate::ReplicationConfig;
use crate::placement::{Placer, is_moving};
use crate::replicas::{InitialRole, MemberError, Replicas, Safety};

pub use differences::Difference;
pub use to_quorum::{ConvertError, Obstacle};

/// Queues that a node converts or gives members at a time. Each costs disk and network bandwidth.
const AT_ONCE: usize = 4;
/// Interval between scans of all queues, which notice new nodes and new leaders.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// After a failed step, a queue backs off for ten times as long as its steps have taken, within these bounds.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_mins(1);
/// After this time a queue that waits for its members leaves its turn to others. They go on catching up meanwhile.
const TURN: Duration = Duration::from_secs(5);
const WAIT_POLL: Duration = Duration::from_millis(20);
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// A member whose node is down for this long is replaced, if another node may have it. Restarts take less.
const REPLACE_AFTER: Duration = Duration::from_mins(10);

/// Why queues cannot be converted in this cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Disabled {
    /// The configuration denies mirroring.
    #[error("deprecated_features.permit.classic_queue_mirroring is false")]
    Denied,
    /// A feature flag is missing.
    #[error("the feature flag '{0}' is not enabled")]
    Flag(&'static str),
}

fn check_convertible(metadata: &Metadata) -> Result<(), Disabled> {
    // Conversions need the Raft metadata store. The legacy store's copies can diverge, and an outdated record would be
    // wrong about whether the classic store or the log has a queue.
    if metadata.is_legacy() { Err(Disabled::Flag(KHEPRI_DB)) } else { Ok(()) }
}

/// Fails unless `ha-mode` policies are honoured.
pub fn check_enabled(flags: &FeatureFlags, metadata: &Metadata) -> Result<(), Disabled> {
    if flags.permits_mirroring() { check_convertible(metadata) } else { Err(Disabled::Denied) }
}

/// Why a step was not completed. The queue serves as before, and the step is tried again if it is still due.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error(transparent)]
    Metadata(#[from] WriteError),
    #[error(transparent)]
    Store(#[from] warren_classic_store::StoreError),
    #[error(transparent)]
    Log(#[from] warren_raft::machine::ReadError),
    #[error(transparent)]
    NotCopied(#[from] warren_queues::handover::NotCopied),
    #[error("the queue or its local replica is not running")]
    Stopped,
    #[error("the queue's policy has changed again")]
    Superseded,
    #[error("the node has a memory or disk alarm")]
    Alarm,
    #[error("the node has nearly run out of memory or disk space")]
    Exhausted,
    #[error("the queue has outgrown the memory that other conversions leave")]
    Memory,
    #[error("another conversion waits for memory")]
    Queued,
    #[error("the queue's dead letters are not being confirmed by their targets")]
    DeadLetters,
}

/// The queues that need a step before the next scan: an operator has asked for a quorum queue, or a move has begun or
/// ended.
#[derive(Default)]
pub struct Requests {
    groups: Mutex<BTreeSet<GroupId>>,
    added: Notify,
}

impl Observer for Requests {
    fn queue_changed(&self, delta: &Delta<Queue>) {
        if let (Some(old), Some(new)) = (&delta.old, delta.changed())
            && new.kind == QueueKind::Classic
            && ((new.conversion().to_quorum && !old.conversion().to_quorum) || is_moving(new) != is_moving(old))
        {
            self.groups.lock().insert(new.group);
            self.added.notify_one();
        }
    }
}

/// Runs until the broker is gone.
#[warren_env::boxed]
pub async fn run(mirroring: Weak<Mirroring>, requests: Arc<Requests>) {
    let Some(metadata) = mirroring.upgrade().map(|mirroring| mirroring.metadata.clone()) else { return };
    let mut policies = metadata.policies_changed();
    let mut nodes = metadata.nodes_changed();
    drop(metadata);

    let mut due = VecDeque::new();
    let mut running = FuturesUnordered::new();
    let mut busy = BTreeSet::<GroupId>::new();
    let mut slots = BTreeSet::new();
    let mut resting = BTreeMap::<GroupId, Instant>::new();
    let mut down_since = BTreeMap::new();
    let mut scan_at = Instant::now();

    loop {
        let Some(mirroring) = mirroring.upgrade() else { return };
        let now = Instant::now();
        let lost = mirroring.lost_nodes(&mut down_since);

        let mut found = Vec::from_iter(std::mem::take(&mut *requests.groups.lock()));
        resting.retain(|_, until| *until > now);
        if now >= scan_at {
            scan_at = now + SCAN_INTERVAL;
            due.clear();
            found = mirroring.due_queues(&lost);
            mirroring.samples.keep_only(&found);
        }
        found.retain(|group| !busy.contains(group) && !resting.contains_key(group));

        // Queues that are being moved need no slot, since the relocation limits their number and their bytes.
        let (mut starting, others): (Vec<_>, Vec<_>) = found.into_iter().partition(|group| mirroring.has_move(*group));
        busy.extend(starting.iter().copied());
        due.extend(others);
        while slots.len() < AT_ONCE
            && let Some(group) = due.pop_front()
        {
            if busy.insert(group) {
                slots.insert(group);
                starting.push(group);
            }
        }
        for group in starting {
            let mirroring = Arc::clone(&mirroring);
            let lost = lost.clone();
            running.push(async move { (group, mirroring.take_steps(group, &lost).await) });
        }
        drop(mirroring);

        tokio::select! {
            Some((group, rest_until)) = running.next() => {
                busy.remove(&group);
                slots.remove(&group);
                resting.extend(rest_until.map(|until| (group, until)));
                scan_at = scan_at.min(rest_until.unwrap_or(scan_at));
            }
            Ok(()) = policies.changed() => scan_at = now,
            Ok(()) = nodes.changed() => scan_at = scan_at.min(Instant::now() + MIN_BACKOFF),
            () = requests.added.notified() => {}
            () = tokio::time::sleep_until(scan_at) => {}
        }
    }
}

/// Converts classic queues to mirrored queues and back, and to quorum queues.
pub struct Mirroring {
    me: NodeId,
    incarnation: u64,
    metadata: Metadata,
    queue_transport: Arc<QueueTransport>,
    queues: Host<GroupMachine>,
    classic: Arc<ClassicHost>,
    hosts: Arc<QueueHosts>,
    config: Arc<ReplicationConfig>,
    router: Arc<QueueRouter>,
    alarms: Arc<Alarms>,
    quarantine: Arc<Quarantine>,
    placer: Arc<Placer>,
    replicas: Arc<Replicas>,
    claims: Claims,
    /// Locked while a claim is checked, so that two queues of this node do not refuse each other.
    survey: tokio::sync::Mutex<Survey>,
    samples: Samples,
}

impl Mirroring {
    /// Converts no queue by itself until it is passed to [`run`].
    pub fn new(
        hosts: &Arc<QueueHosts>,
        config: &Arc<ReplicationConfig>,
        router: &Arc<QueueRouter>,
        alarms: &Arc<Alarms>,
        quarantine: &Arc<Quarantine>,
        placer: &Arc<Placer>,
        replicas: &Arc<Replicas>,
    ) -> Self {
        Mirroring {
            me: hosts.me,
            incarnation: hosts.incarnation,
            metadata: hosts.metadata.clone(),
            queue_transport: Arc::clone(&hosts.queue_transport),
            queues: hosts.quorum.clone(),
            classic: Arc::clone(&hosts.classic),
            hosts: Arc::clone(hosts),
            config: Arc::clone(config),
            router: Arc::clone(router),
            alarms: Arc::clone(alarms),
            quarantine: Arc::clone(quarantine),
            placer: Arc::clone(placer),
            replicas: Arc::clone(replicas),
            claims: Claims::default(),
            survey: Default::default(),
            samples: Samples::default(),
        }
    }

    fn lost_nodes(&self, down_since: &mut BTreeMap<NodeId, Instant>) -> Vec<NodeId> {
        let down = self.metadata.nodes().into_iter().map(|node| node.id).filter(|id| !self.queue_transport.is_up(*id));
        *down_since = down.map(|id| (id, down_since.get(&id).copied().unwrap_or_else(Instant::now))).collect();
        down_since.iter().filter(|(_, since)| since.elapsed() >= REPLACE_AFTER).map(|(id, _)| *id).collect()
    }

    fn has_move(&self, group: GroupId) -> bool {
        self.metadata.queue_of_group(group).is_some_and(|queue| queue.replica_move().is_some())
    }

    /// Interrupted handovers come first: after a restart their queues do not serve.
    fn due_queues(&self, lost: &[NodeId]) -> Vec<GroupId> {
        let view = self.metadata.projections().load();
        let classic = view.queues().filter(|queue| queue.kind == QueueKind::Classic);
        let due = classic.filter_map(|queue| Some((self.next_step(&queue.record(), lost)?, queue.group)));
        let ordered: BTreeSet<_> =
            due.map(|(step, group)| (step != Step::Recover, step == Step::Wait, group)).collect();
        ordered.into_iter().map(|(.., group)| group).collect()
    }

    /// Works on a queue until nothing is due. After a failure, returns when to try again.
    async fn take_steps(&self, group: GroupId, lost: &[NodeId]) -> Option<Instant> {
        let started = Instant::now();
        let mut claim: Option<Claim<'_>> = None;
        let mut stepped_at = started;
        loop {
            let queue = self.metadata.queue_of_group(group)?;
            let step = self.next_step(&queue, lost)?;
            if step != Step::Wait {
                stepped_at = Instant::now();
            } else if stepped_at.elapsed() >= TURN {
                return None;
            }

            // Members are admitted again after a handover, which may have taken long.
            if let Some(side) = self.copy_behind(&step, &queue)
                && (step == Step::Add || claim.as_ref().is_none_or(|claim| claim.side != side))
            {
                drop(claim.take());
                match self.admit(&queue, side, self.missing_members(&queue, lost)).await {
                    Admission::Granted(granted) => claim = Some(granted),
                    // Rest for a time that differs between queues, so that two claims do not meet again.
                    Admission::Contended => {
                        return Some(Instant::now() + MIN_BACKOFF + Duration::from_millis(group.0 % 1000));
                    }
                    Admission::Refused => return None,
                }
            }
            let outcome = self.take_step(group, step, &mut claim, lost).await;

            if matches!(outcome, Err(StepError::Queued)) {
                return Some(Instant::now() + MIN_BACKOFF);
            }
            if let Err(error) = outcome
                && !matches!(error, StepError::Superseded)
                && self.metadata.has_queue(group)
            {
                tracing::warn!(queue = %queue.name, vhost = %queue.vhost, %error, "failed to convert queue, will retry");
                return Some(Instant::now() + (started.elapsed() * 10).clamp(MIN_BACKOFF, MAX_BACKOFF));
            }
        }
    }

    async fn take_step(
        &self,
        group: GroupId,
        step: Step,
        claim: &mut Option<Claim<'_>>,
        lost: &[NodeId],
    ) -> Result<(), StepError> {
        // Reserving memory can take long, so do it before checking that the step is still due.
        let memory = match (&step, self.metadata.queue_of_group(group)) {
            (Step::HandOver(direction), Some(queue)) => Some(self.reserve_memory(&queue, *direction).await?),
            _ => None,
        };

        // Catch up with the metadata first, so that a node that has missed a policy change does not remove replicas.
        if !matches!(step, Step::Wait | Step::Recover) {
            self.metadata.fence(FENCE_TIMEOUT).await?;
        }
        let target = self.metadata.projections().peek().queue_of_group(group).cloned().ok_or(StepError::Stopped)?;
        let queue = target.record();
        let is_admitted = |side| claim.as_ref().is_some_and(|claim| claim.side == side);
        if self.next_step(&queue, lost).as_ref() != Some(&step)
            || !self.copy_behind(&step, &queue).is_none_or(is_admitted)
        {
            return Ok(());
        }

        match step {
            Step::Wait => tokio::time::sleep(WAIT_POLL).await,
            Step::Recover => self.conclude_handover(group, None).await?,
            Step::HandOver(direction) => self.hand_over(&queue, direction, memory.ok_or(StepError::Stopped)?).await?,
            Step::Add => {
                let claim = claim.take().ok_or(StepError::Stopped)?;
                let nodes = claim.nodes();
                if !nodes
                    .iter()
                    .all(|node| self.placer.wanted_mirrors(&queue).is_some_and(|wanted| wanted.allows(*node)))
                {
                    return Err(StepError::Superseded);
                }
                self.replicas.add_members(&target, &nodes, InitialRole::Promotable).await?;
                claim.keep_for_learners();
                self.await_learners(group).await;
            }
            Step::Transfer(node) => self.replicas.transfer_leadership(&target, &self.replicas.name_of(node)?).await?,
            Step::DemoteOthers => self.replicas.demote_others(group).await?,
            Step::Remove(member) => self.replicas.remove_member(&target, member, Safety::KeepMajority).await?,
            Step::BecomeQuorum => self.become_quorum(&queue).await?,
            Step::ClearShortage => self.record_shortage(group, None).await?,
        }
        Ok(())
    }

    /// Keeps the queue's turn while its new members catch up, for at most [`TURN`].
    async fn await_learners(&self, group: GroupId) {
        let has_learner = || {
            let members = self.queues.status(group).map(|status| status.membership.members).unwrap_or_default();
            members.iter().any(|member| matches!(member.role, MemberRole::Promotable { .. }))
        };
        let started = Instant::now();
        while has_learner() && started.elapsed() < TURN {
            tokio::time::sleep(WAIT_POLL).await;
        }
    }
}
