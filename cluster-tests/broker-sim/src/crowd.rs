//! An MQTT fleet that is several times larger than what a node writes at once, on disks so slow that its devices wait
//! for longer than any timeout of a lone client.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use warren_broker::operations::Actor;
use warren_broker::operations::admin::VhostChange;
use warren_client::Uri;
use warren_client::amqp091::Client;
use warren_metastore::records::{MqttRetained, Permission};
use warren_proto::amqp091::{QueueBind, QueueDeclare};
use warren_proto::mqtt::{Properties, Publish, Qos, Will, kind};
use warren_proto::table::FieldTable;

use crate::clients::mqtt::Connection;
use crate::clients::{connect_without_heartbeats, short, uri};
use crate::faults::{Fault, Order};
use crate::grey::scripts::{await_repair, is_sound};
use crate::node::{AMQP_PORT, Status};
use crate::system::now;
use crate::trace::note;
use crate::world::{Attempt, World};

const DEVICES: usize = 1_000;
/// The node to which all clients connect first.
const NODE: usize = 1;
const WRITE_MS: u64 = 1_700;
const SLOW_FOR_MS: u64 = 60_000;
const NEIGHBOUR: &str = "shop";

pub async fn run(world: &World) -> Attempt {
    let neighbour = connect_neighbour(world).await?;
    let fleet = all((0..DEVICES).map(connect)).await?;

    slow_down_disks(world).await;
    tokio::try_join!(storm(world, fleet), keep_declaring(world, neighbour))?;
    Ok(())
}

/// The fleet's node stops, and needs several times as long for the wills as it waits for a connection that is stuck.
pub async fn stop(world: &World) -> Attempt {
    let devices = 0..DEVICES * 2 / 3;
    let _fleet = all(devices.clone().map(connect)).await?;
    slow_down_disks(world).await;
    world.nodes[NODE].borrow_mut().stop();

    sleep(Duration::from_millis(SLOW_FOR_MS)).await;
    for device in devices {
        check_retained(world, device, will_topic(device), "offline")?;
    }
    Ok(())
}

/// Devices give up while they wait behind the fleet, and connect to another node.
pub async fn lose_link_in_line(world: &World) -> Attempt {
    let fleet = all((0..DEVICES).map(connect)).await?;
    slow_down_disks(world).await;

    let device = DEVICES + 1;
    let change_nodes = async {
        sleep(Duration::from_secs(1)).await;
        let mut abandoned = dial(NODE, device).await?;
        assert!(abandoned.next(Duration::from_secs(1)).await?.is_none(), "the device did not have to wait");

        let current = report_online(connect_to(NODE + 1, device).await?).await?;
        assert!(abandoned.admitted().await.is_err(), "the abandoned connection was admitted");
        Attempt::Ok(current)
    };
    let hasty = [(DEVICES + 2, true), (DEVICES + 3, false)];
    let (_fleet, first, mut returned) = tokio::try_join!(
        all(fleet.into_iter().map(report_online)),
        change_nodes,
        all(hasty.into_iter().map(|(device, hangs_up)| publish_in_line(device, hangs_up)))
    )?;
    returned.push(first);

    await_repair(world).await;
    for (device, mut current) in returned {
        current.subscribe("commands", Qos::One).await?;
        check_retained(world, device, "status", "online")?;
    }
    hasty.into_iter().try_for_each(|(device, _)| check_retained(world, device, "reading", "early"))
}

