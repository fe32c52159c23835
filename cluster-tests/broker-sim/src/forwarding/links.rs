//! The scripts of exchange links. Two virtual hosts stand for two upstreams.

use std::ops::Range;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;
use warren_broker::operations::Actor;
use warren_broker::policy::Kind;
use warren_metastore::records::UpstreamQueue;
use warren_proto::amqp091::ExchangeDelete;

use super::{
    OPEN, SETTLE, address, binding, connect, define, expect, parameter, permission, publish, quorum_queue,
    rename_cluster, until,
};
use crate::clients::short;
use crate::world::{Attempt, World};

const EAST: &str = "east";
const NORTH: &str = "north";
const EXCHANGE: &str = "amq.fanout";
const WEST_QUEUE: &str = "federation: amq.fanout -> west:/:amq.fanout";

pub async fn renamed_cluster(world: &World) -> Attempt {
    set_up(world).await?;
    rename_cluster(world, 0, "west".into()).await?;
    await_queues(world, EAST, &[WEST_QUEUE]).await?;

    // A backlog waits under the old name, and comes before what is published later.
    publish_in_outage(world, 0..500).await?;
    rename_cluster(world, 0, "south".into()).await?;
    define(world, upstream("a", &address("guest", 1, EAST))).await?;
    until("the former queue to be unbound", async || {
        let (broker, _) = world.nodes[0].borrow().broker().ok_or("the node is not running")?;
        let exists = |suffix: &&str| broker.metadata().exchange(EAST, &format!("{WEST_QUEUE} {suffix}")).is_some();
        Ok(!["A", "B"].iter().any(exists))
    })
    .await?;
    publish(EAST, EXCHANGE, OPEN, 500..510).await?;
    expect("out", 0..510).await?;
    await_queues(world, EAST, &["federation: amq.fanout -> south:/:amq.fanout"]).await?;

    // Another upstream with the same address has the same queue.
    define(world, upstream("b", &address("guest", 1, EAST).replace(":guest", ":wrong"))).await?;
    define(world, policy("b")).await?;
    publish(EAST, EXCHANGE, OPEN, 510..520).await?;
    define(world, upstream("b", &address("guest", 1, EAST))).await?;
    expect("out", 510..520).await?;
    assert_eq!(records(world).await?.len(), 1);
    tear_down(world).await
}

pub async fn moved_upstream(world: &World) -> Attempt {
    set_up(world).await?;

    // The link's user is shut out of the old upstream, whose queue has a backlog.
    shut_out(world).await?;
    publish(EAST, EXCHANGE, OPEN, 10..20).await?;
    define(world, upstream("a", &address("link", 1, NORTH))).await?;
    await_link(world).await?;
    publish(NORTH, EXCHANGE, OPEN, 0..10).await?;
    expect("out", 0..10).await?;
    let stranded = Vec::from_iter(records(world).await?.into_iter().filter(|record| record.error.is_some()));
    assert!(matches!(&stranded[..], [record] if record.source_vhost == EAST), "{stranded:?}");

    define(world, json!({"permissions": [permission("link", EAST)]})).await?;
    expect("out", 10..20).await?;
    await_queues(world, EAST, &[]).await?;

    // Another node of the same upstream has the same queue, which has to stay bound.
    define(world, upstream("a", &address("link", 2, NORTH))).await?;
    sleep(Duration::from_secs(70)).await;
    assert_eq!(records(world).await?.len(), 1);
    publish(NORTH, EXCHANGE, OPEN, 20..30).await?;
    expect("out", 20..30).await?;

    // The link of another upstream takes over the backlog of the one that it replaces.
    define(world, upstream("b", &address("link", 1, EAST))).await?;
    define(world, json!({"users": [{"name": "link", "password": "changed", "tags": []}]})).await?;
    let restart = world.operate(0, |broker| async move {
        let links = warren_shovel::control::links(&broker).await?;
        warren_shovel::control::restart(&broker, &Actor::Operator, &links[0]).await
    });
    restart.await?;
    sleep(SETTLE).await;
    publish(NORTH, EXCHANGE, OPEN, 30..40).await?;
    define(world, policy("b")).await?;
    define(world, json!({"users": [{"name": "link", "password": "guest", "tags": []}]})).await?;
    expect("out", 30..40).await?;
    await_queues(world, NORTH, &[]).await?;
    tear_down(world).await
}

