//! Gives a large message that goes to several queues the [id](annotations::BODY_ID) by which nodes send and store its body
//! once.

use std::sync::Arc;

use warren_cluster::feature_flags::{FeatureFlags, Release};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::batch::MIN_SHARED_BYTES;
use warren_proto::message::annotations;
use warren_queues::outbox::Stamp;

use crate::queue::put::Mark;
use crate::queue_rpc::protocol::QueuedMessage;

/// Gives a message a new id if it needs one for these queues. Call it after the checks of the message's size.
#[inline]
pub(crate) fn assign(message: &mut QueuedMessage, queues: &[Arc<QueueTarget>], flags: &FeatureFlags) {
    if is_fan_out(queues)
        && may_get_id(&message.head, &message.body, flags)
        && let Some(head) = annotations::with_body_id(&message.head, warren_env::random::id())
    {
        message.head = head;
    }
}

/// Whether several of these queues can share a body. Streams keep their own copies, and MQTT QoS 0 queues keep none.
#[inline]
pub(crate) fn is_fan_out(queues: &[Arc<QueueTarget>]) -> bool {
    let shares = |queue: &&Arc<QueueTarget>| match queue.kind {
        QueueKind::Classic | QueueKind::Quorum => true,
        QueueKind::Stream | QueueKind::MqttQos0 => false,
    };
    queues.len() > 1 && queues.iter().filter(shares).nth(1).is_some()
}

/// Whether a message is large enough for an id and has none, in a cluster whose nodes all share bodies.
#[inline]
pub(crate) fn may_get_id(head: &[u8], body: &[u8], flags: &FeatureFlags) -> bool {
    body.len() >= MIN_SHARED_BYTES && flags.has(Release::V0_11) && annotations::body_id(head).is_none()
}

/// The id of a message on its way to a queue, whose head may follow a stamp or a mark.
#[inline]
pub(crate) fn of_publish(head: &[u8], body: &[u8]) -> Option<u64> {
    if body.len() < MIN_SHARED_BYTES {
        return None;
    }
    let head = Mark::split(head).map_or(head, |(_, head)| head);
    annotations::body_id(Stamp::split(head).1)
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use warren_proto::message::Message;
    use warren_queues::outbox::Epoch;

    use super::*;

    #[test]
    fn the_id_is_found_behind_a_stamp_or_a_mark() {
        let body = [0; MIN_SHARED_BYTES];
        let plain = Message::new(&mut BytesMut::new(), "news", b"", &[0, 0], Bytes::new());
        assert_eq!(of_publish(plain.head(), &body), None);

        let head = plain.with_body_id(7).into_parts().0;
        let stamp = Stamp { epoch: Epoch(1), seq: 2, floor: 1 };
        for head in [Mark::RETRIED.prefix(&head), stamp.prefix(&head), head] {
            assert_eq!(of_publish(&head, &body), Some(7));
        }
    }

    #[test]
    fn a_legacy_dead_letter_keeps_its_format() {
        let letter = Message::dead_lettered("dlx", b"", &[0, 0], Bytes::new());
        assert_eq!(letter.with_body_id(7), letter);
    }
}
