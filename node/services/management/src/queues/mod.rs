//! Queues and their consumers.

pub mod arguments;
pub mod consumer_groups;
mod counts;
pub mod message_groups;
mod mirroring;
mod selector;
pub mod streams;
pub mod unacknowledged;

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Map, Value};
use warren_broker::Broker;
use warren_broker::definitions::queue_arguments::former_sets;
use warren_broker::field_json::encoded;
use warren_broker::operations::admin::AdminError;
use warren_broker::policy::merged;
use warren_broker::queue_rpc::protocol::QueueStats;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::NodeId;
use warren_raft::log_store::MemberRole;

use crate::progress::{CONCURRENT_QUEUES, concurrently};
use crate::stats::{self, Query, drops};
use crate::{Listing, Pid, Process, Progress, Result, peers};

pub(crate) use counts::session_pid;
pub use counts::{ConsumerInfo, QueueCounts, QuorumCounts};
pub use mirroring::{MirrorInfo, conversion_warnings, convert_to_quorum};
pub use selector::Selector;

/// How long a listing waits for a queue that has probably lost its quorum.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The columns that come from the nodes' statistics, because a queue's own reply lacks them.
const STATISTICS: [&str; 10] = [
    drops::TOTAL,
    stats::HEAD_TIMESTAMP,
    stats::MESSAGE_AGE,
    stats::UNACKNOWLEDGED_AGE,
    "consumer_capacity",
    "consumer_utilisation",
    "disk_reads",
    "disk_writes",
    "exclusive_consumer_pid",
    "exclusive_consumer_tag",
];

/// A queue.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct QueueInfo {
    pub name: String,
    pub durable: bool,
    pub auto_delete: bool,
    pub arguments: Value,
    /// The sets of arguments that a declare may have in place of the current ones.
    pub former_arguments: Vec<Value>,
    /// The offset that a stream was created to begin at, unless it is 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub initial_offset: Option<u64>,
    pub policy: Option<String>,
    pub operator_policy: Option<String>,
    pub effective_policy_definition: Map<String, Value>,
    pub pid: Pid,
    pub owner_pid: Option<Pid>,
    pub exclusive: bool,
    #[serde(rename = "type")]
    pub kind: &'static str,
    pub leader: Option<String>,
    pub members: Vec<String>,
    pub online: Vec<String>,
    pub state: QueueState,
    /// Absent unless it is a classic queue that is mirrored or being converted.
    #[serde(flatten)]
    pub mirroring: Option<MirrorInfo>,
    pub paused: bool,
    pub paused_by: Option<String>,
    /// When the queue was paused, in milliseconds since the Unix epoch.
    pub paused_at: Option<u64>,
    pub protected_from_deletion: bool,
    /// The columns that [`add_statistics`] has filled in.
    #[serde(flatten)]
    pub statistics: Map<String, Value>,
    /// Absent if the queue was not asked or is unavailable.
    #[serde(flatten)]
    pub counts: Option<QueueCounts>,
}

/// Whether a queue can serve clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum QueueState {
    /// Enough of its nodes are up.
    Running,
    /// The only node that hosts it is down.
    Down,
    /// It has lost its quorum.
    Minority,
}

/// A condition that listed queues must meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Filter {
    /// Its leader is on this node.
    Local,
    /// It is running.
    Online,
    /// It is not running.
    Offline,
}

/// How much a listing finds out.
#[derive(Debug, Clone, Copy)]
pub enum Detail {
    /// Only what the metadata says; no queue is asked.
    Metadata,
    /// Also each queue's counts, waiting this long for each.
    Counts(Duration),
}

/// The outcome of asking a queue for its stats.
enum Polled {
    Stats(Box<QueueStats>),
    /// Not asked, because too few of its nodes are up.
    Unavailable,
    Unresponsive,
}

/// The queues of a virtual host that pass all filters, by name.
#[warren_env::boxed]
pub async fn list(broker: &Arc<Broker>, vhost: &str, filters: &[Filter], detail: Detail) -> Result<Listing<QueueInfo>> {
    let mut targets = targets(broker, vhost)?;
    for filter in filters {
        targets.retain(|target| match filter {
            Filter::Local => broker.leader_of(target) == Some(broker.me()),
            Filter::Online => state(broker, target) == QueueState::Running,
            Filter::Offline => state(broker, target) != QueueState::Running,
        });
    }
    let mut listing = Listing { items: Vec::with_capacity(targets.len()), unresponsive: Vec::new() };
    let Detail::Counts(timeout) = detail else {
        listing.items.extend(targets.iter().map(|target| info(broker, target, None)));
        return Ok(listing);
    };
    for (target, polled) in poll(broker, targets, timeout).await {
        match polled {
            Polled::Stats(stats) => listing.items.push(info(broker, &target, Some(&*stats))),
            Polled::Unavailable => listing.items.push(info(broker, &target, None)),
            Polled::Unresponsive => listing.unresponsive.push(target.name.to_string()),
        }
    }
    Ok(listing)
}

