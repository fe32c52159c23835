//! Shows a stream's messages to an operator.

use std::sync::Arc;

use bytes::BytesMut;
use warren_metastore::projections::QueueTarget;
use warren_proto::message::Record;
use warren_proto::stream::{OffsetSpec, plain_messages};

use crate::queue::inspect::PEEK_BYTES;
use crate::queue_rpc::protocol::{BatchRoom, Body, Delivery};
use crate::queue_rpc::router::QUEUE_TIMEOUT;
use crate::stream::{Reader, Streams};

/// Up to `count` messages, after the `skip` oldest. `None` if this node cannot read them.
pub async fn peek(streams: &Arc<Streams>, stream: &QueueTarget, skip: usize, count: usize) -> Option<Vec<Delivery>> {
    let extent = streams.local_status(stream.group)?.extent?;
    let first = extent.first_offset.saturating_add(skip as u64);
    let wanted = first..first.saturating_add(count as u64).min(extent.next_offset);

    let mut reader = Reader::new(streams, stream.group, OffsetSpec::Offset(first).resolve(&extent));
    let mut messages = Vec::new();
    let mut room = BatchRoom::new(PEEK_BYTES);
    while reader.offset() < wanted.end {
        tokio::time::timeout(QUEUE_TIMEOUT, reader.fill()).await.ok()?.ok()?;
        let Some(chunk) = reader.pop() else { continue };
        for (first, entry) in chunk.entries() {
            let offsets = first..first.saturating_add(entry.records().into());
            if offsets.end <= wanted.start || wanted.end <= offsets.start {
                continue;
            }

            let plain = reader.unpack(&chunk, first, entry).await.ok()?;
            for (offset, record) in offsets.zip(plain_messages(&plain)).filter(|(offset, _)| wanted.contains(offset)) {
                if !room.take(record.len() as u32) {
                    return Some(messages);
                }
                let body = Body::Here(Record::parse(record).container(&stream.name, offset, &mut BytesMut::new()));
                messages.push(Delivery { msg_id: 0, acquired_count: 0, delivery_count: 0, body });
            }
        }
    }
    Some(messages)
}
