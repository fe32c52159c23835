//! Finds out whether deleted queues still pass letters on. Neither a standby nor a backup has such letters until they
//! have reached their targets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use warren_metastore::projections::View;
use warren_metastore::records::{Queue, QueueKind};
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::defect::Defect;

use super::calls::LIST_DRAINS;
use super::placements::{Home, Undrained};
use crate::queue::hosts::QueueHosts;
use crate::queue::machine::GroupMachine;

/// How long a node that stops waits for its peers to take note of its drained queues.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);

/// What deleted queues may still have to pass on.
#[derive(Debug)]
pub struct DrainReport {
    /// The state of deleted queues that had a Raft group.
    pub replicated: DrainState,
    /// Classic queues without mirrors, of any virtual host. A standby does not cover them.
    pub unreplicated: DrainState,
    /// The virtual hosts and names of the deleted replicated queues that a running node knows to have letters.
    pub queues: BTreeSet<(String, String)>,
    /// The running nodes on which deleted unreplicated queues still have letters. The names of those queues are not
    /// reported.
    pub homes: BTreeSet<NodeId>,
}

/// Where the deleted queues of one kind may have letters.
#[derive(Debug, Default)]
pub struct DrainState {
    /// Whether a running node may have such letters, so that waiting can help.
    pub is_draining: bool,
    /// The nodes that did not reply, and that hosted a deleted queue which is not known to have drained.
    pub silent: BTreeSet<NodeId>,
}

impl DrainState {
    /// Whether any node, running or not, may still have such letters.
    pub fn may_have_letters(&self) -> bool {
        self.is_draining || !self.silent.is_empty()
    }
}

/// The replicated queues that exist. The caller names them, since the metadata of the other node may be older.
#[derive(Clone, Message)]
pub(super) struct KnownGroups {
    #[prost(fixed64, repeated, tag = "1")]
    groups: Vec<u64>,
    /// The caller's [`Undrained::drained_revision`].
    #[prost(uint64, tag = "2")]
    drained_revision: u64,
    /// The caller's [`Undrained::homes`].
    #[prost(btree_map = "fixed64, message", tag = "3")]
    homes: BTreeMap<u64, Home>,
}

/// A node's reply to a survey: its members that may pass letters on, in groups that are not among the [`KnownGroups`].
#[derive(Message)]
pub(super) struct Drains {
    #[prost(btree_map = "fixed64, message", tag = "1")]
    members: BTreeMap<u64, Drain>,
    #[prost(message, required, tag = "2")]
    undrained: Undrained,
    /// A deleted unreplicated queue of the node still has letters.
    #[prost(bool, tag = "3")]
    has_unreplicated: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Drain {
    /// The queue's virtual host, which is known once the queue is closed.
    #[prost(string, optional, tag = "1")]
    vhost: Option<String>,
    #[prost(bool, tag = "2")]
    is_finished: bool,
    /// The queue's name, which is known once the queue is closed.
    #[prost(string, optional, tag = "3")]
    queue: Option<String>,
}

/// All nodes' replies about the queues that are missing from a view of the metadata.
struct Survey {
    replies: BTreeMap<NodeId, Drains>,
    silent: Vec<NodeId>,
}

impl Survey {
    fn draining_queues(&self) -> BTreeSet<(String, String)> {
        let members = || self.replies.values().flat_map(|reply| &reply.members);
        let finished: BTreeSet<u64> =
            members().filter(|(_, drain)| drain.is_finished).map(|(group, _)| *group).collect();
        let unfinished = members().filter(|(group, _)| !finished.contains(*group));
        unfinished.filter_map(|(_, drain)| drain.vhost.clone().zip(drain.queue.clone())).collect()
    }

