//! The scripts in which the upstream queues of a link and a shovel have a second consumer.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;
use warren_broker::policy::Kind;
use warren_client::amqp091::Client;
use warren_proto::amqp091::BasicConsume;
use warren_shovel::control;

use super::{
    OPEN, SETTLE, address, binding, define, expect, parameter, publish, quorum_queue, rename_cluster, shovels, take,
    until,
};
use crate::clients::{connect_without_heartbeats, short};
use crate::faults::{Fault, Order};
use crate::node::name;
use crate::world::{Attempt, World};

const SOURCE: &str = "amq.fanout";
const QUEUES: [&str; 2] = ["linked", "shovelled"];
/// Longer than a worker waits for a consumer that may be its own.
const IN_USE: Duration = Duration::from_secs(70);

async fn set_up(world: &World) -> Attempt {
    let uris = Vec::from_iter((0..world.plan.nodes).map(|node| address("guest", node, "/")));
    let upstream = json!({"uri": uris, "exchange": SOURCE, "queue-type": "quorum", "reconnect-delay": 1});
    let shovel = json!({
        "src-uri": uris, "src-exchange": SOURCE, "dest-uri": "amqp://", "dest-queue": "shovelled", "reconnect-delay": 1,
    });
    let definitions = json!({
        "queues": QUEUES.map(quorum_queue),
        "bindings": [binding("amq.topic", "linked")],
        "parameters": [parameter("federation-upstream", "up", upstream), parameter("shovel", "s", shovel)],
        "policies": [{"vhost": "/", "name": "p", "pattern": "^amq.topic$", "definition": {"federation-upstream": "up"}}],
    });
    define(world, definitions).await?;
    await_running(world).await
}

/// A worker whose node falls silent leaves a consumer behind. Its successor waits for that one, and reports no clash.
pub async fn left_consumer(world: &World) -> Attempt {
    set_up(world).await?;
    for (worker, numbers) in [(0, 0..10), (1, 10..20)] {
        let status = statuses(world, 0).await?.swap_remove(worker);
        let node = (0..world.plan.nodes).find(|node| status["node"] == name(*node)).ok_or("a worker has no node")?;
        world.order.set(Some(Order { fault: Fault::Pause, node, lasts_ms: 40_000 }));
        for _ in 0..25 {
            sleep(SETTLE).await;
            let seen = statuses(world, (node + 1) % world.plan.nodes).await.unwrap_or_default();
            assert!(!seen.iter().any(is_shared), "{seen:?}");
        }
        await_running(world).await?;
        publish("/", SOURCE, OPEN, numbers.clone()).await?;
        for queue in QUEUES {
            take(queue, numbers.clone()).await?;
        }
    }
    tear_down(world).await
}

/// The second consumer is a stranger, as the link of another cluster would be.
pub async fn shared_upstream_queue(world: &World) -> Attempt {
    set_up(world).await?;

    // Both give way to a stranger, and go on by themselves once it has left.
    let stranger = join(world).await?;
    await_clash(world).await?;
    sleep(5 * SETTLE).await;
    assert!(statuses(world, 0).await?.iter().all(is_shared));
    publish("/", SOURCE, OPEN, 20..30).await?;
    stranger.close().await;
    for queue in QUEUES {
        take(queue, 20..30).await?;
    }
    await_running(world).await?;

    // A rename gives both a queue of their own.
    let stranger = join(world).await?;
    await_clash(world).await?;
    rename_cluster(world, 0, "another".into()).await?;
    sleep(IN_USE).await;
    await_running(world).await?;
    publish("/", SOURCE, OPEN, 30..40).await?;
    for queue in QUEUES {
        expect(queue, 30..40).await?;
    }
    stranger.close().await;
    tear_down(world).await
}

async fn tear_down(world: &World) -> Attempt {
    crate::drawn::policy::clear(world, 0, Kind::Policy, "p").await?;
    shovels::delete(world, "s").await
}

/// Consumes from the queues of both workers, and acknowledges nothing.
async fn join(world: &World) -> Attempt<Client> {
    let (broker, _) = world.nodes[0].borrow().broker().ok_or("the node is not running")?;
    let queues = broker.metadata().queues();
    let mut client = connect_without_heartbeats(0).await?;
    for queue in queues.iter().filter(|queue| !QUEUES.contains(&&*queue.name)) {
        client.call(BasicConsume { queue: short(&queue.name), ..Default::default() }).await?;
    }
    Ok(client)
}

/// The node, state and error of the link and of the shovel.
async fn statuses(world: &World, node: usize) -> Attempt<Vec<Value>> {
    let links = world.operate(node, |broker| async move { control::links(&broker).await }).await?;
    let shovels = world.operate(node, |broker| async move { control::shovels(&broker).await }).await?;
    Ok(links.iter().chain(&shovels).map(|status| status.to_json()).collect())
}

fn is_shared(status: &Value) -> bool {
    status.to_string().contains("has another consumer")
}

async fn await_clash(world: &World) -> Attempt {
    until("the clash to be reported", async || Ok(statuses(world, 0).await?.iter().all(is_shared))).await
}

async fn await_running(world: &World) -> Attempt {
    let is_running = |status: &&Value| status["status"] == "running" || status["state"] == "running";
    until("both workers", async || Ok(statuses(world, 0).await?.iter().filter(is_running).count() == 2)).await
}
