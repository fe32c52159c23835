//! The habits of a program that can lose messages or time, whether or not it recovers from faults.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::Value;
use warren_management::stats::{Kind, Query};
use warren_management::wire::Request;

use super::admin::{Admin, in_vhost};
use super::baseline::Baseline;
use super::observer::Counts;
use super::recording::{Activity, Name, Sample};
use crate::try_command::Error;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Risk {
    NoConfirms,
    Unroutable,
    AutomaticAcknowledgements,
    NoPrefetchLimit,
    NoHeartbeats,
    NoReplicas,
}

/// The cluster's queues and channels just before a fault.
#[derive(Debug, Default)]
pub struct Inventory {
    /// Exclusive and auto-delete queues. Their messages are not meant to last, so they carry no risks.
    pub temporary: BTreeSet<Name>,
    /// The other queues that have one replica.
    pub unreplicated: BTreeSet<Name>,
    /// The pids of channels with a prefetch limit for all their consumers together.
    pub limited_channels: BTreeSet<String>,
    pub has_transactions: bool,
}

impl Inventory {
    pub async fn take(admin: &Admin) -> Result<Self, Error> {
        let mut inventory = Inventory::default();
        let names = Request { columns: vec!["name".to_owned()], ..Request::default() };
        for vhost in admin.call(0, "list_vhosts", names).await?.rows.into_iter().map(Value::Object) {
            let vhost = vhost["name"].as_str().unwrap_or_default();
            let columns = ["name", "exclusive", "auto_delete", "members"].map(str::to_owned).to_vec();
            let request = Request { columns, ..in_vhost(vhost) };
            for queue in admin.call(0, "list_queues", request).await?.rows.into_iter().map(Value::Object) {
                let name =
                    Name { vhost: vhost.to_owned(), name: queue["name"].as_str().unwrap_or_default().to_owned() };
                if queue["exclusive"] == true || queue["auto_delete"] == true {
                    inventory.temporary.insert(name);
                } else if queue["members"].as_array().is_none_or(|members| members.len() < 2) {
                    inventory.unreplicated.insert(name);
                }
            }
        }

        for node in 0..admin.node_count() {
            for channel in admin.stats(node, Query::all(Kind::Channels)).await? {
                let fields = Value::Object(channel.fields);
                inventory.has_transactions |= fields["transactional"] == true;
                if fields["global_prefetch_count"].as_u64().is_some_and(|count| count > 0) {
                    inventory.limited_channels.insert(channel.key);
                }
            }
        }
        Ok(inventory)
    }
}

/// What was seen during the whole drill.
#[derive(Debug, Default)]
pub struct Risks {
    /// Each with the queues or exchanges that have it.
    pub found: BTreeMap<Risk, BTreeSet<Name>>,
    has_transactions: bool,
}

impl Risks {
    pub fn add_sample(&mut self, sample: &Sample) {
        if sample.connections.iter().any(|connection| connection.heartbeat == 0) {
            self.found.entry(Risk::NoHeartbeats).or_default();
        }
    }

    pub fn add_usage(&mut self, baseline: &Baseline, inventory: &Inventory) {
        for consumer in baseline.consumers.iter().filter(|consumer| !inventory.temporary.contains(&consumer.queue)) {
            let is_limited = consumer.prefetch > 0 || inventory.limited_channels.contains(&consumer.session);
            match (consumer.protocol.has_classic_consumers(), consumer.acknowledges) {
                (true, false) => self.add(Risk::AutomaticAcknowledgements, &consumer.queue),
                (true, true) if !is_limited => self.add(Risk::NoPrefetchLimit, &consumer.queue),
                _ => {}
            }
        }
        for queue in &inventory.unreplicated {
            self.add(Risk::NoReplicas, queue);
        }
        self.has_transactions |= inventory.has_transactions;
    }

    /// Call it once, at the end, when no confirm is outstanding any more.
    pub fn add_traffic(&mut self, totals: &BTreeMap<Activity, Counts>) {
        for (activity, counts) in totals {
            let Activity::Publishing(exchange) = activity else { continue };
            // Faults leave some publishes unconfirmed, so only an exchange without any confirm tells. A commit is as
            // safe as a confirm, and is not counted as one.
            if counts.confirms == 0 && !self.has_transactions {
                self.add(Risk::NoConfirms, exchange);
            }
            if counts.unroutable > 0 {
                self.add(Risk::Unroutable, exchange);
            }
        }
    }

    fn add(&mut self, risk: Risk, name: &Name) {
        self.found.entry(risk).or_default().insert(name.clone());
    }
}
