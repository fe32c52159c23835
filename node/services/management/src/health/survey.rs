//! Gathers the model from the nodes.
//!
//! The followers of a busy group always trail a little, and a number of entries says nothing about their size. So a
//! member is up to date if it reaches, within a second, what its group had applied when the survey began. An election
//! and a new queue get the same second to settle.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use warren_broker::Broker;
use warren_broker::alarms::Resource;
use warren_broker::definitions::boot::Skipped;
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::log_store::MemberRole;

use super::{Group, GroupName, Health, Member, Node, NodeState, Unreplicated};
use crate::cluster::{self, NodeFacts};
use crate::groups::{RaftState, Replicas};
use crate::peer_commands::LOCAL_FACTS;
use crate::queues::Selector;
use crate::standby::{Lag, drill_lag_seconds};
use crate::{Process, Result, disk, peers, policy_effect};

/// The pauses before unsettled groups are asked about again. Followers learn a commit index within 100 ms.
const PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_millis(800)];

impl Health {
    /// Surveys the whole cluster.
    #[warren_env::boxed]
    pub async fn survey(process: &dyn Process) -> Result<Health> {
        let broker = process.broker()?;
        let queues = Selector::default().select(broker);
        let mut groups = vec![GroupId::METADATA];
        groups.extend(queues.iter().map(|queue| queue.group));

        let health = Health::survey_groups(process, &groups).await?;
        let is_full = |node: &&Node| node.state == NodeState::Running && node.alarms.contains(&Resource::Disk.name());
        let full: Vec<NodeId> = health.nodes.iter().filter(is_full).map(|node| node.id).collect();
        let full_disks = disk::of_nodes(broker, &full).await;

        let policies = policy_effect::all(broker);
        let compound_bindings = super::bindings::with_compound_values(broker);
        Ok(Health {
            unreplicated: unreplicated(broker),
            weak_placements: super::placement::find(broker, &queues),
            single_copies: super::single_copies::SingleCopies::find(broker),
            metadata_weakness: broker.placer().metadata_weakness(),
            backups: super::backups::Backups::read(broker),
            standby: Lag::read(broker),
            drill_lag_seconds: drill_lag_seconds(broker),
            compound_bindings,
            undecryptable: super::uris::undecryptable(broker),
            stranded_queues: super::upstream_queues::stranded(broker),
            policies,
            skipped_definitions: Skipped::list(&broker.metadata().tree()),
            not_atomic: super::commits::of_other_types(broker),
            quotas: broker.quotas().all(),
            full_disks,
            ..health
        })
    }

    /// Surveys the nodes and some of the groups.
    #[warren_env::boxed]
    pub(crate) async fn survey_groups(process: &dyn Process, wanted: &[GroupId]) -> Result<Health> {
        let broker = process.broker()?;
        let mut nodes = nodes(process, broker).await;
        let mut groups: HashMap<GroupId, Group> = HashMap::new();
        let mut unsettled = wanted.to_vec();
        let mut pauses = PAUSES.into_iter();

        while !unsettled.is_empty() {
            let running: Vec<NodeId> =
                nodes.iter().filter(|node| node.state == NodeState::Running).map(|node| node.id).collect();
            let replicas = Replicas::gather_some(broker, &running, &unsettled).await;
            for node in nodes.iter_mut().filter(|node| running.contains(&node.id) && !replicas.nodes.contains(&node.id))
            {
                node.state = NodeState::Unresponsive;
            }

            unsettled.retain(|id| {
                let target = groups.remove(id).map_or_else(|| replicas.furthest(*id), |earlier| earlier.target);
                let Some(group) = group(broker, &nodes, &replicas, *id, target) else { return false };
                let ask_again = may_settle(&group, &replicas.nodes);
                groups.insert(*id, group);
                ask_again
            });
            let Some(pause) = pauses.next().filter(|_| !unsettled.is_empty()) else { break };
            tokio::time::sleep(pause).await;
        }

        Ok(Health::new(nodes, wanted.iter().filter_map(|id| groups.remove(id)).collect(), Vec::new()))
    }
}

