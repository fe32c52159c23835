//! Admits the conversions that only the default asks for.
//!
//! No operator has planned for them, so they must not set off an alarm. One begins only while three nodes are in
//! service, and all nodes in service have room for a copy beside those that are under way anywhere in the cluster. A
//! queue that does not fit keeps its one copy, and each scan considers it again. In a smaller cluster a queue is
//! converted only for a standby and stays on its node, so no other node needs room.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_cluster::peer_calls::{Codec, Method, PeerCalls};
use warren_env::time::Instant;
use warren_metastore::records::{Handover, Queue};
use warren_proto::ids::{GroupId, NodeId};

use super::memory::Extent;
use super::{Mirroring, SCAN_INTERVAL};
use crate::placement::REDUNDANT;
use crate::placement::planner::State;

const ROOM: Method<(), Report> = Method::new("placement/room", Codec::EMPTY, Codec::JSON);
const ROOM_TIMEOUT: Duration = Duration::from_secs(5);
/// Free bytes above a node's limit that conversions leave to its clients.
const DISK_MARGIN: u64 = 64 << 20;
/// Conversions leave a tenth of the memory watermark to clients.
const MEMORY_MARGIN_DIVISOR: u64 = 10;
/// A log may take this many times its live bytes until it is compacted.
const DISK_FACTOR: u64 = 2;
/// An allowance for the headers and the log's framing of a message, which a queue's count of bytes leaves out.
const MESSAGE_OVERHEAD: u64 = 256;
/// The memory of an empty replica, rounded up.
const REPLICA_MEMORY: u64 = 32 << 10;
const WARNING_INTERVAL: Duration = Duration::from_mins(10);

/// Bytes of disk space and of memory on one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ConversionRoom {
    disk: u64,
    memory: u64,
}

impl ConversionRoom {
    fn holds(self, need: ConversionRoom) -> bool {
        // An empty queue needs no disk space, but is not converted on a node that has none to spare.
        need.disk < self.disk && need.memory < self.memory
    }

    fn plus(self, other: ConversionRoom) -> ConversionRoom {
        ConversionRoom { disk: self.disk.saturating_add(other.disk), memory: self.memory.saturating_add(other.memory) }
    }
}

/// A node's reply.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Report {
    /// What it can spare.
    spare: ConversionRoom,
    /// What its admitted conversions may take on each node.
    claimed: ConversionRoom,
}

/// What the fullest node can spare once all claims are met.
fn unclaimed(reports: &[Report]) -> ConversionRoom {
    let claimed = reports.iter().fold(ConversionRoom::default(), |sum, report| sum.plus(report.claimed));
    let least = |of: fn(ConversionRoom) -> u64| {
        reports.iter().map(|report| of(report.spare)).min().unwrap_or_default().saturating_sub(of(claimed))
    };
    ConversionRoom { disk: least(|room| room.disk), memory: least(|room| room.memory) }
}

/// The conversions that this node has admitted.
#[derive(Default)]
pub(super) struct Admissions {
    claims: Mutex<BTreeMap<GroupId, ConversionRoom>>,
    /// Locked throughout an admission, so that two queues of this node do not refuse each other.
    survey: tokio::sync::Mutex<Survey>,
}

#[derive(Default)]
struct Survey {
    /// `None` if too few nodes were in service.
    room: Option<ConversionRoom>,
    taken_at: Option<Instant>,
    warned_at: Option<Instant>,
}

/// A reservation of room for a queue's new replicas. Dropping the claim frees that room.
pub(super) struct Claim<'a> {
    admissions: &'a Admissions,
    group: GroupId,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.admissions.claims.lock().remove(&self.group);
    }
}

/// Whether a conversion may begin.
pub(super) enum Admission<'a> {
    Granted(Claim<'a>),
    /// The room is gone since the last survey, perhaps to a claim that was made at the same moment.
    Contended,
    Refused,
}

impl Mirroring {
    /// Registers the peer calls that admit conversions on this node.
    pub fn register_calls(self: &Arc<Self>, calls: &PeerCalls) {
        ROOM.serve(calls, self, |mirroring, ()| async move { Ok(mirroring.report(None).await) });
    }

    /// Decides on a queue in this node's classic store.
    pub(super) async fn admit(&self, queue: &Queue) -> Admission<'_> {
        let group = queue.group;
        let mut survey = self.admissions.survey.lock().await;
        let Some(need) = self.need_of(group).await else { return Admission::Refused };