/// The fleet connects again while its old connections are open, and while the queue of their wills is on a paused node.
/// The first half stays on its node, and the second half comes from another.
pub async fn wills_for_silent_node(world: &World) -> Attempt {
    const SILENT: usize = 2;
    const FLEET: usize = 640;
    // This is shorter than an old connection's wait for the queue of its will, but long enough to retain all the wills.
    const MAX_WAIT_MS: u64 = 2_500;

    let mut client = connect_without_heartbeats(SILENT).await?;
    let queue = short("presence");
    let arguments = FieldTable::new().with("x-queue-type", "classic");
    client.call(QueueDeclare { queue: queue.clone(), durable: true, arguments, ..Default::default() }).await?;
    let routing_key = short("dev.#");
    client.call(QueueBind { queue, exchange: short("amq.topic"), routing_key, ..Default::default() }).await?;
    drop(client);

    let old = all((0..FLEET).map(|device| connect_to(if device < FLEET / 2 { NODE } else { 0 }, device))).await?;
    world.order.set(Some(Order { fault: Fault::Pause, node: SILENT, lasts_ms: 30_000 }));
    sleep(Duration::from_secs(5)).await;

    let bystander = async {
        sleep(Duration::from_millis(100)).await;
        let began = now();
        Connection::open(NODE, "dashboard", false, None).await?;
        Attempt::Ok(now() - began)
    };
    let began = now();
    let (fleet, waited_ms) = tokio::try_join!(all((0..FLEET).map(connect)), bystander)?;
    note!("the fleet is back after {} ms, and the bystander has waited {waited_ms} ms", now() - began);
    assert!(now() - began > MAX_WAIT_MS, "the wills did not have to wait");
    if waited_ms > MAX_WAIT_MS {
        return Err(format!("a client without a predecessor waited {waited_ms} ms for its CONNACK").into());
    }

    drop(old);
    all(fleet.into_iter().map(|(_, connection)| connection.disconnect())).await?;
    while world.nodes[SILENT].borrow().status() != Status::Ready {
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Publishes without waiting for CONNACK, and then reports from another node.
async fn publish_in_line(device: usize, hangs_up: bool) -> Attempt<(usize, Connection)> {
    sleep(Duration::from_secs(1)).await;
    let mut abandoned = dial(NODE, device).await?;
    for (packet_id, topic) in [(1, "reading"), (2, "status")] {
        let topic = &format!("dev/{device}/{topic}");
        let early = Publish { qos: Qos::One, retain: true, packet_id, topic, payload: b"early", ..Publish::default() };
        abandoned.publish(&early);
    }
    let patience = Duration::from_millis(if hangs_up { 100 } else { 1_000 });
    assert!(abandoned.next(patience).await?.is_none(), "the device did not have to wait");

    // Without a hangup the link is lost, and the node cannot tell.
    let _silent = if hangs_up { abandoned.disconnect().await.map(|()| None)? } else { Some(abandoned) };
    report_online(connect_to(NODE + 1, device).await?).await
}

async fn slow_down_disks(world: &World) {
    world.disks.ordered_ms.set(Some(WRITE_MS));
    world.order.set(Some(Order { fault: Fault::AllDisksSlow, node: NODE, lasts_ms: SLOW_FOR_MS }));
    sleep(Duration::from_millis(2 * world.plan.step_ms)).await;
}

fn check_retained(world: &World, device: usize, topic: &str, value: &str) -> Attempt {
    let tree = world.nodes[0].borrow().broker().ok_or("the node is down")?.0.metadata().tree();
    let stored = MqttRetained::get(&tree, "/", &format!("dev.{device}.{topic}"));
    if !stored.is_some_and(|stored| stored.container.ends_with(value.as_bytes())) {
        return Err(format!("dev/{device}/{topic} does not end with '{value}'").into());
    }
    Ok(())
}

async fn storm(world: &World, fleet: Vec<(usize, Connection)>) -> Attempt {
    // A device gives up on a node that leaves its pings unanswered for less time than this takes.
    let began = now();
    let fleet = all(fleet.into_iter().map(report_online)).await?;
    note!("the fleet has reported after {} ms", now() - began);

    // All leave while their last publishes still wait, and some return while the wills do.
    all(fleet.into_iter().map(|(device, mut connection)| async move {
        retain(&mut connection, &format!("dev/{device}/reading"), b"last");
        connection.next(Duration::ZERO).await
    }))
    .await?;
    let returns = |device: &usize| device.is_multiple_of(4);
    let returned = all((0..DEVICES).filter(returns).map(|device| async move {
        let node = if moves(device) { NODE + 1 } else { NODE };
        let (_, mut connection) = connect_to(node, device).await?;
        connection.subscribe(&format!("dev/{device}/cmd/#"), Qos::One).await?;
        report_online((device, connection)).await
    }))
    .await?;
    note!("{} devices are back after {} ms", returned.len(), now() - began);

    await_repair(world).await;
    sleep(Duration::from_millis(2 * WRITE_MS)).await;
    for device in 0..DEVICES {
        check_retained(world, device, "reading", "last")?;
        check_retained(world, device, "status", if returns(&device) { "online" } else { "offline" })?;
        if moves(device) {
            check_retained(world, device, "will", "offline")?;
        }
    }
    all(returned.into_iter().map(|(_, connection)| connection.disconnect())).await.map(drop)
}

async fn all<T: 'static>(steps: impl Iterator<Item = impl Future<Output = Attempt<T>> + 'static>) -> Attempt<Vec<T>> {
    let mut tasks = JoinSet::new();
    for step in steps {
        tasks.spawn_local(step);
    }
    tasks.join_all().await.into_iter().collect()
}

/// Whether a device returns to another node, whose lines do not show that its old connection still has to write.
fn moves(device: usize) -> bool {
    device.is_multiple_of(8)
}

/// The will of a device that moves has a topic of its own, or the device's next status would hide its loss.
fn will_topic(device: usize) -> &'static str {
    if moves(device) { "will" } else { "status" }
}

