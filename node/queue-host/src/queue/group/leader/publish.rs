//! Appends publishes. The leader reads the headers for delays, deduplication, groups and schedule ids, so these work
//! alike for every protocol, for dead letters and for shovels.

use bytes::Bytes;
use warren_metastore::records::{Hold, QueueKind};
use warren_proto::batch::BatchBuilder;
use warren_proto::message::directives::Directives;
use warren_queues::outbox::Stamp;
use warren_queues::quorum::{Attributes, EncodeError, Encoder, Enqueue, Handling, Operation, Schedule, Scheduled, Via};
use warren_queues::{Origin, Put, StoredMessage};
use warren_raft::defect::Defect;
use warren_raft::machine::GroupCx;
use warren_raft::runtime::clock::{cluster_offset_ms, local_ms, max_lag_ms};

use super::Leader;
use crate::queue::group::replica::Replica;
use crate::queue::put::{Mark, is_put};
use crate::queue_rpc::protocol::QueuedMessage;

impl Leader {
    /// Appends a publish with the command that its prefix, its headers and the machine version call for.
    #[inline]
    pub(super) fn append_publish(
        &self,
        replica: &Replica,
        origin: Origin,
        message: &QueuedMessage,
        out: &mut BatchBuilder,
        cx: &GroupCx<'_>,
    ) -> Result<u16, EncodeError> {
        let encoder = Encoder::for_group(out.effective());
        let QueuedMessage { head, body, attributes } = message;
        if is_put(head)
            && let Some(operation) = self.deferred(replica, origin, message, cx)
        {
            return encoder.encode_operation(&operation, out);
        }
        if replica.declared.options.schedule_ids
            && let Some(operation) = self.scheduled(replica, origin, message, cx)
        {
            return encoder.encode_operation(&operation, out);
        }

        // A stamped message comes from another queue's outbox.
        let (stamp, head) = Stamp::split(head);
        if let Some(stamp) = stamp {
            let handling = Directives::of(head).and_then(|directives| self.handling(replica, &directives, cx));
            return encoder.encode_stamped(origin, stamp, attributes, handling.as_ref(), [head, &body[..]], out);
        }

        // A message marked as retried comes from a shovel or a federation link.
        let (is_retried, head) = Mark::split_retried(head);
        if is_retried {
            let asked = Directives::of(head).and_then(|directives| self.handling(replica, &directives, cx));
            return encoder.encode_put(origin, attributes, (&asked.unwrap_or_default(), Put::Retried), head, body, out);
        }

        // Any other marked message comes from a restore, an import or a move, and its mark gives its due time.
        if let Some((Mark { due_at_ms, put }, head)) = Mark::split(head) {
            let handling = self.put_handling(replica, head, due_at_ms, cx);
            return encoder.encode_put(origin, attributes, (&handling, put), head, body, out);
        }

        // All other messages are ordinary publishes.
        if let Some(directives) = &Directives::of(head)
            && let Some(handling) = self.handling(replica, directives, cx)
        {
            return encoder.encode_handled(origin, attributes, &handling, head, body, out);
        }
        encoder.encode_publish(origin, attributes, head, body, out)
    }

    fn put_handling(&self, replica: &Replica, head: &[u8], due_at_ms: u64, cx: &GroupCx<'_>) -> Handling {
        let asked =
            Directives::of(head).and_then(|directives| self.handling(replica, &directives, cx)).unwrap_or_default();
        Handling { not_before_ms: (due_at_ms > 0).then(|| in_group_time(due_at_ms, cx)), ..asked }
    }

    /// What a message's headers ask of this queue; `None` for a plain publish.
    fn handling(&self, replica: &Replica, directives: &Directives<'_>, cx: &GroupCx<'_>) -> Option<Handling> {
        let delay_ms = match replica.declared.hold {
            None => directives.queue_delay_ms(warren_cluster::clock::median_wall_ms),
            Some(Hold::Delay) => directives.exchange_delay_ms(),
            Some(Hold::Deduplication) => None,
        };
        // Count the delay from an upper bound on the current time, so that the message is never delivered early.
        // `cx.now_ms` may predate the publish, the clock rounds down to a millisecond, and it may lag behind the next
        // leader's clock.
        let now_ms = || local_ms().saturating_add_signed(cx.offset_ms).max(cx.now_ms) + 1 + max_lag_ms();

        let key = self.settings.features(replica).deduplication.and_then(|_| directives.key());
        let handling = Handling {
            not_before_ms: delay_ms.map(|delay_ms| now_ms() + delay_ms),
            key,
            key_ttl_ms: key.filter(|_| replica.kind() == QueueKind::Quorum).and_then(|_| directives.key_ttl_ms()),
            group: replica.declared.has_groups.then(|| directives.group()).flatten(),
        };
        (handling != Handling::default() && !Defect::IgnoreHandling.is_injected()).then_some(handling)
    }

