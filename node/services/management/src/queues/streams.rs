//! The replicas, tracking tables and clients of streams.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde::Serialize;
use warren_broker::Broker;
use warren_broker::stream::{ClientInfo, ClientRole, Operation};
use warren_metastore::projections::QueueTarget;
use warren_proto::peer::StreamTracked;

use crate::{Actor, Code, Error, Result, peers};

/// A stream's replica. The numbers are absent if its node does not reply, and offsets also while it is empty.
#[derive(Debug, Serialize)]
#[allow(missing_docs, reason = "named after the columns of stream_status")]
pub struct ReplicaInfo {
    pub role: &'static str,
    pub node: String,
    pub first_offset: Option<u64>,
    pub committed_offset: Option<u64>,
    pub readers: Option<u64>,
    pub segments: Option<u64>,
    pub bytes: Option<u64>,
    pub missing_bytes: Option<u64>,
}

/// What clients have stored in a stream, by reference.
#[derive(Debug, Serialize)]
pub struct Tracking {
    /// Offsets of consumers.
    pub offsets: BTreeMap<String, u64>,
    /// Highest publishing ids.
    pub writers: BTreeMap<String, u64>,
}

/// A publisher or subscription of the stream protocol.
#[derive(Debug, Serialize)]
pub struct Client {
    /// What its node reports.
    #[serde(flatten)]
    pub info: ClientInfo,
    /// The number of messages in the stream after the last one that was delivered to the subscription.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset_lag: Option<u64>,
    /// Of a subscription: `up`, `single_active` or `waiting`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub activity_status: Option<&'static str>,
}

/// Which clients to list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// Publishers.
    Publishers,
    /// Subscriptions.
    Consumers,
}

/// Asks each replica of a stream for its status.
#[warren_env::boxed]
pub async fn status(broker: &Broker, stream: &QueueTarget) -> Vec<ReplicaInfo> {
    let leader = broker.replicas().queue_leader(stream).await;
    let describe = |node| async move {
        let status = broker.router().streams().status(node, stream.group).await;
        let extent = status.and_then(|status| status.extent);
        ReplicaInfo {
            role: status.map_or("down", |_| if leader == Some(node) { "writer" } else { "replica" }),
            node: peers::name(broker, node),
            first_offset: extent.filter(|extent| extent.chunks > 0).map(|extent| extent.first_offset),
            committed_offset: extent.and_then(|extent| extent.next_offset.checked_sub(1)),
            readers: status.map(|status| status.readers),
            segments: status.map(|status| status.segments),
            bytes: extent.map(|extent| extent.bytes),
            missing_bytes: status.map(|status| status.missing_bytes),
        }
    };
    join_all(stream.nodes().into_iter().map(describe)).await
}

/// Asks the stream's leader for the stored offsets and publishing ids.
#[warren_env::boxed]
pub async fn tracking(broker: &Broker, stream: &QueueTarget) -> Result<Tracking> {
    let reply = broker.router().call_stream(broker.router().nobody(), stream, Operation::QueryStatus(true)).await?;
    let table = |rows: Vec<StreamTracked>| rows.into_iter().map(|row| (row.reference, row.value)).collect();
    Ok(Tracking { offsets: table(reply.offsets), writers: table(reply.sequences) })
}

/// Sets a consumer's stored offset to 0.
#[warren_env::boxed]
pub async fn reset_offset(broker: &Broker, actor: &Actor, stream: &QueueTarget, reference: &str) -> Result<()> {
    actor.require_administrator()?;
    if !tracking(broker, stream).await?.offsets.contains_key(reference) {
        return Err(Error::new(Code::NotFound, "There is no stored offset for this reference, no need to reset"));
    }
    let offset = StreamTracked { reference: reference.to_owned(), value: 0, updated_ms: 0 };
    broker.router().call_stream(broker.router().nobody(), stream, Operation::StoreOffset(offset)).await?;
    tracing::info!(%actor, vhost = &*stream.vhost, stream = &*stream.name, reference, "stored offset reset");
    Ok(())
}

/// The clients on all running nodes, and the nodes that did not reply.
#[warren_env::boxed]
pub async fn clients(broker: &Broker, side: Side) -> (Vec<Client>, Vec<String>) {
    let mut clients = Vec::new();
    let mut silent = Vec::new();
    let mut ends = BTreeMap::new();
    let ask = |node| async move { (node, broker.router().streams().clients_of(node).await) };
    for (node, reply) in join_all(peers::running(broker).into_iter().map(ask)).await {
        silent.extend(reply.is_none().then(|| peers::name(broker, node)));
        for info in reply.unwrap_or_default() {
            let (offset_lag, activity_status) = match (&info.role, side) {
                (ClientRole::Publisher { .. }, Side::Publishers) => (None, None),
                (ClientRole::Consumer { offset, consumed, active, properties, .. }, Side::Consumers) => {
                    let lag = end_of(broker, &info, &mut ends)
                        .await
                        .map(|end| if *consumed == 0 { 0 } else { end.saturating_sub(offset + 1) });
                    let single = properties.get("single-active-consumer").is_some_and(|value| value == "true");
                    (
                        lag,
                        Some(if !active {
                            "waiting"
                        } else if single {
                            "single_active"
                        } else {
                            "up"
                        }),
                    )
                }
                _ => continue,
            };
            clients.push(Client { info, offset_lag, activity_status });
        }
    }
    (clients, silent)
}

/// The next offset of a client's stream. `asked` remembers what other nodes said.
async fn end_of(broker: &Broker, client: &ClientInfo, asked: &mut BTreeMap<u64, Option<u64>>) -> Option<u64> {
    let stream = broker.metadata().queue_target(&client.vhost, &client.stream)?;
    if let Some(status) = broker.router().streams().local_status(stream.group) {
        return Some(status.extent?.next_offset);
    }
    if let Some(end) = asked.get(&stream.group.0) {
        return *end;
    }
    let end = broker.router().stream_extent(&stream).await.ok().map(|extent| extent.next_offset);
    *asked.entry(stream.group.0).or_insert(end)
}
