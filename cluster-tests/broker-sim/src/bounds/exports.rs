//! Exports that fill the accounts of scans and of exported pages.
//!
//! The tools need real threads and files, so this client sends their requests to the node's side itself.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use warren_backup::Request;
use warren_broker::Broker;
use warren_broker::budget::Budget;
use warren_management::Actor;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{TxCommit, TxSelect};
use warren_raft::meter::Meter;

use crate::clients::sender::publish;
use crate::clients::{Queue, connect};
use crate::node::HOSTS;
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, TICK, World};

/// Named as a bystander, so that a careless operator leaves it alone.
const QUEUE: &str = "bystander-exported";
const MESSAGES: usize = 20;
/// Precedes the number in each body.
const LABEL: &str = "exported message ";
/// An open export is charged a page of 2 MiB, so the third one waits.
const SCAN_BYTES: usize = 3 << 20;
/// Less than the queue's messages, so one page fills the account.
const PAGE_BYTES: usize = 512;
/// Several times as long as a request takes that has room.
const WAIT: Duration = Duration::from_millis(500);
/// How long an export waits for room before it is refused.
const REFUSAL_MS: u64 = 90_000;
/// How long a node keeps a scan that nobody reads.
const IDLE_MS: u64 = 120_000;

pub fn shrink(budget: &mut Budget) {
    budget.scans = Meter::new(SCAN_BYTES);
    budget.exports = Meter::new(PAGE_BYTES);
}

/// Carries out a request of a tool, or one that a peer has forwarded. The reply is charged for as long as it lives.
pub async fn serve(broker: Arc<Broker>, request: Bytes) -> warren_management::Result<Bytes> {
    let node = warren_backup::Node { broker, actor: Actor::Operator, max_message_size: usize::MAX };
    Ok(node.serve(Request::decode(&request)?).await?.encode())
}

/// Returns the answer and the page. An export's page counts against its node's account until it is dropped.
async fn call(world: &World, node: usize, operation: Value) -> Attempt<(Value, Bytes)> {
    let (broker, runtime) = world.nodes[node].borrow().broker().ok_or("the node is not running")?;
    let request = format!("{}\n", json!({"operation": operation, "forwarded": false}));
    let reply = runtime.spawn(serve(broker, request.into())).await??;

    let end = reply.iter().position(|byte| *byte == b'\n').ok_or("a reply without an answer")?;
    Ok((serde_json::from_slice(&reply[..end])?, reply.slice(end + 1..)))
}

fn scan(purpose: &str) -> Value {
    json!({"Scan": {"queue": {"vhost": "/", "name": QUEUE}, "purpose": purpose}})
}

/// Opens an export, and returns its cursor.
async fn open(world: &World, node: usize) -> Attempt<Value> {
    let (mut answer, _) = call(world, node, scan("Export")).await?;
    if answer["found"] != MESSAGES {
        violation!("an export found {} of {MESSAGES} messages", answer["found"]);
    }
    Ok(answer["cursor"].take())
}

/// Reads an export's only page, which ends its scan.
async fn read(world: &World, node: usize, cursor: Value) -> Attempt<Bytes> {
    let (_, page) = call(world, node, json!({"Read": cursor})).await?;
    check_page(&page);
    Ok(page)
}

fn check_page(page: &[u8]) {
    let text = String::from_utf8_lossy(page);
    let numbers: Vec<usize> =
        text.split(LABEL).skip(1).filter_map(|rest| rest.split_once(';')?.0.parse().ok()).collect();
    if !numbers.iter().copied().eq(0..MESSAGES) {
        violation!("a page of {QUEUE} has the messages {numbers:?}");
    }
}

fn used_by_all_nodes(world: &World, account: fn(&Budget) -> &Meter) -> usize {
    let brokers = world.nodes.iter().filter_map(|node| node.borrow().broker());
    brokers.map(|(broker, _)| account(broker.sessions().budget()).used()).sum()
}

async fn set_up() -> Attempt {
    let mut client = connect(0).await?;
    Queue::new(QUEUE, QueueKind::Quorum, 3).declare(&mut client).await?;
    client.call(TxSelect {}).await?;
    (0..MESSAGES).for_each(|number| publish(&mut client, "", QUEUE, &format!("{LABEL}{number};").into()));
    client.call(TxCommit {}).await?;
    Ok(())
}

/// Exports through `node` wait for room in either account, and are then complete. A backup waits for neither.
pub async fn exceed_accounts(world: &World, node: usize) -> Attempt {
    set_up().await?;
    let first = open(world, node).await?;
    let second = open(world, node).await?;
    let mut third = pin!(open(world, node));
    assert!(timeout(WAIT, &mut third).await.is_err(), "an export was opened beyond the account of scans");

    let unsent_page = read(world, node, first).await?;
    let third = third.await?;
    let mut next_page = pin!(read(world, node, second));
    assert!(timeout(WAIT, &mut next_page).await.is_err(), "a page was read beyond the account of exports");

    // Two exports are open again, so both accounts are full.
    let backup = timeout(WAIT, call(world, node, scan("Backup"))).await.map_err(|_| "a backup waits for exports")?;
    check_page(&backup?.1);

    drop(unsent_page);
    next_page.await?;
    read(world, node, third).await?;
    assert_eq!(used_by_all_nodes(world, |budget| &budget.scans), 0, "a finished export has left its scan");
    Ok(())
}

/// Three slow exports at a time keep both accounts full amid the faults. An export may fail then, and its scan may hold
/// up the next ones for minutes. But a page that arrives must be complete, and no bystander may wait.
pub async fn keep_exporting(world: Rc<World>) {
    let mut rng = world.independent_rng();
    while world.is_publishing() {
        sleep(Duration::from_millis(rng.u64(2_000..8_000))).await;
        let node = rng.usize(..world.plan.nodes);
        let export = async || {
            if let Err(error) = export_slowly(&world, node).await {
                note!("an export failed at {}: {error}", HOSTS[node]);
            }
        };
        let exports = async { tokio::join!(export(), export(), export()) };
        if timeout(Duration::from_secs(10), exports).await.is_err() {
            note!("exports were abandoned at {}", HOSTS[node]);
        }
    }
}

async fn export_slowly(world: &World, node: usize) -> Attempt {
    let cursor = open(world, node).await?;
    sleep(WAIT).await;
    let _page = read(world, node, cursor).await?;
    sleep(WAIT).await;
    Ok(())
}

/// An export that finds no room is refused in the end. The open ones can go on, and an abandoned one frees its room.
pub async fn without_room(world: &World) -> Attempt {
    const NODE: usize = 1;
    set_up().await?;
    let slow = open(world, NODE).await?;
    let _abandoned = open(world, NODE).await?;

    let began = now();
    let refusal = open(world, NODE).await.err().ok_or("an export was opened beyond the account of scans")?;
    assert_eq!(refusal.to_string(), warren_backup::Error::Busy.to_string());
    assert!(now() - began >= REFUSAL_MS, "an export was refused early");

    read(world, NODE, slow).await?;
    while used_by_all_nodes(world, |budget| &budget.scans) > 0 {
        sleep(TICK).await;
    }
    assert!(now() - began + 1_000 >= IDLE_MS, "an idle scan was closed early");
    Ok(())
}