/// Fills in the leaders of the running queues that have no replica on this node. Only members know the leader, so each
/// of these queues is asked.
#[warren_env::boxed]
pub async fn find_leaders(broker: &Arc<Broker>, vhost: &str, queues: &mut [QueueInfo], timeout: Duration) {
    let remote = |queue: &QueueInfo| {
        let target = broker.metadata().queue_target(vhost, &queue.name)?;
        (queue.state == QueueState::Running && target.location().is_group() && !target.nodes().contains(&broker.me()))
            .then_some(target)
    };
    let (targets, queues): (Vec<_>, Vec<_>) =
        queues.iter_mut().filter_map(|queue| Some((remote(queue)?, queue))).unzip();
    let leaders = concurrently(CONCURRENT_QUEUES, targets, &Progress::default(), |target| {
        let broker = Arc::clone(broker);
        async move { Some((broker.router().responsive_leader(&target, timeout).await?, target.group)) }
    })
    .await;
    for (queue, found) in queues.into_iter().zip(leaders) {
        if let Some((leader, group)) = found.flatten() {
            queue.pid = Pid::new(peers::name(broker, leader), 0, group.0);
            queue.leader = Some(peers::name(broker, leader));
        }
    }
}

/// Fills in those of the `columns` that are statistics. All nodes are asked, because former leaders and the nodes of
/// publishers count drops too.
#[warren_env::boxed]
pub async fn add_statistics(
    process: &dyn Process,
    vhost: &str,
    columns: &[String],
    queues: &mut [QueueInfo],
) -> Result<()> {
    let fields: Vec<&str> = columns.iter().map(String::as_str).filter(|column| STATISTICS.contains(column)).collect();
    if fields.is_empty() {
        return Ok(());
    }

    let metadata = process.broker()?.metadata();
    let key_of = |queue: &QueueInfo| Some(metadata.queue_target(vhost, &queue.name)?.group.0.to_string());
    let kind = if fields.contains(&stats::MESSAGE_AGE) { stats::Kind::QueueDetails } else { stats::Kind::Queues };
    let query = Query::all(kind).only(queues.iter().filter_map(key_of)).fields(&fields);
    let mut report = stats::gather(process, query).await?;

    for queue in queues {
        queue.statistics = key_of(queue).and_then(|key| report.rows.remove(&key)).unwrap_or_default().fields;
        queue.statistics.retain(|_, value| !value.is_null());
    }
    Ok(())
}

/// The queues that have enough nodes up and still do not reply within `timeout`.
#[warren_env::boxed]
pub async fn unresponsive(broker: &Arc<Broker>, vhost: &str, timeout: Duration) -> Result<Vec<QueueInfo>> {
    let polled = poll(broker, targets(broker, vhost)?, timeout).await;
    let unresponsive = polled.iter().filter(|(_, polled)| matches!(polled, Polled::Unresponsive));
    Ok(unresponsive.map(|(target, _)| info(broker, target, None)).collect())
}

/// The consumers of a virtual host's running queues.
#[warren_env::boxed]
pub async fn consumers(broker: &Arc<Broker>, vhost: &str, timeout: Duration) -> Result<Listing<ConsumerInfo>> {
    let mut items = Vec::new();
    let mut unresponsive = Vec::new();
    for (target, polled) in poll(broker, targets(broker, vhost)?, timeout).await {
        match polled {
            Polled::Stats(stats) => {
                items.extend(stats.consumers.iter().map(|consumer| ConsumerInfo::new(broker, &target.name, consumer)))
            }
            Polled::Unavailable => {}
            Polled::Unresponsive => unresponsive.push(target.name.to_string()),
        }
    }
    Ok(Listing { items, unresponsive })
}

pub(crate) fn targets(broker: &Broker, vhost: &str) -> Result<Vec<Arc<QueueTarget>>> {
    let view = broker.metadata().projections().load();
    let vhost = view.vhost(vhost).ok_or_else(|| AdminError::NoSuchVhost(vhost.to_owned()))?;
    let mut targets: Vec<_> = vhost.queues().cloned().collect();
    targets.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(targets)
}