    /// The operation for a restored or moved message that is still delayed, and has a deferral token among its
    /// annotations. `None` for any other.
    fn deferred(
        &self,
        replica: &Replica,
        origin: Origin,
        message: &QueuedMessage,
        cx: &GroupCx<'_>,
    ) -> Option<Operation> {
        let (Mark { due_at_ms, put }, head) = Mark::split(&message.head)?;
        if due_at_ms == 0 || replica.declared.hold.is_some() || replica.kind() != QueueKind::Quorum {
            return None;
        }

        let schedule = Schedule::Deferred(Directives::of(head)?.deferral_token()?);
        let handling = self.put_handling(replica, head, due_at_ms, cx);
        let enqueue = enqueue(origin, message.attributes, stored(head, &message.body)?);
        Some(Operation::Scheduled(Box::new(Scheduled { schedule, via: Via::Put(put), enqueue, handling })))
    }

    /// The operation for a publish that names a schedule id, in a queue that has opted in. `None` for any other.
    fn scheduled(
        &self,
        replica: &Replica,
        origin: Origin,
        message: &QueuedMessage,
        cx: &GroupCx<'_>,
    ) -> Option<Operation> {
        let (stamp, head) = Stamp::split(&message.head);
        let (is_retried, head) = Mark::split_retried(head);
        let (mark, head) = Mark::split(head).map_or((None, head), |(mark, head)| (Some(mark), head));
        let directives = Directives::of(head)?;
        let mut handling = self.handling(replica, &directives, cx).unwrap_or_default();
        let via = match (stamp, mark) {
            (Some(stamp), _) => Via::Outbox(stamp),
            (None, Some(Mark { due_at_ms, put })) => {
                handling.not_before_ms = (due_at_ms > 0).then(|| in_group_time(due_at_ms, cx));
                Via::Put(put)
            }
            (None, None) if is_retried => Via::Put(Put::Retried),
            (None, None) => Via::Client,
        };

        // Treat the message as delayed even if its delivery time has just passed, so that it still replaces the earlier
        // message with its schedule id.
        let is_delayed = handling.not_before_ms.is_some() || directives.has_queue_delay();
        let own_id = directives.schedule_id().filter(|_| is_delayed);
        let schedule = match (directives.schedule_cancel(), own_id) {
            // A moved, restored or dead-lettered message only keeps its id. Its replacement or cancellation took effect
            // when it was first published.
            _ if mark.is_some() || directives.is_dead_letter() => Schedule::Keep(own_id?.ok()?),
            (Some(Ok(id)), _) => Schedule::Cancel(id),
            (None, Some(Ok(id))) => Schedule::Replace(id),
            // Refuse an invalid id, unless the message comes from an outbox. An outbox would resend it forever, so it
            // is stored as an ordinary message.
            (Some(Err(_)), _) | (None, Some(Err(_))) if stamp.is_none() => Schedule::Invalid,
            _ => return None,
        };

        let stored = match schedule {
            Schedule::Cancel(_) | Schedule::Invalid => StoredMessage::new(0, Bytes::new())?,
            _ => stored(head, &message.body)?,
        };
        let enqueue = enqueue(origin, message.attributes, stored);
        Some(Operation::Scheduled(Box::new(Scheduled { schedule, via, enqueue, handling })))
    }
}

fn stored(head: &[u8], body: &[u8]) -> Option<StoredMessage> {
    StoredMessage::new(u32::try_from(head.len()).ok()?, [head, body].concat().into())
}

fn enqueue(origin: Origin, attributes: Attributes, message: StoredMessage) -> Enqueue {
    let Attributes { delivery_count, priority, ttl_ms } = attributes;
    Enqueue { origin: Some(origin), delivery_count, priority, ttl_ms, message }
}

/// Converts a cluster time. A queue's own time is ahead of that if a boot has set cluster time back.
pub(super) fn in_group_time(cluster_ms: u64, cx: &GroupCx<'_>) -> u64 {
    cluster_ms.saturating_add_signed(cx.offset_ms.saturating_sub(cluster_offset_ms()).max(0))
}
