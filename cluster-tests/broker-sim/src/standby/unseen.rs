//! Fixed stories in which dead letters pass through queues and routes that the standby never has. Each returns how many
//! messages had to survive.

use std::rc::Rc;

use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{QueueBind, QueueDelete};

use super::clients;
use super::deletions::limit_target;
use super::flows::Flow;
use super::link::Condition;
use super::moves::start_move;
use super::outages::{LETTERS, delete_source, publish, reject_all, stop_copy};
use super::sites::Sites;
use crate::clients::{Queue, connect, short};
use crate::faults::{Fault, Order};
use crate::trace::violation;
use crate::world::{Attempt, World};

const EXCHANGE: &str = "amq.fanout";
/// Longer than a node takes to restart, or the standby to notice that the link is back and to catch up.
const SETTLE_MS: u64 = 10_000;

/// The letters' only route is newer than the complete time, and gone by the promotion.
pub fn route_lost(sites: &mut Sites) -> Option<usize> {
    let primary = sites.primary;
    let flow = Rc::new(Flow::new(&["source", "target"]));
    sites.play(primary, declare(source("source", 3), 0))?;
    sites.play(primary, declare(Queue::new("target", QueueKind::Quorum, 1), 0))?;
    sites.play(primary, publish(Rc::clone(&flow), LETTERS as usize, 100))?;
    sites.follow(false)?;
    sites.await_standby()?;

    stop_copy(&sites.world(sites.standby()), "target");
    sites.pass(SETTLE_MS)?;
    sites.play(primary, declare_bound("newer", 3))?;
    sites.play(primary, reject_all())?;
    sites.pass(2_000)?;
    sites.play(primary, start_move(sites.world(primary), "newer", LETTERS))?;
    sites.pass(2_000)?;
    sites.play(primary, delete("newer"))?;
    sites.pass(2_000)?;

    fail_over(sites, &flow, LETTERS)?;
    sites.pass(SETTLE_MS)?;
    sites.play(sites.primary, declare_bound("target", 1))?;
    clients::audit(sites, &[flow])
}

/// A source is deleted before its copy has caught up, and its letters are in a newer queue that cannot be copied.
pub fn target_unseen(sites: &mut Sites) -> Option<usize> {
    let primary = sites.primary;
    let flow = Rc::new(Flow::new(&["source", "target"]));
    sites.play(primary, declare(source("source", 1), 0))?;
    sites.play(primary, publish(Rc::clone(&flow), LETTERS as usize / 2, 100))?;
    sites.follow(false)?;
    sites.await_standby()?;

    // The restart begins a checkpoint that covers the later messages.
    stop_copy(&sites.world(sites.standby()), "source");
    sites.pass(1_000)?;
    sites.play(primary, publish(Rc::clone(&flow), LETTERS as usize / 2, 100))?;
    restart_running_nodes(sites, sites.standby())?;

    sites.wan.set(Condition::Cut);
    sites.play(primary, declare_bound("target", 1))?;
    sites.play(primary, reject_all())?;
    sites.play(primary, delete_source())?;
    sites.pass(2_000)?;
    stop_copy(&sites.world(primary), "target");
    sites.wan.set(Condition::Sound);
    sites.pass(2 * SETTLE_MS)?;

    fail_over(sites, &flow, LETTERS / 2)?;
    clients::audit(sites, &[flow])
}

