//! Message interceptors: stamp messages with times, and with the node that routed them.

use std::sync::Arc;

use warren_env::time::wall_ms;
use warren_proto::message::{Message, Stamping, Stamps};

/// `message_interceptors.*`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Interceptors {
    /// Incoming messages get the time.
    pub timestamp: Stamping,
    /// Incoming messages get the node's name.
    pub routing_node: Stamping,
    /// Deliveries get the time.
    pub sent_time: bool,
}

impl Interceptors {
    /// What a node of this name adds to incoming messages, if anything.
    pub(crate) fn incoming(self, node: &str) -> Option<Arc<Stamps>> {
        let Interceptors { timestamp, routing_node, .. } = self;
        let is_on = timestamp != Stamping::Never || routing_node != Stamping::Never;
        is_on.then(|| Arc::new(Stamps { timestamp, routing_node, node: node.to_owned() }))
    }

    /// The message as a frontend is to send it now.
    #[inline]
    pub fn outgoing(self, message: Message) -> Message {
        if self.sent_time { message.with_sent_time(wall_ms()) } else { message }
    }
}