    /// The nodes that did not reply and that form a majority of some deleted queue which is not known to have drained.
    /// They resume draining when they return, even if the other members have given up.
    fn silent_majorities(&self) -> BTreeSet<NodeId> {
        let lists = || self.replies.values().map(|reply| &reply.undrained);
        let drained_revision = lists().map(|list| list.drained_revision).max().unwrap_or(0);

        let mut nodes = BTreeSet::new();
        for placement in lists().flat_map(|list| &list.placements) {
            let silent = || self.silent.iter().copied().filter(|node| placement.nodes.contains(&node.0));
            if placement.revision > drained_revision && silent().count() > placement.nodes.len() / 2 {
                nodes.extend(silent());
            }
        }
        nodes
    }
}

impl QueueHosts {
    /// Asks all nodes for letters of these virtual hosts in queues that `view` no longer has. A node that is down may
    /// have letters if it hosted a queue that was deleted since an earlier survey found all drained. The other nodes
    /// learn the result with the next survey.
    #[warren_env::boxed]
    pub async fn find_drains(self: &Arc<Self>, view: &View, vhosts: &[String]) -> DrainReport {
        // Wait for the metadata's observers, because `view` shows a deletion a moment before `note_placement` records
        // it.
        self.metadata.sync_observers();

        let survey = self.survey_drains(view).await;
        DrainReport {
            replicated: self.replicated_drains(&survey, view, vhosts),
            unreplicated: self.unreplicated_drains(&survey, view),
            queues: survey.draining_queues(),
            homes: survey.replies.iter().filter(|(_, reply)| reply.has_unreplicated).map(|(node, _)| *node).collect(),
        }
    }

    /// Before this node stops, tells the others if its deleted unreplicated queues have drained. Otherwise a backup
    /// that is taken while this node is down would warn about those queues.
    #[warren_env::boxed]
    pub async fn announce_drained(self: &Arc<Self>) {
        let home = self.groups.standby.placements.undrained().homes.remove(&self.me.0);
        if home.is_some_and(|home| home.deleted_revision > 0) && !self.check_own_home() {
            let view = self.metadata.projections().load();
            let _ = tokio::time::timeout(ANNOUNCE_TIMEOUT, self.survey_drains(&view)).await;
        }
    }

    fn replicated_drains(&self, survey: &Survey, view: &View, vhosts: &[String]) -> DrainState {
        let mut silent = survey.silent_majorities();
        if !silent.is_empty() && Defect::ForgetDeleted.is_injected() {
            silent.clear();
        }

        if silent.is_empty() && !self.shows_drains(survey, view, None) {
            self.groups.standby.placements.set_drained(view.applied().0);
            return DrainState::default();
        }
        DrainState { is_draining: self.shows_drains(survey, view, Some(vhosts)), silent }
    }

    fn unreplicated_drains(&self, survey: &Survey, view: &View) -> DrainState {
        for (node, home) in survey.replies.values().flat_map(|reply| &reply.undrained.homes) {
            self.note_home(*node, *home);
        }

        // Check the recorded revisions even for a node that reports no letters. It may be booting, or may not have
        // applied a deletion yet.
        let homes = self.groups.standby.placements.undrained().homes;
        let may_drain = |node: &NodeId| homes.get(&node.0).is_some_and(|home| home.may_drain(view.applied().0));
        DrainState {
            is_draining: survey.replies.iter().any(|(node, reply)| reply.has_unreplicated || may_drain(node)),
            silent: survey.silent.iter().copied().filter(may_drain).collect(),
        }
    }

    async fn survey_drains(self: &Arc<Self>, view: &View) -> Survey {
        let groups = replicated_groups(view).into_iter().collect();
        let Undrained { drained_revision, homes, .. } = self.groups.standby.placements.undrained();
        let request = KnownGroups { groups, drained_revision, homes };

        let nodes = self.cluster_nodes();
        let requests = nodes.iter().map(|node| (*node, request.clone())).collect();
        let replies = LIST_DRAINS.ask_each(self, requests).await;
        let silent = nodes.into_iter().filter(|node| !replies.contains_key(node)).collect();
        Survey { replies, silent }
    }

