//! Mirrored classic queues, and the conversion to a quorum queue.

use std::time::Duration;

use serde::Serialize;
use warren_broker::Broker;
use warren_broker::mirroring::ConvertError;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::NodeId;

use crate::{Actor, Code, Error, Result, peers};

/// What listings show of a classic queue that is mirrored or being converted.
#[derive(Debug, Clone, Serialize)]
pub struct MirrorInfo {
    /// Whether it is a Raft group.
    pub mirrored: bool,
    /// What it is to become: `mirrored`, `unmirrored` or `quorum`.
    pub conversion: Option<&'static str>,
    /// The percentage of its backlog that is copied, while that goes on.
    pub conversion_progress: Option<u8>,
    /// Its running followers, under the name that monitors of RabbitMQ 3 read.
    pub slave_nodes: Vec<String>,
    /// Those of them that have caught up and vote.
    pub synchronised_slave_nodes: Vec<String>,
}

impl MirrorInfo {
    pub(super) fn of(broker: &Broker, target: &QueueTarget, leader: Option<NodeId>) -> Option<Self> {
        let record = Some(target.record()).filter(|record| record.kind == QueueKind::Classic)?;
        let (state, mirrored) = (record.conversion(), record.is_replicated());
        let conversion = match broker.replicas().wanted_mirrors(&record) {
            _ if state.to_quorum => Some("quorum"),
            Some(_) => (!mirrored).then_some("mirrored"),
            None if record.members.is_empty() => return None,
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
            slave_nodes: followers(super::hosts(target)),
            synchronised_slave_nodes: followers(super::voters(broker, target)),
        })
    }
}

/// Makes a classic queue a quorum queue. After the timeout the conversion goes on.
#[warren_env::boxed]
pub async fn convert_to_quorum(broker: &Broker, actor: &Actor, queue: &QueueTarget, timeout: Duration) -> Result<()> {
    actor.require_administrator()?;
    broker.replicas().convert_to_quorum(queue.group, timeout).await.map_err(|error| {
        let code = match error {
            ConvertError::NotFound => Code::NotFound,
            ConvertError::Disabled(_) | ConvertError::Obstacles(_) => Code::Unavailable,
            ConvertError::Metadata(_) | ConvertError::Timeout => Code::Timeout,
        };
        Error::new(code, error.to_string())
    })
}
