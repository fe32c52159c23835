//! Fixed stories of messages that do not fit on a disk. A node that exits fails the run by itself.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use warren_broker::alarms::DiskLimit;
use warren_client::amqp091::{Client, Event};
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicAck, BasicConsume, ConfirmSelect, ExchangeDeclare, Properties, QueueBind};
use warren_proto::table::FieldTable;

use super::MESSAGE_BYTES;
use crate::clients::receiver::{Mode, Receiver, Settlement};
use crate::clients::sender::{publish, publish_with};
use crate::clients::{Queue, connect_without_heartbeats as connect, short};
use crate::scripts::confirmed;
use crate::world::{Attempt, TICK, World};

/// The node with the small disk in [`small_follower`]. It leads no replicated queue.
pub const SMALL_NODE: usize = 2;
pub const SMALL_DISK_MIB: u64 = 40;

async fn publisher() -> Attempt<Client> {
    let mut client = connect(0).await?;
    client.call(ConfirmSelect::default()).await?;
    Ok(client)
}

async fn fill(client: &mut Client, queue: &str, messages: u64) -> Attempt {
    for _ in 0..messages {
        publish(client, "", queue, &Bytes::from(vec![0; MESSAGE_BYTES]));
        confirmed(client).await?;
    }
    Ok(())
}

/// Acknowledges at least `messages` deliveries of a queue.
async fn consume(queue: &str, messages: u64) -> Attempt {
    let mut receiver = Receiver::open(0, queue, Mode::Consume, 100, 0).await?;
    let mut received = 0;
    while received < messages {
        for delivery in receiver.exchange(TICK).await? {
            receiver.settle(delivery.tag, Settlement::Ack);
            received += 1;
        }
    }
    // This writes the last acknowledgements.
    receiver.exchange(Duration::from_secs(1)).await.map(drop)
}

/// Whether a leader on any node holds messages back until space is freed.
fn has_shortage(world: &World) -> bool {
    let mut brokers = world.nodes.iter().filter_map(|node| node.borrow().broker());
    brokers.any(|(broker, runtime)| {
        // The node's clock is its runtime's.
        let _entered = runtime.enter();
        !broker.queue_hosts().disk_shortages().is_empty()
    })
}

/// A backlog that takes 40 of each disk's 64 MiB expires into three queues. The letters that do not fit wait, and
/// arrive as consumers make room.
pub async fn dead_letters(world: &World) -> Attempt {
    const MESSAGES: u64 = 80;
    const TTL_MS: u64 = 20_000;

    let mut client = publisher().await?;
    let targets = ["audit", "billing", "shipping"];
    for (name, kind) in targets.into_iter().zip([QueueKind::Classic, QueueKind::Classic, QueueKind::Quorum]) {
        Queue::new(name, kind, 3).declare(&mut client).await?;
        client.call(QueueBind { queue: short(name), exchange: short("amq.fanout"), ..Default::default() }).await?;
    }
    let source = Queue::new("orders", QueueKind::Classic, 3).with("x-dead-letter-exchange", "amq.fanout");
    source.with("x-message-ttl", TTL_MS as i64).declare(&mut client).await?;
    fill(&mut client, "orders", MESSAGES).await?;

    sleep(Duration::from_millis(2 * TTL_MS)).await;
    let waiting = world.queue_stats("orders").await?.dead;
    for name in targets {
        let arrived = world.queue_stats(name).await?.ready;
        assert!(arrived + waiting >= MESSAGES, "{name} has {arrived} letters, and {waiting} wait");
    }

    let [first, second, third] = targets.map(|name| consume(name, MESSAGES));
    tokio::try_join!(first, second, third).map(drop)
}

/// One follower has a small disk, and the leader a large one.
pub async fn small_follower(world: &World) -> Attempt {
    Queue::new("jobs", QueueKind::Quorum, 3).declare_at(0).await?;
    refuse_what_never_fits().await?;
    settle_behind_held_publish(world).await?;
    drain_delayed_messages(world).await
}

async fn refuse_what_never_fits() -> Attempt {
    let mut client = publisher().await?;
    publish(&mut client, "", "jobs", &Bytes::from(vec![0; 14 << 20]));
    let refusal = confirmed(&mut client).await.expect_err("the message takes over a third of a disk").to_string();
    assert!(refusal.contains("too large for a disk of queue 'jobs'"), "{refusal}");
    Ok(())
}

/// A message fits only once its own channel has acknowledged the backlog.
async fn settle_behind_held_publish(world: &World) -> Attempt {
    const BACKLOG: u64 = 52;

    let mut client = publisher().await?;
    fill(&mut client, "jobs", BACKLOG).await?;
    client.call(BasicConsume { queue: short("jobs"), ..Default::default() }).await?;
    while (client.events().len() as u64) < BACKLOG {
        client.exchange().await?;
    }
    client.events().clear();

    publish(&mut client, "", "jobs", &Bytes::from(vec![0; 6 << 20]));
    assert!(timeout(Duration::from_secs(5), confirmed(&mut client)).await.is_err(), "the message was not held");
    assert!(has_shortage(world), "no node says why the message waits");

    client.send(BasicAck { delivery_tag: BACKLOG, multiple: true });
    while client.events().len() < 2 {
        client.exchange().await?;
    }
    assert!(client.events().iter().any(|event| matches!(event, Event::Confirm { accepted: true, .. })));
    client.send(BasicAck { delivery_tag: BACKLOG + 1, multiple: false });
    client.close().await;
    Ok(())
}

/// Small delayed messages fill the disk up to its alarm. Each is then released to a replicated queue, and to one in the
/// small node's classic store.
async fn drain_delayed_messages(world: &World) -> Attempt {
    const DELAY_MS: u64 = 30_000;
    const BURST: u64 = 100;

    // The default limit of so small a disk leaves less room than the classic store keeps in dead messages.
    let raise_limit = world.operate(SMALL_NODE, |broker| async move {
        broker.alarms().set_disk_limit(DiskLimit::Absolute(10 << 20)).await;
        Ok::<_, !>(())
    });
    raise_limit.await?;

    Queue::new("local", QueueKind::Classic, 1).declare_at(SMALL_NODE).await?;
    let mut client = publisher().await?;
    let exchange = || short("later");
    let kind = short("x-delayed-message");
    let arguments = FieldTable::new().with("x-delayed-type", "fanout");
    client.call(ExchangeDeclare { exchange: exchange(), kind, durable: true, arguments, ..Default::default() }).await?;
    for queue in ["jobs", "local"] {
        client.call(QueueBind { queue: short(queue), exchange: exchange(), ..Default::default() }).await?;
    }

    let headers = Some(FieldTable::new().with("x-delay", DELAY_MS as i64));
    let properties = Properties { headers, ..Properties::persistent() };
    let body = Bytes::from(vec![0; 4000]);
    let mut published = 0;
    while !client.is_blocked() {
        (0..BURST).for_each(|_| publish_with(&mut client, "later", "", &body, &properties));
        published += BURST;
        while !client.is_blocked() && world.queue_stats("amq.delayed.later").await?.messages() < published {
            timeout(TICK, client.exchange()).await.unwrap_or(Ok(()))?;
        }
    }

    // The last burst may have been blocked.
    let stored = published - BURST;
    sleep(Duration::from_millis(DELAY_MS + 10_000)).await;
    assert!(has_shortage(world), "the releases have not used up the room");
    assert!(world.queue_stats("jobs").await?.ready < stored);
    tokio::try_join!(consume("jobs", stored), consume("local", stored)).map(drop)
}
