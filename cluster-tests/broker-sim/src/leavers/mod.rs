//! Clients that leave while their publishes wait for an absent node. They run wherever nodes only pause or restart as
//! planned, so that no fault excuses a loss.
//!
//! - What a client publishes on a connection of its own reaches its queue, once.
//! - A single active consumer gets its jobs in order, also if its predecessor died while it was held.
//! - In every run, the bytes that wait stay [within their bounds](check_bounds).

pub mod full_disk;
pub mod pressure;
pub mod scripts;

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{FieldTable, Properties, TxCommit, TxSelect};

use crate::clients::receiver::{Delivery, Mode, Receiver, Settlement};
use crate::clients::sender::{publish, publish_with};
use crate::clients::{Queue, connect, consumer};
use crate::drawn::policy;
use crate::health::Incident;
use crate::ledger::{Ledger, Promises, PublishResult};
use crate::node::{HOSTS, Status};
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, TICK, World};

/// Named as bystanders, so that a careless operator leaves them alone.
const JOBS: &str = "bystander-ordered-jobs";
const ARCHIVE: &str = "bystander-archive";
const UPLOADS: &str = "bystander-uploads";
const PREFETCH: u16 = 5;
/// So many results of [`RESULT_BYTES`] are more than a session keeps for one queue before it holds its client.
const FLOOD: usize = 140;
const RESULT_BYTES: usize = 20_000;
/// A few uploads of this size fill the memory for closed channels, if that is small.
const UPLOAD_BYTES: usize = 3_000;
/// The bounds are soft, and one session's publishes to one queue may pass them.
const OVERSHOOT_BYTES: usize = 4 << 20;

pub fn check_bounds(world: &World) {
    for (node, host) in world.nodes.iter().zip(HOSTS) {
        let Some((broker, _)) = node.borrow().broker() else { continue };
        let budget = broker.sessions().budget();
        let open = ("open", budget.held_publishes.used(), budget.held_publishes.limit());
        let closed = ("closed", budget.closed_channels.used(), budget.closed_channels.limit());
        for (channels, used, limit) in [open, closed] {
            if used > limit + OVERSHOOT_BYTES {
                violation!("{host} holds {used} bytes of {channels} channels for absent nodes");
            }
        }
    }
}

pub async fn start(world: &Rc<World>) {
    // Uploads wait for an election by default, and for the whole absence of a queue's only node.
    if world.one_in(2) {
        policy::keep_local(world, UPLOADS).await;
    }
    let uploads = Queue::new(UPLOADS, QueueKind::Classic, 1);
    uploads.set_up(world).await;
    let ledger = Ledger::open(world, UPLOADS, Promises::of_queue(&uploads));
    consumer::spawn(world, &uploads, &ledger, Settlement::Ack);
    let (clients, bytes) = if world.plan.small_bounds { (6, UPLOAD_BYTES) } else { (1, 0) };
    for _ in 0..clients {
        world.spawn_duty(keep_uploading(Rc::clone(world), Rc::clone(&ledger), bytes));
    }

    // The workers are held only if their results have to wait for one node.
    policy::keep_local(world, ARCHIVE).await;
    let home = world.any_node();
    let jobs = Queue::new(JOBS, QueueKind::Quorum, 3).with("x-single-active-consumer", true);
    let archive = Queue::new(ARCHIVE, QueueKind::Classic, 1).with("x-max-length", 1_i64);
    if let Err(error) = tokio::try_join!(fill(world.any_node(), &jobs, 300), archive.declare_at(home)) {
        return violation!("the dying workers cannot be set up: {error}");
    }
    for _ in 0..2 {
        tokio::task::spawn_local(keep_working(Rc::clone(world), home));
    }
}

async fn keep_uploading(world: Rc<World>, ledger: Rc<Ledger>, bytes: usize) {
    while world.is_publishing() {
        world.sleep(200..800).await;
        let node = world.any_node();
        let began = now();
        let Ok(mut client) = connect(node).await else { continue };

        let (id, body) = ledger.send(world.new_id(), bytes);
        publish(&mut client, "", UPLOADS, &body);
        client.close().await;

        // The message is owed unless its own node may have left it unread.
        let is_serving = world.nodes[node].borrow().status() == Status::Ready;
        if is_serving && !world.health.borrow().had(&[Incident::Down], Some(node), began, now()) {
            ledger.resolve(id, PublishResult::Confirmed);
        }
    }
}

async fn keep_working(world: Rc<World>, archive_home: usize) {
    while world.is_publishing() {
        if let Err(error) = work(&world, archive_home).await {
            note!("a worker of {JOBS} failed: {error}");
        }
        world.sleep(500..3_000).await;
    }
}

/// Takes jobs until the archive's node is away, and then dies while its results wait.
async fn work(world: &World, archive_home: usize) -> Attempt {
    let mut worker = Receiver::open(world.any_node(), JOBS, Mode::Consume, PREFETCH, 0).await?;
    let mut previous = None;
    while world.is_publishing() {
        let jobs = worker.exchange(TICK).await?;
        for job in &jobs {
            let number = number_of(job)?;
            if let Some(later) = previous.replace(number).filter(|previous| *previous > number) {
                violation!("a single active consumer got job {number} after job {later}");
            }
        }

        world.sleep(500..1_000).await;
        if !jobs.is_empty() && world.nodes[archive_home].borrow().status() != Status::Ready {
            note!("a worker of {JOBS} dies");
            return die_while_held(worker, FLOOD, &jobs[..world.pick(&[0, 1])]).await;
        }
        jobs.iter().for_each(|job| worker.settle(job.tag, Settlement::Ack));
    }
    Ok(())
}

/// Declares a queue, and gives it numbered jobs of one message group.
pub async fn fill(node: usize, queue: &Queue, jobs: u32) -> Attempt {
    let mut client = connect(node).await?;
    queue.declare(&mut client).await?;

    let properties =
        Properties { headers: Some(FieldTable::new().with("x-group-id", "all")), ..Properties::persistent() };
    client.call(TxSelect {}).await?;
    (0..jobs).for_each(|job| publish_with(&mut client, "", &queue.name, &job.to_string().into(), &properties));
    client.call(TxCommit {}).await?;
    Ok(())
}

pub fn number_of(job: &Delivery) -> Attempt<u32> {
    Ok(str::from_utf8(&job.body)?.parse()?)
}

/// Publishes `results` to the archive, acknowledges the `finished` jobs behind them, and drops the connection.
async fn die_while_held(mut worker: Receiver, results: usize, finished: &[Delivery]) -> Attempt {
    let result = Bytes::from(vec![0; RESULT_BYTES]);
    for _ in 0..results {
        match &mut worker {
            Receiver::Consume(client) => publish(client, "", ARCHIVE, &result),
            Receiver::Stomp(client, _) => {
                client.write("SEND").header("destination", format!("/amq/queue/{ARCHIVE}")).body(&result)
            }
            Receiver::Get(..) | Receiver::Amqp10(..) => return Err("this receiver does not publish".into()),
        }
    }
    finished.iter().for_each(|job| worker.settle(job.tag, Settlement::Ack));

    let write = async {
        loop {
            worker.exchange(TICK).await?;
        }
    };
    timeout(Duration::from_millis(500), write).await.unwrap_or(Ok(()))
}
