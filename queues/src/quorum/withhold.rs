//! A mirrored queue [takes back](crate::withholding) what a full channel cannot deliver.

use super::Reply;
use super::effects::Effects;
use super::messages::When;
use super::state::{Meta, Queue};
use crate::consumer::ConsumerKey;

impl Queue {
    /// The id of a consumer's first delivery after it was last [withheld](super::Mirroring::Withhold). `None` for an
    /// unknown consumer.
    pub fn first_id_after_withholding(&self, key: ConsumerKey) -> Option<u64> {
        self.consumers.get(key).map(|consumer| consumer.withholding.next_msg_id())
    }

    pub(super) fn withhold(
        &mut self,
        meta: &Meta,
        key: ConsumerKey,
        from: u64,
        serial: u64,
        fx: &mut Effects,
    ) -> Reply {
        // Only a mirrored queue can withhold, because a quorum queue does not requeue messages at their original
        // positions.
        if self.classic_rules().is_none() {
            return Reply::Unsupported;
        }
        let Some(consumer) = self.consumers.get_mut(key) else { return Reply::NotFound };
        if !consumer.withholding.begin(serial, consumer.held.next_id()) {
            return Reply::Ok;
        }

        consumer.held.take_run(from, u64::MAX, |mut message| {
            self.messages.uncount_held(&message);
            message.deadline = When::NEVER;
            self.messages.push_returned(message);
        });
        self.consumers.reschedule(key);

        // Remove a cancelled consumer that now holds no message, and activate the consumer that may have been waiting
        // for it.
        self.remove_if_finished(meta, key, fx);
        self.activate(fx);
        Reply::Ok
    }
}
