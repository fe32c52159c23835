//! Spreading the replicas of a queue over zones. A zone is the set of nodes with one value of a node tag.

use std::collections::HashMap;
use std::time::Duration;

use serde_json::Value;
use warren_cluster::policy;
use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::Definition;
use warren_proto::ids::NodeId;
use warren_proto::table::{FieldTable, FieldValue};

use super::members::{InitialRole, MemberError, Replicas, Safety};

/// The queue argument that names the tag.
pub(crate) const ARGUMENT: &str = "x-member-placement-tag";
/// The policy key that names the tag.
pub(crate) const POLICY_KEY: &str = "member-placement-tag";

/// How long a replica that replaces another may take to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);
const CATCH_UP_POLL: Duration = Duration::from_millis(200);

/// The zone of each node, for one queue. Nodes without the tag form one zone, so a queue without a tag sees only one.
#[derive(Debug, Clone, Default)]
pub struct Zones(HashMap<NodeId, String>);

impl Zones {
    /// The node's value of the tag.
    pub fn of(&self, node: NodeId) -> Option<&str> {
        self.0.get(&node).map(String::as_str)
    }

    /// How many of `members` are in the zone of `node`.
    pub fn occupancy(&self, node: NodeId, members: &[NodeId]) -> usize {
        members.iter().filter(|member| self.of(**member) == self.of(node)).count()
    }

    /// The first of the candidates that have no member and are in a zone with the fewest.
    pub fn next(&self, members: &[NodeId], candidates: &[NodeId]) -> Option<NodeId> {
        let free = candidates.iter().copied().filter(|node| !members.contains(node));
        free.min_by_key(|node| self.occupancy(*node, members))
    }

    /// Chooses up to `size` nodes, beginning with the first of `preferred`, whose order decides within the spread.
    ///
    /// A zone whose nodes are restarting must not cost a new queue its spread, so nodes that are not `available` count
    /// like the others, but only while they stay a minority of the group.
    pub(super) fn choose(&self, preferred: &[NodeId], size: usize, available: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let size = size.min(preferred.len());
        let serving: Vec<NodeId> = preferred.iter().copied().filter(|node| available(*node)).collect();
        let mut chosen = Vec::with_capacity(size);
        while chosen.len() < size {
            let absent = chosen.iter().filter(|node| !serving.contains(node)).count();
            let candidates = if chosen.is_empty() || absent < (size - 1) / 2 { preferred } else { &serving };
            let Some(node) = self.next(&chosen, candidates).or_else(|| self.next(&chosen, preferred)) else { break };
            chosen.push(node);
        }
        chosen
    }

    /// A move, as (from, to), that makes the spread more even. The leader never has to move, since a crowded zone
    /// always has a follower too.
    fn next_move(&self, members: &[NodeId], leader: Option<NodeId>, candidates: &[NodeId]) -> Option<(NodeId, NodeId)> {
        let followers = members.iter().copied().filter(|node| Some(*node) != leader);
        let from = followers.max_by_key(|node| self.occupancy(*node, members))?;
        let to = self.next(members, candidates)?;
        (self.occupancy(to, members) + 1 < self.occupancy(from, members)).then_some((from, to))
    }
}

impl Replicas {
    /// The zones by the tag that the policies name, else the arguments, else this node's configuration.
    pub(crate) fn zones_by(&self, arguments: &FieldTable, policies: &Definition) -> Zones {
        let tag = policies
            .get(POLICY_KEY)
            .and_then(Value::as_str)
            .or_else(|| arguments.get(ARGUMENT).and_then(FieldValue::as_str))
            .or(self.config.queues.member_placement_tag.as_deref());
        let Some(tag) = tag else { return Zones::default() };
        let value = |pair: &String| Some(pair.strip_prefix(tag)?.strip_prefix('=')?.to_owned());
        let nodes = self.metadata.nodes();
        Zones(nodes.iter().filter_map(|node| Some((node.id, node.tags.iter().find_map(value)?))).collect())
    }

    /// The zones over which a queue is spread.
    pub fn zones(&self, queue: &QueueTarget) -> Zones {
        let arguments = FieldTable::decode_bare(&queue.record().arguments).unwrap_or_default();
        self.zones_by(&arguments, &policy::merged(&self.metadata.queue_policies(&queue.vhost, &queue.name, queue.kind)))
    }

