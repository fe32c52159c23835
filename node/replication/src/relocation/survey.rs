//! Asks the nodes for what the metadata does not tell: their room, and the sizes and leaders of their replicas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use warren_cluster::feature_flags::Release;
use warren_cluster::peer_calls::{Codec, Method, PeerCalls};
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::log_store::MemberRole;
use warren_raft::machine::Role;

use super::Relocations;
use super::body_sample::BodySample;

/// The peer call that is answered with the pages of a [`Report`].
const REPORT: Method<(), Report> = Method::new("placement/report", Codec::EMPTY, Codec::JSON);
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
/// Replicas in one reply, which keeps it below the transport's limit.
const PAGE: usize = 2_000;
/// Free bytes above a node's limit that moves leave to its clients.
const MARGIN: u64 = 64 << 20;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    /// Bytes that the node can take.
    pub room: u64,
    /// Bytes that it may write in order to leave.
    pub room_to_leave: u64,
    /// Its memory is nearly exhausted.
    pub lacks_memory: bool,
    /// The number of the node's client connections, plus the backlogs of closed channels that it holds. The node's
    /// removal waits for both.
    pub connections: usize,
    /// The shared bodies in its logs.
    #[serde(default)]
    bodies: BodySample,
    /// What the messages of its classic store take, with each body once.
    #[serde(default)]
    classic_bytes: u64,
    /// Its running replicas and classic queues, by group.
    replicas: BTreeMap<u64, Replica>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Replica {
    pub bytes: u64,
    /// The part of `bytes` that other queues may have too.
    #[serde(default)]
    pub shared_bytes: u64,
    pub leads: bool,
    /// A classic queue has dead letters to pass on, which keep it in its store.
    pub has_dead_letters: bool,
    /// The nodes of the group's members that never vote.
    pub non_voters: Vec<u64>,
    /// The nodes that the queue's record lists and its group lacks, as after a forced recovery. Only a leader reports
    /// them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outsiders: Vec<u64>,
}

/// The reports of the nodes that have replied.
#[derive(Debug, Default)]
pub(super) struct Survey(pub BTreeMap<NodeId, Report>);

impl Survey {
    pub fn replicas(&self, group: GroupId) -> impl Iterator<Item = (NodeId, &Replica)> {
        self.0.iter().filter_map(move |(node, report)| Some((*node, report.replicas.get(&group.0)?)))
    }

    pub fn bytes(&self, group: GroupId) -> u64 {
        self.replicas(group).map(|(_, replica)| replica.bytes).max().unwrap_or_default()
    }

    /// The part of [`bytes`](Self::bytes) that other queues may have too.
    pub fn shared_bytes(&self, group: GroupId) -> u64 {
        let largest = self.replicas(group).map(|(_, replica)| replica).max_by_key(|replica| replica.bytes);
        largest.map_or(0, |replica| replica.shared_bytes)
    }

    /// The most that the shared bytes of all moves can add to a node. The moves are those from the `leaving` nodes, or
    /// from any node if there are none.
    pub fn lacking_bytes(&self, target: &Report, leaving: &[NodeId]) -> u64 {
        // A leaving node that is down has no report. The other replicas of its queues have the same bodies.
        let is_known = !leaving.is_empty() && leaving.iter().all(|node| self.0.contains_key(node));
        let sources = self.0.iter().filter(|(node, _)| !is_known || leaving.contains(node));
        let samples: Vec<&BodySample> = sources.map(|(_, source)| &source.bodies).collect();

        // Only a decommission moves the queues of a classic store, and only those of its own nodes.
        let classic = leaving.iter().filter_map(|node| self.0.get(node)).map(|source| source.classic_bytes);
        classic.fold(target.bodies.lacks(&samples), u64::saturating_add)
    }

    /// Whether a node that the queue's record lists counts towards its group's majority.
    pub fn votes(&self, group: GroupId, node: NodeId) -> bool {
        !self.is_non_voter(group, node) && !self.replicas(group).any(|(_, replica)| replica.outsiders.contains(&node.0))
    }

    pub fn is_non_voter(&self, group: GroupId, node: NodeId) -> bool {
        self.replicas(group).any(|(_, replica)| replica.non_voters.contains(&node.0))
    }
}

