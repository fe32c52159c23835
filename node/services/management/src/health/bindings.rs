//! Finds the bindings of headers exchanges that have a list or a table as a value.
//!
//! Such a value matches only a header that equals it. A list is easily
//! mistaken for "any of these", so its destination may miss messages that it is meant to get.

use warren_broker::Broker;
use warren_metastore::records::{Binding, ExchangeKind};
use warren_proto::amqp091::{FieldTable, FieldValue};

/// All such bindings, by virtual host and exchange.
pub(super) fn with_compound_values(broker: &Broker) -> Vec<Binding> {
    let view = broker.metadata().projections().load();
    let tree = broker.metadata().tree();
    let vhosts = view.vhosts().filter_map(|vhost| view.vhost(&vhost.name));
    let exchanges = vhosts.flat_map(|vhost| vhost.exchanges()).map(|exchange| exchange.record());

    let mut found = Vec::new();
    for exchange in exchanges.filter(|exchange| *exchange.routing_kind() == ExchangeKind::Headers) {
        let bindings = Binding::list_from(&tree, &exchange.vhost, &exchange.name).unwrap_or_default();
        found.extend(bindings.into_iter().filter(|binding| has_compound_value(&binding.arguments)));
    }
    found.sort_by(|a, b| (&a.vhost, &a.source, &a.destination).cmp(&(&b.vhost, &b.source, &b.destination)));
    found
}

/// Whether a binding argument that is compared with headers is a list or a table. Arguments that start with `x-` are
/// compared only in the `-with-x` modes.
fn has_compound_value(arguments: &[u8]) -> bool {
    let arguments = FieldTable::decode_bare(arguments).unwrap_or_default();
    let with_x = arguments.get("x-match").and_then(FieldValue::as_str).is_some_and(|mode| mode.ends_with("-with-x"));
    let is_compound = |value: &FieldValue| matches!(value, FieldValue::Array(_) | FieldValue::Table(_));
    arguments.iter().any(|(name, value)| is_compound(value) && (with_x || !name.starts_with("x-")))
}
