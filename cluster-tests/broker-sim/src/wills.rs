//! The wills of MQTT clients whose node fails.

use std::time::Duration;

use tokio::time::sleep;
use warren_proto::mqtt::properties::{self, Value, id};
use warren_proto::mqtt::{Packet, Properties, Qos, Will};

use crate::clients::mqtt::{Connection, VERSION};
use crate::faults::{Fault, Order};
use crate::node::Status;
use crate::system::now;
use crate::world::{Attempt, World};

const AWAY: usize = 2;
const DELAY_SECONDS: u32 = 30;

/// The node crashes for long, and later crashes and returns at once.
pub async fn of_crashed_node(world: &World) -> Attempt {
    let mut watcher = watch().await?;
    let mut devices = Vec::new();
    for (name, delay) in [("lost", 0), ("returns", 0), ("delayed", DELAY_SECONDS), ("resumes", DELAY_SECONDS)] {
        devices.push(connect(name, delay).await?);
    }
    connect("left", 0).await?.disconnect().await?;
    expect(&mut watcher, 2, &[]).await?;

    world.order.set(Some(Order { fault: Fault::Kill, node: AWAY, lasts_ms: 55_000 }));
    expect(&mut watcher, 2, &[]).await?;
    devices.push(Connection::open(1, "returns", false, None).await?);
    expect(&mut watcher, 24, &["lost"]).await?;
    devices.push(Connection::open(1, "resumes", true, None).await?);
    expect(&mut watcher, 50, &["delayed"]).await?;
    await_ready(world).await;

    devices.push(connect("restarted", 0).await?);
    world.order.set(Some(Order { fault: Fault::Kill, node: AWAY, lasts_ms: 500 }));
    expect(&mut watcher, 40, &["restarted"]).await
}

/// The node is paused until its peers give it up. It must then end the connection, so that the client reports that it
/// is back, and must not repeat the will.
pub async fn of_paused_node(world: &World) -> Attempt {
    let mut watcher = watch().await?;
    let mut paused = connect("paused", 0).await?;
    paused.endures_silence = true;
    world.order.set(Some(Order { fault: Fault::Pause, node: AWAY, lasts_ms: 90_000 }));
    expect(&mut watcher, 100, &["paused"]).await?;
    let gives_up_at = now() + 5_000;
    while paused.next(Duration::from_millis(100)).await.is_ok() {
        assert!(now() < gives_up_at, "the connection has outlived its will");
    }
    expect(&mut watcher, 25, &[]).await
}

async fn watch() -> Attempt<Connection> {
    let mut watcher = Connection::open(0, "watcher", false, None).await?;
    watcher.subscribe("will/+", Qos::Zero).await?;
    Ok(watcher)
}

/// Connects to the node that fails. A client with a delay has a persistent session.
async fn connect(name: &str, delay: u32) -> Attempt<Connection> {
    let mut encoded = Vec::new();
    properties::put(&mut encoded, id::WILL_DELAY, Value::Long(delay));
    let topic = &format!("will/{name}");
    let will = Will { qos: Qos::One, retain: true, properties: Properties(&encoded), topic, payload: name.as_bytes() };
    Connection::open(AWAY, name, delay > 0, Some(will)).await
}

/// Fails unless exactly these wills arrive within so many seconds.
async fn expect(watcher: &mut Connection, seconds: u64, expected: &[&str]) -> Attempt {
    let ends_at = now() + seconds * 1000;
    let mut wills = Vec::new();
    while now() < ends_at {
        let Some(frame) = watcher.next(Duration::from_millis(500)).await? else { continue };
        let Packet::Publish(publish) = frame.packet(VERSION)? else { return Err("no publish".into()) };
        wills.push(String::from_utf8_lossy(publish.payload).into_owned());
    }
    if wills == expected { Ok(()) } else { Err(format!("got the wills {wills:?} instead of {expected:?}").into()) }
}

async fn await_ready(world: &World) {
    while world.nodes[AWAY].borrow().status() != Status::Ready {
        sleep(Duration::from_millis(100)).await;
    }
}
