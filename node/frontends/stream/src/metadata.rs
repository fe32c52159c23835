//! Tells clients which nodes have a stream.

use futures_util::future::join_all;
use warren_broker::access::Resource;
use warren_broker::stream::Endpoint;
use warren_proto::ids::NodeId;
use warren_proto::stream::{Code, FrameWriter};

use crate::context::{Context, code};

const NO_LEADER: u16 = u16::MAX;

pub async fn respond(cx: &Context, streams: Vec<String>, response: FrameWriter) -> FrameWriter {
    let brokers = brokers(cx).await;
    let mut response = response
        .array(brokers.iter().enumerate(), |frame, (at, (_, endpoint))| {
            frame.u16(at as u16).string(&endpoint.host).u32(endpoint.port.into())
        })
        .u32(streams.len() as u32);
    for stream in &streams {
        response = match locate(cx, stream, &brokers).await {
            Ok((leader, replicas)) => {
                response.string(stream).code(Code::Ok).u16(leader).array(replicas, FrameWriter::u16)
            }
            Err(code) => response.string(stream).code(code).u16(NO_LEADER).u32(0),
        };
    }
    response
}

/// The nodes in service that take this kind of connection.
async fn brokers(cx: &Context) -> Vec<(NodeId, Endpoint)> {
    let drained = cx.broker.maintenance().nodes_in_maintenance();
    let tls = cx.connection.info.tls.is_some();
    let nodes: Vec<NodeId> =
        cx.broker.metadata().nodes().iter().map(|node| node.id).filter(|id| !drained.contains(id)).collect();
    let ask = |node| async move { Some((node, cx.broker.router().streams().endpoint(node, tls).await?)) };
    join_all(nodes.into_iter().map(ask)).await.into_iter().flatten().collect()
}

/// The leader and the other replicas, as indexes into `brokers`. This node stands in for a leader that is being elected
/// or has no listener: it forwards publishes.
async fn locate(cx: &Context, stream: &str, brokers: &[(NodeId, Endpoint)]) -> Result<(u16, Vec<u16>), Code> {
    let broker = &cx.broker;
    let vhost = &cx.caller.vhost;
    broker.access().check_any(&cx.caller.user, vhost, Resource::Queue(stream)).await.map_err(code)?;
    let target = broker.topology().stream(vhost, stream).await.map_err(code)?;
    let index = |node: NodeId| brokers.iter().position(|(id, _)| *id == node).map(|at| at as u16);
    let leader = broker
        .replicas()
        .queue_leader(&target)
        .await
        .and_then(index)
        .or_else(|| index(broker.me()))
        .ok_or(Code::StreamNotAvailable)?;
    let replicas = target.members().iter().filter_map(|member| index(member.node)).filter(|at| *at != leader).collect();
    Ok((leader, replicas))
}
