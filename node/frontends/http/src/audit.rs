//! Records requests in the history, as their routes say.

use std::sync::Arc;

use serde_json::{Value, json};
use warren_broker::Broker;
use warren_broker::access::Principal;
use warren_management::history::{self, Repeats};

use crate::route::{UNNAMED, parameter};
use crate::{ApiError, Audit, Call, Peer, Result, Route};

/// Longer bodies are definitions, which are not worth parsing twice.
const MAX_BODY: usize = 4 << 10;

/// A request that is recorded once its outcome is known.
pub struct Operation {
    broker: Arc<Broker>,
    entry: history::Operation,
    audit: Audit,
}

impl Operation {
    /// `None` for a request that is not recorded.
    pub fn of(route: &Route, call: &Call) -> Option<Self> {
        let (Audit::Operation(command) | Audit::Repeated(command) | Audit::Stepwise(command)) = route.audit else {
            return None;
        };
        if call.flag("dry_run").is_ok_and(|is_dry_run| is_dry_run) {
            return None;
        }
        let mut entry = history::Operation::new(command, &call.user.name)
            .with("peer_host", call.peer.address.ip().to_string())
            .with("route", (command == UNNAMED).then(|| format!("{} {}", route.method, route.path)));

        // Only documented fields are kept, since a client may send anything. Path parameters are added last, so they
        // override body and query fields of the same name.
        if call.body.len() > MAX_BODY {
            entry = entry.with("truncated", true);
        } else if !matches!(route.audit, Audit::Stepwise(_)) {
            let body: Value = serde_json::from_slice(&call.body).unwrap_or_default();
            entry = names(route.body).fold(entry, |entry, name| entry.with(name, body[name].clone()));
        }
        entry = names(&route.query).fold(entry, |entry, name| entry.with(name, call.query(name)));
        let parameters = route.segments.iter().copied().filter_map(parameter);
        entry = parameters.fold(entry, |entry, name| entry.with(name, call.param(name)));

        Some(Operation { broker: Arc::clone(&call.broker), entry, audit: route.audit })
    }

    /// Keeps only the kind of an error, since its reason may quote the request. A request that was turned down did
    /// nothing, unless it has steps.
    pub fn record(self, outcome: &Result) {
        let error = outcome.as_ref().err();
        if error.is_some_and(|error| !error.status.is_server_error()) && !matches!(self.audit, Audit::Stepwise(_)) {
            return;
        }

        let entry = self.entry.with("error", error.map(|error| error.error));
        if matches!(self.audit, Audit::Repeated(_)) {
            entry.record_in_series(&self.broker, Repeats::Routine);
        } else {
            entry.record(&self.broker);
        }
    }
}

/// The names of fields that are documented as `name:type`.
fn names(fields: &[&'static str]) -> impl Iterator<Item = &'static str> {
    fields.iter().copied().filter_map(|field| field.split(':').next())
}

/// Records that a user with valid credentials lacks the tag for a request.
pub fn record_refusal(broker: &Broker, user: &Principal, peer: Peer, error: &ApiError) {
    let fields = || json!({"name": &*user.name, "peer_host": peer.address.ip().to_string(), "error": error.reason});
    broker.metadata().events().history.record("user.access.refused", Some(&*user.name), fields);
}
