//! Appends steps to the logs of copies, wherever their leaders are.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::sync::oneshot;
use warren_cluster::clock::now_ms;
use warren_proto::ids::{GroupId, NodeId};
use warren_proto::peer::{StreamCursor, StreamSegment};
use warren_raft::machine::Role;

use super::calls::APPEND_STEPS;
use super::fingerprint::{Fingerprint, chunk_checksum};
use super::index_map::Location;
use super::member::AppendRecords;
use super::wire::{Action, Position, Record, Round, Status, Statuses, Step};
use super::{StandbyError, lead_ms};
use crate::queue::hosts::QueueHosts;
use crate::queue::machine::{GroupMachine, MemberRequest};

/// How long to wait for steps to be applied. A leader without a majority steps down sooner, which also ends the wait.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the steps of one call wait for disk space, and how often they ask. The next round fetches them again.
const ROOM_TIMEOUT: Duration = Duration::from_secs(5);
const ROOM_POLL: Duration = Duration::from_millis(200);

/// A node replies with the [`Statuses`] of those groups that it leads, after their steps.
#[derive(Clone, Message)]
pub(super) struct Appends {
    #[prost(message, required, tag = "1")]
    round: Round,
    #[prost(message, repeated, tag = "2")]
    groups: Vec<GroupSteps>,
}

/// What one copy is to append.
#[derive(Clone, Message)]
pub(super) struct GroupSteps {
    #[prost(fixed64, tag = "1")]
    pub group: u64,
    #[prost(message, repeated, tag = "2")]
    pub steps: Vec<Step>,
    /// How far the queue's clock on the primary is [ahead](super#clocks) of the primary's cluster time.
    #[prost(uint64, tag = "3")]
    pub lead_ms: u64,
}

/// The leader and the status of each group that has a leader.
pub(super) type Leaders = BTreeMap<GroupId, (NodeId, Status)>;

impl QueueHosts {
    /// Turns the copies of `epoch` into working queues of this cluster. `complete_ms` is the stored [complete
    /// time](super#messages-between-queues), and the same in each attempt. Repeatable.
    #[warren_env::boxed]
    pub async fn promote_queues(
        self: &Arc<Self>,
        groups: &[GroupId],
        epoch: u64,
        complete_ms: u64,
        is_unplanned: bool,
    ) -> Result<(), StandbyError> {
        let round = Round { epoch, complete_ms, is_unplanned, ..Round::default() };
        all_changed(groups, &self.set_role(groups, round, false).await)
    }

    /// Turns queues into copies, which keep their messages and are changed only by a [`Copier`](super::Copier) of
    /// `epoch`. The epoch must be higher than any earlier one of this cluster. Repeatable.
    #[warren_env::boxed]
    pub async fn demote_queues(self: &Arc<Self>, groups: &[GroupId], epoch: u64) -> Result<(), StandbyError> {
        all_changed(groups, &self.set_role(groups, Round { epoch, ..Round::default() }, true).await)
    }

    /// Demotes the groups if `is_copy` is set, and otherwise promotes them. Returns those that have the wanted role
    /// afterwards.
    pub(super) async fn set_role(self: &Arc<Self>, groups: &[GroupId], round: Round, is_copy: bool) -> Leaders {
        let all = groups.iter().map(|group| GroupSteps { group: group.0, ..GroupSteps::default() }).collect();
        let request = Appends { round, groups: all };
        let requests = self.cluster_nodes().into_iter().map(|node| (node, request.clone())).collect();
        let mut leaders = self.call_leaders(requests).await;

        let has_role = |status: &Status| status.epoch == round.epoch && status.is_copy == is_copy;
        let step = Step::from(if is_copy { Action::Demote(()) } else { Action::Promote(()) });
        let mut steps = Vec::new();
        for (group, (_, status)) in &leaders {
            let is_superseded = status.epoch > round.epoch || (status.epoch == round.epoch && !status.is_copy);
            if !has_role(status) && !is_superseded {
                steps.push(GroupSteps { group: group.0, steps: vec![step.clone()], lead_ms: 0 });
            }
        }
        self.append_to_copies(&mut leaders, round, steps).await;

        leaders.retain(|_, (_, status)| has_role(status));
        leaders
    }

    /// Sends steps to `leaders` and updates their statuses. A group whose leader does not reply is removed.
    pub(super) async fn append_to_copies(
        self: &Arc<Self>,
        leaders: &mut Leaders,
        round: Round,
        copies: Vec<GroupSteps>,
    ) {
        let mut by_node: BTreeMap<NodeId, Vec<GroupSteps>> = BTreeMap::new();
        for copy in copies {
            if let Some((node, _)) = leaders.remove(&GroupId(copy.group)) {
                by_node.entry(node).or_default().push(copy);
            }
        }
        let requests = by_node.into_iter().map(|(node, groups)| (node, Appends { round, groups })).collect();
        leaders.extend(self.call_leaders(requests).await);
    }

    async fn call_leaders(self: &Arc<Self>, requests: BTreeMap<NodeId, Appends>) -> Leaders {
        let mut leaders = Leaders::new();
        for (node, reply) in APPEND_STEPS.ask_each(self, requests).await {
            for status in reply.copies {
                // Keep the newest status, because a deposed leader may reply too, with an older one.
                let age = |status: &Status| (status.epoch, !status.is_copy, status.fetched_ms);
                let group = GroupId(status.group);
                if leaders.get(&group).is_none_or(|(_, other)| age(other) < age(&status)) {
                    leaders.insert(group, (node, status));
                }
            }
        }
        leaders
    }

