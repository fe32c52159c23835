//! Mirrored classic queues, and the conversion to a quorum queue.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use warren_broker::Broker;
use warren_broker::metadata::WriteError;
use warren_broker::mirroring::{ConvertError, Difference};
use warren_broker::queue_rpc::protocol::ConsumerStatus;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::NodeId;

use super::ConsumerInfo;
use crate::{Actor, Code, Error, Result, connections, peers};

/// How long the check before a conversion waits for the queue, and for the other nodes.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// What listings show of a classic queue that is mirrored or being converted.
#[derive(Debug, Clone, Serialize)]
pub struct MirrorInfo {
    /// Whether it is a Raft group.
    pub mirrored: bool,
    /// What it is to become: `mirrored`, `unmirrored` or `quorum`.
    pub conversion: Option<&'static str>,
    /// The percentage of its backlog that is copied, while that goes on.
    pub conversion_progress: Option<u8>,
    /// What it lacks for its conversion or for a further replica, such as "disk space on w3@host3".
    pub conversion_waits_for: Option<String>,
    /// Its running followers, under the name that monitors of RabbitMQ 3 read.
    pub slave_nodes: Vec<String>,
    /// Those of them that have caught up and vote.
    pub synchronised_slave_nodes: Vec<String>,
}

impl MirrorInfo {
    pub(super) fn of(broker: &Broker, target: &QueueTarget, leader: Option<NodeId>) -> Option<Self> {
        let record = Some(target.record()).filter(|record| record.kind == QueueKind::Classic)?;
        let state = record.conversion();
        let mirrored = record.location().is_group();
        let conversion = match broker.placer().wanted_mirrors(&record) {
            _ if state.to_quorum => Some("quorum"),
            Some(_) => (!mirrored).then_some("mirrored"),
            None if record.location().is_local() => return None,
            None => Some("unmirrored"),
        };
        let followers = |mut nodes: Vec<NodeId>| {
            nodes.retain(|node| Some(*node) != leader.or(record.leader) && mirrored && peers::is_up(broker, *node));
            peers::names(broker, &nodes)
        };
        Some(MirrorInfo {
            mirrored,
            conversion,
            conversion_progress: state.handover.map(|_| state.percent),
            conversion_waits_for: state.waits_for.map(|shortage| broker.mirroring().describe_shortage(shortage)),
            slave_nodes: followers(target.nodes()),
            synchronised_slave_nodes: followers(super::voters(broker, target)),
        })
    }
}

/// Makes a classic queue a quorum queue. After the timeout the conversion goes on.
#[warren_env::boxed]
pub async fn convert_to_quorum(broker: &Broker, actor: &Actor, queue: &QueueTarget, timeout: Duration) -> Result<()> {
    actor.require_administrator()?;
    broker.check_not_standby(&queue.vhost)?;
    broker.mirroring().convert_to_quorum(queue.group, timeout).await.map_err(refusal)
}

/// Names each argument and connected consumer that would behave differently in a quorum queue. Changes nothing, and
/// fails as the conversion would.
#[warren_env::boxed]
pub async fn conversion_warnings(broker: &Broker, queue: &QueueTarget) -> Result<Vec<String>> {
    if queue.kind == QueueKind::Quorum {
        return Ok(Vec::new());
    }
    let differences = broker.mirroring().conversion_differences(queue.group).await.map_err(refusal)?;
    let mut warnings: Vec<String> = differences.iter().map(Difference::to_string).collect();

    let Ok(stats) = broker.queue_stats(queue, INSPECTION_TIMEOUT).await else {
        warnings.push("the queue did not reply, so its consumers were not checked".to_owned());
        return Ok(warnings);
    };
    if stats.consumers.is_empty() {
        return Ok(warnings);
    }

    // Only a consumer's channel knows of a global prefetch limit.
    let channels = connections::channels(broker, INSPECTION_TIMEOUT).await;
    warnings.extend(channels.unresponsive.iter().map(|node| format!("the channels of {node} were not checked")));
    let channels: BTreeMap<_, _> = channels.items.iter().map(|channel| (channel.pid.to_string(), channel)).collect();

    let active = stats.consumers.iter().find(|consumer| consumer.status == ConsumerStatus::SingleActive);
    for consumer in &stats.consumers {
        let info = ConsumerInfo::new(broker, &queue.name, consumer);
        let pid = info.channel_pid.to_string();
        let channel = channels.get(&pid);
        let place = channel.map_or(&pid, |channel| &channel.name);
        let is_global = channel.is_some_and(|channel| channel.global_prefetch_count > 0);
        for difference in Difference::of_consumer(consumer, active.map(|active| active.priority), is_global) {
            warnings.push(format!("consumer '{}' on {place}: {difference}", info.consumer_tag));
        }
    }
    Ok(warnings)
}

fn refusal(error: ConvertError) -> Error {
    let code = match error {
        ConvertError::NotFound => Code::NotFound,
        ConvertError::Disabled(_) | ConvertError::Obstacles(_) => Code::Unavailable,
        ConvertError::Metadata(WriteError::NoQuorum) => return WriteError::NoQuorum.into(),
        ConvertError::Metadata(_) | ConvertError::Timeout => Code::Timeout,
    };
    Error::new(code, error.to_string())
}
