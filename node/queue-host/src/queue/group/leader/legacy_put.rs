//! Emulates a put with an ordinary publish. Machine versions 1 to 4 have no put command, and nodes do not request one
//! before `warren_0.4.0`.

use warren_proto::batch::BatchBuilder;
use warren_queues::Origin;
use warren_queues::quorum::{EncodeError, Encoder, Handling, MV4};

use crate::queue::protocol::QueuedMessage;

/// Appends a put as a publish. `head` is the message's own, without the mark.
pub(super) fn append(
    origin: Origin,
    message: &QueuedMessage,
    head: &[u8],
    handling: impl FnOnce() -> Handling,
    out: &mut BatchBuilder,
) -> Result<u16, EncodeError> {
    let encoder = Encoder::for_group(out.effective());
    let QueuedMessage { body, attributes, .. } = message;
    if out.effective() < MV4 {
        return encoder.encode_publish(origin, attributes, head, body, out);
    }

    // Leave out the deduplication key. The queue may still know it from the message's first publish, and would drop the
    // message as a duplicate.
    let handling = Handling { key: None, key_ttl_ms: None, ..handling() };
    encoder.encode_handled(origin, attributes, &handling, head, body, out)
}
