//! Statistics for monitoring: what a driver's groups hold in memory and have under way.

use std::ops::AddAssign;

use warren_proto::ids::GroupId;

use crate::driver::{Counters, Driver};
use crate::machine::{Role, StateMachine};

/// Sums over the groups of a driver. Each has its bound in [`DriverConfig`](crate::driver::DriverConfig).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DriverStats {
    /// Local members.
    pub groups: u64,
    /// Members that do not sleep.
    pub awake: u64,
    /// Members that lead.
    pub leading: u64,
    /// Members that stand for election.
    pub candidates: u64,
    /// Members that stopped: faulted, or blocked on a version.
    pub stopped: u64,
    /// Members whose log has lost acknowledged entries. They do not vote until they have those entries again.
    pub lost_writes: u64,
    /// Entries appended by leaders and not committed, and their bytes.
    pub uncommitted_entries: u64,
    /// See [`uncommitted_entries`](Self::uncommitted_entries).
    pub uncommitted_bytes: u64,
    /// Requests that wait to be appended.
    pub waiting_requests: u64,
    /// Bytes of applied entries kept for followers a little behind.
    pub tail_bytes: u64,
    /// Snapshot transfers under way from here, and the bytes of their states.
    pub sending: u64,
    /// See [`sending`](Self::sending).
    pub sending_bytes: u64,
    /// Snapshot transfers under way to here, and the bytes of state received so far.
    pub receiving: u64,
    /// See [`receiving`](Self::receiving).
    pub receiving_bytes: u64,
    /// Bytes of entries that were read from disk and are on their way to followers.
    pub read_bytes: u64,
    /// Writes handed to the disk and not reported durable.
    pub writes_in_flight: u64,
    /// The highest commit latency among leaders that are awake; not a sum.
    pub commit_latency_ms: u64,
}

impl AddAssign for DriverStats {
    fn add_assign(&mut self, other: Self) {
        self.groups += other.groups;
        self.awake += other.awake;
        self.leading += other.leading;
        self.candidates += other.candidates;
        self.stopped += other.stopped;
        self.lost_writes += other.lost_writes;
        self.uncommitted_entries += other.uncommitted_entries;
        self.uncommitted_bytes += other.uncommitted_bytes;
        self.waiting_requests += other.waiting_requests;
        self.tail_bytes += other.tail_bytes;
        self.sending += other.sending;
        self.sending_bytes += other.sending_bytes;
        self.receiving += other.receiving;
        self.receiving_bytes += other.receiving_bytes;
        self.read_bytes += other.read_bytes;
        self.writes_in_flight += other.writes_in_flight;
        self.commit_latency_ms = self.commit_latency_ms.max(other.commit_latency_ms);
    }
}

impl<M: StateMachine> Driver<M> {
    /// What the groups have done so far.
    pub fn counters(&self) -> Counters {
        self.shared.counters
    }

    /// A leader's last commit latency, or its wait so far if that is longer; 0 on a follower.
    pub fn commit_latency_ms(&self, group: GroupId) -> Option<u64> {
        let group = self.groups.get(*self.index.get(&group)?)?.as_ref()?;
        Some(group.proposals.commit_latency_ms(self.shared.now_ms))
    }

    /// What the groups hold now. Looks at each of them.
    pub fn stats(&self) -> DriverStats {
        let mut sum = DriverStats { writes_in_flight: self.in_flight.len() as u64, ..DriverStats::default() };
        sum.read_bytes = (self.shared.append_reads.used() + self.shared.transfer_reads.used()) as u64;
        for group in self.groups.iter().flatten() {
            let (sending, sending_bytes) = group.sender.stats();
            let receiving = group.receiver.received_bytes();
            let active = group.replica.role == Role::Leader && !group.sleep.is_asleep();
            sum += DriverStats {
                groups: 1,
                awake: u64::from(!group.sleep.is_asleep()),
                leading: u64::from(group.replica.role == Role::Leader),
                candidates: u64::from(group.replica.is_candidate()),
                stopped: u64::from(group.replica.stop.is_some()),
                lost_writes: u64::from(group.verified.lost_writes().is_some()),
                uncommitted_entries: group.proposals.uncommitted_entries() as u64,
                uncommitted_bytes: group.proposals.uncommitted_bytes() as u64,
                waiting_requests: group.proposals.queued() as u64,
                tail_bytes: group.replica.raw.store().tail_bytes() as u64,
                sending: sending as u64,
                sending_bytes,
                receiving: u64::from(receiving.is_some()),
                receiving_bytes: receiving.unwrap_or_default() as u64,
                read_bytes: 0,
                writes_in_flight: 0,
                commit_latency_ms: if active { group.proposals.commit_latency_ms(self.shared.now_ms) } else { 0 },
            };
        }
        sum
    }
}
