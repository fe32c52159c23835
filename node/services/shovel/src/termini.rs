//! Finds the queues and exchanges of this cluster that shovels consume from or publish to.

use warren_broker::Broker;
use warren_metastore::records::DestinationKind;

use crate::Service;
use crate::job::Kind;
use crate::shovel::{Side, Terminus};

/// A shovel that has a certain queue or exchange at one of its ends.
#[derive(Debug)]
pub struct ShovelUse {
    /// The shovel's virtual host. A static shovel has none.
    pub vhost: Option<String>,
    /// The shovel's name.
    pub name: String,
    /// Whether the shovel consumes from that end. Otherwise it publishes to it.
    pub is_source: bool,
}

/// The shovels whose definitions name a queue or an exchange, running or not. Only URIs without a host count, because a
/// host name does not tell whether it leads to this cluster.
pub fn shovels_using(broker: &Broker, vhost: &str, kind: DestinationKind, name: &str) -> Vec<ShovelUse> {
    let Ok(service) = Service::of(broker) else { return Vec::new() };
    let names_it = |side: &Side| {
        let is_here = side.uris.iter().any(|uri| side.protocol.is_local(uri) && uri.vhost == vhost);
        is_here && is_named(&side.terminus.resolved(), kind, name)
    };

    let jobs = service.jobs();
    let mut found = Vec::new();
    for job in jobs.values().filter(|job| job.removed.is_none()) {
        let Some(shovel) = service.shovel_of(job) else { continue };
        for (side, is_source) in [(&shovel.source, true), (&shovel.destination, false)] {
            if names_it(side) {
                let vhost = (job.key.kind != Kind::Static).then(|| job.key.vhost.clone());
                found.push(ShovelUse { vhost, name: job.key.name.clone(), is_source });
            }
        }
    }
    found.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
    found
}

fn is_named(terminus: &Terminus, kind: DestinationKind, name: &str) -> bool {
    match (terminus, kind) {
        (Terminus::Queue(queue), DestinationKind::Queue) => queue == name,
        (Terminus::Exchange { name: Some(exchange), .. }, DestinationKind::Exchange) => exchange == name,
        // The default exchange routes by queue name.
        (Terminus::Exchange { name: Some(exchange), key: Some(key) }, DestinationKind::Queue) => {
            exchange.is_empty() && key == name
        }
        _ => false,
    }
}
