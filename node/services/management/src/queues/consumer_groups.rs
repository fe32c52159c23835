//! Groups of single active consumers on streams.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;
use warren_broker::stream::{ClientInfo, ClientRole, Operation};
use warren_broker::{Broker, ConsumerStatus};

use crate::streams::{self, Side};
use crate::{Actor, Code, Error, Listing, Result};

/// The consumers of one stream that share a name.
#[derive(Debug, Serialize)]
pub struct Group {
    /// Its stream.
    pub stream: String,
    /// The name that they share.
    pub reference: String,
    /// The stream's index in the super stream that the consumers named, or -1.
    pub partition_index: i64,
    /// How many are on running nodes.
    pub consumers: usize,
}

/// A consumer in a group.
#[derive(Debug, Serialize)]
pub struct Member {
    /// Its id on its connection.
    pub subscription_id: u8,
    /// Its connection.
    pub connection_name: String,
    /// `active (connected)` or `waiting (connected)`.
    pub state: &'static str,
}

const ACTIVE: &str = "active (connected)";
const WAITING: &str = "waiting (connected)";

#[derive(Default)]
struct Members {
    super_stream: Option<String>,
    list: Vec<Member>,
}

/// The groups of a virtual host by stream and reference, and the nodes that did not reply.
async fn gather(broker: &Broker, vhost: &str) -> (BTreeMap<(String, String), Members>, Vec<String>) {
    let (clients, unresponsive) = streams::clients(broker, Side::Consumers).await;
    let mut groups: BTreeMap<_, Members> = BTreeMap::new();
    for client in clients.into_iter().filter(|client| client.info.vhost == vhost) {
        let ClientInfo { stream, connection_name, role, .. } = client.info;
        let ClientRole::Consumer { subscription_id, mut properties, active, .. } = role else { continue };
        let single = properties.get("single-active-consumer").is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let Some(reference) = properties.remove("name").filter(|_| single) else { continue };
        let group = groups.entry((stream, reference)).or_default();
        group.super_stream = group.super_stream.take().or(properties.remove("super-stream"));
        group.list.push(Member { subscription_id, connection_name, state: if active { ACTIVE } else { WAITING } });
    }
    (groups, unresponsive)
}

/// The groups of a virtual host.
#[warren_env::boxed]
pub async fn list(broker: &Broker, vhost: &str) -> Result<Listing<Group>> {
    broker.accounts().existing_vhost(vhost)?;
    let (groups, unresponsive) = gather(broker, vhost).await;
    let group = |((stream, reference), members): ((String, String), Members)| {
        let partitions = members.super_stream.and_then(|name| broker.topology().stream_partitions(vhost, &name).ok());
        let index = partitions.unwrap_or_default().iter().position(|partition| partition.stream == stream);
        let partition_index = index.map_or(-1, |index| index as i64);
        Group { stream, reference, partition_index, consumers: members.list.len() }
    };
    Ok(Listing { items: groups.into_iter().map(group).collect(), unresponsive })
}

/// A group's consumers on running nodes.
#[warren_env::boxed]
pub async fn members(broker: &Broker, vhost: &str, stream: &str, reference: &str) -> Result<Listing<Member>> {
    let (mut groups, unresponsive) = gather(broker, vhost).await;
    let items = groups.remove(&(stream.to_owned(), reference.to_owned())).unwrap_or_default().list;
    if items.is_empty() && unresponsive.is_empty() {
        return Err(Error::new(Code::NotFound, "The group does not exist"));
    }
    Ok(Listing { items, unresponsive })
}

/// Forces a group to choose an active consumer, unless it has one on a running node. Consumers on unreachable nodes are
/// passed over in all groups of the stream, without waiting for the timeout for disconnected consumers.
#[warren_env::boxed]
pub async fn activate(
    broker: &Broker,
    actor: &Actor,
    vhost: &str,
    stream: &str,
    reference: &str,
    timeout: Duration,
) -> Result<()> {
    actor.require_administrator()?;
    let target = broker.topology().stream(vhost, stream).await?;
    if members(broker, vhost, stream, reference).await?.items.iter().any(|member| member.state == ACTIVE) {
        return Ok(());
    }
    let consumers = broker.queue_stats(&target, timeout).await?.consumers;
    let unreachable = consumers.iter().filter(|consumer| consumer.status == ConsumerStatus::Suspected);
    for node in unreachable.map(|consumer| consumer.session.node.0).collect::<BTreeSet<_>>() {
        broker.router().call_stream(broker.router().nobody(), &target, Operation::NodeLost(node)).await?;
        tracing::info!(%actor, vhost, stream, node, "unreachable stream consumers passed over");
    }
    Ok(())
}
