//! Fixed stories about whom a node admits while it reaches no other node.

use std::time::Duration;

use tokio::time::sleep;
use warren_broker::metadata::leader_watch::ISOLATED_AFTER;
use warren_proto::amqp091::BasicQos;

use crate::clients::{connect_without_heartbeats, mqtt};
use crate::clocks::site::Site;
use crate::faults::Fault;
use crate::grey::scripts::{await_repair, inject};
use crate::world::{Attempt, World};

const CUT_OFF: usize = 2;
/// A node has noticed within this time that it has lost or regained its peers.
const MARGIN: Duration = Duration::from_secs(5);

/// A node that is cut off admits clients for a while, then only keeps those that it has, and admits again once it is back.
pub async fn cut_off_admits_nobody(world: &World) -> Attempt {
    inject(world, Fault::Isolate, CUT_OFF, (ISOLATED_AFTER + 3 * MARGIN).as_millis() as u64).await;
    sleep(ISOLATED_AFTER - MARGIN).await;
    let mut admitted = connect_without_heartbeats(CUT_OFF).await?;

    sleep(2 * MARGIN).await;
    let refusal = connect_without_heartbeats(CUT_OFF).await.err().ok_or("an isolated node admits an AMQP client")?;
    assert!(refusal.to_string().contains("cut off from the majority"), "{refusal}");
    let refusal = mqtt::Connection::open(CUT_OFF, "device", false, None).await.err();
    assert_eq!(refusal.ok_or("an isolated node admits an MQTT client")?.to_string(), "CONNACK 0x88");
    admitted.call(BasicQos::default()).await?;
    connect_without_heartbeats(0).await?;

    await_repair(world).await;
    sleep(MARGIN).await;
    connect_without_heartbeats(CUT_OFF).await.map(drop)
}

/// One of two nodes can delete no user alone, so the other one goes on admitting clients.
pub async fn one_of_two_admits(world: &World) -> Attempt {
    let site = Site::new(world);
    site.stop(&[0], false).await;
    sleep(ISOLATED_AFTER + MARGIN).await;
    connect_without_heartbeats(1).await?;
    site.boot(&[0]).await;
    Ok(())
}
