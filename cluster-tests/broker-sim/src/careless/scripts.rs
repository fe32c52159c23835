//! Fixed stories of commands that would stop a working queue.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use warren_client::amqp091::Client;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::ConfirmSelect;

use super::{add, drain, remove, revive};
use crate::clients::{Queue, connect_without_heartbeats as connect, publisher};
use crate::faults::{Fault, Order};
use crate::grey::scripts::{await_repair, inject};
use crate::replicas::newest_membership;
use crate::scripts::confirmed;
use crate::world::{Attempt, World};

const QUEUE: &str = "orders";

/// Returns a client of the leader, once the queue has gone to sleep.
async fn set_up() -> Attempt<Client> {
    let mut client = connect(0).await?;
    Queue::new(QUEUE, QueueKind::Quorum, 3).declare(&mut client).await?;
    client.call(ConfirmSelect::default()).await?;
    sleep(Duration::from_secs(5)).await;
    Ok(client)
}

async fn expect_refusal(world: &World, node: usize, reason: &str) {
    let refusal = remove(world, 1, QUEUE, node).await.expect_err("the removal would stop the queue").to_string();
    assert!(refusal.contains(reason), "{refusal}");
}

pub async fn removal_keeps_majority(world: &World) -> Attempt {
    let mut client = set_up().await?;
    drain(world, 2).await?;
    sleep(Duration::from_secs(1)).await;
    expect_refusal(world, 1, "w@n2 is drained").await;
    revive(world, 2).await?;
    sleep(Duration::from_secs(5)).await;

    // The first removal comes before anybody suspects the node.
    world.order.set(Some(Order { fault: Fault::PowerLoss, node: 2, lasts_ms: 20_000 }));
    sleep(Duration::from_millis(50)).await;
    for node in [1, 0] {
        expect_refusal(world, node, "w@n2 does not reply").await;
    }

    for node in [2, 0] {
        remove(world, 1, QUEUE, node).await?;
        publisher::publish(&mut client, "", QUEUE, &Bytes::from("order"));
        confirmed(&mut client).await?;
    }
    super::recovery::await_ready(world, 2).await;
    Ok(())
}

pub async fn addition_amid_removal(world: &World) -> Attempt {
    set_up().await?;
    // Each round meets the removal one step later.
    for round in 0..20 {
        let addition = async {
            sleep(Duration::from_millis(round * world.plan.step_ms)).await;
            // One that comes too late for the old member keeps asking for it, in the background.
            tokio::time::timeout(Duration::from_secs(2), add(world, 0, QUEUE, 2)).await
        };
        tokio::join!(remove(world, 1, QUEUE, 2), addition).0?;
        sleep(Duration::from_secs(1)).await;

        let (broker, _) = world.nodes[0].borrow().broker().ok_or("the node is down")?;
        let record = broker.metadata().queue("/", QUEUE).ok_or("the queue is missing")?;
        let group = newest_membership(world, record.group).ok_or("the group is missing")?;
        let listed: BTreeSet<_> = record.members.iter().map(|member| member.uid).collect();
        let counted: BTreeSet<_> = group.members.iter().map(|member| member.uid).collect();
        assert_eq!(counted, listed, "the group and its record differ in round {round}");

        add(world, 0, QUEUE, 2).await?;
        sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

pub async fn power_loss_after_removal(world: &World) -> Attempt {
    set_up().await?;
    remove(world, 2, QUEUE, 2).await?;

    // The follower delays the commit until the leader, which has synced the entry, can store nothing more.
    inject(world, Fault::StalledDisk, 1, 800).await;
    let faults = async {
        sleep(Duration::from_millis(500)).await;
        inject(world, Fault::StalledDisk, 0, 2_000).await;
        sleep(Duration::from_millis(1_500)).await;
        inject(world, Fault::PowerLoss, 0, 1_000).await;
    };
    // The removal may fail or succeed, as long as the queue survives it.
    let _ = tokio::join!(remove(world, 2, QUEUE, 1), faults);
    await_repair(world).await;

    let mut client = connect(2).await?;
    client.call(ConfirmSelect::default()).await?;
    publisher::publish(&mut client, "", QUEUE, &Bytes::from("order"));
    tokio::time::timeout(Duration::from_secs(4), confirmed(&mut client)).await.map_err(|_| "the queue has no leader")?
}
