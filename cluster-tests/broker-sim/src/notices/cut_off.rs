//! Publishes for which their node knows no route, while other nodes are out of its reach.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use warren_client::amqp091::{Client, Event};
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{ConfirmSelect, Properties, RawPublish, TxCommit, TxSelect};
use warren_proto::mqtt::{Packet, Publish, Qos};

use super::{PATIENCE, Sensor, expect_messages};
use crate::clients::mqtt::{self, VERSION};
use crate::clients::{Queue, connect_without_heartbeats};
use crate::clocks::site::Site;
use crate::faults::Fault;
use crate::grey::scripts::{await_repair, inject, unhindered};
use crate::routes::scripts::roles;
use crate::scripts::confirmed;
use crate::world::{Attempt, TICK, World};

const QUEUE: &str = "orders";
const CUT_OFF: usize = 2;
/// A node has noticed after this time that it reaches nobody, and the others have a leader.
const NOTICED: Duration = Duration::from_secs(4);

async fn confirming(node: usize) -> Attempt<Client> {
    let mut client = connect_without_heartbeats(node).await?;
    client.call(ConfirmSelect::default()).await?;
    Ok(client)
}

/// Publishes without the mandatory flag, so that a confirm is all that the client would get for a missing route.
fn order(client: &mut Client) {
    let publish = RawPublish { exchange: "", routing_key: QUEUE.as_bytes(), mandatory: false, immediate: false };
    client.publish(publish, |out| Properties::persistent().encode(out), &Bytes::from("order"));
}

async fn is_accepted(client: &mut Client) -> Attempt<bool> {
    loop {
        match client.events().pop_front() {
            Some(Event::Confirm { accepted, .. }) => return Ok(accepted),
            Some(other) => return Err(format!("{other:?} in place of a confirm").into()),
            None => timeout(PATIENCE, client.exchange()).await??,
        }
    }
}

async fn is_acknowledged(device: &mut mqtt::Connection) -> Attempt<bool> {
    loop {
        let Some(frame) = device.next(TICK).await? else { continue };
        if let Packet::Ack { reason, .. } = frame.packet(VERSION)? {
            return Ok(!reason.is_error());
        }
    }
}

/// The majority declares a queue that a node cannot learn of.
pub async fn unknown_queue(world: &World) -> Attempt {
    const LASTS_MS: u64 = 60_000;

    let mut client = confirming(CUT_OFF).await?;
    let mut committer = connect_without_heartbeats(CUT_OFF).await?;
    committer.call(TxSelect {}).await?;
    let mut device = mqtt::Connection::open(CUT_OFF, "device", false, None).await?;
    device.endures_silence = true;

    inject(world, Fault::Isolate, CUT_OFF, LASTS_MS).await;
    let healing = sleep(Duration::from_millis(LASTS_MS));
    sleep(NOTICED).await;
    Queue::new(QUEUE, QueueKind::Quorum, 3).declare_at(0).await?;

    order(&mut client);
    assert!(!is_accepted(&mut client).await?, "a confirm for a message that is nowhere");
    order(&mut committer);
    assert!(committer.call(TxCommit {}).await.is_err(), "a commit of a message that is nowhere");
    device.publish(&Publish { qos: Qos::One, packet_id: 1, topic: QUEUE, ..Publish::default() });
    assert!(!timeout(PATIENCE, is_acknowledged(&mut device)).await??, "a PUBACK for a message that is nowhere");

    let mut sensor = Sensor::Amqp091(connect_without_heartbeats(CUT_OFF).await?);
    sensor.send(QUEUE).await?;
    sensor.expect_notice("reaches no majority").await;

    // A publish shortly before the partition ends waits for the queue to become known.
    tokio::time::sleep_until(healing.deadline() - Duration::from_millis(500)).await;
    order(&mut client);
    assert!(is_accepted(&mut client).await?, "a publish was refused although the majority was back");
    await_repair(world).await;
    expect_messages(world, QUEUE, 1).await
}

/// Confirms for a missing route go on without a delay while `node` loses the metadata's leader.
async fn confirms_beside_loss(world: &World, node: usize, leader: usize) -> Attempt {
    let mut client = confirming(node).await?;
    let site = Site::new(world);
    site.stop(&[leader], false).await;
    for _ in 0..100 {
        order(&mut client);
        unhindered("a publish without a route", confirmed(&mut client)).await?;
        sleep(Duration::from_millis(100)).await;
    }
    site.boot(&[leader]).await;
    Ok(())
}

pub async fn unroutable_in_election(world: &World) -> Attempt {
    let [leader, follower, _] = roles(world)?;
    confirms_beside_loss(world, follower, leader).await
}

/// One of two nodes can declare nothing alone, so the other one has every route.
pub async fn unroutable_on_one_of_two(world: &World) -> Attempt {
    confirms_beside_loss(world, 1, 0).await
}
