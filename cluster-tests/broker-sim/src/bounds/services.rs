//! Clients that fill the accounts of atomic commits, refusals, deduplication keys and listings.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio::time::{sleep, timeout};
use warren_management::listings::ListingPermit;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicAck, FieldTable, Properties, QueueDelete, TxCommit, TxSelect};

use super::exports;
use crate::clients::receiver::{Mode, Receiver};
use crate::clients::sender::{publish, publish_with};
use crate::clients::{Queue, connect, short};
use crate::forwarding;
use crate::health::Needs;
use crate::leavers::fill;
use crate::leavers::scripts::{finish, take};
use crate::plan::Plan;
use crate::trace::violation;
use crate::workloads::Workload;
use crate::world::{Attempt, World};

/// Named as bystanders, so that a careless operator leaves them alone.
const JOBS: &str = "bystander-atomic-jobs";
const RESULTS: &str = "bystander-atomic-results";
const KEYED: &str = "bystander-keyed";
const SOURCE: &str = "bystander-shovelled";
const SHORT: &str = "bystander-short";
const JOB_COUNT: u32 = 4;
const KEYS: usize = 32;
/// The longest that the clients below may take. They run before the first fault.
const PATIENCE: Duration = Duration::from_secs(30);

/// The deduplication keys that a node has room for, unless clients send duplicates and rely on their keys. A node
/// forgets keys beyond its limit by design. Drawn queues may lose theirs, because each of their messages has a new key.
pub fn deduplication_keys(plan: &Plan) -> Option<usize> {
    (!plan.is_site && !plan.workloads.contains(&Workload::Deduplication)).then_some(KEYS)
}

pub async fn start(world: &Rc<World>) {
    world.spawn_duty(keep_listing(Rc::clone(world)));
    // Nodes that await an upgrade may lack these features.
    if world.plan.upgrade.is_some() || world.plan.stays_on_legacy_store || !world.one_in(3) {
        return;
    }
    if let Err(error) = timeout(PATIENCE, fill_accounts(world)).await.unwrap_or_else(|late| Err(late.into())) {
        return violation!("a client of the small accounts failed: {error}");
    }
    world.spawn_duty(exports::keep_exporting(Rc::clone(world)));
}

/// Fills the accounts in turn, and checks what each does while it is full.
pub async fn fill_accounts(world: &World) -> Attempt {
    commit(world).await?;
    shovel_to_short_queue(world).await?;
    if deduplication_keys(&world.plan).is_some() {
        exceed_keys(world).await?;
    }
    exports::exceed_accounts(world, world.independent_rng().usize(..world.plan.nodes)).await
}

