//! The operator gives all nodes but one up for lost and forces a recovery. Then the lost nodes return.
//!
//! That accepts the loss of any message, so it comes after a run's other checks, on whatever state the run has left.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use warren_client::amqp091::Client;
use warren_management::forget::{self, LastReplica};
use warren_management::{Actor, Progress};
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicGet, ConfirmSelect, Method};

use crate::clients::{Queue, connect_without_heartbeats as connect, publisher, short};
use crate::faults::{Fault, Order};
use crate::node::{self, HOSTS, Intervention, Status, name};
use crate::scripts::{confirmed, delivery};
use crate::system::now;
use crate::trace::note;
use crate::world::{Attempt, PROGRESS_BOUND_MS, World};

const QUEUE: &str = "recovered";

pub async fn run(world: &World) -> Attempt {
    let mut lost: Vec<usize> = (0..world.plan.nodes).collect();
    world.fork_rng().shuffle(&mut lost);
    let survivor = lost.remove(0);

    Queue::new(QUEUE, QueueKind::Quorum, world.plan.nodes).declare_at(survivor).await?;
    let mut publisher = Publisher::open(survivor, 0).await?;
    publisher.publish_for(500).await?;
    if world.one_in(3) {
        ask(world, lost[0], Intervention::GiveUp);
        // The node loses power only after this step. A removal that it could still answer would rightly be accepted.
        sleep(Duration::from_millis(100)).await;
        let _ = tokio::join!(forget_node(world, survivor, lost[0]), super::remove(world, survivor, QUEUE, lost[1]));
        publisher.publish_for(500).await?;
    }

    // The survivor has every message by then.
    sleep(Duration::from_secs(1)).await;
    note!("{} is forced to go on alone", HOSTS[survivor]);
    (0..world.plan.nodes).for_each(|node| ask(world, node, Intervention::GiveUp));
    ask(world, survivor, Intervention::ForceStandalone);
    ask(world, survivor, Intervention::Start);
    await_ready(world, survivor).await;
    let mut publisher = Publisher::open(survivor, publisher.count).await?;
    if world.one_in(3) {
        let _ = forget_node(world, survivor, lost[1]).await;
    }

    // While they are cut off from the survivor, they elect leaders and serve.
    let apart_ms = world.pick(&[1, 8_000]);
    world.order.set(Some(Order { fault: Fault::Isolate, node: survivor, lasts_ms: apart_ms }));
    for node in &lost {
        publisher.publish_for(world.number(50..500)).await?;
        ask(world, *node, Intervention::Start);
    }
    publisher.publish_for(apart_ms + PROGRESS_BOUND_MS).await?;
    expect_down(world, &lost, "has met the recovered cluster");

    world.order.set(Some(Order { fault: Fault::Isolate, node: survivor, lasts_ms: 3_000 }));
    publisher.publish_for(100).await?;
    // The first may have exited as a forgotten node, before it met the survivor.
    lost[1..].iter().for_each(|node| ask(world, *node, Intervention::Start));
    publisher.publish_for(2_000).await?;
    expect_down(world, &lost, "was fenced before");

    for node in &lost {
        ask(world, *node, Intervention::Wipe);
        ask(world, *node, Intervention::Start);
        await_ready(world, *node).await;
        publisher.publish_for(200).await?;
    }
    expect_messages(lost[0], publisher.count).await
}

/// Numbers its messages from 0 on, and expects each to be confirmed in time.
struct Publisher {
    client: Client,
    count: u32,
}

impl Publisher {
    async fn open(node: usize, count: u32) -> Attempt<Self> {
        let mut client = connect(node).await?;
        client.call(ConfirmSelect::default()).await?;
        Ok(Publisher { client, count })
    }

    async fn publish_for(&mut self, ms: u64) -> Attempt {
        let until = now() + ms;
        while now() < until {
            publisher::publish(&mut self.client, "", QUEUE, &Bytes::from(self.count.to_string()));
            let confirm = timeout(Duration::from_millis(PROGRESS_BOUND_MS), confirmed(&mut self.client)).await;
            confirm.map_err(|_| "the survivor's queue has stopped")??;
            self.count += 1;
            sleep(Duration::from_millis(300)).await;
        }
        Ok(())
    }
}

async fn expect_messages(node: usize, count: u32) -> Attempt {
    let mut client = connect(node).await?;
    let get = || BasicGet { queue: short(QUEUE), no_ack: true, ..Default::default() };
    let mut numbers: Vec<u32> = Vec::new();
    while let Method::BasicGetOk(_) = client.call(get()).await? {
        numbers.push(str::from_utf8(&delivery(&mut client).await?.body)?.parse()?);
    }
    assert!(numbers.iter().copied().eq(0..count), "of {count} confirmed messages, the queue has {numbers:?}");
    Ok(())
}

fn expect_down(world: &World, nodes: &[usize], reason: &str) {
    for node in nodes {
        assert_eq!(world.nodes[*node].borrow().status(), Status::Down, "{} {reason}", HOSTS[*node]);
    }
}

fn ask(world: &World, node: usize, intervention: Intervention) {
    world.nodes[node].borrow_mut().interventions.push(intervention);
}

pub(super) async fn await_ready(world: &World, node: usize) {
    // Interventions take effect after this step.
    sleep(Duration::from_millis(100)).await;
    while world.nodes[node].borrow().status() != Status::Ready {
        sleep(Duration::from_millis(100)).await;
    }
}

/// Runs on the leader that `asked` knows, since simulated nodes forward no commands.
async fn forget_node(world: &World, asked: usize, node: usize) -> Attempt {
    note!("{} is being forgotten", HOSTS[node]);
    let (broker, _) = world.nodes[asked].borrow().broker().ok_or("the node is down")?;
    let leader = broker.metadata().leader().and_then(node::number).ok_or("the metadata has no leader")?;
    let command = world.operate(leader, move |broker| async move {
        let limit = Duration::from_secs(60);
        forget::forget(&broker, &Actor::Operator, &name(node), LastReplica::Refuse, limit, &Progress::default())
            .await?
            .result
    });
    // The operator does not wait for queues that have no majority.
    timeout(Duration::from_secs(20), command).await?
}
