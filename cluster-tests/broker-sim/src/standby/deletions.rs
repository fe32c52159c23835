//! Fixed stories: messages leave a queue and two delayed exchanges for one target. The primary then deletes all three,
//! and declares the queue and one of the exchanges again.

use std::collections::BTreeSet;
use std::rc::Rc;

use serde_json::json;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{ExchangeDeclare, ExchangeDelete, FieldTable, QueueBind};
use warren_proto::ids::GroupId;

use super::Story;
use super::clients::{self, Publisher};
use super::flows::Flow;
use super::link::Condition;
use super::outages::{LETTERS, delete_source, reject_all, stop_copy};
use super::sites::Sites;
use crate::clients::{Queue, connect, short};
use crate::drawn::policy;
use crate::world::{Attempt, World};

const EXCHANGES: [&str; 2] = ["deleted", "redeclared"];
/// Longer than the longest delay of a message, and than an election.
const SETTLE_MS: u64 = 8_000;

/// With `has_outage`, the copies of the sources never see the messages leave. Returns how many had to survive.
pub fn run(sites: &mut Sites, story: Story, has_outage: bool) -> Option<usize> {
    let primary = sites.primary;
    let flow = Rc::new(Flow::new(&["source", "target"]));
    sites.play(primary, set_up(sites.world(primary)))?;
    sites.follow(false)?;
    sites.await_standby()?;
    sites.play(primary, publish(Rc::clone(&flow), &["", "deleted", "redeclared"]))?;
    sites.await_standby()?;

    if story == Story::SourcesDraining {
        sites.play(primary, limit_target(sites.world(primary), 1))?;
    } else {
        stop_copy(&sites.world(sites.standby()), "target");
    }
    if has_outage {
        sites.wan.set(Condition::Cut);
    }
    sites.pass(SETTLE_MS)?;
    sites.play(primary, reject_all())?;
    sites.play(primary, replace_sources())?;
    sites.play(primary, publish(Rc::clone(&flow), &[""]))?;
    sites.wan.set(Condition::Sound);
    sites.pass(SETTLE_MS)?;

    let mut owed = 3 * LETTERS as usize;
    if story == Story::SourcesReplaced {
        sites.boot()?;
        sites.play(primary, publish(Rc::clone(&flow), &["redeclared"]))?;
        sites.await_standby()?;
        sites.until(|sites| {
            let [east, west] = [0, 1].map(|site| queues(&sites.world(site)));
            if east == west { Ok(()) } else { Err(format!("the standby has {west:?}, not {east:?}").into()) }
        })?;
        owed = flow.confirmed();
    }

    sites.wan.set(Condition::Cut);
    sites.boot()?;
    flow.excuse_from(sites.promote(false)?);
    assert!(flow.confirmed() >= owed, "the complete time went back");
    sites.play(sites.primary, limit_target(sites.world(sites.primary), 1_000))?;
    let confirmed = clients::audit(sites, &[flow])?;
    sites.compare_replicas()?;
    Some(confirmed)
}

async fn set_up(world: Rc<World>) -> Attempt {
    source().set_up(&world).await;
    Queue::new("target", QueueKind::Quorum, 1).set_up(&world).await;
    for name in EXCHANGES {
        declare_exchange(name, "direct").await?;
    }
    Ok(())
}

fn source() -> Queue {
    Queue::new("source", QueueKind::Quorum, 3)
        .with("x-dead-letter-exchange", "")
        .with("x-dead-letter-routing-key", "target")
        .with("x-dead-letter-strategy", "at-least-once")
        .with("x-overflow", "reject-publish")
}

pub async fn limit_target(world: Rc<World>, length: u64) -> Attempt {
    policy::set(&world, "target", json!({"max-length": length, "overflow": "reject-publish"})).await
}

async fn declare_exchange(name: &str, routing: &'static str) -> Attempt {
    let mut client = connect(0).await?;
    let kind = short("x-delayed-message");
    let arguments = FieldTable::new().with("x-delayed-type", routing);
    client
        .call(ExchangeDeclare { exchange: short(name), kind, durable: true, arguments, ..Default::default() })
        .await?;
    let routing_key = short("source");
    client.call(QueueBind { queue: short("target"), exchange: short(name), routing_key, ..Default::default() }).await?;
    Ok(())
}

async fn publish(flow: Rc<Flow>, exchanges: &'static [&'static str]) -> Attempt {
    let mut publisher = Publisher::open(0).await?;
    for exchange in exchanges {
        publisher.burst_to(exchange, &flow, LETTERS, 100).await?;
    }
    Ok(())
}

async fn replace_sources() -> Attempt {
    delete_source().await?;
    let mut client = connect(0).await?;
    client.call(source().declaration()).await?;
    for name in EXCHANGES {
        client.call(ExchangeDelete { exchange: short(name), ..Default::default() }).await?;
    }
    declare_exchange("redeclared", "topic").await
}

fn queues(world: &World) -> BTreeSet<(String, GroupId)> {
    let (broker, _) = world.nodes[0].borrow().broker().expect("all nodes run");
    broker.metadata().queues().iter().map(|queue| (queue.name.to_string(), queue.group)).collect()
}
