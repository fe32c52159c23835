//! Fixed stories in which one node is away, and the clients of the others must not notice.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio::time::sleep;
use warren_broker::replicas::{InitialRole, MemberError};
use warren_client::amqp091::Client;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicAck, BasicConsume, BasicQos, ConfirmSelect, Method, QueueBind, QueueDeclare};
use warren_proto::mqtt::{Packet, Publish, Qos};

use crate::clients::{Queue, connect_without_heartbeats as connect, mqtt, publisher, short};
use crate::drawn::policy;
use crate::faults::{Fault, Order};
use crate::node::{Status, name};
use crate::scripts::{confirmed, delivery};
use crate::system::now;
use crate::world::{Attempt, World};

const AWAY: usize = 2;
const FANOUT: &str = "amq.fanout";
/// Long enough to notice a crash and to elect new leaders.
const EVICTION_MS: u64 = 5_000;
const ABSENCE_MS: u64 = 30_000;

/// Returns when the node went down.
async fn crash(world: &World) -> u64 {
    world.order.set(Some(Order { fault: Fault::Kill, node: AWAY, lasts_ms: ABSENCE_MS }));
    while world.nodes[AWAY].borrow().status() != Status::Down {
        sleep(Duration::from_millis(1)).await;
    }
    now()
}