/// The nodes whose majority the queue needs. Only a member knows who votes; other nodes assume that all members do.
fn voters(broker: &Broker, target: &QueueTarget) -> Vec<NodeId> {
    let Some(status) = broker.queues().status(target.group) else { return target.nodes() };
    let group = &status.membership;
    let voters = group.members.iter().filter(|member| group.settled_role(member.uid) == Some(MemberRole::Voter));
    voters.map(|member| member.node).collect()
}

pub(crate) fn state(broker: &Broker, target: &QueueTarget) -> QueueState {
    let is_up = |node: &&NodeId| peers::is_up(broker, **node);
    if target.nodes().iter().all(|node| is_up(&node)) {
        return QueueState::Running;
    }
    let voters = voters(broker, target);
    if voters.iter().filter(is_up).count() > voters.len() / 2 {
        return QueueState::Running;
    }
    if target.location().is_group() { QueueState::Minority } else { QueueState::Down }
}

/// Whether a queue without a member on this node may still have a majority. This node cannot know who votes, so it
/// assumes that, of the members that are down, only the initial ones do.
fn may_be_running(broker: &Broker, target: &QueueTarget) -> bool {
    let members = target.members();
    let up = members.iter().filter(|member| peers::is_up(broker, member.node)).count();
    let initial_members_down =
        members.iter().filter(|member| !member.joined && !peers::is_up(broker, member.node)).count();
    up > initial_members_down && members.iter().all(|member| member.node != broker.me())
}

async fn poll(
    broker: &Arc<Broker>,
    targets: Vec<Arc<QueueTarget>>,
    timeout: Duration,
) -> Vec<(Arc<QueueTarget>, Polled)> {
    let polled = concurrently(CONCURRENT_QUEUES, targets.iter().cloned(), &Progress::default(), |target| {
        let broker = Arc::clone(broker);
        async move {
            let (timeout, if_silent) = match state(&broker, &target) {
                QueueState::Running => (timeout, Polled::Unresponsive),
                _ if may_be_running(&broker, &target) => (timeout.min(PROBE_TIMEOUT), Polled::Unavailable),
                QueueState::Down | QueueState::Minority => return Polled::Unavailable,
            };
            broker.queue_stats(&target, timeout).await.map_or(if_silent, |stats| Polled::Stats(Box::new(stats)))
        }
    })
    .await;
    targets.into_iter().zip(polled.into_iter().map(|polled| polled.unwrap_or(Polled::Unresponsive))).collect()
}

/// The view of one queue. Without `stats` it has only what the metadata says.
pub fn info(broker: &Broker, target: &QueueTarget, stats: Option<&QueueStats>) -> QueueInfo {
    let record = target.record();
    let hosts = target.nodes();
    let online: Vec<NodeId> = hosts.iter().copied().filter(|node| peers::is_up(broker, *node)).collect();
    let leader = broker.leader_of(target).filter(|node| peers::is_up(broker, *node));
    let owner = record.exclusive_owner;
    let policies = broker.metadata().queue_policies(&target.vhost, &target.name, target.kind);
    let pause = Some(record.pause()).filter(|pause| pause.is_paused());
    QueueInfo {
        name: target.name.to_string(),
        paused: pause.is_some(),
        paused_at: pause.as_ref().map(|pause| pause.at_ms),
        paused_by: pause.map(|pause| pause.user),
        protected_from_deletion: broker.metadata().protecting_policy(&record).is_some(),
        durable: record.durable,
        auto_delete: record.auto_delete,
        arguments: encoded(&record.arguments),
        former_arguments: former_sets(&record),
        initial_offset: record.initial_offset().filter(|offset| *offset > 0),
        policy: policies.policy.as_ref().map(|policy| policy.name.to_string()),
        operator_policy: policies.operator_policy.as_ref().map(|policy| policy.name.to_string()),
        effective_policy_definition: merged(&policies),
        pid: Pid::new(peers::name(broker, leader.unwrap_or(target.home)), 0, target.group.0),
        owner_pid: owner.map(|owner| Pid::new(peers::name(broker, owner.node), owner.incarnation, owner.connection)),
        exclusive: owner.is_some(),
        kind: target.kind.name(),
        leader: leader.map(|node| peers::name(broker, node)),
        members: peers::names(broker, &hosts),
        online: peers::names(broker, &online),
        state: if stats.is_some() { QueueState::Running } else { state(broker, target) },
        mirroring: MirrorInfo::of(broker, target, leader),
        statistics: Map::new(),
        counts: stats.map(|stats| QueueCounts::new(broker, target.kind, stats)),
    }
}
