//! What becomes of a mirrored queue's messages when it turns into a quorum queue.

use super::messages::Message;
use super::state::{Meta, Queue};

impl Queue {
    /// Exempts the messages of a converted classic queue from the quorum queue's priorities, and their earlier failures
    /// from its delivery limit.
    pub(super) fn inherit_backlog(&mut self, meta: &Meta) {
        // Record the point of conversion, so that all older messages are served first. The classic queue kept them in
        // one FIFO whatever their priority. If that FIFO did not go first, a new high-priority message could overtake
        // an older one of the same priority.
        if let Some(mirror) = &mut self.mirror {
            mirror.converted_at = Some(meta.reference);
            self.messages.set_converted_at(mirror.converted_at);
        }

        // Exempt earlier failed deliveries from the delivery limit, which the classic queue did not have. Clients still
        // see them in the delivery count.
        self.messages.carry_over_failures();
        let keys: Vec<_> = self.consumers.iter().map(|consumer| consumer.common.key).collect();
        for key in keys {
            if let Some(consumer) = self.consumers.get_mut(key) {
                consumer.held.values_mut().for_each(Message::carry_over_failures);
            }
        }
        self.find_poison();
    }
}
