//! Hop limits and cycle detection for the messages and bindings of federated exchanges.

use warren_proto::amqp091::{FieldTable, FieldValue};

use super::RECEIVED_FROM;
use crate::rewrite::{entries, prepend};

/// The binding argument that lists the downstreams a binding came through, newest first.
const BOUND_FROM: &str = "x-bound-from";

/// A virtual host of a cluster.
#[derive(Clone, PartialEq)]
pub struct Site {
    pub cluster: String,
    pub vhost: String,
}

impl Site {
    pub fn entry(&self) -> FieldTable {
        FieldTable::new().with("cluster-name", &*self.cluster).with("vhost", &*self.vhost)
    }

    fn is_in(&self, path: &[FieldValue]) -> bool {
        path.iter().filter_map(FieldValue::as_table).any(|entry| {
            let text = |name| entry.get(name).and_then(FieldValue::as_str);
            text("cluster-name") == Some(&self.cluster) && text("vhost") == Some(&self.vhost)
        })
    }
}

#[derive(Clone)]
pub struct Hop {
    pub upstream: Site,
    pub downstream: Site,
    pub max_hops: i64,
}

impl Hop {
    /// Whether a message with these headers may take this hop.
    pub fn forwards(&self, headers: &FieldTable) -> bool {
        let path = entries(headers, RECEIVED_FROM);
        (path.len() as i64) < self.max_hops && !self.downstream.is_in(path)
    }

    /// The arguments with which an `x-federation-upstream` exchange makes the same check.
    pub fn exchange_arguments(&self) -> FieldTable {
        FieldTable::new()
            .with("x-max-hops", self.max_hops)
            .with("x-downstream-name", &*self.downstream.cluster)
            .with("x-downstream-vhost", &*self.downstream.vhost)
    }

    /// The arguments of a binding of `exchange` at the upstream; `None` if it goes no further.
    pub fn propagate(&self, exchange: &str, mut arguments: FieldTable) -> Option<FieldTable> {
        let path = entries(&arguments, BOUND_FROM);
        let previous = path.first().and_then(|entry| entry.as_table()?.get("hops")?.as_int());
        let hops = previous.map_or(self.max_hops, |hops| hops.saturating_sub(1).min(self.max_hops));
        if hops <= 0 || self.upstream.is_in(path) {
            return None;
        }
        let entry = self.downstream.entry().with("exchange", format!("{}:{exchange}", self.downstream.vhost));
        prepend(&mut arguments, BOUND_FROM, entry.with("hops", FieldValue::I16(hops as i16)));
        Some(arguments)
    }
}
