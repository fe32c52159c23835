//! Finds out whether deleted queues still pass letters on. Those are not copied until they have reached their targets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use warren_metastore::projections::View;
use warren_metastore::records::{Queue, QueueKind};
use warren_proto::ids::{GroupId, NodeId};
use warren_queues::quorum::MV5;

use super::calls::LIST_DRAINS;
use super::placements::Undrained;
use crate::queue::hosts::QueueHosts;
use crate::queue::machine::GroupMachine;

/// The replicated queues that exist. The caller names them, since the metadata of the other node may be older.
#[derive(Message)]
pub(super) struct KnownGroups {
    #[prost(fixed64, repeated, tag = "1")]
    groups: Vec<u64>,
    /// The caller's [`Undrained::drained_revision`].
    #[prost(uint64, tag = "2")]
    drained_revision: u64,
}

/// A node's members of other groups, if their queues pass letters on.
#[derive(Message)]
pub(super) struct Drains {
    #[prost(btree_map = "fixed64, message", tag = "1")]
    members: BTreeMap<u64, Drain>,
    #[prost(message, required, tag = "2")]
    undrained: Undrained,
}

#[derive(Clone, PartialEq, Message)]
struct Drain {
    /// Known once the queue is closed.
    #[prost(string, optional, tag = "1")]
    vhost: Option<String>,
    #[prost(bool, tag = "2")]
    is_finished: bool,
}

/// What the nodes say of the queues that a view no longer has.
struct Survey {
    replies: BTreeMap<NodeId, Drains>,
    silent: Vec<NodeId>,
}

impl Survey {
    /// Whether most members of a deleted queue are silent, and it was never seen drained. They go on when they return,
    /// even if the others have given up.
    fn has_hidden_drains(&self) -> bool {
        let lists = || self.replies.values().map(|reply| &reply.undrained);
        let drained_revision = lists().map(|list| list.drained_revision).max().unwrap_or(0);
        lists().flat_map(|list| &list.placements).any(|placement| {
            let silent = self.silent.iter().filter(|node| placement.nodes.contains(&node.0)).count();
            placement.revision > drained_revision && silent > placement.nodes.len() / 2
        })
    }
}

impl QueueHosts {
    /// Whether a running node may have a letter of these virtual hosts in a replicated queue that `view` no longer has.
    #[warren_env::boxed]
    pub async fn has_draining_queues(self: &Arc<Self>, view: &View, vhosts: &[String]) -> bool {
        let survey = self.survey_drains(view).await;
        self.shows_drains(&survey, view, Some(vhosts))
    }

    /// The same for any node, also one that is down. That is precise only if it is asked often, as by a standby.
    #[warren_env::boxed]
    pub async fn may_have_draining_queues(self: &Arc<Self>, view: &View, vhosts: &[String]) -> bool {
        // `view` shows a deletion a moment before its placement is noted.
        self.metadata.sync_observers();

        let survey = self.survey_drains(view).await;
        if survey.has_hidden_drains() && !warren_raft::failpoint::is_set("defect.forget_deleted") {
            return true;
        }
        if self.shows_drains(&survey, view, None) {
            return self.shows_drains(&survey, view, Some(vhosts));
        }

        // The next survey tells the other nodes.
        self.groups.standby.placements.set_drained(view.applied().0);
        false
    }

    async fn survey_drains(self: &Arc<Self>, view: &View) -> Survey {
        let groups = replicated_groups(view).into_iter().collect();
        let drained_revision = self.groups.standby.placements.undrained().drained_revision;
        let request = Bytes::from(KnownGroups { groups, drained_revision }.encode_to_vec());

        let nodes = self.cluster_nodes();
        let requests = nodes.iter().map(|node| (*node, request.clone())).collect();
        let replies: BTreeMap<NodeId, Drains> = self.call_nodes(LIST_DRAINS, requests).await;
        let silent = nodes.into_iter().filter(|node| !replies.contains_key(node)).collect();
        Survey { replies, silent }
    }

    /// `None` stands for all virtual hosts.
    fn shows_drains(&self, survey: &Survey, view: &View, vhosts: Option<&[String]>) -> bool {
        if survey.silent.iter().any(|node| self.streams.transport.is_up(*node)) {
            return true;
        }

        // One member that has finished speaks for those that lag.
        let latest = self.metadata.projections().load();
        let mut finished: BTreeMap<u64, bool> = BTreeMap::new();
        for (group, drain) in survey.replies.values().flat_map(|reply| &reply.members) {
            let is_new = latest.queue_of_group(GroupId(*group)).is_some();
            if !is_new && vhosts.zip(drain.vhost.as_ref()).is_none_or(|(vhosts, vhost)| vhosts.contains(vhost)) {
                *finished.entry(*group).or_default() |= drain.is_finished;
            }
        }

        // If it finished only during the call, its last letters may have gone to a queue that `view` does not have yet.
        finished.values().any(|is_finished| !is_finished)
            || (!finished.is_empty() && !replicated_groups(&latest).is_subset(&replicated_groups(view)))
    }

    /// This node's part of a survey.
    pub(super) async fn list_drains(&self, known: KnownGroups) -> Drains {
        let placements = &self.groups.standby.placements;
        placements.set_drained(known.drained_revision);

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
        Drains { members, undrained: placements.undrained() }
    }

    /// Called while a queue's deletion is applied, so that no survey sees the queue gone and nothing in its place.
    pub(crate) fn note_placement(&self, queue: &Queue) {
        if !queue.members.is_empty() && queue.kind != QueueKind::Stream {
            let nodes = queue.members.iter().map(|member| member.node.0).collect();
            self.groups.standby.placements.add(nodes, self.metadata.projections().peek().applied().0);
        }
    }

    /// Has what was noted outlast a restart. Deleted queues drain only from machine version 5 on.
    pub(crate) fn save_placements(&self) {
        if (self.groups.all_nodes_support)(MV5) {
            self.groups.standby.placements.save_soon();
        }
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