    /// Moves replicas from crowded zones to those of `candidates` until no move makes the spread more even. A queue
    /// with a member on another node is skipped, since it may be short of replicas already.
    #[warren_env::boxed]
    pub async fn spread(&self, queue: &QueueTarget, candidates: &[NodeId]) -> Result<(), MemberError> {
        let zones = self.zones(queue);
        if zones.0.is_empty() {
            return Ok(());
        }

        // A spread is even after fewer moves than there are members.
        for _ in 0..queue.members().len() {
            let members: Vec<NodeId> = self.stored(queue)?.members.iter().map(|member| member.node).collect();
            let is_even = zones.next_move(&members, None, candidates).is_none();
            if is_even || !members.iter().all(|node| candidates.contains(node)) {
                break;
            }

            let loads = self.members_by_node();
            let mut candidates = candidates.to_vec();
            candidates.sort_by_key(|node| loads.get(node).copied().unwrap_or_default());
            let Some((from, to)) = zones.next_move(&members, self.queue_leader(queue).await, &candidates) else {
                break;
            };
            self.move_member(queue, &self.name_of(from)?, &self.name_of(to)?).await?;
        }
        Ok(())
    }

    /// The old replica goes only once the new one votes, so the queue never has fewer copies than before.
    async fn move_member(&self, queue: &QueueTarget, from: &str, to: &str) -> Result<(), MemberError> {
        self.check_settled(queue).await?;
        self.add_member(queue, to, InitialRole::Promotable).await?;

        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        loop {
            let replaced = async {
                self.check_settled(queue).await?;
                // Somebody may have removed the new replica meanwhile.
                if !self.stored(queue)?.members.iter().any(|member| member.node == NodeId::of_name(to)) {
                    return Err(MemberError::NotFound);
                }
                self.delete_member(queue, from, Safety::KeepMajority).await
            };
            match replaced.await {
                Ok(()) => break,
                Err(error @ (MemberError::NonVoters | MemberError::NoMajority(_) | MemberError::HistoryIncomplete)) => {
                    if Instant::now() >= deadline {
                        return self.delete_member(queue, to, Safety::KeepMajority).await.and(Err(error));
                    }
                }
                // The old replica may be gone already, so the new one has to stay.
                Err(error) => return Err(error),
            }
            tokio::time::sleep(CATCH_UP_POLL).await;
        }

        tracing::info!(queue = %queue.name, vhost = %queue.vhost, from, to, "replica moved to another zone");
        Ok(())
    }

    pub(super) fn name_of(&self, id: NodeId) -> Result<String, MemberError> {
        let name = self.metadata.nodes().iter().find(|node| node.id == id).map(|node| node.name.to_string());
        name.ok_or_else(|| MemberError::NoSuchNode(id.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 11 is in zone 1, node 21 in zone 2, and so on. Nodes below 10 have no tag.
    fn zones() -> Zones {
        Zones((10..40).map(|node| (NodeId(node), (node / 10).to_string())).collect())
    }

    fn nodes(numbers: &[u64]) -> Vec<NodeId> {
        numbers.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn each_zone_gets_a_member_before_any_gets_a_second() {
        let all = nodes(&[11, 12, 13, 21, 22, 31]);
        assert_eq!(zones().choose(&all, 3, |_| true), nodes(&[11, 21, 31]));
        assert_eq!(zones().choose(&all, 5, |_| true), nodes(&[11, 21, 31, 12, 22]));
        assert_eq!(zones().choose(&all, 9, |_| true).len(), 6);
    }

    #[test]
    fn without_a_tag_the_preference_decides() {
        let all = nodes(&[11, 12, 13, 21]);
        assert_eq!(Zones::default().choose(&all, 3, |node| node.0 < 13), nodes(&[11, 12, 13]));
    }

    #[test]
    fn nodes_without_the_tag_are_one_zone() {
        assert_eq!(zones().choose(&nodes(&[1, 2, 11, 21]), 3, |_| true), nodes(&[1, 11, 21]));
    }

    #[test]
    fn zones_that_are_down_get_only_a_minority() {
        let all = nodes(&[11, 12, 13, 21, 31]);
        assert_eq!(zones().choose(&all, 3, |node| node.0 < 30), nodes(&[11, 21, 31]));
        assert_eq!(zones().choose(&all, 3, |node| node.0 < 20), nodes(&[11, 21, 12]));
        assert_eq!(zones().choose(&all, 2, |node| node.0 < 20), nodes(&[11, 12]));
    }

    #[test]
    fn a_follower_moves_from_the_fullest_zone_to_the_emptiest() {
        let all = nodes(&[11, 12, 13, 21, 22, 31]);
        let next = |members: &[u64]| zones().next_move(&nodes(members), Some(NodeId(12)), &all);
        assert_eq!(next(&[11, 12, 21]), Some((NodeId(11), NodeId(31))));
        assert_eq!(next(&[12, 21, 31]), None);
        assert_eq!(next(&[11, 12, 21, 31]), None);
    }
}
