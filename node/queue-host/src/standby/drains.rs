//! Finds out whether deleted queues still pass letters on. Those are not copied until they have reached their targets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use warren_metastore::projections::View;
use warren_proto::ids::{GroupId, NodeId};

use super::calls::LIST_DRAINS;
use crate::queue::hosts::QueueHosts;
use crate::queue::machine::GroupMachine;

/// The replicated queues that exist. The caller names them, since the metadata of the other node may be older.
#[derive(Message)]
pub(super) struct KnownGroups {
    #[prost(fixed64, repeated, tag = "1")]
    groups: Vec<u64>,
}

/// A node's members of other groups, if their queues pass letters on.
#[derive(Message)]
pub(super) struct Drains {
    #[prost(btree_map = "fixed64, message", tag = "1")]
    members: BTreeMap<u64, Drain>,
}

#[derive(Clone, PartialEq, Message)]
struct Drain {
    /// Known once the queue is closed.
    #[prost(string, optional, tag = "1")]
    vhost: Option<String>,
    #[prost(bool, tag = "2")]
    is_finished: bool,
}

impl QueueHosts {
    /// Whether a letter of these virtual hosts may be in a replicated queue that `view` no longer has.
    #[warren_env::boxed]
    pub async fn has_draining_queues(self: &Arc<Self>, view: &View, vhosts: &[String]) -> bool {
        let known = replicated_groups(view);
        let request = Bytes::from(KnownGroups { groups: known.iter().copied().collect() }.encode_to_vec());
        let nodes = self.cluster_nodes();
        let requests = nodes.iter().map(|node| (*node, request.clone())).collect();
        let replies: BTreeMap<NodeId, Drains> = self.call_nodes(LIST_DRAINS, requests).await;
        if nodes.iter().any(|node| !replies.contains_key(node) && self.streams.transport.is_up(*node)) {
            return true;
        }

        // One member that has finished speaks for those that lag.
        let latest = self.metadata.projections().load();
        let mut finished: BTreeMap<u64, bool> = BTreeMap::new();
        for (group, drain) in replies.into_values().flat_map(|reply| reply.members) {
            let is_new = latest.queue_of_group(GroupId(group)).is_some();
            if !is_new && drain.vhost.is_none_or(|vhost| vhosts.contains(&vhost)) {
                *finished.entry(group).or_default() |= drain.is_finished;
            }
        }

        // If it finished only during the call, its last letters may have gone to a queue that `view` does not have yet.
        finished.values().any(|is_finished| !is_finished)
            || (!finished.is_empty() && !replicated_groups(&latest).is_subset(&known))
    }

    /// This node's part of that.
    pub(super) async fn list_drains(&self, known: KnownGroups) -> Drains {
        let known = BTreeSet::from_iter(known.groups);
        let mut others = self.quorum.groups();
        others.retain(|group| !known.contains(&group.0));

        // A member whose shard is too busy to reply counts as unfinished.
        let mut members: BTreeMap<u64, Drain> = others.iter().map(|group| (group.0, Drain::default())).collect();
        for (group, drain) in self.quorum.inspect(&others, drain_of).await {
            match drain {
                Some(drain) => members.insert(group.0, drain),
                None => members.remove(&group.0),
            };
        }
        members.retain(|group, drain| drain.is_finished || self.quorum.has_group(GroupId(*group)));
        Drains { members }
    }
}

fn replicated_groups(view: &View) -> BTreeSet<u64> {
    view.queues().filter(|queue| queue.is_replicated()).map(|queue| queue.group.0).collect()
}

fn drain_of(machine: &GroupMachine) -> Option<Drain> {
    let GroupMachine::Quorum(member) = machine else { return None };
    let progress = member.drain_progress().filter(|_| !member.is_passive())?;
    let vhost = member.state().closed().map(|name| name.vhost.clone());
    Some(Drain { vhost, is_finished: progress.is_closed && progress.messages == 0 })
}