/// A run ends with all its nodes.
async fn await_return(world: &World) -> Attempt {
    while world.nodes[AWAY].borrow().status() != Status::Ready {
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

fn transient(name: &str) -> QueueDeclare {
    QueueDeclare { queue: short(name), ..Default::default() }
}

async fn subscribe(client: &mut Client, declaration: QueueDeclare) -> Attempt {
    let queue = declaration.queue.clone();
    client.call(declaration).await?;
    client.call(QueueBind { queue, exchange: short(FANOUT), ..Default::default() }).await?;
    Ok(())
}

pub async fn crash_frees_queues(world: &World) -> Attempt {
    let mut near = connect(0).await?;
    let mut away = connect(AWAY).await?;
    subscribe(&mut near, Queue::new("orders", QueueKind::Quorum, 3).declaration()).await?;
    subscribe(&mut away, QueueDeclare { exclusive: true, ..transient("exclusive") }).await?;
    away.call(transient("wanted")).await?;
    away.call(transient("unwanted")).await?;
    near.call(ConfirmSelect::default()).await?;
    let mut worker = connect(1).await?;

    // Both requests are under way before anybody knows of the crash.
    let crashed_at = crash(world).await;
    publisher::publish(&mut near, FANOUT, "", &Bytes::from("event"));
    let redeclare = async { Ok(worker.call(transient("wanted")).await?) };
    tokio::try_join!(confirmed(&mut near), redeclare)?;
    assert!(now() - crashed_at < EVICTION_MS, "served after {} ms", now() - crashed_at);

    publisher::publish(&mut near, "", "wanted", &Bytes::from("job"));
    confirmed(&mut near).await?;
    assert!(world.group_at(0, "exclusive").is_none());
    assert!(world.group_at(0, "unwanted").is_some(), "its node may only be behind a firewall");
    await_return(world).await
}

pub async fn crash_frees_consumers(world: &World) -> Attempt {
    const TIMEOUT_MS: u64 = 20_000;
    let single_active = |name| Queue::new(name, QueueKind::Quorum, 3).with("x-single-active-consumer", true);
    let patient = single_active("patient").with("x-consumer-disconnected-timeout", TIMEOUT_MS as i64);

    let mut near = connect(0).await?;
    let mut away = connect(AWAY).await?;
    for queue in [single_active("plain"), patient] {
        queue.declare(&mut near).await?;
        away.call(BasicConsume { queue: short(&queue.name), ..Default::default() }).await?;
        near.call(BasicConsume { queue: short(&queue.name), ..Default::default() }).await?;
        publisher::publish(&mut near, "", &queue.name, &Bytes::from(queue.name.clone()));
        near.flush()?;
        delivery(&mut away).await?;
    }

    let crashed_at = crash(world).await;
    for (queue, from_ms) in [("plain", 0), ("patient", TIMEOUT_MS)] {
        let again = delivery(&mut near).await?;
        let waited_ms = now() - crashed_at;
        assert_eq!((&again.body[..], again.method.redelivered), (queue.as_bytes(), true));
        assert!((from_ms..from_ms + EVICTION_MS).contains(&waited_ms), "{queue} took {waited_ms} ms");
    }
    await_return(world).await
}

pub async fn gone_consumers_unlisted(world: &World) -> Attempt {
    policy::set(world, "mirrored", json!({"ha-mode": "all"})).await?;
    let queues = [
        Queue::new("classic", QueueKind::Classic, 1),
        Queue::new("mirrored", QueueKind::Classic, 1),
        Queue::new("quorum", QueueKind::Quorum, 3),
        Queue::new("stream", QueueKind::Stream, 3),
    ];
    let mut near = connect(0).await?;
    let mut away = connect(AWAY).await?;
    for client in [&mut near, &mut away] {
        client.call(BasicQos { prefetch_count: 1, ..Default::default() }).await?;
        for queue in &queues {
            queue.declare(client).await?;
            client.call(BasicConsume { queue: short(&queue.name), ..Default::default() }).await?;
        }
    }
    sleep(Duration::from_secs(1)).await;

    world.order.set(Some(Order { fault: Fault::Pause, node: AWAY, lasts_ms: 75_000 }));
    for (status, after_s, expected) in [("suspected", 30, 2), ("gone", 40, 1), ("back", 15, 2)] {
        sleep(Duration::from_secs(after_s)).await;
        let listing = world.operate(1, |broker| async move {
            warren_management::queues::consumers(&broker, "/", Duration::from_secs(5)).await
        });
        assert_eq!(listing.await?.items.len(), expected * queues.len(), "listed while a node is {status}");

        for queue in &queues {
            let Method::QueueDeclareOk(declared) = near.call(queue.declaration()).await? else {
                return Err("no reply to a declare".into());
            };
            assert_eq!(declared.consumer_count as usize, expected, "at {} while a node is {status}", queue.name);
        }
    }
    Ok(())
}

pub async fn full_channel_reattaches(world: &World) -> Attempt {
    const EXPIRES_MS: u64 = 15_000;
    Queue::new("reports", QueueKind::Classic, 1).declare_at(0).await?;
    Queue::new("mail", QueueKind::Classic, 1).with("x-expires", EXPIRES_MS as i64).declare_at(AWAY).await?;

    let mut worker = connect(0).await?;
    worker.call(BasicQos { prefetch_count: 1, global: true, ..Default::default() }).await?;
    for queue in ["reports", "mail"] {
        worker.call(BasicConsume { queue: short(queue), ..Default::default() }).await?;
    }
    publisher::publish(&mut worker, "", "reports", &Bytes::from("long"));
    worker.flush()?;
    let running = delivery(&mut worker).await?;
    sleep(Duration::from_secs(1)).await;

    crash(world).await;
    await_return(world).await?;
    sleep(Duration::from_millis(EXPIRES_MS + 5_000)).await;
    assert!(world.group_at(0, "mail").is_some(), "the queue expired although it had a consumer");

    publisher::publish(&mut worker, "", "mail", &Bytes::from("short"));
    worker.send(BasicAck { delivery_tag: running.method.delivery_tag, multiple: false });
    worker.flush()?;
    assert_eq!(&delivery(&mut worker).await?.body[..], b"short");
    Ok(())
}

pub async fn removed_replica_stays_out(world: &World) -> Attempt {
    let mut near = connect(0).await?;
    Queue::new("orders", QueueKind::Quorum, 3).declare(&mut near).await?;
    near.call(ConfirmSelect::default()).await?;
    sleep(Duration::from_secs(1)).await;

    world.order.set(Some(Order { fault: Fault::Isolate, node: AWAY, lasts_ms: 10_000 }));
    sleep(Duration::from_secs(3)).await;
    for node in [AWAY, 1] {
        let remove = world.operate(0, move |broker| async move {
            let target = broker.metadata().queue_target("/", "orders").ok_or(MemberError::NotFound)?;
            broker.replicas().delete_member(&target, &name(node), Default::default()).await
        });
        remove.await?;
    }

    // The node finds its member in its outdated record, and goes on asking until the partition has healed.
    let add = world.operate(AWAY, |broker| async move {
        let target = broker.metadata().queue_target("/", "orders").ok_or(MemberError::NotFound)?;
        broker.replicas().add_member(&target, &name(AWAY), InitialRole::Voter).await
    });
    assert!(add.await.is_err(), "the group took a member that its node deletes");

    publisher::publish(&mut near, "", "orders", &Bytes::from("order"));
    confirmed(&mut near).await
}

pub async fn closed_sessions_end(world: &World) -> Attempt {
    subscribe(&mut connect(AWAY).await?, Queue::new("audit", QueueKind::Classic, 1).declaration()).await?;
    subscribe(&mut connect(0).await?, Queue::new("orders", QueueKind::Classic, 1).declaration()).await?;
    crash(world).await;
    sleep(Duration::from_millis(EVICTION_MS)).await;
    let (broker, _) = world.nodes[0].borrow().broker().ok_or("the node is down")?;
    let before = broker.sessions().session_count();

    for _ in 0..10 {
        let mut client = connect(0).await?;
        publisher::publish(&mut client, FANOUT, "", &Bytes::from("event"));
        client.close().await;
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!(broker.sessions().session_count(), before);
    await_return(world).await
}

pub async fn qos_0_to_silent_node(world: &World) -> Attempt {
    // Twice what holds up a sender of direct replies, and less than a subscriber's mailbox keeps.
    const MESSAGES: u8 = 100;
    const BYTES: usize = 42 << 10;
    const TOPIC: &str = "meters";

    let mut subscribers = Vec::new();
    for node in [1, AWAY] {
        let mut subscriber = mqtt::Connection::open(node, &format!("subscriber{node}"), false, None).await?;
        subscriber.subscribe(TOPIC, Qos::Zero).await?;
        subscriber.endures_silence = true;
        subscribers.push(subscriber);
    }
    let mut gateway = mqtt::Connection::open(0, "gateway", false, None).await?;
    world.order.set(Some(Order { fault: Fault::Pause, node: AWAY, lasts_ms: ABSENCE_MS }));
    sleep(Duration::from_secs(2)).await;

    for number in 0..MESSAGES {
        gateway.publish(&Publish { qos: Qos::Zero, topic: TOPIC, payload: &vec![number; BYTES], ..Publish::default() });
        gateway.next(Duration::ZERO).await?;
        assert_eq!(first_byte(&mut subscribers[0]).await?, number);
    }
    assert_eq!(world.nodes[AWAY].borrow().status(), Status::Paused);

    // The pause has taken nothing from the node's own subscriber.
    for number in 0..MESSAGES {
        assert_eq!(first_byte(&mut subscribers[1]).await?, number);
    }
    Ok(())
}

pub async fn mqtt_connect_across_pause(world: &World) -> Attempt {
    // Connections resume in a random order. In some rounds a claim overtakes the heartbeat that ends the suspicion.
    const ROUNDS: usize = 20;
    const PAUSE_MS: u64 = 1_500;

    for round in 0..ROUNDS {
        world.order.set(Some(Order { fault: Fault::Pause, node: AWAY, lasts_ms: PAUSE_MS }));
        let resumes_at = now() + PAUSE_MS;
        sleep(Duration::from_millis(PAUSE_MS / 2)).await;
        mqtt::Connection::open(AWAY, &format!("device{round}"), false, None).await?;
        assert!(now() < resumes_at + 2_000, "connected {} ms after pause {round}", now() - resumes_at);
        sleep(Duration::from_secs(2)).await;
    }
    Ok(())
}

async fn first_byte(subscriber: &mut mqtt::Connection) -> Attempt<u8> {
    loop {
        let Some(frame) = subscriber.next(Duration::from_secs(1)).await? else { continue };
        let Packet::Publish(publish) = frame.packet(mqtt::VERSION)? else { return Err("no publish".into()) };
        return Ok(publish.payload[0]);
    }
}
