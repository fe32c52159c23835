//! Turns the nodes' statistics into samples. All clients of the cluster count as the program's.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use serde_json::Value;
use warren_broker::stats::Metric;
use warren_management::stats::{Kind, Query, Row};
use warren_management::wire::Request;
use warren_metastore::records::QueueKind;

use super::admin::Admin;
use super::listing::{self, Listing};
use super::recording::{Activity, Connection, Consumer, Name, Protocol, Sample};
use crate::try_command::Error;

/// The fields of a queue's row that count the messages which consumers have yet to settle.
const DEPTHS: [&str; 2] = ["messages_ready", "messages_unacknowledged"];

/// The metric that counts the direct replies whose requester was gone.
const DROPPED_REPLIES: &str = "warren_direct_replies_dropped_total";

/// The counts of one activity.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Publishes, deliveries, acknowledgements, or calls of `basic.get`.
    pub requests: u64,
    pub confirms: u64,
    pub unroutable: u64,
}

pub struct Observer {
    /// The node that a fault has taken away. It is not asked, and its clients count as gone.
    pub away: Option<usize>,
    admin: Admin,
    began: Instant,
    /// The latest readings of each running node.
    readings: BTreeMap<(usize, Activity), Counts>,
    /// The latest count of dropped direct replies of each running node.
    dropped_replies: BTreeMap<usize, u64>,
    /// Sums over all nodes and their restarts.
    totals: BTreeMap<Activity, Counts>,
    /// The queues that have had a consumer or an activity. Imported definitions may add thousands that have not.
    used: BTreeSet<Name>,
}

impl Observer {
    pub fn new(admin: Admin) -> Self {
        Observer {
            away: None,
            admin,
            began: Instant::now(),
            readings: BTreeMap::new(),
            dropped_replies: BTreeMap::new(),
            totals: BTreeMap::new(),
            used: BTreeSet::new(),
        }
    }

    /// The clock of the samples.
    pub fn now(&self) -> f64 {
        self.began.elapsed().as_millis() as f64 / 1000.0
    }

    pub fn totals(&self) -> &BTreeMap<Activity, Counts> {
        &self.totals
    }

    /// Call it for a node that has restarted, whose counters begin at zero.
    pub fn forget_readings(&mut self, node: usize) {
        self.readings.retain(|(of, _), _| *of != node);
        self.dropped_replies.remove(&node);
    }

    pub async fn sample(&mut self) -> Result<Sample, Error> {
        let mut sample = Sample { at: self.now(), ..Sample::default() };
        let nodes: Vec<usize> = (0..self.admin.node_count()).filter(|node| self.away != Some(*node)).collect();
        let listing = listing::take(&self.admin, nodes[0]).await?;
        let mut depths = BTreeMap::new();
        let mut subscriptions = Vec::new();
        for node in nodes {
            let query = Query::all(Kind::Connections).fields(&["timeout", "protocol", "user"]);
            let connections = self.admin.stats(node, query).await?;
            sample.consumers.extend(qos0_subscribers(&listing, node, &connections));
            sample.connections.extend(connections.into_iter().map(|row| {
                let heartbeat = row.fields.get("timeout").and_then(Value::as_u64).unwrap_or_default();
                Connection { pid: row.key, node, heartbeat }
            }));

            for mut queue in self.admin.stats(node, Query::all(Kind::Consumers)).await? {
                if let Some(Value::Array(consumers)) = queue.fields.remove("consumer_details") {
                    subscriptions.extend(consumers);
                }
            }

            let exchanges = self.admin.stats(node, Query::all(Kind::Exchanges)).await?;
            let queues = self.admin.stats(node, Query::all(Kind::Queues).fields(&DEPTHS)).await?;
            depths.extend(queues.iter().filter_map(|row| Some((row.key.clone(), depth(row)?))));
            for (activity, counts) in counters(&listing, &exchanges, &queues) {
                let new = self.count(node, &activity, counts);
                sample.dropping.extend(activity.default_exchange().filter(|_| new.unroutable > 0).cloned());
                if new.requests > 0 {
                    sample.activities.insert(activity);
                }
            }
            // The count is for the whole node, so it is charged to the default exchange of every virtual host in use.
            if self.has_dropped_replies(node).await? {
                sample.dropping.extend(self.totals.keys().filter_map(Activity::default_exchange).cloned());
            }
        }

        // A queue keeps the consumers of a lost node for a while, so count only those whose channel is still open.
        subscriptions.retain(|consumer| consumer["activity_status"] != "timeout");
        let sessions: BTreeSet<String> = subscriptions.iter().map(|consumer| text(&consumer["channel_pid"])).collect();
        let busy_nodes: BTreeSet<usize> = sample.connections.iter().map(|connection| connection.node).collect();
        for node in busy_nodes.into_iter().filter(|_| !sessions.is_empty()) {
            for client in self.admin.stats(node, Query::all(Kind::Clients).only(sessions.clone())).await? {
                let own = subscriptions.iter().filter(|details| details["channel_pid"] == client.key.as_str());
                sample.consumers.extend(own.map(|details| consumer(details, &client, node)));
            }
        }

        let consumed = sample.consumers.iter().map(|consumer| &consumer.queue);
        self.used.extend(consumed.chain(sample.activities.iter().filter_map(Activity::queue)).cloned());
        for (key, mut listed) in listing.into_iter().filter(|(_, listed)| self.used.contains(&listed.queue.name)) {
            // A stream keeps the messages that have been read, so its depth says nothing of work that waits.
            listed.queue.has_messages = listed.kind != QueueKind::Stream.name() && depths.get(&key) != Some(&0);
            sample.queues.push(listed.queue);
        }
        Ok(sample)
    }

