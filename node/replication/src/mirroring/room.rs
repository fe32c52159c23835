//! The disk space and memory that the nodes have for copies of queues, and the claims of admitted copies on them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_cluster::alarms::Resource;
use warren_cluster::peer_calls::{Codec, Method, PeerCalls};
use warren_env::time::Instant;
use warren_metastore::records::{Handover, Shortage};
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::log_store::MemberRole;

use super::{Mirroring, SCAN_INTERVAL};

const ROOM: Method<(), Report> = Method::new("placement/room", Codec::EMPTY, Codec::JSON);
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Free bytes above a node's limit that copies leave to its clients. A smaller limit is its own margin, so that a small
/// disk can still convert small queues.
const DISK_MARGIN: u64 = 64 << 20;
/// Copies leave a tenth of the memory watermark to clients.
const MEMORY_MARGIN_DIVISOR: u64 = 10;

/// Bytes of disk space and of memory on one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Room {
    pub disk: u64,
    pub memory: u64,
}

impl Room {
    fn plus(self, other: Room) -> Room {
        Room { disk: self.disk.saturating_add(other.disk), memory: self.memory.saturating_add(other.memory) }
    }

    fn minus(self, other: Room) -> Room {
        Room { disk: self.disk.saturating_sub(other.disk), memory: self.memory.saturating_sub(other.memory) }
    }
}

/// An amount of room for each of some nodes.
pub(super) type Rooms = BTreeMap<NodeId, Room>;

/// Fails unless `node` has the room for `need`. A node that `free` lacks has not replied.
pub(super) fn check(free: &Rooms, node: NodeId, need: Room) -> Result<(), Shortage> {
    // An empty queue needs no disk space, but is not copied to a node that has none to spare.
    match free.get(&node) {
        None => Err(Shortage::Nodes),
        Some(room) if need.disk >= room.disk => Err(Shortage::Disk(node)),
        Some(room) if need.memory >= room.memory => Err(Shortage::Memory(node)),
        Some(_) => Ok(()),
    }
}

/// A node's reply.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Report {
    /// What the node can spare.
    spare: Room,
    /// The most that its claims take on any one node.
    claimed: Room,
    /// What its claims take on each node. Warren 0.10 does not send this, and claims the same on all nodes.
    #[serde(default)]
    claimed_on: Option<BTreeMap<u64, Room>>,
}

impl Report {
    fn claimed_on(&self, node: NodeId) -> Room {
        self.claimed_on.as_ref().map_or(self.claimed, |claims| claims.get(&node.0).copied().unwrap_or_default())
    }
}

/// The last reports of the nodes.
#[derive(Default)]
pub(super) struct Survey {
    /// This node's own report has no claims, since those change between surveys.
    reports: BTreeMap<NodeId, Report>,
    taken_at: Option<Instant>,
}

impl Survey {
    /// What each node can spare once the claims of the peers and this node's `own` are met.
    fn unclaimed(&self, own: &Rooms) -> Rooms {
        let left = |(node, report): (&NodeId, &Report)| {
            let claims = self.reports.values().map(|other| other.claimed_on(*node)).chain(own.get(node).copied());
            (*node, claims.fold(report.spare, Room::minus))
        };
        self.reports.iter().map(left).collect()
    }
}

/// The room that this node's admitted copies may still take, by queue.
#[derive(Default)]
pub(super) struct Claims(Mutex<BTreeMap<GroupId, Claimed>>);

struct Claimed {
    needs: Rooms,
    /// No [`Claim`] owns the entry. It lasts while the group's learners on those nodes catch up.
    is_for_learners: bool,
}

impl Claims {
    /// The sum on each node, without the claim of the queue `except`.
    fn totals(&self, except: Option<GroupId>) -> Rooms {
        let mut totals = Rooms::new();
        for (_, claimed) in self.0.lock().iter().filter(|(group, _)| Some(**group) != except) {
            for (node, need) in &claimed.needs {
                let total = totals.entry(*node).or_default();
                *total = total.plus(*need);
            }
        }
        totals
    }
}

/// A reservation of room for the copies of one queue. Dropping the claim frees that room.
pub(super) struct Claim<'a> {
    claims: &'a Claims,
    group: GroupId,
    /// The side that gets the copies.
    pub side: Handover,
}

impl Claim<'_> {
    /// The nodes that get a copy.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.claims.0.lock().get(&self.group).into_iter().flat_map(|claimed| claimed.needs.keys().copied()).collect()
    }

    /// Keeps the room on each node until the queue's new member there has caught up.
    pub fn keep_for_learners(self) {
        self.claims.0.lock().entry(self.group).and_modify(|claimed| claimed.is_for_learners = true);
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut claims = self.claims.0.lock();
        if claims.get(&self.group).is_some_and(|claimed| !claimed.is_for_learners) {
            claims.remove(&self.group);
        }
    }
}

impl Mirroring {
    /// Registers the peer calls that admit conversions on this node.
    pub fn register_calls(self: &Arc<Self>, calls: &PeerCalls) {
        ROOM.serve(calls, self, |mirroring, ()| async move { Ok(mirroring.report().await) });
        self.register_body_call(calls);
    }

    /// The other nodes that are up.
    pub(super) fn running_peers(&self) -> Vec<NodeId> {
        let nodes = self.metadata.nodes().into_iter().map(|node| node.id);
        nodes.filter(|node| *node != self.me && self.queue_transport.is_up(*node)).collect()
    }

    /// The room that the nodes have for a queue, by a recent survey. Thousands of waiting queues thus cost the peers
    /// one call per scan.
    pub(super) async fn room_for(&self, group: GroupId) -> Rooms {
        let mut survey = self.survey.lock().await;
        if survey.taken_at.is_none_or(|at| at.elapsed() >= SCAN_INTERVAL / 2) {
            self.release_finished_claims().await;
            survey.reports = self.reports(self.running_peers()).await;
            survey.taken_at = Some(Instant::now());
        }
        survey.unclaimed(&self.claims.totals(Some(group)))
    }

