//! Finds the queues whose dead letters would be dropped, before a tool fills them.

use std::sync::Arc;

use warren_broker::moves::{MissingRoute, check_dead_letter_route};
use warren_management::{Error as NodeError, Result};

use super::Node;
use crate::QueueName;
use crate::protocol::answers::CheckedRoutes;

impl Node {
    pub(super) async fn check_routes(&self, queues: Vec<QueueName>, needs_exchange: bool) -> Result<CheckedRoutes> {
        let broker = Arc::clone(&self.broker);
        let check = move |queue: QueueName| {
            let target = broker.metadata().queue_target(&queue.vhost, &queue.name)?;
            let missing = check_dead_letter_route(&broker, &target, &[], &[]).err()?;
            (needs_exchange || !matches!(missing, MissingRoute::NotSet)).then(|| (queue, missing.to_string()))
        };
        // Use a blocking thread, since each check may read all bindings of an exchange.
        let checked = warren_env::blocking::spawn(move || queues.into_iter().filter_map(check).collect::<Vec<_>>());
        Ok(CheckedRoutes { missing_routes: checked.await.map_err(NodeError::internal)? })
    }
}
