//! Seven nodes in three zones, of which each fails in turn.

use std::time::Duration;

use tokio::time::sleep;
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;

use crate::clients::Queue;
use crate::clocks::site::Site;
use crate::legacy::scripts::{expect_depth, fill};
use crate::node;
use crate::trace::note;
use crate::world::{Attempt, TICK, World};

/// The zone of each node. The first five vote at first, which gives zone `a` the majority.
pub const LAYOUT: &str = "aaabbcc";
/// Short enough for a failed zone to lose its votes, so that it has to regain them when it returns.
pub const VOTER_REPLACEMENT: Duration = Duration::from_secs(6);
const QUEUE: &str = "orders";

/// The zones of the metadata's voters as a node knows them, sorted.
fn voting_zones(world: &World, asked: usize) -> Option<String> {
    let (broker, _) = world.nodes[asked].borrow().broker()?;
    let status = broker.metadata().host()?.status(GroupId::METADATA)?;
    let voters: Vec<usize> = status.membership.voters().filter_map(|voter| node::number(voter.node)).collect();
    Some(LAYOUT.char_indices().filter(|(node, _)| voters.contains(node)).map(|(_, zone)| zone).collect())
}

/// Waits until there are five voters, and their zones are as `wanted`.
async fn await_voters(world: &World, asked: usize, wanted: impl Fn(&str) -> bool) {
    loop {
        if let Some(zones) = voting_zones(world, asked).filter(|zones| zones.len() == 5 && wanted(zones)) {
            return note!("the metadata's voters are in the zones {zones}");
        }
        sleep(TICK).await;
    }
}

fn is_spread(zones: &str) -> bool {
    zones.chars().all(|zone| zones.matches(zone).count() <= 2)
}

pub async fn fail_in_turn(world: &World) -> Attempt {
    let site = Site::new(world);
    Queue::new(QUEUE, QueueKind::Quorum, 3).declare_at(0).await?;

    for (round, zone) in (1..).zip(['a', 'b', 'c']) {
        let (failing, surviving): (Vec<usize>, Vec<usize>) =
            site.nodes().into_iter().partition(|node| LAYOUT[*node..].starts_with(zone));
        let survivor = world.pick(&surviving);
        await_voters(world, survivor, is_spread).await;

        site.switch_off(&failing).await;
        Queue::new(&format!("without-{zone}"), QueueKind::Classic, 1).declare_at(survivor).await?;
        fill(survivor, QUEUE, 1).await?;
        expect_depth(world, survivor, QUEUE, round).await?;

        // All surviving nodes get a vote. Without zone `b` or `c`, that gives zone `a` the majority.
        await_voters(world, survivor, |zones| zones.matches(zone).count() == 5 - surviving.len()).await;
        site.boot(&failing).await;
    }
    await_voters(world, 0, is_spread).await;
    Ok(())
}
