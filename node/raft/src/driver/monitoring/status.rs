//! The status of a group and of its members, as the driver reports it.

use warren_proto::ids::{GroupId, MachineVersion, MemberUid, NodeId};

use crate::driver::Driver;
use crate::driver::output::StopReason;
use crate::log_store::{MemberRole, Membership};
use crate::machine::{Role, StateMachine};

/// A group's local member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupStatus {
    /// The group.
    pub group: GroupId,
    /// The local member.
    pub me: MemberUid,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: u64,
    /// The leader's node, if known.
    pub leader: Option<NodeId>,
    /// Highest index known committed.
    pub commit: u64,
    /// Highest index applied.
    pub applied: u64,
    /// Last index of the log.
    pub last_index: u64,
    /// Highest index durable here.
    pub last_written: u64,
    /// Index of the newest snapshot.
    pub snapshot_index: u64,
    /// Bytes of the entries applied since that snapshot: what a restart would replay.
    pub log_bytes: u64,
    /// The group's time minus this node's local time, in ms. It exceeds the cluster's offset once the log has had a
    /// time stamp that was ahead of cluster time.
    pub offset_ms: i64,
    /// The effective machine version.
    pub version: MachineVersion,
    /// The versions that this binary supports: lowest and highest.
    pub supported: (MachineVersion, MachineVersion),
    /// The membership.
    pub membership: Membership,
    /// Whether it sleeps: its group has nothing to do.
    pub asleep: bool,
    /// The disk lost entries up to this index that the member had acknowledged: it neither votes nor stands.
    pub lost_writes: Option<u64>,
    /// Why it is stopped, if it is.
    pub stopped: Option<StopReason>,
}

/// What the leader knows of another member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member.
    pub uid: MemberUid,
    /// Where it lives.
    pub node: NodeId,
    /// Whether the member votes.
    pub role: MemberRole,
    /// Highest index it is known to have.
    pub matched: u64,
    /// Whether it replied lately.
    pub active: bool,
    /// Versions it supports, if it said so in this term.
    pub supported: Option<(u16, u16)>,
}

impl<M: StateMachine> Driver<M> {
    /// The groups here.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.groups.iter().flatten().map(|g| g.replica.id)
    }

    /// A group's status.
    pub fn status(&self, group: GroupId) -> Option<GroupStatus> {
        let group = self.groups.get(*self.index.get(&group)?)?.as_ref()?;
        let log = group.replica.raw.store();
        let supported = group.replica.state.supported();
        Some(GroupStatus {
            group: group.replica.id,
            me: group.replica.me,
            role: group.replica.role,
            term: group.replica.raw.raft.term,
            leader: group.replica.leader,
            commit: group.replica.raw.raft.raft_log.committed,
            applied: group.replica.state.applied,
            last_index: log.last(),
            last_written: log.written(),
            snapshot_index: group.replica.snapshot_index(),
            log_bytes: group.snapshots.log_bytes(),
            offset_ms: group.replica.offset_ms,
            version: group.replica.state.version,
            supported: (*supported.start(), *supported.end()),
            membership: group.replica.state.membership.clone(),
            asleep: group.sleep.is_asleep(),
            lost_writes: group.verified.lost_writes(),
            stopped: group.replica.stop.clone(),
        })
    }

    /// What a leader knows of its group's members; empty elsewhere.
    pub fn members(&self, group: GroupId) -> Vec<MemberStatus> {
        let group = self.index.get(&group).and_then(|slot| self.groups.get(*slot)?.as_ref());
        let Some(group) = group.filter(|g| g.replica.is_raft_leader()) else { return Vec::new() };
        let raft = &group.replica.raw.raft;
        group
            .replica
            .state
            .membership
            .members
            .iter()
            .map(|m| {
                let progress = raft.prs().get(m.uid.0);
                let mine = m.uid == group.replica.me;
                MemberStatus {
                    uid: m.uid,
                    node: m.node,
                    role: m.role,
                    matched: progress.map_or(0, |p| p.matched),
                    active: mine || progress.is_some_and(|p| p.recent_active),
                    supported: if mine {
                        let own = group.replica.state.supported();
                        Some((own.start().0, own.end().0))
                    } else {
                        group.versions.of(m.uid)
                    },
                }
            })
            .collect()
    }

    /// The index that a group has applied, and the digest of its state there. Costs as much as a snapshot.
    pub fn digest(&self, group: GroupId) -> Option<(u64, u64)> {
        let group = self.groups.get(*self.index.get(&group)?)?.as_ref()?;
        Some((group.replica.state.applied, group.replica.state.machine.digest()?))
    }

    /// Reads a machine.
    pub fn machine(&self, group: GroupId) -> Option<&M> {
        let group = self.groups.get(*self.index.get(&group)?)?.as_ref()?;
        Some(&group.replica.state.machine)
    }
}