pub async fn removed_link(world: &World) -> Attempt {
    set_up(world).await?;
    shut_out(world).await?;
    publish(EAST, EXCHANGE, OPEN, 0..100).await?;
    clear_policy(world).await?;
    until("the error", async || Ok(records(world).await?.iter().any(|record| record.error.is_some()))).await?;
    let links = world.operate(0, |broker| async move { warren_shovel::control::links(&broker).await }).await?;
    assert!(links.is_empty(), "{links:?}");

    define(world, json!({"permissions": [permission("link", EAST)]})).await?;
    expect("out", 0..100).await?;
    await_nothing_left(world).await?;

    // The queue of an exchange that is deleted during an outage goes too.
    let mut definitions = policy("a");
    definitions["policies"][0]["pattern"] = json!("^brief$");
    definitions["exchanges"] = json!([{"vhost": "/", "name": "brief", "type": "fanout", "durable": true}]);
    definitions["bindings"] = json!([binding("brief", "out")]);
    define(world, definitions).await?;
    await_link(world).await?;
    shut_out(world).await?;
    publish(EAST, "brief", OPEN, 100..110).await?;
    connect(0, "/").await?.call(ExchangeDelete { exchange: short("brief"), ..Default::default() }).await?;
    sleep(SETTLE).await;
    assert_eq!(queues_of(world, EAST)?.len(), 1);
    define(world, json!({"permissions": [permission("link", EAST)]})).await?;
    await_nothing_left(world).await
}

/// Takes the link's permissions at the upstream away.
async fn shut_out(world: &World) -> Attempt {
    let revoke = world
        .operate(0, |broker| async move { broker.accounts().clear_permissions(&Actor::Operator, EAST, "link").await });
    revoke.await?;
    sleep(SETTLE).await;
    Ok(())
}

async fn set_up(world: &World) -> Attempt {
    let topology = json!({
        "vhosts": [{"name": EAST}, {"name": NORTH}],
        "users": [{"name": "link", "password": "guest", "tags": []}],
        "permissions": [
            permission("guest", EAST), permission("guest", NORTH), permission("link", EAST), permission("link", NORTH),
        ],
        "queues": [quorum_queue("out")],
        "bindings": [binding(EXCHANGE, "out")],
    });
    define(world, topology).await?;
    define(world, upstream("a", &address("link", 1, EAST))).await?;
    define(world, policy("a")).await?;
    await_link(world).await
}

async fn await_link(world: &World) -> Attempt {
    until("the link", async || {
        let links = world.operate(0, |broker| async move { warren_shovel::control::links(&broker).await }).await?;
        Ok(links.iter().all(|link| link.label() == "running"))
    })
    .await
}

async fn await_queues(world: &World, vhost: &str, expected: &[&str]) -> Attempt {
    until(&format!("the queues {expected:?} in {vhost}"), async || Ok(queues_of(world, vhost)? == expected)).await
}

/// Removing the link has to leave nothing behind.
async fn tear_down(world: &World) -> Attempt {
    clear_policy(world).await?;
    await_nothing_left(world).await
}

async fn await_nothing_left(world: &World) -> Attempt {
    await_queues(world, EAST, &[]).await?;
    until("the records to go", async || Ok(records(world).await?.is_empty())).await
}

async fn clear_policy(world: &World) -> Attempt {
    crate::drawn::policy::clear(world, 0, Kind::Policy, "federate").await
}

async fn publish_in_outage(world: &World, numbers: Range<u64>) -> Attempt {
    define(world, upstream("a", &address("nobody", 1, EAST))).await?;
    publish(EAST, EXCHANGE, OPEN, numbers).await
}

fn upstream(name: &str, uri: &str) -> Value {
    let definition = json!({"uri": uri, "reconnect-delay": 1, "prefetch-count": 10});
    json!({"parameters": [parameter("federation-upstream", name, definition)]})
}

fn policy(upstream: &str) -> Value {
    let definition = json!({"federation-upstream": upstream});
    json!({"policies": [{"vhost": "/", "name": "federate", "pattern": "^amq.fanout$", "definition": definition}]})
}

fn queues_of(world: &World, vhost: &str) -> Attempt<Vec<String>> {
    let (broker, _) = world.nodes[0].borrow().broker().ok_or("the node is not running")?;
    let queues = broker.metadata().queues();
    Ok(queues.iter().filter(|queue| *queue.vhost == *vhost).map(|queue| queue.name.to_string()).collect())
}

async fn records(world: &World) -> Attempt<Vec<UpstreamQueue>> {
    let stored = world.operate(0, |broker| async move { UpstreamQueue::list(&broker.metadata().tree(), "/") }).await?;
    Ok(stored.into_iter().map(|stored| stored.record).collect())
}
