//! Turns requests of sessions into log commands.

use bytes::BytesMut;
use warren_cluster::clock::WALL_TOLERANCE_MS;
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::SessionRef;
use warren_proto::message::RecordPrefix;
use warren_proto::peer::{StreamActivity, StreamCommand, StreamConsumer};
use warren_queues::stream::{Operation, begin_append, encode_control, encode_publish, encode_wall_offset};
use warren_raft::machine::GroupCx;
use warren_raft::runtime::clock::wall_offset_ms;

use super::StreamMachine;
use crate::queue_rpc::protocol::{
    ConsumerStats, ConsumerStatus, QueueEvent, QueueItem, QueueReply, QueueRequest, QueueStats, ToQueue,
};

fn push(out: &mut BatchBuilder, encode: impl FnOnce(&mut BytesMut)) {
    // The result is ignored, because every machine version supports all stream commands.
    let _ = out.push(out.effective(), encode);
}

/// Appends a command of the leader's own.
pub(super) fn append(operation: Operation, out: &mut BatchBuilder) {
    push(out, |out| encode_control(&StreamCommand { operation: Some(operation), ..Default::default() }, out));
}

impl StreamMachine {
    /// Appends a session's request, and replies at once to what changes nothing.
    pub(super) fn take(&mut self, to: ToQueue, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        let before = out.len();
        if !self.leader.stamped && to.items.iter().any(|item| matches!(item, QueueItem::Publishes { .. })) {
            self.stamp(out, cx);
        }

        for item in &to.items {
            match *item {
                QueueItem::Publishes { first_seq, ref messages, .. } => push(out, |out| {
                    let mut prefix = RecordPrefix::default();
                    begin_append(to.from, first_seq, out);
                    messages.iter().for_each(|message| encode_publish(&message.head, &message.body, &mut prefix, out));
                }),
                QueueItem::Command { correlation, ref request } => {
                    if let Some(reply) = self.command(to.from, correlation, request.clone(), out) {
                        self.send_event(to.from, cx, QueueEvent::Replied { correlation, reply });
                    }
                }
                QueueItem::Stat { correlation, renew: true } => {
                    let extent = self.stream.extent();
                    let consumers = self.listed_consumers().count() as u64;
                    let stats = Box::new(QueueStats::of_declare(extent.next_offset - extent.first_offset, consumers));
                    self.send_event(to.from, cx, QueueEvent::Stats { correlation, stats });
                }
                QueueItem::Stat { correlation, .. } => {
                    self.send_event(to.from, cx, QueueEvent::Stats { correlation, stats: Box::new(self.stats()) });
                }
                QueueItem::Ended => append(Operation::SessionGone(to.from.into()), out),
                QueueItem::Redeliver { .. } => {}
            }
        }

        // The request is kept so that its session can be told if the batch is refused.
        if out.len() > before {
            self.staged.push(to);
        }
    }

    /// Has the batch's chunks stamped with this node's wall clock, where that differs from the group's time.
    fn stamp(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        self.leader.stamped = true;
        let measured_ms = wall_offset_ms().saturating_sub(cx.offset_ms);
        // Ignore small changes of the offset, so that jitter in the measurement does not make timestamps go back.
        if measured_ms.abs_diff(self.leader.wall_offset_ms) > WALL_TOLERANCE_MS {
            self.leader.wall_offset_ms = measured_ms;
        }
        if self.leader.wall_offset_ms != 0 {
            push(out, |out| encode_wall_offset(self.leader.wall_offset_ms, out));
        }
    }

    /// Appends a command, or returns its reply.
    fn command(
        &self,
        from: SessionRef,
        correlation: u64,
        request: QueueRequest,
        out: &mut BatchBuilder,
    ) -> Option<QueueReply> {
        let operation = match request {
            QueueRequest::Stream(operation) => *operation,
            QueueRequest::Attach { tag, user, prefetch, .. } => {
                Operation::Subscribe(StreamConsumer { tag, user, prefetch, ..Default::default() })
            }
            QueueRequest::Cancel { tag } | QueueRequest::Remove { tag } => Operation::Unsubscribe(tag),
            QueueRequest::SessionGone { session } => Operation::SessionGone(session.into()),
            QueueRequest::Register => return Some(QueueReply::Registered { reject: false }),
            QueueRequest::Settle { .. } | QueueRequest::Modify { .. } | QueueRequest::Probe => {
                return Some(QueueReply::Done);
            }
            _ => return Some(QueueReply::Unsupported),
        };

        if matches!(operation, Operation::QueryStatus(_) | Operation::QueryActivity(_)) {
            return Some(QueueReply::Stream(Box::new(self.stream.reply(from, &operation))));
        }
        let command = StreamCommand { session: Some(from.into()), correlation, operation: Some(operation) };
        push(out, |out| encode_control(&command, out));
        None
    }

    pub fn stats(&self) -> QueueStats {
        let extent = self.stream.extent();
        QueueStats {
            ready: extent.next_offset - extent.first_offset,
            ready_bytes: extent.bytes,
            publishers: self.stream.publishers() as u64,
            publisher_sessions: self.stream.publisher_sessions().take(QueueStats::LISTED_PUBLISHERS).collect(),
            oldest: (extent.chunks > 0).then_some(warren_queues::Arrival::InStream(extent.first_offset)),
            consumers: self.listed_consumers().map(|consumer| self.consumer_stats(consumer)).collect(),
            ..QueueStats::default()
        }
    }

    /// What retention would delete first.
    pub fn oldest_segment(&self) -> warren_policy::OldestSegment {
        use warren_policy::OldestSegment;
        match self.stream.segments().as_slice() {
            [] | [_] => OldestSegment::Open,
            [oldest, ..] => OldestSegment::Closed {
                age_ms: warren_env::time::wall_ms().saturating_sub(oldest.last_timestamp_ms),
                later_bytes: self.stream.extent().bytes - oldest.bytes,
            },
        }
    }

    /// Leaves out the consumers of evicted nodes, except for those that still have a place in their group.
    fn listed_consumers(&self) -> impl Iterator<Item = &StreamConsumer> {
        let evicted = self.context.queue_transport.evictions().evicted();
        let consumers = self.stream.consumers().iter();
        consumers.filter(move |consumer| {
            !consumer.group.is_empty() || !evicted.contains(&SessionRef::from(consumer.session).node)
        })
    }

    fn consumer_stats(&self, consumer: &StreamConsumer) -> ConsumerStats {
        let session = SessionRef::from(consumer.session);
        let status = match consumer.activity() {
            _ if !self.context.queue_transport.is_up(session.node) => ConsumerStatus::Suspected,
            _ if consumer.group.is_empty() => ConsumerStatus::Up,
            StreamActivity::Active | StreamActivity::SteppingDown => ConsumerStatus::SingleActive,
            StreamActivity::Waiting | StreamActivity::Unregistered => ConsumerStatus::Waiting,
        };
        let StreamConsumer { tag, user, prefetch, .. } = consumer.clone();
        ConsumerStats {
            tag,
            session,
            ack_required: prefetch > 0,
            prefetch,
            status,
            priority: 0,
            user,
            arguments: Default::default(),
            exclusive: false,
            unacknowledged: None,
            oldest_delivery: None,
        }
    }
}
