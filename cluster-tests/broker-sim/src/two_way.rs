//! A cutover's two-way link, between two virtual hosts that stand for the two clusters.
//!
//! Every confirmed message must reach the side that has a consumer. Until a node crashes, it must do so once and in
//! order. The nodes of the link, of the source and of the clients differ, so a crash hits one end at a time.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio::time::{sleep, timeout};
use warren_broker::operations::Actor;
use warren_broker::operations::admin::VhostChange;
use warren_client::Uri;
use warren_client::amqp091::{Client, Event};
use warren_metastore::records::{Permission, QueueKind};
use warren_proto::amqp091::{BasicAck, BasicConsume, ConfirmSelect, Method, QueueDeclare};

use crate::clients::{Queue, publisher, short, uri};
use crate::faults::{Fault, Order};
use crate::node::{AMQP_PORT, HOSTS};
use crate::scripts::delivery;
use crate::world::{Attempt, World};

const QUEUE: &str = "orders";
/// A queue with room for one message, which lives for [`TIGHT_TTL_MS`].
const TIGHT_QUEUE: &str = "prices";
/// Longer than the round trips of one batch, and shorter than the interval at which an idle link polls.
const TIGHT_TTL_MS: i64 = 300;
const COMPONENT: &str = "federation-upstream";
const UPSTREAM: &str = "cutover";
const CLIENTS_NODE: usize = 1;
const SOURCE: Side = Side { vhost: "old", node: 2, queue: QUEUE };
const TARGET: Side = Side { vhost: "/", node: 0, queue: QUEUE };
/// Several batches of the way back, so that a crash finds messages under way.
const BACKLOG: u64 = 600;
/// Several rounds of a link, in which it follows the consumers.
const SETTLE: Duration = Duration::from_secs(2);
/// Longer than a node takes to restart, and its link to try again.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
const ALARM_MS: u64 = 12_000;

pub async fn run(world: &World, kind: QueueKind) -> Attempt {
    set_up(world, kind).await?;
    follow_consumer(TARGET, SOURCE, 0..20).await?;
    follow_consumer(SOURCE, TARGET, 20..40).await?;
    return_within_tight_limits().await?;
    move_consumer_in_alarm(world, 40..60).await?;

    let mut next = 60;
    for (from, to) in [(TARGET, SOURCE), (SOURCE, TARGET)] {
        for node in [TARGET.node, SOURCE.node] {
            from.publish(next..next + BACKLOG).await?;
            consume_across_crash(world, to, node, next..next + BACKLOG).await?;
            next += BACKLOG;
        }
    }

    let clear = world.operate(CLIENTS_NODE, |broker| async move {
        broker.parameters().clear_parameter(&Actor::Operator, TARGET.vhost, COMPONENT, UPSTREAM).await
    });
    clear.await
}

async fn set_up(world: &World, kind: QueueKind) -> Attempt {
    let add = world.operate(CLIENTS_NODE, |broker| async move {
        broker.accounts().add_vhost(&Actor::Operator, SOURCE.vhost, &VhostChange::default()).await?;
        broker.accounts().set_permissions(&Actor::Operator, Permission::full("guest", SOURCE.vhost)).await
    });
    add.await?;
    sleep(SETTLE).await;
    for side in [SOURCE, TARGET] {
        let mut client = side.connect(side.node).await?;
        Queue::new(QUEUE, kind, 3).declare(&mut client).await?;
        let tight = Queue::new(TIGHT_QUEUE, kind, 3).with("x-max-length", 1_i64).with("x-message-ttl", TIGHT_TTL_MS);
        tight.declare(&mut client).await?;
    }

    let upstream = json!({
        "uri": format!("amqp://guest:guest@{}/{}", HOSTS[SOURCE.node], SOURCE.vhost),
        "move": true, "all-queues": true, "two-way": true, "prefetch-count": 50, "reconnect-delay": 1,
    });
    let set = world.operate(CLIENTS_NODE, |broker| async move {
        broker.parameters().set_parameter(&Actor::Operator, TARGET.vhost, COMPONENT, UPSTREAM, upstream).await
    });
    set.await?;
    Ok(())
}

async fn follow_consumer(from: Side, to: Side, numbers: Range<u64>) -> Attempt {
    from.publish(numbers.clone()).await?;
    sleep(SETTLE).await;
    assert_eq!(to.ready().await?, 0, "messages have moved without a consumer");
    to.consume_in_order(numbers).await
}

