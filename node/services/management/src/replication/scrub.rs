//! Scrubs this node's replicas on demand.

use std::collections::BTreeMap;

use serde::Serialize;
use warren_broker::Broker;

use crate::queues::Selector;
use crate::{Code, Error, Result};

/// What was read of one replica.
#[derive(Debug, Clone, Serialize)]
pub struct ScrubbedReplica {
    /// The queue's virtual host.
    pub vhost: String,
    /// The queue's name.
    pub name: String,
    /// The bytes that were read.
    pub bytes: u64,
    /// The log entries and stream segments that were found damaged.
    pub damaged: u64,
}

/// Reads the local replicas of the selected queues. It fails if one cannot be read for another reason than damage.
#[warren_env::boxed]
pub async fn run(broker: &Broker, selector: &Selector) -> Result<Vec<ScrubbedReplica>> {
    let queues = selector.select(broker);
    let groups: Vec<_> = queues.iter().map(|queue| queue.group).collect();
    let mut outcomes: BTreeMap<_, _> = broker.scrub(&groups).await.into_iter().collect();

    let mut replicas = Vec::new();
    for queue in queues {
        let Some(outcome) = outcomes.remove(&queue.group) else { continue };
        let vhost = queue.vhost.to_string();
        let name = queue.name.to_string();
        let scrubbed = outcome.map_err(|error| {
            Error::new(Code::Unavailable, format!("failed to read queue '{name}' in vhost '{vhost}': {error}"))
        })?;
        replicas.push(ScrubbedReplica { vhost, name, bytes: scrubbed.bytes, damaged: scrubbed.damaged });
    }
    Ok(replicas)
}
