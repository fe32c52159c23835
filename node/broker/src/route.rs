//! The result of routing a message.

use warren_metastore::projections::Routed;

use crate::direct_reply::ReplyAddress;

/// The destinations of an authorised publish.
#[derive(Debug, Clone, Default)]
pub struct Route {
    /// The exchange that it was published to, for statistics.
    pub exchange: Option<std::sync::Arc<str>>,
    /// The queues, each once.
    pub queues: Routed,
    /// The direct reply addresses, each once.
    pub replies: Vec<ReplyAddress>,
    /// The metadata generation plus the revision of the user's token, so a change of either outdates the route.
    pub generation: u64,
    /// Whether equal keys and headers get the same route; not so through a random exchange.
    pub repeatable: bool,
}

impl Route {
    /// Whether the message is unroutable.
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.replies.is_empty()
    }
}
