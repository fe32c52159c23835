//! Exchanges and virtual hosts.

use std::sync::Arc;

use warren_broker::Broker;
use warren_broker::stats::{Meter, Subject};
use warren_management::metrics::page::{Page, labels};
use warren_metastore::records::{Binding, Exchange};

use crate::selection::Selection;
use crate::traffic::{self, PUBLISHES};

/// A client that published to a deleted exchange may still hold its meter.
pub fn has_exchange(broker: &Broker, vhost: &str, name: &str) -> bool {
    name.is_empty() || broker.metadata().exchange(vhost, name).is_some()
}

/// What this node's clients published to each exchange.
pub fn write_traffic(page: &mut Page, selection: &Selection, broker: &Broker) {
    let row = |(subject, meter): (Subject, Arc<Meter>)| {
        let Subject::Exchange(vhost, name) = subject else { return None };
        (selection.has_vhost(&vhost) && has_exchange(broker, &vhost, &name))
            .then(|| (labels(&[("vhost", &vhost), ("exchange", &name)]), meter))
    };
    if selection.has_family("exchange_metrics") {
        let exchanges = broker.stats().meters().into_iter().filter_map(row);
        page.meters("exchange_", PUBLISHES, &traffic::meters(selection, broker.stats(), exchanges));
    }
}

/// The families that are the same on every node.
pub fn write_cluster(page: &mut Page, selection: &Selection, broker: &Broker) {
    let view = broker.metadata().projections().load();
    let vhosts = || view.vhosts().map(|vhost| &*vhost.name).filter(|name| selection.has_vhost(name));
    let exchanges = || {
        let all = vhosts().filter_map(|name| view.vhost(name)).flat_map(|vhost| vhost.exchanges());
        all.map(|exchange| &exchange.record().record).filter(|exchange| !exchange.name.is_empty())
    };
    let of = |x: &Exchange| labels(&[("vhost", &x.vhost), ("exchange", &x.name), ("type", x.kind.name())]);
    if selection.has_family("vhost_status") {
        page.metric("vhost_status", "Virtual hosts.", vhosts().map(|name| (labels(&[("vhost", name)]), 1)));
    }
    if selection.has_family("exchange_names") {
        page.metric("exchange_name", "Exchanges.", exchanges().map(|exchange| (of(exchange), 1)));
    }
    if selection.has_family("exchange_bindings") {
        let count = |x: &Exchange| Some((of(x), Binding::list_from(view.tree(), &x.vhost, &x.name).ok()?.len() as u64));
        page.metric("exchange_bindings", "Bindings from the exchange.", exchanges().filter_map(count));
    }
}
