//! What a stream does while its queue's disks have [no room](crate::queue::disk_admission) for its messages.
//!
//! The messages pause, and are then offered again. Meanwhile the commands of consumers go ahead of them in requests of
//! their own, because only settlements make room.

use std::time::Duration;

use warren_env::time::Instant;
use warren_proto::ids::NodeId;

use super::{Event, Events, OrderedStream};

/// The first pause. A disk that is only being filled too quickly has room again by then.
const MIN_PAUSE: Duration = Duration::from_millis(200);
/// The pause doubles up to this, unless the messages take longer to send.
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// Whether a stream's messages wait for disk space.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum RoomWait {
    /// The queue has taken messages since it last refused any for want of room.
    #[default]
    Clear,
    /// No message is sent before `until`.
    Paused { until: Instant, pause: Duration },
    /// The messages are being offered again after a pause of this length.
    Probing { pause: Duration },
}

impl RoomWait {
    pub fn is_paused(self) -> bool {
        self.paused_until().is_some()
    }

    pub fn paused_until(self) -> Option<Instant> {
        if let RoomWait::Paused { until, .. } = self { Some(until) } else { None }
    }
}

impl OrderedStream {
    /// Whether publishes wait for disk space.
    pub fn awaits_room(&self) -> bool {
        self.buffer.room != RoomWait::Clear && self.buffer.publishes() > 0
    }

    /// Lets the stream's messages use the disk space that is kept for outboxes.
    pub fn set_from_outbox(&mut self, is_from_outbox: bool) {
        self.is_from_outbox = is_from_outbox;
    }

    /// Pauses the messages, after `node` has refused a request for want of room.
    pub(super) fn on_no_room(&mut self, node: NodeId, now: Instant) {
        if self.leader.node != Some(node) {
            return;
        }
        let pause = match self.buffer.room {
            RoomWait::Clear => MIN_PAUSE,
            RoomWait::Probing { pause } => (2 * pause).min(MAX_PAUSE.max(self.resend_time())),
            // This request was in flight together with the one that began the pause.
            RoomWait::Paused { .. } => return,
        };
        self.buffer.room = RoomWait::Paused { until: now + pause, pause };
    }

    /// Offers the messages again if their pause is over.
    pub(super) fn probe_room(&mut self, now: Instant, events: &mut Events) {
        if let RoomWait::Paused { until, pause } = self.buffer.room
            && until <= now
        {
            self.buffer.room = RoomWait::Probing { pause };
            events.push(Event::Unblocked);
        }
    }

    /// Ends the wait if the queue has answered a publish that was offered again.
    pub(super) fn on_publishes_answered(&mut self) {
        if let RoomWait::Probing { .. } = self.buffer.room {
            self.buffer.room = RoomWait::Clear;
        }
    }

    /// Ends the wait if no message is left.
    pub(super) fn end_room_wait_if_done(&mut self) {
        if self.buffer.room != RoomWait::Clear && !self.buffer.has_messages() {
            self.buffer.room = RoomWait::Clear;
        }
    }
}
