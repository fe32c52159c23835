//! Clients that fill the intake, the deliveries and the account of unacknowledged messages.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use warren_broker::intake::LARGE;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicConsume, BasicQos, ConfirmSelect, QueueBind};
use warren_proto::mqtt::Qos;

use crate::clients::receiver::{Receiver, Settlement};
use crate::clients::sender::{self, Sender};
use crate::clients::{Queue, connect_without_heartbeats, consumer, mqtt, short};
use crate::faults::Fault;
use crate::grey::scripts::{await_repair, inject, unhindered};
use crate::leavers::{fill, number_of};
use crate::ledger::{Ledger, Promises};
use crate::scripts::confirmed;
use crate::trace::{note, violation};
use crate::world::{Attempt, TICK, World};

/// Named as bystanders, so that a careless operator leaves them alone.
const IMAGES: &str = "bystander-images";
const BATCH: &str = "bystander-batch";
/// More jobs than a consumer without a prefetch limit may hold while the account of unacknowledged messages is spent.
const BATCH_JOBS: u32 = 2_200;

pub async fn start(world: &Rc<World>) {
    let images = Queue::new(IMAGES, QueueKind::Quorum, 3);
    images.set_up(world).await;
    let ledger = Ledger::open(world, IMAGES, Promises::of_queue(&images));
    consumer::spawn(world, &images, &ledger, Settlement::Ack);
    for _ in 0..2 {
        world.spawn_duty(keep_uploading(Rc::clone(world), Rc::clone(&ledger)));
    }

    if world.plan.pauses_only {
        let batch = match open_batch(world).await {
            Ok(batch) => batch,
            Err(error) => return violation!("{BATCH} cannot be set up: {error}"),
        };
        world.spawn_duty(async {
            if let Err(error) = finish_batch(batch).await {
                violation!("the consumer of {BATCH} failed, though no node was gone: {error}");
            }
        });
    }
}

async fn keep_uploading(world: Rc<World>, ledger: Rc<Ledger>) {
    while world.is_publishing() {
        world.sleep(2_000..8_000).await;
        let node = world.any_node();
        let uploading = upload(&world, &ledger, node);
        let _ = world.expect("an upload of a large message", node, ledger.promises.needs, uploading).await;
    }
}

async fn upload(world: &World, ledger: &Ledger, node: usize) -> Attempt {
    let mode = world.pick(&[sender::Mode::Confirms, sender::Mode::Transactions, sender::Mode::Stomp]);
    let mut sender = Sender::open(node, IMAGES, mode).await?;
    let (id, body) = ledger.send(world.new_id(), LARGE + 1_000);
    sender.send(id, &body, &ledger.properties(id));

    while sender.pending().len() > 0 {
        for (id, outcome) in sender.exchange(world, ledger, TICK).await? {
            ledger.resolve(id, outcome);
        }
    }
    Ok(())
}

/// While a large message waits for its queue's majority, other large messages pass. That includes those which also go to
/// a QoS 0 subscriber beyond the partition.
pub async fn beside_minority(world: &World) -> Attempt {
    const ALONE: usize = 2;
    const TOPIC: &str = "scans";
    Queue::new(IMAGES, QueueKind::Quorum, 3).declare_at(0).await?;
    let mut bystander = connect_without_heartbeats(ALONE).await?;
    Queue::new(BATCH, QueueKind::Classic, 1).declare(&mut bystander).await?;
    let [queue, exchange, routing_key] = [BATCH, "amq.topic", TOPIC].map(short);
    bystander.call(QueueBind { queue, exchange, routing_key, ..Default::default() }).await?;
    bystander.call(ConfirmSelect::default()).await?;
    let mut subscriber = mqtt::Connection::open(0, "display", true, None).await?;
    subscriber.subscribe(TOPIC, Qos::Zero).await?;
    sleep(Duration::from_secs(1)).await;

    inject(world, Fault::Isolate, ALONE, 10_000).await;
    sleep(Duration::from_secs(3)).await;
    let mut uploader = connect_without_heartbeats(ALONE).await?;
    sender::publish(&mut uploader, "", IMAGES, &vec![0; LARGE + 1_000].into());
    let _ = timeout(Duration::from_secs(1), uploader.call(BasicQos::default())).await;
    sleep(Duration::from_secs(1)).await;
    let (broker, _) = world.nodes[ALONE].borrow().broker().ok_or("the node is down")?;
    assert!(broker.sessions().budget().intake.has_paused(), "the upload does not wait");

    for _ in 0..3 {
        sender::publish(&mut bystander, "amq.topic", TOPIC, &vec![0; 2 * LARGE].into());
        unhindered("a large publish", confirmed(&mut bystander)).await?;
    }
    await_repair(world).await;
    Ok(())
}

async fn open_batch(world: &World) -> Attempt<Receiver> {
    fill(world.any_node(), &Queue::new(BATCH, QueueKind::Classic, 1), BATCH_JOBS).await?;
    let mut client = connect_without_heartbeats(world.any_node()).await?;
    client.call(BasicConsume { queue: short(BATCH), ..Default::default() }).await?;
    Ok(Receiver::Consume(client))
}

/// Acknowledges only when no more jobs come, as a consumer does that works in batches.
async fn finish_batch(mut consumer: Receiver) -> Attempt {
    let mut tags = Vec::new();
    let mut next = 0;
    while next < BATCH_JOBS || !tags.is_empty() {
        let jobs = consumer.exchange(Duration::from_secs(2)).await?;
        if jobs.is_empty() {
            note!("{BATCH}: {} jobs are acknowledged", tags.len());
            tags.drain(..).for_each(|tag| consumer.settle(tag, Settlement::Ack));
        }
        for job in jobs {
            assert_eq!(number_of(&job)?, next, "a job of {BATCH} is out of turn");
            next += 1;
            tags.push(job.tag);
        }
    }
    consumer.exchange(TICK).await.map(drop)
}