async fn nodes(process: &dyn Process, broker: &Broker) -> Vec<Node> {
    let replies = peers::ask(broker, &peers::all(broker), LOCAL_FACTS, &()).await;
    let mut replies: BTreeMap<NodeId, NodeFacts> = replies.into_iter().collect();
    replies.insert(broker.me(), cluster::local_facts(process).await);
    let drained = broker.maintenance().nodes_in_maintenance();
    let leaving = broker.placer().leaving_nodes();
    let may_lead = broker.placer().nodes_that_may_lead();
    let alarms = broker.alarms().all();

    let node = |id: NodeId| {
        let facts = replies.remove(&id);
        let state = match &facts {
            Some(facts) if facts.ready => NodeState::Running,
            _ if peers::is_up(broker, id) => NodeState::Unresponsive,
            _ if broker.transport().is_gone(id) => NodeState::Down,
            _ => NodeState::Suspected,
        };
        let alarms = alarms.iter().filter(|(node, _)| *node == id).map(|(_, resource)| resource.name()).collect();
        Node {
            id,
            name: peers::name(broker, id),
            state,
            is_drained: drained.contains(&id),
            is_leaving: leaving.contains(&id),
            may_lead: may_lead.contains(&id),
            alarms,
            facts,
        }
    };
    peers::all(broker).into_iter().map(node).collect()
}

/// Builds a group's model from the reports of its replicas. Returns `None` if the queue was deleted meanwhile, or is
/// not replicated.
fn group(broker: &Broker, nodes: &[Node], replicas: &Replicas, group: GroupId, target: u64) -> Option<Group> {
    let (name, mut hosts, local) = if group == GroupId::METADATA {
        (GroupName::metadata(), peers::all(broker), broker.metadata().host().and_then(|host| host.status(group)))
    } else {
        let view = broker.metadata().projections().load();
        let queue = view.queue_of_group(group).filter(|queue| queue.location().is_group())?;
        (GroupName::of(queue), queue.nodes(), broker.queues().status(group))
    };

    // Add the voters from the Raft membership. It decides the quorum, and the metadata record may lag behind it.
    for voter in local.iter().flat_map(|status| status.membership.voters()) {
        if !hosts.contains(&voter.node) {
            hosts.push(voter.node);
        }
    }

    let member = |id: NodeId| {
        let report = replicas.on(group, id).cloned();
        let membership = local.as_ref().map(|status| &status.membership);
        let role = membership.map(|group| group.on_node(id).and_then(|member| group.settled_role(member.uid)));
        let votes_here = role.map(|role| role == Some(MemberRole::Voter));
        Member {
            node: nodes
                .iter()
                .find(|node| node.id == id)
                .map_or_else(|| broker.transport().name_of(id), |node| node.name.clone()),
            state: report.as_ref().map_or_else(|| RaftState::unreported(broker, id), |report| report.state),
            // Count the member as a voter if this node or the member itself says so, since either may not have applied
            // its promotion yet.
            voter: votes_here.max(report.as_ref().and_then(|report| report.voter)).unwrap_or(true),
            lag: None,
            up_to_date: false,
            id,
            report,
        }
    };
    let is_moving = broker.metadata().queue_of_group(group).is_some_and(|queue| queue.replica_move().is_some());
    Some(Group { is_moving, ..Group::new(group, name, hosts.into_iter().map(member).collect(), target) })
}

/// Whether the group is worth polling again: a member is behind or still missing from its node's reply, or a majority
/// is online but has no leader yet.
fn may_settle(group: &Group, replying: &[NodeId]) -> bool {
    let is_late = |member: &Member| member.is_behind() || (member.report.is_none() && replying.contains(&member.id));
    group.members.iter().any(is_late) || (group.leader.is_none() && group.has_majority_online())
}

pub(super) fn unreplicated(broker: &Broker) -> Vec<Unreplicated> {
    let view = broker.metadata().projections().load();
    let mut queues: Vec<Unreplicated> = view
        .queues()
        .filter(|queue| !queue.location().is_group())
        .map(|queue| Unreplicated {
            group: queue.group,
            id: GroupName::of(queue),
            home: queue.record().home,
            is_exclusive: queue.record().exclusive_owner.is_some(),
        })
        .collect();
    queues.sort_by(|a, b| (&a.id.vhost, &a.id.name).cmp(&(&b.id.vhost, &b.id.name)));
    queues
}
