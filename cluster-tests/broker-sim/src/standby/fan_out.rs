//! A fixed story: the copies of queues that share their bodies need no more disk than the originals. That holds for the
//! initial copy and for the feed, and after a promotion.

use super::sites::Sites;
use crate::shared_bodies::Broadcast;

const BROADCAST: Broadcast = Broadcast { queues: 6, body_bytes: 32 << 10 };

/// Returns the number of messages that had to survive.
pub fn run(sites: &mut Sites) -> Option<usize> {
    sites.play(sites.primary, BROADCAST.declare())?;
    sites.play(sites.primary, BROADCAST.publish(0..2))?;
    sites.follow(false)?;
    check_standby(sites, 2)?;

    sites.play(sites.primary, BROADCAST.publish(2..4))?;
    check_standby(sites, 4)?;

    // The former primary follows from here on.
    sites.promote(true)?;
    sites.play(sites.primary, BROADCAST.publish(4..6))?;
    check_standby(sites, 6)?;

    sites.play(sites.primary, BROADCAST.consume(0, 0..6))?;
    sites.compare_replicas()?;
    Some(6 * BROADCAST.queues)
}

fn check_standby(sites: &mut Sites, messages: u64) -> Option<()> {
    sites.await_standby()?;
    // The standby is up to date with a majority of each copy's replicas, and the others follow.
    sites.pass(1_000)?;

    let world = sites.world(sites.standby());
    (0..world.plan.nodes).for_each(|node| BROADCAST.check_disk(&world, node, messages));
    Some(())
}
