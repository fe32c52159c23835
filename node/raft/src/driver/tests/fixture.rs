//! A replica without a group around it, for the tests of a group's parts.

use std::sync::Arc;

use bytes::Bytes;
use warren_proto::ids::{MachineVersion, MemberUid, NodeId};

use super::cluster::GROUP;
use super::machine::TestMachine;
use crate::driver::mem_store::MemStore;
use crate::driver::replica::Replica;
use crate::driver::shared::Shared;
use crate::driver::{Driver, DriverConfig, EntryCache, GroupSpec};
use crate::log_store::{Member, MemberRole, SnapshotMeta};
use crate::machine::Role;

/// The first of the voters 1, 2 and 3, each on the node of that number. Its log is empty and it knows no leader.
pub(crate) fn follower() -> (Replica<TestMachine>, Shared) {
    let store = Arc::new(MemStore::new());
    let cache = Arc::new(EntryCache::new(store.clone(), 1 << 20, 1));
    let mut driver = Driver::new(DriverConfig::new(NodeId(1), 1), store, cache);
    let spec = GroupSpec {
        group: GROUP,
        me: MemberUid(1),
        members: (1..=3).map(|n| Member { uid: MemberUid(n), node: NodeId(n), role: MemberRole::Voter }).collect(),
        version: MachineVersion(1),
        init: Bytes::new(),
        machine: TestMachine::new(2),
        campaign: false,
    };
    driver.create_group(spec).expect("created");
    driver.shared.writes.clear();
    (driver.groups[0].take().expect("created").replica, driver.shared)
}

/// The same member as the leader of term 1. Its log holds that term's first entry, which no follower has.
pub(crate) fn leader() -> (Replica<TestMachine>, Shared) {
    let (mut replica, shared) = follower();
    replica.raw.raft.become_candidate();
    replica.raw.raft.become_leader();
    replica.role = Role::Leader;
    (replica, shared)
}

/// A snapshot of the replica's group at index 10, which needs the entries 3 to 6.
pub(crate) fn snapshot(replica: &Replica<TestMachine>, state: &[u8]) -> SnapshotMeta {
    SnapshotMeta {
        index: 10,
        term: 1,
        membership: replica.state.membership.clone(),
        version: MachineVersion(1),
        live: vec![3..=6],
        state_len: state.len() as u64,
        state_crc: crc32c::crc32c(state),
        time_ms: 0,
    }
}