async fn connect(device: usize) -> Attempt<(usize, Connection)> {
    connect_to(NODE, device).await
}

async fn connect_to(node: usize, device: usize) -> Attempt<(usize, Connection)> {
    let mut connection = dial(node, device).await?.admitted().await?;
    connection.endures_silence = false;
    Ok((device, connection))
}

async fn dial(node: usize, device: usize) -> Attempt<Connection> {
    let topic = &format!("dev/{device}/{}", will_topic(device));
    let will = Will { qos: Qos::One, retain: true, properties: Properties::default(), topic, payload: b"offline" };
    let mut connection = Connection::dial(node, &format!("device-{device}"), None, Some(will)).await?;

    // No ping can be answered before CONNACK.
    connection.endures_silence = true;
    Ok(connection)
}

fn retain(connection: &mut Connection, topic: &str, payload: &[u8]) {
    connection.publish(&Publish { qos: Qos::One, retain: true, packet_id: 1, topic, payload, ..Publish::default() });
}

async fn report_online((device, mut connection): (usize, Connection)) -> Attempt<(usize, Connection)> {
    retain(&mut connection, &format!("dev/{device}/status"), b"online");
    // The node reads this ping together with the publish, and no other follows until it is answered.
    connection.ping();
    if let Some(reason @ 0x80..) = connection.reply(kind::PUBACK).await?.get(2) {
        return Err(format!("the status of device {device} was rejected with {reason:#x}").into());
    }

    // It sends no pings while it waits for the rest of the fleet.
    connection.endures_silence = true;
    Ok((device, connection))
}

async fn connect_neighbour(world: &World) -> Attempt<Client> {
    let set_up = world.operate(NODE, |broker| async move {
        broker.accounts().add_vhost(&Actor::Operator, NEIGHBOUR, &VhostChange::default()).await?;
        let grant =
            Permission { user: "guest".into(), vhost: NEIGHBOUR.into(), configure: ".*".into(), ..Default::default() };
        broker.accounts().set_permissions(&Actor::Operator, grant).await
    });
    set_up.await?;

    let uri = Uri { vhost: NEIGHBOUR.into(), heartbeat: None, ..uri(NODE, AMQP_PORT, "guest") };
    Ok(Client::open(&uri, "neighbour").await?)
}

/// A declaration waits for the write that is under way and for its own, whatever the size of the fleet.
async fn keep_declaring(world: &World, mut client: Client) -> Attempt {
    while !is_sound(world) {
        let began = now();
        client.call(QueueDeclare { exclusive: true, ..Default::default() }).await?;
        if now() - began > 3 * WRITE_MS {
            return Err(format!("a neighbour's declaration took {} ms", now() - began).into());
        }
    }
    Ok(())
}
