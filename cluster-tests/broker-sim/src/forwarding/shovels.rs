//! The scripts of shovels.

use serde_json::{Value, json};
use tokio::time::sleep;
use warren_broker::CloseReason;
use warren_broker::operations::Actor;
use warren_metastore::records::{Parameter, UpstreamQueue};
use warren_proto::amqp091::QueueDelete;
use warren_shovel::control;

use super::{
    CLOSED, OPEN, SETTLE, address, binding, connect, define, expect, import, parameter, permission, publish,
    publish_at, queue, quorum_queue, restrict, take, until,
};
use crate::clients::short;
use crate::faults::{Fault, Order};
use crate::node::name;
use crate::world::{Attempt, World};

/// Writing a shovel's definition again changes nothing, and repeats none of its backlog.
pub async fn unchanged_import(world: &World) -> Attempt {
    let shovel =
        json!({"src-uri": "amqp://", "src-exchange": "amq.fanout", "dest-uri": "amqp://", "dest-queue": "out"});
    let definitions = json!({
        "queues": [queue("out", json!({"x-max-length": 5, "x-overflow": "reject-publish"}))],
        "parameters": [parameter("shovel", "s", shovel.clone())],
    });
    define(world, definitions.clone()).await?;
    publish("/", "amq.fanout", OPEN, 0..20).await?;

    let read =
        || world.operate(0, |broker| async move { Parameter::get(&broker.metadata().tree(), "/", "shovel", "s") });
    let before = read().await?.ok_or("the shovel is missing")?;
    for node in 0..world.plan.nodes {
        import(world, node, &definitions).await?;
    }
    assert_eq!(read().await?.as_ref(), Some(&before), "an equal value has changed the parameter");

    // A change of the cluster secret encrypts the same value anew.
    let (broker, _) = world.nodes[0].borrow().broker().ok_or("the node is not running")?;
    let rewritten = Parameter { value: broker.encrypt_uris(shovel)?, ..before.record };
    world.operate(0, |broker| async move { broker.metadata().write(rewritten.set()).await }).await?;
    sleep(SETTLE).await;

    assert_eq!(take("out", 0..20).await?.len(), 20);
    delete(world, "s").await
}

/// The destination is full throughout, so that the shovel's own queue has a backlog.
pub async fn removed_shovel(world: &World) -> Attempt {
    let shovel = |uri: &str, exchange: &str| {
        let value = json!({
            "src-uri": uri, "src-exchange": exchange, "src-exchange-key": OPEN, "src-prefetch-count": 10,
            "dest-uri": "amqp://", "dest-queue": "out", "reconnect-delay": 1,
        });
        json!({"parameters": [parameter("shovel", "s", value)]})
    };
    let full = json!({"x-queue-type": "quorum", "x-max-length": 5, "x-overflow": "reject-publish"});
    define(world, json!({"queues": [queue("out", full)]})).await?;
    let await_running =
        async || until("the shovel", async || Ok(status(world, "s").await?["state"] == "running")).await;

    for uri in ["amqp://".to_owned(), address("guest", 1, "/")] {
        define(world, shovel(&uri, "amq.direct")).await?;
        await_running().await?;
        let running = status(world, "s").await?;
        publish("/", "amq.direct", OPEN, 0..30).await?;
        let node = (0..world.plan.nodes).find(|node| running["node"] == name(*node)).ok_or("the shovel has no node")?;
        world.order.set(Some(Order { fault: Fault::Kill, node, lasts_ms: 1_000 }));
        sleep(5 * SETTLE).await;
        publish("/", "amq.direct", OPEN, 30..40).await?;

        define(world, shovel(&uri, "amq.topic")).await?;
        publish("/", "amq.topic", OPEN, 40..60).await?;
        delete(world, "s").await?;
        take("out", 0..60).await?;

        until("the shovel's queues to go", async || {
            let (broker, _) = world.nodes[0].borrow().broker().ok_or("the node is not running")?;
            let has_queue = broker.metadata().queues().iter().any(|queue| queue.name.starts_with("shovel: "));
            Ok(!has_queue && UpstreamQueue::of_shovels(&broker.metadata().tree())?.is_empty())
        })
        .await?;
    }
    Ok(())
}

