//! Replies to operators' requests for MQTT QoS 0 queues. Messages go straight to their mailboxes.

use warren_proto::ids::{GroupId, NodeId};

use crate::queue_rpc::protocol::{
    NO_TERM, QueueEvent, QueueItem, QueueReply, QueueRequest, QueueStats, ToQueue, ToSession,
};
use crate::queue_rpc::queue_transport::QueueTransport;

/// The stats of this node's queues: all, or those among `only`.
pub(super) fn local_stats(
    queue_transport: &QueueTransport,
    only: Option<&[GroupId]>,
) -> impl Iterator<Item = (GroupId, QueueStats)> {
    let groups = only.map_or_else(|| queue_transport.mailboxes().groups(), <[_]>::to_vec);
    groups.into_iter().filter_map(move |group| Some((group, stats(queue_transport.mailboxes().depth(group)?))))
}

fn stats((ready, bytes): (u64, u64)) -> QueueStats {
    QueueStats {
        ready,
        ready_bytes: bytes,
        transient: ready,
        transient_bytes: bytes,
        in_memory: ready,
        memory_bytes: bytes,
        ..QueueStats::default()
    }
}

pub(super) fn accept(queue_transport: &QueueTransport, me: NodeId, to: ToQueue) {
    for item in to.items {
        let event = match item {
            QueueItem::Stat { correlation, .. } => QueueEvent::Stats {
                correlation,
                stats: Box::new(stats(queue_transport.mailboxes().depth(to.group).unwrap_or_default())),
            },
            QueueItem::Command { correlation, request } => QueueEvent::Replied { correlation, reply: reply(&request) },
            _ => continue,
        };
        queue_transport.to_session(ToSession { session: to.from, group: to.group, leader: me, term: NO_TERM, event });
    }
}

fn reply(request: &QueueRequest) -> QueueReply {
    match request {
        QueueRequest::Attach { .. } => QueueReply::ExclusiveUse,
        QueueRequest::Dequeue { .. } => QueueReply::Empty,
        QueueRequest::PurgeOnce { .. } => QueueReply::Purged { count: 0 },
        _ => QueueReply::Done,
    }
}
