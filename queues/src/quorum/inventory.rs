//! Lists all messages of a quorum queue.

use super::messages::{Message, Pending};
use super::state::Queue;
use crate::inventory::{Inventory, Listed, Standing};
use crate::outbox::Letter;

impl Queue {
    /// All messages. Publishing them in this order gives the queue that is left when its consumers go: what they hold
    /// precedes the ready messages, and the head of a message group precedes those that it blocks.
    pub fn inventory(&self) -> Inventory {
        let mut held: Vec<&Message> = self.consumers.iter().flat_map(|c| c.held.iter()).map(|(_, m)| m).collect();
        held.sort_unstable_by_key(|message| message.reference);

        let mut all = Inventory::default();
        all.extend(self.outbox.stored().map(Letter::listed));
        all.extend(self.dlx.iter().map(|(_, message)| listed(message, Standing::Dead, None)));
        all.extend(held.into_iter().map(|message| listed(message, Standing::Unacknowledged, None)));
        all.extend(self.messages.returns().iter().map(|message| listed(message, Standing::Ready, None)));
        all.extend(self.messages.bands().messages().map(|message| listed(&message, Standing::Ready, None)));
        all.extend(self.messages.delayed().iter().map(|((at, _), m)| listed(m, Standing::Delayed, Some(*at))));
        if let Some(gates) = self.messages.gates() {
            all.extend(gates.optional.fair.messages().map(|message| listed(message, Standing::Ready, None)));
            all.extend(gates.never_ready().map(|pending| gated(pending, &gates.groups.message(pending))));
        }

        debug_assert_eq!((all.len() - self.outbox.retained().len()) as u64, self.message_count());
        all
    }
}

/// `message` has the counts and annotations that a requeued message keeps while its group blocks it.
fn gated(pending: &Pending, message: &Message) -> Listed {
    match pending.not_before_ms {
        0 => listed(message, Standing::Ready, None),
        at => listed(message, Standing::Delayed, Some(at)),
    }
}

fn listed(message: &Message, standing: Standing, due_at_ms: Option<u64>) -> Listed {
    Listed {
        id: message.reference.0,
        size: message.size,
        standing,
        delivery_count: message.total_delivery_count(),
        expires_at_ms: message.expiry.get(),
        due_at_ms,
        annotations: message.annotations().cloned(),
    }
}
