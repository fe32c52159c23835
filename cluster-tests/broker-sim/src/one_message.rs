//! Bounds the peer frames, syncs and log bytes of a message that shares them with no other. Processor time at ordinary
//! rates follows these counts. The leader, the publisher and the consumer are on three nodes, which is the dearest case.
//!
//! It also bounds the syncs of acknowledgements in a steady stream of messages to many queues.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use warren_client::amqp091::Client;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicAck, BasicConsume, ConfirmSelect, TxCommit, TxSelect};

use crate::clients::{Queue, connect, publisher, short};
use crate::scripts::{confirmed, delivery};
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, World};

/// The time that a frame takes. It is short, so that the heartbeats during one message count for little.
pub const STEP_MS: u64 = 2;
/// The time between publishes, in which a message's acknowledgement reaches the leader.
const PERIOD_MS: u64 = 40;
const MESSAGES: u32 = 100;
const QUEUE: &str = "orders";

/// The publish and the acknowledgement each take a request, a reply, two appends and their responses. With a commit
/// notice that makes thirteen frames. The rest allows for Raft's heartbeats.
const MAX_FRAMES: f64 = 14.25;
/// Two on each node.
const MAX_SYNCS: f64 = 6.1;
/// Two entries on each node, as the log writer counts them.
const MAX_LOG_BYTES: f64 = 1080.0;

/// So many that no acknowledgement meets a publish to its own queue, and that they are in both shards.
const MANY_QUEUES: usize = 24;
/// The times between publishes to those. They vary, so that acknowledgements do not meet publishes by chance.
const SHORT_PERIODS_MS: [u64; 4] = [6, 10, 8, 8];
/// The syncs with a consumer, as a multiple of those without.
const MAX_SYNC_RATIO: f64 = 1.1;

pub async fn run(world: &World) -> Attempt {
    Queue::new(QUEUE, QueueKind::Quorum, 3).declare_at(0).await?;
    let mut sender = connect(1).await?;
    sender.call(ConfirmSelect::default()).await?;
    let mut consumer = connect(2).await?;
    consumer.call(BasicConsume { queue: short(QUEUE), ..Default::default() }).await?;

    // A new leader makes all deliveries itself.
    pass_steadily(&mut sender, &mut consumer).await?;

    let before = Counts::of(world)?;
    pass_steadily(&mut sender, &mut consumer).await?;
    let after = Counts::of(world)?;
    check("peer frames", after.frames - before.frames, MAX_FRAMES);
    check("syncs", after.syncs - before.syncs, MAX_SYNCS);
    check("bytes of log", after.log_bytes - before.log_bytes, MAX_LOG_BYTES);

    // However steady the traffic was, the last acknowledgement does not wait for another publish.
    assert_eq!(world.queue_stats(QUEUE).await?.unacknowledged, 0, "a crash would repeat a finished job");

    consumer.call(TxSelect {}).await?;
    pass_one(&mut sender, &mut consumer).await?;
    let began = now();
    consumer.call(TxCommit {}).await?;
    if now() - began > PERIOD_MS {
        violation!("a commit waited {} ms for the next publish", now() - began);
    }
    share_syncs(world).await
}

async fn share_syncs(world: &World) -> Attempt {
    let mut sender = connect(0).await?;
    let mut consumer = connect(0).await?;
    let [read, unread] =
        ["read", "unread"].map(|name| (0..MANY_QUEUES).map(|n| format!("{name}-{n}")).collect::<Vec<_>>());
    for name in read.iter().chain(&unread) {
        Queue::new(name, QueueKind::Quorum, 3).declare(&mut sender).await?;
    }
    for name in &read {
        consumer.call(BasicConsume { queue: short(name), ..Default::default() }).await?;
    }

    let without = syncs_of_stream(world, &mut sender, &unread).await?;
    let with = tokio::select! {
        syncs = syncs_of_stream(world, &mut sender, &read) => syncs?,
        failed = acknowledge_all(&mut consumer) => return failed,
    };
    note!("a stream of messages took {with} syncs with a consumer, and {without} without");
    if with as f64 > MAX_SYNC_RATIO * without as f64 {
        violation!("acknowledgements raised the syncs of a stream of messages from {without} to {with}");
    }

    sleep(Duration::from_millis(2 * PERIOD_MS)).await;
    assert_eq!(world.queue_stats(&read[0]).await?.unacknowledged, 0, "the stream has ended");
    Ok(())
}

/// Publishes to the queues in turn, and returns the syncs from the second turn on.
async fn syncs_of_stream(world: &World, sender: &mut Client, queues: &[String]) -> Attempt<u64> {
    let mut before = 0;
    for turn in 0..6 {
        if turn == 1 {
            before = Counts::of(world)?.syncs;
        }
        for (queue, period_ms) in queues.iter().zip(SHORT_PERIODS_MS.into_iter().cycle()) {
            publisher::publish(sender, "", queue, &Bytes::from_static(b"order"));
            sender.flush()?;
            sleep(Duration::from_millis(period_ms)).await;
        }
    }
    Ok(Counts::of(world)?.syncs - before)
}

async fn acknowledge_all(consumer: &mut Client) -> Attempt {
    loop {
        let delivery_tag = delivery(consumer).await?.method.delivery_tag;
        consumer.send(BasicAck { delivery_tag, multiple: false });
        consumer.flush()?;
    }
}

async fn pass_steadily(sender: &mut Client, consumer: &mut Client) -> Attempt {
    for _ in 0..MESSAGES {
        let period = sleep(Duration::from_millis(PERIOD_MS));
        pass_one(sender, consumer).await?;
        period.await;
    }
    Ok(())
}

async fn pass_one(sender: &mut Client, consumer: &mut Client) -> Attempt {
    publisher::publish(sender, "", QUEUE, &Bytes::from_static(b"order"));
    confirmed(sender).await?;

    let delivery_tag = delivery(consumer).await?.method.delivery_tag;
    consumer.send(BasicAck { delivery_tag, multiple: false });
    Ok(consumer.flush()?)
}

/// Sums over all nodes, since they started.
#[derive(Default)]
pub struct Counts {
    pub frames: u64,
    pub syncs: u64,
    log_bytes: u64,
    /// How often a node's runtime had nothing left to do, and waited for a timer or the end of the step.
    pub wake_ups: u64,
}

impl Counts {
    pub fn of(world: &World) -> Attempt<Self> {
        let mut counts = Counts::default();
        for node in &world.nodes {
            let (broker, runtime) = node.borrow().broker().ok_or("a node is not running")?;
            counts.frames += broker.transport().traffic().iter().map(|peer| peer.received_frames).sum::<u64>();
            counts.syncs += broker.queues().stats().syncs;
            counts.syncs += broker.metadata().host().map_or(0, |host| host.stats().syncs);
            counts.log_bytes += broker.queues().stats().bytes;
            counts.wake_ups += runtime.metrics().worker_park_count(0);
        }
        Ok(counts)
    }
}

fn check(what: &str, total: u64, allowed: f64) {
    let each = total as f64 / f64::from(MESSAGES);
    note!("a message took {each} {what}");
    if total == 0 || each > allowed {
        violation!("a message took {each} {what}, and should take some, but at most {allowed}");
    }
}
