//! Selecting replicated queues by pattern.

use std::sync::Arc;

use warren_broker::Broker;
use warren_metastore::projections::{QueueTarget, ResourcePattern};

use crate::{Code, Error, Result};

/// Selects replicated queues by virtual host and name. The default selects all.
#[derive(Debug, Clone, Default)]
pub struct Selector {
    pub(crate) vhosts: Option<String>,
    pub(crate) names: Option<String>,
}

impl Selector {
    /// Checks two unanchored regular expressions; `None` matches everything.
    pub fn new(vhosts: Option<&str>, names: Option<&str>) -> Result<Self> {
        let check = |what: &str, pattern: Option<&str>| match pattern.and_then(ResourcePattern::fault) {
            Some(error) => Err(Error::new(Code::Invalid, format!("invalid {what} pattern: {error}"))),
            None => Ok(pattern.filter(|pattern| !pattern.is_empty()).map(str::to_owned)),
        };
        Ok(Selector { vhosts: check("vhost", vhosts)?, names: check("queue", names)? })
    }

    /// The matching queues, by virtual host and name.
    pub(crate) fn select(&self, broker: &Broker) -> Vec<Arc<QueueTarget>> {
        let [vhosts, names] =
            [&self.vhosts, &self.names].map(|pattern| ResourcePattern::new(pattern.as_deref().unwrap_or(".*")));
        let view = broker.metadata().projections().load();
        let replicated = view.queues().filter(|queue| super::is_replicated(queue));
        let mut found: Vec<_> =
            replicated.filter(|q| vhosts.matches(&q.vhost) && names.matches(&q.name)).cloned().collect();
        found.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
        found
    }
}