async fn await_ready(world: &World, queue: &str, count: u32) -> Attempt {
    while world.queue_stats(queue).await?.ready != u64::from(count) {
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

/// Workers of one node commit at once, and each result alone fills the account.
async fn commit(world: &World) -> Attempt {
    Queue::new(RESULTS, QueueKind::Quorum, 3).declare_at(0).await?;
    fill(0, &Queue::new(JOBS, QueueKind::Quorum, 3).with("x-atomic-commit", true), JOB_COUNT).await?;

    let node = world.any_node();
    let work = async || {
        for _ in 0..JOB_COUNT / 2 {
            let mut worker = Receiver::open(node, JOBS, Mode::Get, 1, 0).await?;
            let job = take(&mut worker, 1).await?.remove(0);
            let Receiver::Get(mut client, _) = worker else { unreachable!("it was opened for gets") };
            client.call(TxSelect {}).await?;
            publish(&mut client, "", RESULTS, &Bytes::from(vec![0; 1_000]));
            client.send(BasicAck { delivery_tag: job.tag, multiple: false });
            client.call(TxCommit {}).await?;
        }
        Attempt::Ok(())
    };
    tokio::try_join!(work(), work())?;
    await_ready(world, RESULTS, JOB_COUNT).await
}

/// A fan-out has one full queue, whose first refusal fills the account. The shovel retries the refused messages, and
/// each queue gets each message once.
async fn shovel_to_short_queue(world: &World) -> Attempt {
    // A quorum queue would take the whole first batch, although that exceeds its limit.
    let arguments = json!({"x-queue-type": "classic", "x-max-length": 1, "x-overflow": "reject-publish"});
    let exchange = json!({"vhost": "/", "name": SHORT, "type": "fanout", "durable": true});
    let shovel = json!({"src-uri": "amqp://", "src-queue": SOURCE, "dest-uri": "amqp://", "dest-exchange": SHORT});
    fill(0, &Queue::new(SOURCE, QueueKind::Quorum, 3), JOB_COUNT).await?;
    let definitions = json!({
        "exchanges": [exchange],
        "queues": [forwarding::queue(SHORT, arguments)],
        "bindings": [forwarding::binding(SHORT, SHORT), forwarding::binding(SHORT, RESULTS)],
        "parameters": [forwarding::parameter("shovel", SHORT, shovel)],
    });
    forwarding::import(world, 0, &definitions).await?;

    await_ready(world, RESULTS, 2 * JOB_COUNT).await?;
    // Read nothing until the shovel has retried in vain.
    sleep(Duration::from_secs(1)).await;
    let mut reader = Receiver::open(0, SHORT, Mode::Consume, 1, 0).await?;
    let mut jobs = finish(&mut reader, JOB_COUNT).await?;
    jobs.sort_unstable();
    assert_eq!(jobs, Vec::from_iter(0..JOB_COUNT), "the full queue did not get each message once");
    reader.exchange(Duration::from_millis(200)).await?;
    assert_eq!(world.queue_stats(RESULTS).await?.ready, u64::from(2 * JOB_COUNT), "a retry was delivered twice");

    forwarding::shovels::delete(world, SHORT).await?;
    connect(0).await?.call(QueueDelete { queue: short(SHORT), ..Default::default() }).await?;
    Ok(())
}

/// Publishes more keys than a node keeps. Every message is taken, and the nodes return within their limits by
/// forgetting the oldest keys.
async fn exceed_keys(world: &World) -> Attempt {
    let mut client = connect(0).await?;
    Queue::new(KEYED, QueueKind::Quorum, 3).with("x-message-deduplication", true).declare(&mut client).await?;
    client.call(TxSelect {}).await?;
    let mut count_after = async |keys: Range<usize>| {
        for key in keys {
            let headers = Some(FieldTable::new().with("x-deduplication-header", key as i64));
            publish_with(&mut client, "", KEYED, &Bytes::new(), &Properties { headers, ..Properties::persistent() });
        }
        client.call(TxCommit {}).await?;
        Attempt::Ok(world.queue_stats(KEYED).await?.ready as usize)
    };
    assert_eq!(count_after(0..2 * KEYS).await?, 2 * KEYS, "a message with a new key was dropped");

    for node in &world.nodes {
        let (broker, _) = node.borrow().broker().ok_or("the node is down")?;
        let keys = &broker.sessions().budget().deduplication;
        while keys.used() > keys.limit() {
            sleep(Duration::from_millis(50)).await;
        }
    }
    assert_eq!(count_after(3 * KEYS / 2..2 * KEYS).await?, 2 * KEYS, "a recent key was forgotten");
    assert_eq!(count_after(0..1).await?, 2 * KEYS + 1, "the oldest key was kept");
    Ok(())
}

/// Two operators list more than the accounts hold, and are slow to take their replies. Both get their turn.
async fn keep_listing(world: Rc<World>) {
    const ESTIMATE: usize = 8 << 20;
    while world.is_publishing() {
        world.sleep(5_000..15_000).await;
        let node = world.any_node();
        let listing = world.operate(node, |broker| async move {
            let list = async || {
                let permit = ListingPermit::take(broker.sessions().budget(), ESTIMATE).await?;
                sleep(Duration::from_millis(50)).await;
                let _reply = permit.finish(None);
                sleep(Duration::from_millis(200)).await;
                Ok::<_, warren_management::Error>(())
            };
            tokio::try_join!(list(), list()).map(drop)
        });
        let _ = world.expect("a large listing", node, Some(Needs::AllNodes), listing).await;
    }
}
