//! A fixed story: the standby is promoted when dead letters have left its copy of their source, and are not in that of
//! their target, and the primary has deleted the source. The clocks of the sites differ by an hour.

use std::rc::Rc;

use warren_metastore::records::{QueueKind, Standby};
use warren_proto::amqp091::QueueDelete;

use super::clients::{self, Publisher};
use super::flows::Flow;
use super::link::Condition;
use super::sites::{CLOCK_TOLERANCE_MS, Sites};
use crate::clients::receiver::{Mode, Receiver, Settlement};
use crate::clients::{Queue, connect, short};
use crate::faults::{Fault, Order};
use crate::node;
use crate::system::now;
use crate::world::{Attempt, TICK, World};

pub const LETTERS: u64 = 50;
/// More than one reply of the primary takes.
const BACKLOG_MESSAGES: usize = 60;
const BACKLOG_LENGTH: usize = 100_000;
/// Longer than the primary keeps anything for a silent standby.
pub const OUTAGE_MS: u64 = 70_000;
/// Longer than the story takes up to its promotion, without that outage.
const DELAY_MS: u64 = 30_000;

struct Flows {
    letters: Rc<Flow>,
    backlogs: [Rc<Flow>; 2],
    delayed: Rc<Flow>,
}

/// Returns the number of messages that had to survive.
pub fn run(sites: &mut Sites, has_outage: bool) -> Option<usize> {
    let delay_ms = DELAY_MS + if has_outage { OUTAGE_MS } else { 0 };
    let Flows { letters, backlogs, delayed } =
        sites.play(sites.primary, set_up(sites.world(sites.primary), delay_ms))?;
    let due_at = now() + delay_ms;
    sites.play(sites.primary, publish(Rc::clone(&delayed), 1, 0))?;
    sites.follow(false)?;
    sites.await_standby()?;
    // Each copy learns that it need keep nothing of the time so far.
    sites.await_standby()?;

    stop_copy(&sites.world(sites.standby()), "target");
    if has_outage {
        sites.wan.set(Condition::Cut);
    }
    let copied = sites.wan.bytes;
    sites.play(sites.primary, reject_all())?;
    for backlog in &backlogs {
        sites.play(sites.primary, publish(Rc::clone(backlog), 1, BACKLOG_LENGTH))?;
    }
    sites.pass(if has_outage { OUTAGE_MS } else { 2_000 })?;
    sites.wan.set(Condition::Sound);
    if has_outage {
        let lag = first_lag_bytes(sites)?;
        assert!(lag.abs_diff(2 * BACKLOG_LENGTH) < BACKLOG_LENGTH / 10, "two messages make a lag of {lag} bytes");
    }
    sites.await_equal_states(&["source", "backlog", "history"])?;
    let copied = sites.wan.bytes - copied;
    assert!(copied < 5 * BACKLOG_LENGTH, "catching up on two messages took {copied} bytes");
    sites.play(sites.primary, delete_source())?;
    sites.pass(2_000)?;

    sites.wan.set(Condition::Cut);
    sites.boot()?;
    sites.promote(false)?;
    let [backlog, history] = backlogs;
    let confirmed = clients::audit(sites, &[letters, backlog, history])?;

    assert!(now() < due_at, "the story took longer than the delay");
    let delivered_at = sites.play(sites.primary, first_delivery("delayed"))?;
    let on_time = due_at - CLOCK_TOLERANCE_MS..due_at + 1_000;
    assert!(on_time.contains(&delivered_at), "a message that was due at {due_at} came at {delivered_at}");
    sites.compare_replicas()?;
    Some(confirmed)
}

async fn set_up(world: Rc<World>, delay_ms: u64) -> Attempt<Flows> {
    let source = Queue::new("source", QueueKind::Quorum, 3);
    source.with("x-dead-letter-exchange", "").with("x-dead-letter-routing-key", "target").set_up(&world).await;
    Queue::new("target", QueueKind::Quorum, 1).set_up(&world).await;
    Queue::new("backlog", QueueKind::Quorum, 3).set_up(&world).await;
    Queue::new("delayed", QueueKind::Quorum, 3).set_up(&world).await;
    Queue::new("history", QueueKind::Stream, 3)
        .with("x-stream-max-segment-size-bytes", 2_500_000_i64)
        .set_up(&world)
        .await;

    let letters = Rc::new(Flow::new(&["source", "target"]));
    Publisher::open(0).await?.burst(&letters, LETTERS, 100).await?;
    let mut history = Flow::new(&["history"]);
    history.is_stream = true;
    let backlogs = [Flow::new(&["backlog"]), history].map(Rc::new);
    for backlog in &backlogs {
        publish(Rc::clone(backlog), BACKLOG_MESSAGES, BACKLOG_LENGTH).await?;
    }

    let mut delayed = Flow::new(&["delayed"]);
    delayed.features.delay_ms = Some(delay_ms as i64);
    Ok(Flows { letters, backlogs, delayed: Rc::new(delayed) })
}

pub async fn publish(flow: Rc<Flow>, count: usize, length: usize) -> Attempt {
    let mut publisher = Publisher::open(0).await?;
    for _ in 0..count {
        publisher.burst(&flow, 1, length).await?;
    }
    Ok(())
}

/// What the standby says that it lacks, once it has reached the primary again.
fn first_lag_bytes(sites: &mut Sites) -> Option<usize> {
    let world = sites.world(sites.standby());
    sites.until(|_| {
        let (broker, _) = world.nodes.iter().find_map(|node| node.borrow().broker()).ok_or("the standby is down")?;
        let standby = Standby::active(&broker.metadata().tree()).ok_or("no cluster is a standby")?.record;
        if standby.lag_bytes > 0 { Ok(standby.lag_bytes as usize) } else { Err("the standby shows no lag".into()) }
    })
}

/// Kills the node of a queue's only member at a site.
pub fn stop_copy(site: &World, name: &str) {
    let (broker, _) = site.nodes[0].borrow().broker().expect("the site runs");
    let queue = broker.metadata().queue("/", name).expect("the site has it");
    assert_eq!(queue.members.len(), 1);
    let node = node::number(queue.members[0].node).expect("a simulated node");
    site.order.set(Some(Order { fault: Fault::Kill, node, lasts_ms: 10 * OUTAGE_MS }));
}

pub async fn reject_all() -> Attempt {
    let mut receiver = Receiver::open(0, "source", Mode::Consume, 100, 0).await?;
    let mut rejected = 0;
    while rejected < LETTERS {
        for delivery in receiver.exchange(TICK).await? {
            receiver.settle(delivery.tag, Settlement::Reject);
            rejected += 1;
        }
    }
    receiver.exchange(TICK).await.map(drop)
}

pub async fn delete_source() -> Attempt {
    connect(0).await?.call(QueueDelete { queue: short("source"), ..Default::default() }).await?;
    Ok(())
}

async fn first_delivery(queue: &str) -> Attempt<u64> {
    let mut receiver = Receiver::open(0, queue, Mode::Consume, 1, 0).await?;
    while receiver.exchange(TICK).await?.is_empty() {}
    Ok(now())
}