/// A source comes and goes during an outage, and its only node fails while it drains. With `recovers`, that node
/// returns before the promotion.
pub fn drain_hidden(sites: &mut Sites, recovers: bool) -> Option<usize> {
    let primary = sites.primary;
    let flow = Rc::new(Flow::new(&["source", "target"]));
    sites.play(primary, declare_bound("target", 3))?;
    sites.play(primary, limit_target(sites.world(primary), 1))?;
    sites.follow(false)?;
    sites.await_standby()?;

    sites.wan.set(Condition::Cut);
    let queue =
        source("source", 1).with("x-dead-letter-strategy", "at-least-once").with("x-overflow", "reject-publish");
    sites.play(primary, declare(queue, 2))?;
    sites.play(primary, publish(Rc::clone(&flow), LETTERS as usize, 100))?;
    sites.play(primary, reject_all())?;
    sites.play(primary, delete_source())?;
    sites.pass(2_000)?;
    kill(sites, primary, 2, 100 * SETTLE_MS)?;
    restart_running_nodes(sites, primary)?;
    sites.wan.set(Condition::Sound);
    sites.pass(2 * SETTLE_MS)?;

    if recovers {
        sites.boot()?;
        sites.play(primary, limit_target(sites.world(primary), 1_000))?;
        sites.await_standby()?;

        // Once the drain was seen to end, the standby no longer needs that node.
        kill(sites, primary, 2, 100 * SETTLE_MS)?;
        sites.await_standby()?;
    }
    fail_over(sites, &flow, if recovers { LETTERS } else { 0 })?;
    sites.play(sites.primary, declare(source("source", 1), 0))?;
    clients::audit(sites, &[flow])
}

/// There always is a queue that will be deleted before its first copy. The complete time must advance nonetheless.
pub fn churn(sites: &mut Sites) -> Option<usize> {
    let world = sites.world(sites.primary);
    let flow = Rc::new(Flow::new(&["target"]));
    sites.play(sites.primary, declare_bound("target", 3))?;
    sites.spawn(sites.primary, async move {
        let outcome = replace_queues(&world).await;
        violation!("queues no longer come and go: {outcome:?}");
    });
    sites.follow(false)?;
    sites.play(sites.primary, publish(Rc::clone(&flow), LETTERS as usize, 100))?;
    sites.await_standby()?;

    sites.end_clients(sites.primary);
    fail_over(sites, &flow, LETTERS)?;
    clients::audit(sites, &[flow])
}

async fn replace_queues(world: &World) -> Attempt {
    let name = |number: u32| format!("brief-{number}");
    let mut client = connect(0).await?;
    for number in 1..u32::MAX {
        let queue =
            if number % 4 == 0 { source(&name(number), 3) } else { Queue::new(&name(number), QueueKind::Quorum, 3) };
        queue.declare(&mut client).await?;
        client.call(QueueDelete { queue: short(&name(number - 1)), ..Default::default() }).await?;
        world.sleep(10..50).await;
    }
    Ok(())
}

/// Promotes the standby, whose time must cover at least `owed` messages.
fn fail_over(sites: &mut Sites, flow: &Flow, owed: u64) -> Option<()> {
    sites.wan.set(Condition::Cut);
    sites.boot()?;
    flow.excuse_from(sites.promote(false)?);
    assert!(flow.confirmed() as u64 >= owed, "the complete time went back");
    Some(())
}

fn kill(sites: &mut Sites, site: usize, node: usize, lasts_ms: u64) -> Option<()> {
    sites.world(site).order.set(Some(Order { fault: Fault::Kill, node, lasts_ms }));
    sites.pass(100)
}

fn restart_running_nodes(sites: &mut Sites, site: usize) -> Option<()> {
    let world = sites.world(site);
    for (number, node) in world.nodes.iter().enumerate() {
        if node.borrow().broker().is_some() {
            kill(sites, site, number, 1_000)?;
        }
    }
    sites.pass(2 * SETTLE_MS)
}

fn source(name: &str, replicas: usize) -> Queue {
    Queue::new(name, QueueKind::Quorum, replicas).with("x-dead-letter-exchange", EXCHANGE)
}

async fn declare(queue: Queue, node: usize) -> Attempt {
    queue.declare_at(node).await
}

/// Declares a target of the sources, on another node than theirs.
async fn declare_bound(name: &'static str, replicas: usize) -> Attempt {
    let mut client = connect(1).await?;
    Queue::new(name, QueueKind::Quorum, replicas).declare(&mut client).await?;
    client.call(QueueBind { queue: short(name), exchange: short(EXCHANGE), ..Default::default() }).await?;
    Ok(())
}

async fn delete(name: &str) -> Attempt {
    connect(0).await?.call(QueueDelete { queue: short(name), ..Default::default() }).await?;
    Ok(())
}
