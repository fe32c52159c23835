//! The result of routing a message.

use std::sync::Arc;

use warren_metastore::projections::Routed;
use warren_proto::message::{Message, Stamps};
use warren_recent_history::Passed;

use crate::direct_reply::ReplyAddress;
use crate::queue_rpc::protocol::QueuedMessage;

/// The destinations of an authorised publish.
#[derive(Debug, Clone, Default)]
pub struct Route {
    /// The exchange that it was published to, for statistics.
    pub exchange: Option<Arc<str>>,
    /// Set while the virtual host is traced.
    pub traced: Option<Arc<Traced>>,
    /// Set if the node intercepts incoming messages.
    pub stamps: Option<Arc<Stamps>>,
    /// The queues, each once.
    pub queues: Routed,
    /// The exchanges that are to remember the message.
    pub history: Passed,
    /// The direct reply addresses, each once.
    pub replies: Vec<ReplyAddress>,
    /// The metadata generation plus the revision of the user's token, so a change of either outdates the route.
    pub generation: u64,
    /// Whether equal keys and headers get the same route; not so through a random exchange.
    pub repeatable: bool,
    /// Whether the frontend has removed queues that must not get the message. Routing it again would bring those queues
    /// back.
    pub narrowed: bool,
    /// The virtual host in which to route the message again once this node has current metadata. It is set if the node
    /// found no destination while it may have lacked routes.
    pub retry_in: Option<Arc<str>>,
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
    /// Applies the interceptors to a message. This is done for each publish, because frontends cache heads and routes,
    /// which therefore cannot hold the current time.
    #[inline]
    pub(crate) fn stamp(&self, message: &mut QueuedMessage) {
        if let Some(stamps) = &self.stamps
            && let Ok(head) = Message::parse(message.head.clone())
        {
            message.head = head.stamped(stamps, warren_env::time::wall_ms()).head().clone();
        }
    }

    /// The virtual host of a message that has no destination here, but may have one on the majority's side.
    #[inline]
    pub(crate) fn in_doubt(&self) -> Option<&Arc<str>> {
        self.retry_in.as_ref().filter(|_| self.is_empty())
    }

    /// Whether the message is unroutable.
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.replies.is_empty()
    }
}
