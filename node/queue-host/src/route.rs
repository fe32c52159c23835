//! The result of routing a message.

use std::sync::Arc;

use warren_metastore::projections::Routed;

use crate::direct_reply::ReplyAddress;

/// The destinations of an authorised publish.
#[derive(Debug, Clone, Default)]
pub struct Route {
    /// The exchange that it was published to, for statistics.
    pub exchange: Option<Arc<str>>,
    /// Set while the virtual host is traced.
    pub traced: Option<Arc<Traced>>,
    /// The queues, each once.
    pub queues: Routed,
    /// The direct reply addresses, each once.
    pub replies: Vec<ReplyAddress>,
    /// The metadata generation plus the revision of the user's token, so a change of either outdates the route.
    pub generation: u64,
    /// Whether equal keys and headers get the same route; not so through a random exchange.
    pub repeatable: bool,
    /// The frontend has removed queues that must not get the message, so routing it again would give too many.
    pub narrowed: bool,
}

/// Who publishes, for the firehose.
#[derive(Debug)]
pub struct Traced {
    /// The traced virtual host.
    pub vhost: Arc<str>,
    /// The publishing user.
    pub user: Arc<str>,
}

impl Route {
    /// Whether the message is unroutable.
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.replies.is_empty()
    }
}