    pub(super) async fn append_steps(self: &Arc<Self>, request: Appends) -> Statuses {
        let mut appended = Vec::new();
        let room_deadline = tokio::time::Instant::now() + ROOM_TIMEOUT;
        for copy in request.groups {
            let group = GroupId(copy.group);
            if self.quorum.role(group) == Some(Role::Leader) && self.await_room(&copy, room_deadline).await {
                appended.push((group, self.propose_steps(request.round, copy)));
            }
        }

        // Report no status for a group whose steps have an unknown outcome. They may still be applied, which would make
        // the status wrong.
        let deadline = tokio::time::Instant::now() + COMMIT_TIMEOUT;
        let mut settled = Vec::new();
        for (group, applied) in appended {
            match applied {
                Some(applied) => {
                    if let Ok(Ok(())) = tokio::time::timeout_at(deadline, applied).await {
                        settled.push(group);
                    }
                }
                None => settled.push(group),
            }
        }

        let mut copies = Vec::new();
        for (group, (mut status, probes)) in self.quorum.inspect(&settled, copy_status).await {
            if let Some(transfer) = status.transfer.as_mut().filter(|_| !probes.is_empty()) {
                (transfer.probes, transfer.fingerprints) = self.read_probes(group, probes).await.into_iter().unzip();
            }
            if let Some(transfer) = &mut status.transfer
                && let Some(extent) = transfer.extent.filter(|extent| extent.first_offset < extent.next_offset)
            {
                transfer.chunk_checksum = self.read_last_checksum(group, extent).await;
            }

            let version = self.quorum.status(group).map_or(0, |member| u32::from(member.version.0));
            copies.push(Status { group: group.0, version, ..status });
        }
        Statuses { copies }
    }

    /// Returns whether the copy's disks have room for its steps by `deadline`. A change of role needs none.
    async fn await_room(&self, copy: &GroupSteps, deadline: tokio::time::Instant) -> bool {
        let has_content = |step: &&Step| !matches!(step.action, Some(Action::Demote(()) | Action::Promote(())));
        let bytes = copy.steps.iter().filter(has_content).map(|step| step.encoded_len() as u64).sum();
        while !self.admit_copied(GroupId(copy.group), bytes) {
            if tokio::time::Instant::now() >= deadline {
                return false;
            }
            tokio::time::sleep(ROOM_POLL).await;
        }
        true
    }

    /// Hands a copy's steps to its group, and returns a receiver that completes when they are applied. `None` if
    /// nothing was handed over.
    fn propose_steps(&self, mut round: Round, copy: GroupSteps) -> Option<oneshot::Receiver<()>> {
        let group = GroupId(copy.group);
        let steps = copy.steps;
        let last = steps.len().checked_sub(1)?;

        // Add the original's lead to the shift, and subtract this group's. Deadlines are in the original's time, but
        // are compared with this group's time after a promotion. Ignoring the original's lead would make them late, and
        // ignoring this group's would make them early.
        let own_lead_ms = lead_ms(&self.quorum.status(group)?);
        round.shift_ms = round.shift_ms.saturating_add_unsigned(copy.lead_ms).saturating_sub_unsigned(own_lead_ms);
        let now_ms = now_ms().saturating_add(own_lead_ms);

        let token = warren_env::random::id();
        let record = |(at, step): (usize, Step)| Record { round, step, token: if at == last { token } else { 0 } };
        let entries =
            steps.into_iter().enumerate().map(|step| record(step).into_entry(now_ms)).collect::<Option<_>>()?;

        let (applied, outcome) = oneshot::channel();
        self.quorum.send(group, MemberRequest::Standby(Box::new(AppendRecords { entries, token, applied }))).ok()?;
        Some(outcome)
    }

    async fn read_probes(
        self: &Arc<Self>,
        group: GroupId,
        probes: Vec<(u64, Location)>,
    ) -> Vec<(Position, Fingerprint)> {
        let hosts = Arc::clone(self);
        // Give an unreadable entry the mark 0, which matches no entry of the primary.
        let read = move |(index, location): (u64, Location)| match hosts.read_entry(group, index, location) {
            Some((position, entry)) => (position, Fingerprint::of(&entry)),
            None => (Position { index, mark: 0 }, Fingerprint::default()),
        };
        warren_env::blocking::spawn(move || probes.into_iter().map(read).collect::<Vec<_>>()).await.unwrap_or_default()
    }

    async fn read_last_checksum(&self, group: GroupId, extent: StreamSegment) -> Option<u32> {
        let cursor = StreamCursor { offset: extent.last_chunk, ..Default::default() };
        let read = self.streams.read_chunks(group, cursor, 0).await?;
        read.chunks.first().filter(|chunk| chunk.first_offset() == extent.last_chunk).map(chunk_checksum)
    }
}

fn copy_status(machine: &GroupMachine) -> (Status, Vec<(u64, Location)>) {
    match machine {
        GroupMachine::Quorum(member) => member.copy_status(),
        GroupMachine::Stream(member) => member.copy_status(),
    }
}

fn all_changed(groups: &[GroupId], changed: &Leaders) -> Result<(), StandbyError> {
    let groups: Vec<GroupId> = groups.iter().copied().filter(|group| !changed.contains_key(group)).collect();
    if groups.is_empty() { Ok(()) } else { Err(StandbyError::Unavailable { groups }) }
}
