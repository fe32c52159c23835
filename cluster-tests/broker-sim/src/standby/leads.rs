//! A fixed story: a blackout sets the primary's cluster time back, so that a queue's own time is ahead of it. Delayed
//! messages must then be on time after a planned promotion, and after another one that restores the roles.

use std::rc::Rc;

use warren_metastore::records::QueueKind;

use super::flows::Flow;
use super::outages::publish;
use super::sites::{CLOCK_TOLERANCE_MS, Sites};
use crate::clients::Queue;
use crate::clients::receiver::{Mode, Receiver, Settlement};
use crate::faults::{Fault, Order};
use crate::system::now;
use crate::trace::violation;
use crate::world::{Attempt, TICK};

const QUEUE: &str = "delayed";
/// The nodes save their clocks about 8 and 16 s after their boot. The blackout takes the time since then from them.
const UPTIME_MS: u64 = 10_000;
/// Longer than a planned promotion takes.
const DELAY_MS: u64 = 12_000;
/// A promotion errs towards late deadlines, by up to a round trip between the sites.
const LATENESS_MS: u64 = 1_000;

/// Returns the number of messages that had to survive.
pub fn run(sites: &mut Sites) -> Option<usize> {
    sites.play(sites.primary, async { Queue::new(QUEUE, QueueKind::Quorum, 3).declare_at(0).await })?;
    set_cluster_time_back(sites)?;
    sites.follow(false)?;

    // First the original is ahead of its cluster, and then the copy.
    for _ in 0..2 {
        sites.await_standby()?;
        let mut flow = Flow::new(&[QUEUE]);
        flow.features.delay_ms = Some(DELAY_MS as i64);
        let due_at = now() + DELAY_MS;
        sites.play(sites.primary, publish(Rc::new(flow), 1, 0))?;

        sites.promote(true)?;
        assert!(now() < due_at, "the promotion took longer than the delay");
        let delivered_at = sites.play(sites.primary, consume_one(due_at + LATENESS_MS))?;
        if delivered_at + CLOCK_TOLERANCE_MS < due_at {
            violation!("a delayed message came {} ms early", due_at - delivered_at);
        }
    }

    sites.compare_replicas()?;
    Some(2)
}

/// Has the queue stamp an entry, and then all nodes of the primary boot with wall clocks that are behind.
fn set_cluster_time_back(sites: &mut Sites) -> Option<()> {
    sites.pass(UPTIME_MS)?;
    sites.play(sites.primary, publish(Rc::new(Flow::new(&[QUEUE])), 1, 0))?;
    sites.play(sites.primary, consume_one(now() + LATENESS_MS))?;

    let world = sites.world(sites.primary);
    world.order.set(Some(Order { fault: Fault::Blackout, node: 0, lasts_ms: 1_000 }));
    sites.pass(100)?;
    world.nodes.iter().for_each(|node| node.borrow_mut().step_clock(-60_000));
    sites.boot()
}

/// Acknowledges the next message, which must come before `deadline`. Returns when it came.
async fn consume_one(deadline: u64) -> Attempt<u64> {
    let mut receiver = Receiver::open(0, QUEUE, Mode::Consume, 1, 0).await?;
    while now() < deadline {
        let Some(delivery) = receiver.exchange(TICK).await?.into_iter().next() else { continue };
        let delivered_at = now();

        receiver.settle(delivery.tag, Settlement::Ack);
        receiver.exchange(TICK).await?;
        return Ok(delivered_at);
    }
    Err("a message is overdue".into())
}
