//! Selecting replicated queues by pattern.

use std::sync::Arc;

use warren_broker::Broker;
use warren_metastore::projections::{QueueTarget, ResourcePattern};
use warren_metastore::records::QueueKind;

use crate::{Code, Error, Result};

/// Selects replicated queues by virtual host and name. The default selects all.
#[derive(Debug, Clone, Default)]
pub struct Selector {
    pub(crate) vhosts: Option<String>,
    pub(crate) names: Option<String>,
    pub(crate) kind: Option<QueueKind>,
}

impl Selector {
    /// Checks two unanchored regular expressions; `None` matches everything.
    pub fn new(vhosts: Option<&str>, names: Option<&str>) -> Result<Self> {
        let check = |what: &str, pattern: Option<&str>| match pattern.and_then(ResourcePattern::fault) {
            Some(error) => Err(Error::new(Code::Invalid, format!("invalid {what} pattern: {error}"))),
            None => Ok(pattern.filter(|pattern| !pattern.is_empty()).map(str::to_owned)),
        };
        Ok(Selector { vhosts: check("vhost", vhosts)?, names: check("queue", names)?, kind: None })
    }

    /// Only the queues of one type. Mirrored classic queues count as quorum queues too.
    #[must_use]
    pub fn of_kind(self, kind: QueueKind) -> Self {
        Selector { kind: Some(kind), ..self }
    }

    /// The matching queues, by virtual host and name.
    pub(crate) fn select(&self, broker: &Broker) -> Vec<Arc<QueueTarget>> {
        let [vhosts, names] =
            [&self.vhosts, &self.names].map(|pattern| ResourcePattern::new(pattern.as_deref().unwrap_or(".*")));
        let view = broker.metadata().projections().load();
        let replicated = view.queues().filter(|queue| {
            queue.location().is_group()
                && self.kind.is_none_or(|kind| {
                    kind == queue.kind || (kind, queue.kind) == (QueueKind::Quorum, QueueKind::Classic)
                })
        });
        let mut found: Vec<_> =
            replicated.filter(|q| vhosts.matches(&q.vhost) && names.matches(&q.name)).cloned().collect();
        found.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
        found
    }
}
