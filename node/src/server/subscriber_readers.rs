//! Finds the users who consume from a subscriber's queue on the previous release, and whom this release would refuse.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use warren_broker::access::is_private_queue;
use warren_management::wire::{Request, Row};
use warren_metastore::records::Queue;

use super::running_node::{QueryError, RunningNode};

/// The search is only advice, so a cluster with very many consumers must not make the whole check time out.
const TIMEOUT: Duration = Duration::from_secs(5);
/// What the consumer tags of MQTT sessions, of their shared subscriptions and of STOMP subscriptions begin with.
const SUBSCRIBER_TAGS: [&str; 4] = ["mqtt-qos", "mqtt-shared-", "T_", "Q_"];

/// Names those users and the remedy. `None` if there are none, or the node does not list them in time.
pub async fn warning(node: &RunningNode) -> Option<String> {
    let users = tokio::time::timeout(TIMEOUT, refused_users(node)).await.ok()?.ok()?;
    let names: Vec<String> = users.iter().map(|name| format!("'{name}'")).collect();
    (!names.is_empty()).then(|| {
        format!(
            "these users can no longer consume from the queues of MQTT or STOMP subscribers: {}; give them the tag \
             administrator, or bind a queue of their own to the topic",
            names.join(", ")
        )
    })
}

async fn refused_users(node: &RunningNode) -> Result<BTreeSet<String>, QueryError> {
    let mut readers = BTreeSet::new();
    for vhost in node.ask("list_vhosts", Request::default()).await?.rows {
        let columns = ["queue_name", "consumer_tag", "user"].map(String::from).into();
        let request = Request { vhost: text(&vhost, "name").to_owned(), columns, ..Request::default() };
        let consumers = node.ask("list_consumers", request).await?.rows;
        readers.extend(consumers.iter().filter(|row| is_outsider(row)).map(|row| text(row, "user").to_owned()));
    }

    for user in node.ask("list_users", Request::default()).await?.rows {
        let mut tags = user.get("tags").and_then(Value::as_array).into_iter().flatten();
        if tags.any(|tag| tag == "administrator") {
            readers.remove(text(&user, "user"));
        }
    }
    Ok(readers)
}

/// Whether a consumer is a client that reads a private queue without being its subscriber.
fn is_outsider(consumer: &Row) -> bool {
    let queue = Queue { name: text(consumer, "queue_name").into(), ..Queue::default() };
    let is_subscriber = SUBSCRIBER_TAGS.iter().any(|prefix| text(consumer, "consumer_tag").starts_with(prefix));
    is_private_queue(&queue) && !is_subscriber && !text(consumer, "user").is_empty()
}

fn text<'a>(row: &'a Row, column: &str) -> &'a str {
    row.get(column).and_then(Value::as_str).unwrap_or_default()
}