/// The source has a delivery limit of 0, so it would drop a message that the shovel requeued even once.
pub async fn refused_message(world: &World) -> Attempt {
    let source = queue("in", json!({"x-queue-type": "quorum", "x-delivery-limit": 0}));
    let topology = json!({
        "users": [{"name": "mover", "password": "guest", "tags": []}],
        "permissions": [permission("mover", "/")],
        "queues": [source, quorum_queue("out")],
        "bindings": [binding("amq.fanout", "in"), binding("amq.topic", "out")],
    });
    define(world, topology).await?;

    // Another broker closes the channel, and so loses the confirms of the messages before the refused one.
    for (destination, most_copies) in [("amqp://mover@".to_owned(), 1), (address("mover", 1, "/"), 2)] {
        restrict(world, 0, "mover", "amq.topic", OPEN).await?;
        let messages = Vec::from_iter((0..15).map(|number| (number, if number == 10 { CLOSED } else { OPEN })));
        publish_at(0, "/", "amq.fanout", &messages).await?;
        let shovel = json!({
            "src-uri": address("guest", 2, "/"), "src-queue": "in", "reconnect-delay": 0.2,
            "dest-uri": destination, "dest-exchange": "amq.topic",
        });
        define(world, json!({"parameters": [parameter("shovel", "s", shovel)]})).await?;

        let taken = take("out", 0..10).await?;
        assert!(taken.len() <= 10 * most_copies && taken.iter().all(|number| *number < 10), "{taken:?}");
        let failed = status(world, "s").await?;
        let reason = failed["reason"].as_str().unwrap_or_default();
        assert!(
            failed["state"] == "terminated" && reason.contains("\"m10\"") && reason.contains("refused"),
            "{failed}"
        );

        restrict(world, 0, "mover", "amq.topic", ".*").await?;
        expect("out", 10..15).await?;
        assert_eq!(status(world, "s").await?["state"], "running");
        delete(world, "s").await?;
    }
    Ok(())
}

/// The source has RabbitMQ's default delivery limit, and counts each end of the shovel's connection towards it.
pub async fn delivery_limit(world: &World) -> Attempt {
    let source = queue("in", json!({"x-queue-type": "quorum", "x-delivery-limit": 20}));
    define(world, json!({"queues": [source, quorum_queue("out")], "bindings": [binding("amq.fanout", "in")]})).await?;
    let shovel = json!({
        "src-uri": address("guest", 1, "/"), "src-queue": "in", "reconnect-delay": 0.2,
        "dest-uri": "amqp://", "dest-exchange": "amq.topic",
    });
    define(world, json!({"parameters": [parameter("shovel", "s", shovel)]})).await?;
    publish("/", "amq.fanout", OPEN, 0..1).await?;

    for _ in 0..30 {
        sleep(SETTLE).await;
        close_connections(world, 1).await?;
    }
    let stopped = status(world, "s").await?;
    let reason = stopped["reason"].as_str().unwrap_or_default();
    assert!(reason.contains("delivery limit") && reason.contains("no route"), "{stopped}");
    assert_eq!(world.queue_stats("in").await?.ready, 1, "the source has dropped the message");

    // The copy in memory arrives first, and then all that the source has.
    publish("/", "amq.fanout", OPEN, 1..5).await?;
    define(world, json!({"bindings": [binding("amq.topic", "out")]})).await?;
    assert_eq!(take("out", 0..5).await?, [0, 0, 1, 2, 3, 4]);
    assert_eq!(status(world, "s").await?["state"], "running");
    delete(world, "s").await
}

/// An exchange of another broker has a queue that stays full for a while, and one for another routing key.
pub async fn paced_retries(world: &World) -> Attempt {
    let full = queue("full", json!({"x-queue-type": "classic", "x-max-length": 5, "x-overflow": "reject-publish"}));
    let keyed = |queue: &str, key: &str| {
        let mut binding = binding("amq.direct", queue);
        binding["routing_key"] = key.into();
        binding
    };
    let shovel = json!({
        "src-uri": "amqp://", "src-queue": "in", "dest-uri": address("guest", 1, "/"), "dest-exchange": "amq.direct",
    });
    let definitions = json!({
        "queues": [quorum_queue("in"), quorum_queue("out"), full],
        "bindings": [binding("amq.fanout", "in"), keyed("full", CLOSED), keyed("out", OPEN)],
        "parameters": [parameter("shovel", "s", shovel)],
    });
    define(world, definitions).await?;
    publish("/", "amq.fanout", CLOSED, 0..100).await?;
    sleep(SETTLE).await;

    // RabbitMQ would give the exchange's other queues a copy of each retry. One retry takes about 100 bytes.
    let received =
        || world.operate(1, |broker| async move { Ok::<_, std::io::Error>(broker.connections().traffic().received) });
    let before = received().await?;
    sleep(10 * SETTLE).await;
    let bytes = received().await? - before;
    assert!((100..2_000).contains(&bytes), "the retries took {bytes} bytes");
    assert_eq!(status(world, "s").await?["state"], "flow");

    publish("/", "amq.fanout", OPEN, 100..110).await?;
    expect("out", 100..110).await?;
    assert_eq!(take("full", 0..100).await?.len(), 100);
    delete(world, "s").await
}