    /// Whether the node has dropped a direct reply since its previous sample.
    async fn has_dropped_replies(&mut self, node: usize) -> Result<bool, Error> {
        let page = text(&self.admin.call(node, "metrics", Request::default()).await?.value["text"]);
        let line = page.lines().find(|line| line.starts_with(DROPPED_REPLIES));
        let count = line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or(0);
        Ok(self.dropped_replies.insert(node, count).unwrap_or(0) < count)
    }

    /// Adds what is new in a node's reading to the totals. Returns those new counts.
    fn count(&mut self, node: usize, activity: &Activity, now: Counts) -> Counts {
        // A queue has a row for its depth, without counts, beside the row with its counts.
        if now.requests == 0 {
            return Counts::default();
        }
        // A lower reading is that of an exchange or a queue which was deleted and declared again.
        let last = self.readings.insert((node, activity.clone()), now);
        let last = last.filter(|last| last.requests <= now.requests).unwrap_or_default();

        let new = Counts {
            requests: now.requests - last.requests,
            confirms: now.confirms.saturating_sub(last.confirms),
            unroutable: now.unroutable.saturating_sub(last.unroutable),
        };
        let total = self.totals.entry(activity.clone()).or_default();
        total.requests += new.requests;
        total.confirms += new.confirms;
        total.unroutable += new.unroutable;
        new
    }
}

/// An MQTT client's subscriptions with QoS 0 show only as a queue that it owns, and that has no consumer.
fn qos0_subscribers(listing: &Listing, node: usize, connections: &[Row]) -> Vec<Consumer> {
    let queues = listing.values().filter(|listed| listed.kind == QueueKind::MqttQos0.name());
    let subscribers = queues.filter_map(|listed| {
        let owner = connections.iter().find(|row| row.key == listed.owner)?;
        Some(Consumer {
            queue: listed.queue.name.clone(),
            session: owner.key.clone(),
            tag: String::new(),
            node,
            user: owner.text("user").to_owned(),
            protocol: Protocol::Mqtt,
            acknowledges: false,
            prefetch: 0,
        })
    });
    subscribers.collect()
}

/// The readings in one node's rows of exchanges and queues.
fn counters(listing: &Listing, exchanges: &[Row], queues: &[Row]) -> Vec<(Activity, Counts)> {
    let mut counters = Vec::new();
    for row in exchanges {
        let counts = Counts {
            requests: reading(row, Metric::Publish),
            confirms: reading(row, Metric::Confirm),
            unroutable: reading(row, Metric::DropUnroutable),
        };
        counters.extend(exchange_of_key(&row.key).map(|exchange| (Activity::Publishing(exchange), counts)));
    }

    for row in queues {
        let Some(queue) = listing.get(&row.key).map(|listed| &listed.queue.name) else { continue };
        let sum = |metrics: &[Metric]| Counts {
            requests: metrics.iter().map(|metric| reading(row, *metric)).sum(),
            ..Counts::default()
        };
        counters.extend([
            (Activity::Routing(queue.clone()), sum(&[Metric::Publish])),
            (Activity::Polling(queue.clone()), sum(&[Metric::Get, Metric::GetNoAck, Metric::GetEmpty])),
            (Activity::Acknowledging(queue.clone()), sum(&[Metric::Ack])),
            (Activity::Receiving(queue.clone()), sum(&[Metric::Deliver, Metric::DeliverNoAck])),
        ]);
    }
    counters
}

/// `None` unless the row is from the queue's leader.
fn depth(row: &Row) -> Option<u64> {
    DEPTHS.iter().map(|field| row.fields.get(*field)?.as_u64()).sum()
}

fn consumer(details: &Value, client: &Row, node: usize) -> Consumer {
    Consumer {
        queue: Name { vhost: text(&details["queue"]["vhost"]), name: text(&details["queue"]["name"]) },
        session: client.key.clone(),
        tag: text(&details["consumer_tag"]),
        node,
        user: client.text("user").to_owned(),
        protocol: Protocol::of(client.text("protocol")),
        acknowledges: details["ack_required"] == true,
        prefetch: details["prefetch_count"].as_u64().unwrap_or_default(),
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn reading(row: &Row, metric: Metric) -> u64 {
    row.readings.get(metric.name()).map_or(0, |reading| reading.value)
}

/// The inverse of [`warren_management::stats::exchange_key`].
fn exchange_of_key(key: &str) -> Option<Name> {
    let (length, names) = key.split_once(':')?;
    let (vhost, name) = names.split_at_checked(length.parse().ok()?)?;
    Some(Name { vhost: vhost.to_owned(), name: name.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exchange_is_found_from_the_key_of_its_statistics() {
        let key = warren_management::stats::exchange_key("a:é", "3:orders");
        assert_eq!(exchange_of_key(&key), Some(Name { vhost: "a:é".into(), name: "3:orders".into() }));
    }
}