impl Relocations {
    /// Registers the call that answers a coordinator's survey.
    pub fn register_placement_calls(self: &Arc<Self>, calls: &PeerCalls) {
        REPORT.serve_stream(calls, self, |replicas, (), replies| async move {
            let mut page = replicas.local_report().await;
            while let Some(next) = page.replicas.keys().nth(PAGE).copied() {
                let rest = page.replicas.split_off(&next);
                replies.send(&page).await;
                page.replicas = rest;
            }
            replies.send(&page).await;
            Ok(())
        });
    }

    #[warren_env::boxed]
    pub(super) async fn survey(&self) -> Survey {
        let nodes: Vec<NodeId> = self.metadata.nodes().iter().map(|node| node.id).collect();
        let reports = nodes.into_iter().map(|node| async move {
            Some((node, tokio::time::timeout(REPORT_TIMEOUT, self.report_of(node)).await.ok()??))
        });
        Survey(join_all(reports).await.into_iter().flatten().collect())
    }

    async fn report_of(&self, node: NodeId) -> Option<Report> {
        if node == self.me {
            return Some(self.local_report().await);
        }
        if !self.queue_transport.is_up(node) {
            return None;
        }

        let mut pages = REPORT.ask_stream(&self.transport, node, &(), REPORT_TIMEOUT).await.ok()?;
        let mut report = pages.next().await?.ok()?;
        while let Some(page) = pages.next().await {
            report.replicas.extend(page.ok()?.replicas);
        }
        Some(report)
    }

    #[warren_env::boxed]
    async fn local_report(&self) -> Report {
        let logs = self.queues.inspect(&self.queues.groups(), |machine| machine.log_usage()).await;
        let mut replicas: BTreeMap<u64, Replica> = BTreeMap::new();
        let mut bodies = BodySample::default();
        // Without the flag, a classic queue's messages take their full size in the log that moves them.
        let shares_in_moves = self.router.feature_flags().has(Release::V0_11);
        warren_env::blocking::in_place(|| {
            self.store.for_each_body(&mut |key| bodies.add(key));
            let referenced = self.store.referenced_bytes();
            for (group, (live, _)) in logs {
                let Some(status) = self.queues.status(group).filter(|status| status.stopped.is_none()) else {
                    continue;
                };
                let segments = self.router.streams().local_status(group).and_then(|stream| stream.extent);
                let non_voters = status.membership.members.iter().filter(|member| member.role == MemberRole::NonVoter);
                let record = self.metadata.queue_of_group(group).filter(|_| status.role != Role::Follower);
                let listed = record.map(|record| record.nodes()).unwrap_or_default();
                let outsiders = listed.into_iter().filter(|node| status.membership.on_node(*node).is_none());

                let replica = Replica {
                    bytes: segments.map_or(live, |extent| extent.bytes),
                    shared_bytes: referenced.get(&group).map_or(0, |bytes| live.min(*bytes)),
                    leads: status.role != Role::Follower,
                    has_dead_letters: false,
                    non_voters: non_voters.map(|member| member.node.0).collect(),
                    outsiders: outsiders.map(|node| node.0).collect(),
                };
                replicas.insert(group.0, replica);
            }
            for (group, stats) in self.classic.stats(None) {
                let replica = replicas.entry(group.0).or_default();
                replica.has_dead_letters = stats.dead_bytes > 0;
                // Messages without a body need a copy too, so only an empty queue reports no bytes.
                replica.bytes =
                    (stats.ready_bytes + stats.unacknowledged_bytes + stats.dead_bytes).max(stats.messages());
                replica.shared_bytes = if shares_in_moves { replica.bytes } else { 0 };
            }
        });

        let disk = self.alarms.stats();
        let room = disk.disk_free.map_or(u64::MAX, |free| free.saturating_sub(disk.disk_limit).saturating_sub(MARGIN));
        Report {
            room,
            room_to_leave: self.mirroring.room_to_leave(),
            lacks_memory: self.mirroring.lacks_memory(),
            connections: self.router.sessions().connection_count() + self.router.undelivered().len(),
            bodies,
            classic_bytes: self.classic.store_stats().live_bytes,
            replicas,
        }
    }
}