    /// Claims room, unless it has gone since the last survey.
    pub(super) async fn claim(&self, group: GroupId, side: Handover, needs: Rooms) -> Option<Claim<'_>> {
        let mut survey = self.survey.lock().await;
        self.release_finished_claims().await;

        // Claim before asking again. Of two nodes that do so at once, at least one then sees the other's claim.
        self.claims.0.lock().insert(group, Claimed { needs: needs.clone(), is_for_learners: false });
        let claim = Claim { claims: &self.claims, group, side };

        // Read the claims before the free space. A copy that ends in between then counts twice, and not never.
        let others = self.claims.totals(Some(group));
        // A peer that did not reply to the survey would cost each queue a timeout.
        let peers = self.running_peers().into_iter().filter(|peer| survey.reports.contains_key(peer)).collect();
        survey.reports = self.reports(peers).await;

        let free = survey.unclaimed(&others);
        needs.iter().all(|(node, need)| check(&free, *node, *need).is_ok()).then_some(claim)
    }

    /// Frees the room of learners that have caught up, or have stopped receiving because they are down or removed.
    async fn release_finished_claims(&self) {
        let kept =
            Vec::from_iter(self.claims.0.lock().iter().filter(|(_, c)| c.is_for_learners).map(|(group, _)| *group));
        for group in kept {
            let members = self.queues.members(group).await.unwrap_or_default();
            let is_copying = |node: NodeId| {
                let mut here = members.iter().filter(|member| member.node == node);
                self.queue_transport.is_up(node)
                    && here.any(
                        |member| matches!(member.role, MemberRole::Promotable { target } if member.matched < target),
                    )
            };

            let mut claims = self.claims.0.lock();
            if let Some(claimed) = claims.get_mut(&group).filter(|claimed| claimed.is_for_learners) {
                claimed.needs.retain(|node, _| is_copying(*node));
                if claimed.needs.is_empty() {
                    claims.remove(&group);
                }
            }
        }
    }

    /// The reports of this node, and of the `peers` that reply.
    async fn reports(&self, peers: Vec<NodeId>) -> BTreeMap<NodeId, Report> {
        let replies =
            join_all(peers.iter().map(|peer| ROOM.ask(self.replicas.transport(), *peer, &(), CALL_TIMEOUT))).await;
        let own = (self.me, Report { spare: self.spare().await, ..Report::default() });
        peers.into_iter().zip(replies).filter_map(|(peer, reply)| Some((peer, reply.ok()?))).chain([own]).collect()
    }

    async fn report(&self) -> Report {
        self.release_finished_claims().await;

        // Read the claims before the free space. A copy that ends in between then counts twice, and not never.
        let totals = self.claims.totals(None);
        let most = |of: fn(&Room) -> u64| totals.values().map(of).max().unwrap_or_default();
        let claimed = Room { disk: most(|room| room.disk), memory: most(|room| room.memory) };
        let claimed_on = Some(totals.iter().map(|(node, room)| (node.0, *room)).collect());
        Report { spare: self.spare().await, claimed, claimed_on }
    }

    async fn spare(&self) -> Room {
        // Measure the free space anew, since the disk alarm's last measurement can be seconds old.
        let directory = self.config.queues_data.clone();
        let measured = warren_env::blocking::spawn(move || warren_files::free_space(&directory).ok()).await;
        let stats = self.alarms.stats();
        let free = measured.ok().flatten().or(stats.disk_free).unwrap_or(u64::MAX);
        let disk = stats.disk_above_limit(free).saturating_sub(DISK_MARGIN.min(stats.disk_limit));

        let usable = stats.memory_limit - stats.memory_limit / MEMORY_MARGIN_DIVISOR;
        let memory = usable.saturating_sub(stats.memory_used.unwrap_or_default());

        let unless_alarm = |resource, bytes| if self.alarms.own().contains(resource) { 0 } else { bytes };
        Room { disk: unless_alarm(Resource::Disk, disk), memory: unless_alarm(Resource::Memory, memory) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room(disk: u64, memory: u64) -> Room {
        Room { disk, memory }
    }

    #[test]
    fn a_claim_counts_on_its_own_nodes_and_that_of_the_previous_release_on_all() {
        let previous: Report =
            serde_json::from_str(r#"{"spare": {"disk": 400, "memory": 90}, "claimed": {"disk": 100, "memory": 10}}"#)
                .unwrap();
        let current =
            Report { spare: room(1000, 50), claimed: room(200, 0), claimed_on: Some([(1, room(200, 0))].into()) };
        let survey = Survey { reports: [(NodeId(1), previous), (NodeId(2), current)].into(), taken_at: None };

        let free = survey.unclaimed(&[(NodeId(2), room(50, 5))].into());
        assert_eq!(free, [(NodeId(1), room(100, 80)), (NodeId(2), room(850, 35))].into());
    }

    #[test]
    fn a_shortage_names_the_node_and_the_resource() {
        let node = NodeId(1);
        let free = [(node, room(100, 40))].into();
        assert_eq!(check(&free, node, room(99, 39)), Ok(()));
        assert_eq!(check(&free, node, room(101, 1)), Err(Shortage::Disk(node)));
        assert_eq!(check(&free, node, room(1, 41)), Err(Shortage::Memory(node)));
        assert_eq!(check(&free, NodeId(2), room(0, 0)), Err(Shortage::Nodes));
        assert_eq!(check(&[(node, room(0, 40))].into(), node, room(0, 1)), Err(Shortage::Disk(node)));
    }
}
