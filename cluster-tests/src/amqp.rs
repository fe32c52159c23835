//! The little that tests need on top of lapin.
//!
//! A function that returns a [`Result`] leaves the outcome to the test. The others panic unless they succeed.

use std::ops::Range;
use std::time::Duration;

use lapin::options::{
    BasicAckOptions, BasicGetOptions, BasicPublishOptions, ConfirmSelectOptions, QueueDeclareOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{
    BasicProperties, Channel, Confirmation, Connection, ConnectionProperties, PublisherConfirm, Queue, Result,
};

use crate::{Node, runtime};

/// How long a healthy cluster may take to reply to a publish; generous, since the machine may be busy.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Connects to the node as `guest`.
pub async fn connect(node: &Node) -> Result<Connection> {
    let uri = format!("amqp://guest:guest@127.0.0.1:{}/%2f", node.amqp_port());
    Connection::connect(&uri, ConnectionProperties::default()).await
}

/// Connects until the node lets it, and opens a channel in confirm mode.
pub async fn confirm_channel(node: &Node) -> Result<(Connection, Channel)> {
    let connection = connect(node).await?;
    let channel = connection.create_channel().await?;
    channel.confirm_select(ConfirmSelectOptions::default()).await?;
    Ok((connection, channel))
}

/// Runs `work` to its end with a channel in confirm mode, for a test that is not asynchronous itself.
pub fn with_channel<T>(node: &Node, work: impl AsyncFnOnce(Channel) -> T) -> T {
    runtime().block_on(async {
        let (_connection, channel) = confirm_channel(node).await.expect("the node accepts a client");
        work(channel).await
    })
}

/// A string as the value of an argument or a header.
pub fn text(value: &str) -> AMQPValue {
    AMQPValue::LongString(value.into())
}

/// A table of arguments or headers.
pub fn table(entries: &[(&str, AMQPValue)]) -> FieldTable {
    let mut table = FieldTable::default();
    for (name, value) in entries {
        table.insert((*name).into(), value.clone());
    }
    table
}

/// Declares a durable queue with exactly these arguments.
pub async fn try_declare(channel: &Channel, queue: &str, arguments: &[(&str, AMQPValue)]) -> Result<Queue> {
    channel.queue_declare(queue.into(), QueueDeclareOptions::durable(), table(arguments)).await
}

/// Declares a durable queue of the type `kind`, and returns how many messages are ready in it.
pub async fn declare(channel: &Channel, queue: &str, kind: &str, arguments: &[(&str, AMQPValue)]) -> u32 {
    let typed = [&[("x-queue-type", text(kind))], arguments].concat();
    let declared = try_declare(channel, queue, &typed).await;
    declared.unwrap_or_else(|error| panic!("declaring {queue}: {error}")).message_count()
}

/// Declares a quorum queue.
pub async fn declare_quorum(channel: &Channel, queue: &str) -> Result<Queue> {
    try_declare(channel, queue, &[("x-queue-type", text("quorum"))]).await
}

/// Declares quorum queues of `members` replicas through the node, and publishes the message `kept` to each.
pub async fn declare_filled(node: &Node, queues: &[impl AsRef<str>], members: i32) {
    let (_connection, channel) = confirm_channel(node).await.expect("the node accepts a client");
    for queue in queues.iter().map(AsRef::as_ref) {
        declare(&channel, queue, "quorum", &[("x-quorum-initial-group-size", AMQPValue::LongInt(members))]).await;
        publish_confirmed(&channel, queue, b"kept").await;
    }
}

/// Shows that the node serves clients: it declares a quorum queue, and confirms one more message for it.
pub fn declare_and_publish(node: &Node, queue: &str) {
    with_channel(node, async |channel| {
        declare(&channel, queue, "quorum", &[]).await;
        publish_confirmed(&channel, queue, b"m").await;
    });
}

/// How many messages are ready.
pub async fn ready(channel: &Channel, queue: &str) -> Result<u32> {
    let options = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::durable() };
    let queue = channel.queue_declare(queue.into(), options, FieldTable::default()).await?;
    Ok(queue.message_count())
}

/// Publishes one persistent message to a queue; the reply is for the caller to await.
pub async fn publish_for_confirm(channel: &Channel, queue: &str, body: &[u8]) -> Result<PublisherConfirm> {
    channel
        .basic_publish(
            "".into(),
            queue.into(),
            BasicPublishOptions::default(),
            body,
            BasicProperties::default().with_delivery_mode(2),
        )
        .await
}

/// Publishes one persistent message to a queue and waits for its reply; `None` when none comes in time.
pub async fn publish(channel: &Channel, queue: &str, body: &[u8], limit: Duration) -> Result<Option<bool>> {
    let reply = publish_for_confirm(channel, queue, body).await?;
    match tokio::time::timeout(limit, reply).await {
        Ok(confirmation) => Ok(Some(matches!(confirmation?, Confirmation::Ack(_)))),
        Err(_) => Ok(None),
    }
}

/// Publishes one persistent message to a queue, which must confirm it within [`REPLY_TIMEOUT`].
pub async fn publish_confirmed(channel: &Channel, queue: &str, body: &[u8]) {
    let reply = publish(channel, queue, body, REPLY_TIMEOUT).await;
    assert!(matches!(reply, Ok(Some(true))), "publishing to {queue}: {reply:?}");
}

/// Publishes the numbers as text, one at a time. The queue must confirm each within `limit`.
pub async fn publish_numbers(channel: &Channel, queue: &str, numbers: Range<u32>, limit: Duration) {
    for number in numbers {
        let reply = publish(channel, queue, number.to_string().as_bytes(), limit).await;
        assert!(matches!(reply, Ok(Some(true))), "publishing {number} to {queue}: {reply:?}");
    }
}

/// Publishes `count` persistent messages before it waits for a reply. The queue must confirm them all.
pub async fn publish_batch(channel: &Channel, queue: &str, count: usize) {
    let mut confirms = Vec::new();
    for _ in 0..count {
        confirms.push(publish_for_confirm(channel, queue, b"m").await.expect("the channel is open"));
    }
    for confirm in confirms {
        let reply = confirm.await;
        assert!(matches!(reply, Ok(Confirmation::Ack(_))), "publishing to {queue}: {reply:?}");
    }
}

/// Publishes one transient message to a queue, and waits for no reply.
pub async fn publish_unconfirmed(channel: &Channel, queue: &str, body: &[u8]) {
    let sent = channel.basic_publish("".into(), queue.into(), Default::default(), body, BasicProperties::default());
    sent.await.expect("the channel is open");
}

/// Takes every ready message with `basic.get`, acknowledging each; returns the bodies.
pub async fn drain(channel: &Channel, queue: &str) -> Result<Vec<Vec<u8>>> {
    let mut bodies = Vec::new();
    while let Some(message) = channel.basic_get(queue.into(), BasicGetOptions::default()).await? {
        message.acker.ack(BasicAckOptions::default()).await?;
        bodies.push(message.delivery.data);
    }
    Ok(bodies)
}