/// The source's consumer keeps up, so the limits of the target's queue must remove nothing.
async fn return_within_tight_limits() -> Attempt {
    let target = Side { queue: TIGHT_QUEUE, ..TARGET };
    let mut consumer = Side { queue: TIGHT_QUEUE, ..SOURCE }.subscribe().await?;
    // The first message may expire while the link opens its channels.
    target.publish(0..1).await?;
    let _ = timeout(SETTLE, receive(&mut consumer)).await;

    for round in 1..=5 {
        // The pauses differ, so that the messages meet the idle link at different times between two polls.
        sleep(SETTLE + Duration::from_millis(100 * round)).await;
        let numbers = 2 * round..2 * round + 2;
        for number in numbers.clone() {
            target.publish(number..number + 1).await?;
            sleep(Duration::from_millis(150)).await;
        }
        for number in numbers {
            assert_eq!(receive(&mut consumer).await.ok(), Some(number), "a limit has removed a confirmed message");
        }
    }
    consumer.close().await;
    Ok(())
}

async fn move_consumer_in_alarm(world: &World, numbers: Range<u64>) -> Attempt {
    TARGET.publish(numbers.clone()).await?;
    world.order.set(Some(Order { fault: Fault::MemoryAlarm, node: SOURCE.node, lasts_ms: ALARM_MS }));
    sleep(SETTLE).await;
    let consumer = SOURCE.subscribe().await?;
    sleep(SETTLE).await;
    assert_eq!(TARGET.ready().await?, numbers.end - numbers.start, "the link has taken messages during an alarm");

    consumer.close().await;
    TARGET.consume_in_order(numbers).await?;
    sleep(Duration::from_millis(ALARM_MS)).await;
    assert_eq!([SOURCE.ready().await?, TARGET.ready().await?], [0, 0], "the alarm has left second copies");
    Ok(())
}

async fn consume_across_crash(world: &World, side: Side, node: usize, numbers: Range<u64>) -> Attempt {
    let mut owed: BTreeSet<u64> = numbers.collect();
    let mut consumer = side.subscribe().await?;
    // Second copies from an earlier crash may come first.
    while !owed.remove(&receive(&mut consumer).await?) {}
    world.sleep(0..100).await;
    world.order.set(Some(Order { fault: Fault::Kill, node, lasts_ms: 1_000 }));

    while !owed.is_empty() {
        let received = receive(&mut consumer).await;
        let number = received.map_err(|error| format!("{} confirmed messages are lost: {error}", owed.len()))?;
        owed.remove(&number);
    }
    consumer.close().await;
    sleep(SETTLE * 2).await;
    Ok(())
}

/// Acknowledges the next message, and returns its number.
async fn receive(consumer: &mut Client) -> Attempt<u64> {
    let content = timeout(DELIVERY_TIMEOUT, delivery(consumer)).await??;
    consumer.send(BasicAck { delivery_tag: content.method.delivery_tag, multiple: false });
    consumer.flush()?;
    Ok(std::str::from_utf8(&content.body)?.parse::<u64>()?)
}

/// One end of the link.
#[derive(Clone, Copy)]
struct Side {
    vhost: &'static str,
    /// The first leader of its queue.
    node: usize,
    queue: &'static str,
}

impl Side {
    async fn connect(self, node: usize) -> Attempt<Client> {
        let address = Uri { vhost: self.vhost.into(), heartbeat: None, ..uri(node, AMQP_PORT, "guest") };
        Ok(Client::open(&address, "simulated").await?)
    }

    /// Returns once all messages are confirmed.
    async fn publish(self, numbers: Range<u64>) -> Attempt {
        let mut client = self.connect(CLIENTS_NODE).await?;
        client.call(ConfirmSelect::default()).await?;
        let count = numbers.end - numbers.start;
        for number in numbers {
            publisher::publish(&mut client, "", self.queue, &Bytes::from(number.to_string()));
        }

        // One queue confirms in order.
        loop {
            match client.events().pop_front() {
                Some(Event::Confirm { tag, accepted: true, .. }) if tag == count => return Ok(()),
                Some(Event::Confirm { accepted: true, .. }) => {}
                Some(other) => return Err(format!("{other:?} in place of a confirm").into()),
                None => client.exchange().await?,
            }
        }
    }

    async fn subscribe(self) -> Attempt<Client> {
        let mut client = self.connect(CLIENTS_NODE).await?;
        client.call(BasicConsume { queue: short(self.queue), ..Default::default() }).await?;
        Ok(client)
    }

    async fn consume_in_order(self, numbers: Range<u64>) -> Attempt {
        let mut consumer = self.subscribe().await?;
        for number in numbers {
            assert_eq!(receive(&mut consumer).await?, number);
        }
        assert!(timeout(SETTLE, delivery(&mut consumer)).await.is_err(), "a message has come twice");
        consumer.close().await;
        sleep(SETTLE).await;
        Ok(())
    }

    async fn ready(self) -> Attempt<u64> {
        let mut client = self.connect(CLIENTS_NODE).await?;
        match client.call(QueueDeclare { queue: short(self.queue), passive: true, ..Default::default() }).await? {
            Method::QueueDeclareOk(declared) => Ok(declared.message_count.into()),
            other => Err(format!("{other:?} in reply to a declare").into()),
        }
    }
}