    /// Whether the survey leaves open that a deleted replicated queue of `vhosts` is still draining. `None` stands for
    /// all virtual hosts.
    fn shows_drains(&self, survey: &Survey, view: &View, vhosts: Option<&[String]>) -> bool {
        if survey.silent.iter().any(|node| self.streams.transport.is_up(*node)) {
            return true;
        }

        // A queue has drained if any member says so, because the other members merely lag.
        let latest = self.metadata.projections().load();
        let mut finished: BTreeMap<u64, bool> = BTreeMap::new();
        for (group, drain) in survey.replies.values().flat_map(|reply| &reply.members) {
            let is_new = latest.queue_of_group(GroupId(*group)).is_some();
            if !is_new && vhosts.zip(drain.vhost.as_ref()).is_none_or(|(vhosts, vhost)| vhosts.contains(vhost)) {
                *finished.entry(*group).or_default() |= drain.is_finished;
            }
        }

        // A drained queue still counts if queues were created since `view`. It may have finished during the survey, and
        // sent its last letters to one of the new queues.
        finished.values().any(|is_finished| !is_finished)
            || (!finished.is_empty() && !replicated_groups(&latest).is_subset(&replicated_groups(view)))
    }

    /// This node's part of a survey.
    pub(super) async fn list_drains(&self, known: KnownGroups) -> Drains {
        let placements = &self.groups.standby.placements;
        placements.set_drained(known.drained_revision);
        for (node, home) in known.homes {
            self.note_home(node, home);
        }
        let has_unreplicated = self.check_own_home();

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
        Drains { members, undrained: placements.undrained(), has_unreplicated }
    }

    /// Returns whether a deleted unreplicated queue is known to have letters here. If none has, records that this node
    /// has drained up to the current revision.
    fn check_own_home(&self) -> bool {
        // Read the revision before waiting for the observers, so that the classic host has seen every deletion up to
        // it.
        let drained_revision = self.metadata.projections().peek().applied().0;
        self.metadata.sync_observers();
        let Some(is_draining) = self.classic.has_draining_queues() else { return false };

        if !is_draining {
            self.note_home(self.me.0, Home { drained_revision, ..Home::default() });
        }
        is_draining
    }

    /// Records the nodes of a deleted queue. It is called while the deletion is applied, so that a survey finds either
    /// the queue or this record.
    pub(crate) fn note_placement(&self, queue: &Queue) {
        let revision = self.metadata.projections().peek().applied().0;
        if !queue.location().is_local() && queue.kind != QueueKind::Stream {
            let nodes = queue.members.iter().map(|member| member.node.0).collect();
            self.groups.standby.placements.add(nodes, revision);
        } else if queue.kind == QueueKind::Classic && queue.durable {
            // Record the queue even if it has no dead-letter exchange now. It may still have letters from an earlier
            // policy.
            self.note_home(queue.home.0, Home { deleted_revision: revision, ..Home::default() });
        }
    }

    fn note_home(&self, node: u64, news: Home) {
        if self.groups.standby.placements.merge_home(node, news) {
            // Enter the runtime so that the save can spawn a task. The metadata is applied on a thread outside it.
            let _runtime = self.groups.dead_letters.runtime.enter();
            self.save_placements();
        }
    }

    /// Saves the placements to disk.
    pub(crate) fn save_placements(&self) {
        self.groups.standby.placements.save_soon();
    }
}

fn replicated_groups(view: &View) -> BTreeSet<u64> {
    view.queues().filter(|queue| queue.location().is_group()).map(|queue| queue.group.0).collect()
}

fn drain_of(machine: &GroupMachine) -> Option<Drain> {
    let GroupMachine::Quorum(member) = machine else { return None };
    let progress = member.drain_progress().filter(|_| !member.is_passive())?;
    let (vhost, queue) = member.state().closed().map(|name| (name.vhost.clone(), name.queue.clone())).unzip();
    Some(Drain { vhost, queue, is_finished: progress.is_closed && progress.messages == 0 })
}