/// No definition says that another broker's queue is a stream, and the shovel is interrupted before its first message.
pub async fn undeclared_stream(world: &World) -> Attempt {
    define(world, json!({"queues": [stream(), quorum_queue("in"), quorum_queue("out")]})).await?;
    let good = address("guest", 1, "/");
    let bad = good.replace(":guest", ":wrong");

    // The ordinary queue refuses the offset at which the shovel tries to resume.
    for source in ["log", "in"] {
        let shovel = |uri: &str| {
            let value = json!({
                "src-uri": uri, "src-queue": source, "dest-uri": "amqp://", "dest-queue": "out", "reconnect-delay": 1,
            });
            json!({"parameters": [parameter("shovel", "s", value)]})
        };
        define(world, shovel(&good)).await?;
        until("the shovel", async || Ok(status(world, "s").await?["state"] == "running")).await?;
        define(world, shovel(&bad)).await?;
        publish("/", "", source, 0..50).await?;
        define(world, shovel(&good)).await?;
        expect("out", 0..50).await?;
        delete(world, "s").await?;
    }
    Ok(())
}

pub async fn stream_position(world: &World) -> Attempt {
    define(world, json!({"queues": [stream(), quorum_queue("out")]})).await?;
    publish("/", "", "log", 0..100).await?;
    define(world, from_stream("amqp://", json!("first"))).await?;
    expect("out", 0..100).await?;

    restart(world, "s").await?;
    publish("/", "", "log", 100..110).await?;
    expect("out", 100..110).await?;

    // The position is saved within a second, so a crash of the idle shovel repeats nothing either.
    let running = status(world, "s").await?;
    let node = (0..world.plan.nodes).find(|node| running["node"] == name(*node)).ok_or("the shovel has no node")?;
    world.order.set(Some(Order { fault: Fault::Kill, node, lasts_ms: 1_000 }));
    sleep(5 * SETTLE).await;
    publish("/", "", "log", 110..120).await?;
    expect("out", 110..120).await?;

    define(world, from_stream("amqp://", json!(115))).await?;
    expect("out", 115..120).await?;
    define(world, from_stream("amqp://", json!("first"))).await?;
    expect("out", 0..120).await?;

    // The first new stream ends before the position, and the second one has the same message there.
    for _ in 0..2 {
        connect(0, "/").await?.call(QueueDelete { queue: short("log"), ..Default::default() }).await?;
        define(world, json!({"queues": [stream()]})).await?;
        publish("/", "", "log", 200..205).await?;
        expect("out", 200..205).await?;
    }

    delete(world, "s").await?;
    define(world, from_stream("amqp://", json!("first"))).await?;
    expect("out", 200..205).await?;
    delete(world, "s").await
}

/// The shovel is interrupted before it has seen a message: once on an empty stream, and once on one with messages.
pub async fn stream_from_next(world: &World) -> Attempt {
    // The second shovel's source is no stream, but its messages have offsets.
    let onward =
        json!({"src-uri": address("guest", 1, "/"), "src-queue": "out", "dest-uri": "amqp://", "dest-queue": "end"});
    let queues = [stream(), quorum_queue("out"), quorum_queue("end")];
    define(world, json!({"queues": queues, "parameters": [parameter("shovel", "onward", onward)]})).await?;

    let source = address("guest", 1, "/");
    for numbers in [0..50, 50..100] {
        define(world, from_stream(&source, json!("next"))).await?;
        until("the shovel", async || Ok(status(world, "s").await?["state"] == "running")).await?;
        define(world, from_stream(&source.replace(":guest", ":wrong"), json!("next"))).await?;
        publish("/", "", "log", numbers.clone()).await?;
        define(world, from_stream(&source, json!("next"))).await?;
        expect("end", numbers).await?;

        restart(world, "onward").await?;
        delete(world, "s").await?;
    }
    delete(world, "onward").await
}

fn stream() -> Value {
    queue("log", json!({"x-queue-type": "stream"}))
}

fn from_stream(uri: &str, offset: Value) -> Value {
    let shovel = json!({
        "src-uri": uri, "src-queue": "log", "src-predeclared": true, "src-consumer-args": {"x-stream-offset": offset},
        "src-prefetch-count": 10, "dest-uri": "amqp://", "dest-queue": "out", "reconnect-delay": 1,
    });
    json!({"parameters": [parameter("shovel", "s", shovel)]})
}

async fn status(world: &World, shovel: &'static str) -> Attempt<Value> {
    Ok(world.operate(0, |broker| async move { control::shovel(&broker, "/", shovel).await }).await?.to_json())
}

async fn close_connections(world: &World, node: usize) -> Attempt {
    let close = world.operate(node, |broker| async move {
        for connection in broker.connections().list() {
            broker.sessions().close_connection(connection.id, CloseReason::Operator("simulated".into()));
        }
        Ok::<_, std::io::Error>(())
    });
    close.await
}

async fn restart(world: &World, shovel: &'static str) -> Attempt {
    let restart = world.operate(0, |broker| async move {
        control::restart(&broker, &Actor::Operator, &control::shovel(&broker, "/", shovel).await?).await
    });
    restart.await
}

pub async fn delete(world: &World, shovel: &'static str) -> Attempt {
    let delete = world.operate(0, |broker| async move {
        control::delete_shovel(&broker, &Actor::Operator, "/", shovel, false).await
    });
    delete.await?;
    sleep(SETTLE).await;
    Ok(())
}
