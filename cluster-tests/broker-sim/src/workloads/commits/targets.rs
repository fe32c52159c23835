//! Fixed stories of results and at-least-once dead letters whose targets are full, deleted or unavailable.

use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicAck, BasicGet, QueueBind, QueueDelete, TxCommit, TxSelect};
use warren_proto::mqtt::Qos;

use crate::clients::receiver::{Mode, Receiver, Settlement};
use crate::clients::sender::publish;
use crate::clients::{Queue, connect, mqtt, short};
use crate::drawn::policy;
use crate::faults::Fault;
use crate::grey::scripts::{await_repair, inject};
use crate::leavers::scripts::take;
use crate::leavers::{fill, number_of};
use crate::system::now;
use crate::world::{Attempt, World};

const JOBS: &str = "jobs";
const MESSAGES: u32 = 60;
const LIMIT: u64 = 5;
/// A quorum queue takes the message that crosses its limit, and those that are on their way by then.
const OVERSHOOT: u64 = 4;
/// Less than the shortest pause between two probes of a full target.
const RESUME_MS: u64 = 300;
const SETTLE: Duration = Duration::from_secs(2);

/// Commits one job with numbered results.
async fn commit_results(exchange: &str, key: &str) -> Attempt {
    fill(0, &Queue::new(JOBS, QueueKind::Quorum, 3).with("x-atomic-commit", true), 1).await?;
    let mut worker = connect(0).await?;
    worker.call(TxSelect {}).await?;
    worker.call(BasicGet { queue: short(JOBS), ..Default::default() }).await?;

    (0..MESSAGES).for_each(|number| publish(&mut worker, exchange, key, &format!("{number:02}").into()));
    worker.send(BasicAck { delivery_tag: 1, multiple: false });
    worker.call(TxCommit {}).await?;
    Ok(())
}

async fn expire_into(target: &str) -> Attempt {
    let source = Queue::new(&format!("to-{target}"), QueueKind::Quorum, 3)
        .with("x-message-ttl", 1_i64)
        .with("x-overflow", "reject-publish")
        .with("x-dead-letter-strategy", "at-least-once")
        .with("x-dead-letter-exchange", "")
        .with("x-dead-letter-routing-key", target);
    fill(0, &source, MESSAGES).await
}

fn short_queue(name: &str, kind: QueueKind, limit: &str) -> Queue {
    Queue::new(name, kind, 3).with(limit, LIMIT as i64).with("x-overflow", "reject-publish")
}

pub async fn full(world: &World) -> Attempt {
    policy::set_up(world, "mirrored", json!({"ha-mode": "all"})).await;
    for (name, kind, limit) in [
        ("classic", QueueKind::Classic, "x-max-length"),
        ("mirrored", QueueKind::Classic, "x-max-length"),
        ("quorum", QueueKind::Quorum, "x-max-length"),
        ("bytes", QueueKind::Quorum, "x-max-length-bytes"),
    ] {
        let [results, letters] = ["results", "letters"].map(|of| short_queue(&format!("{name}@{of}"), kind, limit));
        results.declare_at(1).await?;
        letters.declare_at(1).await?;
        commit_results("", &results.name).await?;
        expire_into(&letters.name).await?;

        sleep(SETTLE).await;
        tokio::try_join!(consume_all(world, &results.name), consume_all(world, &letters.name))?;
    }
    Ok(())
}

/// The consumer gets all messages in order and never sits idle, and the queue keeps to its limit.
async fn consume_all(world: &World, queue: &str) -> Attempt {
    let mut consumer = Receiver::open(1, queue, Mode::Consume, 1, 0).await?;
    for expected in 0..MESSAGES {
        let asked_at = now();
        let message = take(&mut consumer, 1).await?.remove(0);
        assert!(now() - asked_at < RESUME_MS, "the consumer of {queue} waited for {} ms", now() - asked_at);
        assert_eq!(number_of(&message)?, expected, "in {queue}");

        let ready = world.queue_stats(queue).await?.ready;
        assert!(ready <= LIMIT + OVERSHOOT, "{queue} has grown to {ready} messages");
        consumer.settle(message.tag, Settlement::Ack);
    }
    Ok(())
}

pub async fn deleted(world: &World) -> Attempt {
    let mut client = connect(1).await?;
    for queue in [Queue::new("audit", QueueKind::Quorum, 3), short_queue("billing", QueueKind::Classic, "x-max-length")]
    {
        queue.declare(&mut client).await?;
        client
            .call(QueueBind { queue: short(&queue.name), exchange: short("amq.fanout"), ..Default::default() })
            .await?;
    }
    commit_results("amq.fanout", "").await?;
    sleep(SETTLE).await;

    client.call(QueueDelete { queue: short("billing"), ..Default::default() }).await?;
    sleep(SETTLE).await;
    assert_eq!(world.queue_stats("audit").await?.ready, u64::from(MESSAGES));
    assert_eq!(world.dropped("result_unroutable"), u64::from(MESSAGES) - LIMIT);
    Ok(())
}

pub async fn unavailable_qos_0(world: &World) -> Attempt {
    const AWAY: usize = 2;
    let mut phone = mqtt::Connection::open(AWAY, "phone", true, None).await?;
    phone.subscribe("news", Qos::Zero).await?;
    phone.disconnect().await?;
    inject(world, Fault::Stop, AWAY, 15_000).await;
    sleep(2 * SETTLE).await;

    commit_results("amq.topic", "news").await?;
    sleep(SETTLE).await;
    assert_eq!(world.queue_stats(JOBS).await?.results, 0);
    assert_eq!(world.dropped("unavailable"), u64::from(MESSAGES));
    await_repair(world).await;
    Ok(())
}
