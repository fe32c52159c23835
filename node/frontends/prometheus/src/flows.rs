//! Message counters of channels, exchanges and queues in combination.

use std::sync::Arc;

use warren_broker::Broker;
use warren_broker::stats::{Flow, Meter, Metric};
use warren_management::metrics::page::{Counter, Page, labels};

use crate::clients::pid;
use crate::selection::Selection;
use crate::topology::has_exchange;
use crate::traffic::{self, DELIVERIES, PUBLISHES};

/// Whether a flow names a channel, an exchange and a queue.
type Shape = [bool; 3];

pub fn write(page: &mut Page, selection: &Selection, broker: &Broker) {
    let copies = if selection.is_aggregated() { Metric::Routed } else { Metric::Publish };
    let routed = [("messages_published_total", "Messages routed to the queue.", copies)];
    let families: [(&str, &str, &[Counter], Shape); 4] = [
        ("channel_exchange_metrics", "channel_", PUBLISHES, [true, true, false]),
        ("channel_queue_metrics", "channel_", DELIVERIES, [true, false, true]),
        ("queue_exchange_metrics", "queue_exchange_", &routed, [false, true, true]),
        ("channel_queue_exchange_metrics", "queue_", &routed, [true, true, true]),
    ];
    let flows = if selection.is_aggregated() { Vec::new() } else { broker.stats().flows().list() };
    for (_, stem, counters, shape) in families.into_iter().filter(|(family, ..)| selection.has_family(family)) {
        let row = |(flow, meter): &(Flow, Arc<Meter>)| Some((labels_of(selection, broker, flow)?, Arc::clone(meter)));
        let rows = flows.iter().filter(|(flow, _)| shape_of(flow) == shape).filter_map(row);
        page.meters(stem, counters, &traffic::meters(selection, broker.stats(), rows));
    }
}

fn shape_of(flow: &Flow) -> Shape {
    [flow.session.is_some(), flow.exchange.is_some(), flow.queue.is_some()]
}

/// `None` if the flow is not selected, or one of its objects is gone.
fn labels_of(selection: &Selection, broker: &Broker, flow: &Flow) -> Option<String> {
    let vhost = &*flow.vhost;
    let exchange = flow.exchange.as_deref();
    if !selection.has_vhost(vhost) || exchange.is_some_and(|name| !has_exchange(broker, vhost, name)) {
        return None;
    }
    let view = broker.metadata().projections().load();
    let queue = match flow.queue {
        Some(group) => Some(&*view.queue_of_group(group).filter(|queue| selection.has_queue(vhost, &queue.name))?.name),
        None => None,
    };
    let channel = flow.session.map(|id| pid(broker, id));
    let pairs = [("channel", channel.as_deref()), ("vhost", Some(vhost)), ("exchange", exchange), ("queue", queue)];
    Some(labels(&Vec::from_iter(pairs.into_iter().filter_map(|(name, value)| Some((name, value?))))))
}
