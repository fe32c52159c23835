//! Shovels and federation links under what operators do every day: imports, renames, and changes of permissions.

pub mod links;
pub mod sharing;
pub mod shovels;
pub mod workload;

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use warren_broker::definitions::{Count, Document, ImportOptions};
use warren_broker::operations::Actor;
use warren_client::Uri;
use warren_client::amqp091::{Client, Event};
use warren_metastore::records::TopicPermission;
use warren_proto::amqp091::{BasicAck, BasicConsume, BasicQos, ConfirmSelect, Properties, RawPublish};

use crate::clients::{short, uri};
use crate::node::{AMQP_PORT, HOSTS};
use crate::scripts::delivery;
use crate::world::{Attempt, TICK, World};

/// The routing key that a [restricted](restrict) user may publish with.
const OPEN: &str = "open";
const CLOSED: &str = "closed";
/// Long enough for several rounds of the service that starts workers, and for several reconnects.
const SETTLE: Duration = Duration::from_secs(2);
/// Longer than a worker takes to move to another node, or to try a former queue again.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn import(world: &World, node: usize, definitions: &Value) -> Attempt {
    let document = Document::parse(definitions.to_string().as_bytes())?;
    let import = world.operate(node, |broker| async move {
        broker.import_definitions(&Actor::Operator, document, ImportOptions::default(), &Count::default()).await
    });
    import.await.map(drop)
}

async fn rename_cluster(world: &World, node: usize, name: String) -> Attempt {
    let rename = world.operate(node, |broker| async move {
        broker.parameters().set_global_parameter(&Actor::Operator, "cluster_name", name.into()).await
    });
    rename.await
}

/// Lets a user publish to a topic exchange with the keys that match `write`.
async fn restrict(world: &World, node: usize, user: &str, exchange: &str, write: &str) -> Attempt {
    let grant = TopicPermission {
        user: user.into(),
        vhost: "/".into(),
        exchange: exchange.into(),
        write: write.into(),
        read: ".*".into(),
        ..TopicPermission::default()
    };
    world
        .operate(node, |broker| async move { broker.accounts().set_topic_permissions(&Actor::Operator, grant).await })
        .await
}

pub fn parameter(component: &str, name: &str, value: Value) -> Value {
    json!({"vhost": "/", "component": component, "name": name, "value": value})
}

pub fn queue(name: &str, arguments: Value) -> Value {
    json!({"vhost": "/", "name": name, "durable": true, "arguments": arguments})
}

fn quorum_queue(name: &str) -> Value {
    queue(name, json!({"x-queue-type": "quorum"}))
}

pub fn binding(exchange: &str, queue: &str) -> Value {
    json!({"vhost": "/", "source": exchange, "destination": queue, "destination_type": "queue", "routing_key": "#"})
}

fn permission(user: &str, vhost: &str) -> Value {
    json!({"user": user, "vhost": vhost, "configure": ".*", "write": ".*", "read": ".*"})
}

fn address(user: &str, node: usize, vhost: &str) -> String {
    format!("amqp://{user}:guest@{}/{}?heartbeat=5", HOSTS[node], vhost.replace('/', "%2F"))
}

async fn connect(node: usize, vhost: &str) -> Attempt<Client> {
    Ok(Client::open(&Uri { vhost: vhost.into(), ..uri(node, AMQP_PORT, "guest") }, "simulated").await?)
}

/// Publishes each number with its routing key. Returns once all are confirmed.
async fn publish_at(node: usize, vhost: &str, exchange: &str, messages: &[(u64, &str)]) -> Attempt {
    let mut client = connect(node, vhost).await?;
    client.call(ConfirmSelect::default()).await?;
    for (number, key) in messages {
        let publish = RawPublish { exchange, routing_key: key.as_bytes(), mandatory: true, immediate: false };
        let properties = Properties { message_id: Some(short(&format!("m{number}"))), ..Properties::persistent() };
        client.publish(publish, |out| properties.encode(out), &Bytes::from(number.to_string()));
    }

    let mut unconfirmed = Vec::from_iter(1..=messages.len() as u64);
    while !unconfirmed.is_empty() {
        match client.events().pop_front() {
            Some(Event::Confirm { tag, multiple, accepted: true }) => {
                unconfirmed.retain(|other| *other > tag || (*other < tag && !multiple));
            }
            Some(other) => return Err(format!("{other:?} in place of a confirm").into()),
            None => client.exchange().await?,
        }
    }
    client.close().await;
    Ok(())
}

async fn publish(vhost: &str, exchange: &str, key: &str, numbers: Range<u64>) -> Attempt {
    publish_at(0, vhost, exchange, &Vec::from_iter(numbers.map(|number| (number, key)))).await
}

async fn subscribe(node: usize, queue: &str) -> Attempt<Client> {
    let mut client = connect(node, "/").await?;
    client.call(BasicQos { prefetch_count: 100, ..Default::default() }).await?;
    client.call(BasicConsume { queue: short(queue), ..Default::default() }).await?;
    Ok(client)
}

/// Acknowledges the next message. Returns its number, and whether it is a redelivery.
async fn receive(consumer: &mut Client) -> Attempt<(u64, bool)> {
    let content = delivery(consumer).await?;
    consumer.send(BasicAck { delivery_tag: content.method.delivery_tag, multiple: false });
    consumer.flush()?;
    Ok((std::str::from_utf8(&content.body)?.parse()?, content.method.redelivered))
}

/// Takes messages until all of `owed` have come, and the queue has then been silent for a while.
async fn take(queue: &str, owed: Range<u64>) -> Attempt<Vec<u64>> {
    let mut consumer = subscribe(0, queue).await?;
    let mut owed = Vec::from_iter(owed);
    let mut taken = Vec::new();
    while let Ok(received) =
        timeout(if owed.is_empty() { SETTLE } else { ARRIVAL_TIMEOUT }, receive(&mut consumer)).await
    {
        let (number, _) = received?;
        owed.retain(|other| *other != number);
        taken.push(number);
    }
    consumer.close().await;
    if owed.is_empty() { Ok(taken) } else { Err(format!("{queue} lacks the confirmed messages {owed:?}").into()) }
}

/// The queue has to get exactly these messages, in order.
async fn expect(queue: &str, numbers: Range<u64>) -> Attempt {
    assert_eq!(take(queue, numbers.clone()).await?, Vec::from_iter(numbers), "in {queue}");
    Ok(())
}

/// Waits until `holds` returns true.
async fn until(what: &str, holds: impl AsyncFn() -> Attempt<bool>) -> Attempt {
    let deadline = Instant::now() + ARRIVAL_TIMEOUT;
    while !holds().await? {
        if Instant::now() > deadline {
            return Err(format!("timed out waiting for {what}").into());
        }
        sleep(TICK).await;
    }
    Ok(())
}

/// Imports definitions, and waits for the workers to follow.
async fn define(world: &World, definitions: Value) -> Attempt {
    import(world, 0, &definitions).await?;
    sleep(SETTLE).await;
    Ok(())
}
