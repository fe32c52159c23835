//! Selecting replicated queues by pattern.

use std::sync::Arc;

use regex::Regex;
use warren_broker::Broker;
use warren_metastore::projections::QueueTarget;

use crate::{Code, Error, Result};

/// Selects replicated queues by virtual host and name. The default selects all.
#[derive(Debug, Clone, Default)]
pub struct Selector {
    pub(crate) vhosts: Option<Regex>,
    pub(crate) names: Option<Regex>,
}

impl Selector {
    /// Compiles two unanchored regular expressions; `None` matches everything.
    pub fn new(vhosts: Option<&str>, names: Option<&str>) -> Result<Self> {
        let compile = |what: &str, pattern: Option<&str>| {
            let invalid = |error| Error::new(Code::Invalid, format!("invalid {what} pattern: {error}"));
            pattern.map(Regex::new).transpose().map_err(invalid)
        };
        Ok(Selector { vhosts: compile("vhost", vhosts)?, names: compile("queue", names)? })
    }

    /// The matching queues, by virtual host and name.
    pub(crate) fn select(&self, broker: &Broker) -> Vec<Arc<QueueTarget>> {
        let matches = |pattern: &Option<Regex>, text: &str| pattern.as_ref().is_none_or(|p| p.is_match(text));
        let view = broker.metadata().projections().load();
        let replicated = view.queues().filter(|queue| super::is_replicated(queue));
        let mut found: Vec<_> =
            replicated.filter(|q| matches(&self.vhosts, &q.vhost) && matches(&self.names, &q.name)).cloned().collect();
        found.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
        found
    }
}