        // A recent survey is enough to refuse, so that thousands of waiting queues cost the peers one call per scan.
        if survey.taken_at.is_none_or(|at| at.elapsed() >= SCAN_INTERVAL / 2) {
            self.renew(&mut survey, group).await;
        }
        let Some(room) = survey.room else { return Admission::Refused };
        if !room.holds(need) {
            if survey.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
                survey.warned_at = Some(Instant::now());
                tracing::warn!(
                    queue = %queue.name,
                    vhost = %queue.vhost,
                    needed_disk = need.disk,
                    needed_memory = need.memory,
                    spare_disk = room.disk,
                    spare_memory = room.memory,
                    "queue keeps one copy until all nodes have room for its replicas"
                );
            }
            return Admission::Refused;
        }

        // Claim before asking again. Of two nodes that do so at once, at least one then sees the other's claim.
        self.admissions.claims.lock().insert(group, need);
        let claim = Claim { admissions: &self.admissions, group };
        self.renew(&mut survey, group).await;
        if survey.room.is_some_and(|room| room.holds(need)) { Admission::Granted(claim) } else { Admission::Contended }
    }

    /// What one replica of a queue takes. `None` if the queue does not run here.
    async fn need_of(&self, group: GroupId) -> Option<ConversionRoom> {
        let extent = Extent::of_source(Handover::ToLog, group, &self.classic, None).await.ok()?;
        let (_, stats) = self.classic.stats(Some(&[group])).pop()?;
        let bytes = extent.bytes + stats.dead_bytes + (extent.messages + stats.dead) * MESSAGE_OVERHEAD;
        Some(ConversionRoom {
            disk: DISK_FACTOR * bytes,
            memory: REPLICA_MEMORY + extent.memory(Handover::ToLog) as u64,
        })
    }

    /// Asks the nodes in service for the room that they have for `group`.
    async fn renew(&self, survey: &mut Survey, group: GroupId) {
        let nodes = self.placer.model_nodes(&HashMap::new());
        let serving: Vec<NodeId> =
            nodes.iter().filter(|node| node.state == State::Serving).map(|node| node.id).collect();
        let peers: Vec<NodeId> = serving.iter().copied().filter(|node| *node != self.me).collect();

        // With two of three nodes in service the queue would get two replicas, and then need both.
        survey.room = None;
        if !self.placer.has_nodes_for_replicas() {
            survey.room = Some(unclaimed(&[self.report(Some(group)).await]));
        } else if serving.len() >= REDUNDANT {
            let mut reports = ROOM.ask_all(self.replicas.transport(), &peers, &(), ROOM_TIMEOUT).await;
            if reports.len() == peers.len() {
                reports.push(self.report(Some(group)).await);
                survey.room = Some(unclaimed(&reports));
            }
        }
        survey.taken_at = Some(Instant::now());
    }

    /// This node's report, without the claim of the queue `except`.
    async fn report(&self, except: Option<GroupId>) -> Report {
        // Read the claims first. A conversion that ends in between then counts twice, and not never.
        let claimed = {
            let claims = self.admissions.claims.lock();
            let others = claims.iter().filter(|(group, _)| Some(**group) != except);
            others.fold(ConversionRoom::default(), |sum, (_, need)| sum.plus(*need))
        };

        // Measure the free space anew, since the disk alarm's last measurement can be seconds old.
        let directory = self.config.queues_data.clone();
        let measured = warren_env::blocking::spawn(move || warren_files::free_space(&directory).ok()).await;
        let stats = self.alarms.stats();
        let free = measured.ok().flatten().or(stats.disk_free).unwrap_or(u64::MAX);

        let usable = stats.memory_limit - stats.memory_limit / MEMORY_MARGIN_DIVISOR;
        let spare = ConversionRoom {
            disk: stats.disk_above_limit(free).saturating_sub(DISK_MARGIN),
            memory: usable.saturating_sub(stats.memory_used.unwrap_or_default()),
        };
        Report { spare: if self.alarms.own().is_empty() { spare } else { ConversionRoom::default() }, claimed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fullest_node_must_hold_the_claims_of_all_nodes() {
        let room = |disk, memory| ConversionRoom { disk, memory };
        let reports = [
            Report { spare: room(1000, 50), claimed: room(100, 10) },
            Report { spare: room(400, 90), claimed: room(200, 0) },
        ];
        let left = unclaimed(&reports);
        assert_eq!(left, room(100, 40));
        assert!(left.holds(room(99, 39)) && !left.holds(room(101, 1)) && !left.holds(room(1, 41)));
        assert!(!room(0, 40).holds(room(0, 1)));
    }
}
