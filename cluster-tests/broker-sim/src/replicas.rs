//! Members of a group that have applied the same entries have the same state, whatever each has been through.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use warren_broker::Broker;
use warren_proto::ids::GroupId;
use warren_raft::log_store::Membership;

use crate::node::HOSTS;
use crate::trace::violation;
use crate::world::World;

/// Each local member's group and applied index, and the digest of its state.
pub async fn digests(broker: Arc<Broker>) -> Result<Vec<((GroupId, u64), u64)>, !> {
    let mut all = Vec::new();
    let mut add = |group, state: Option<(u64, u64)>| all.extend(state.map(|(index, digest)| ((group, index), digest)));
    if let Some(host) = broker.metadata().host() {
        add(GroupId::METADATA, host.digest(GroupId::METADATA).await);
    }
    for group in broker.queues().groups() {
        add(group, broker.queues().digest(group).await);
    }
    Ok(all)
}

/// The latest membership that any running node has applied.
pub fn newest_membership(world: &World, group: GroupId) -> Option<Membership> {
    let known = world.nodes.iter().filter_map(|node| node.borrow().broker()?.0.queues().status(group));
    known.map(|status| status.membership).max_by_key(|membership| membership.index)
}

/// To be run when the cluster is at rest, so that members are at the same index.
pub async fn compare(world: Rc<World>) {
    let mut first = BTreeMap::new();
    for (node, host) in HOSTS.iter().enumerate().take(world.plan.nodes).filter(|(node, _)| !world.has_departed(*node)) {
        let Ok(digests) = world.operate(node, digests).await else { return violation!("{host} does not reply") };
        for (place @ (group, index), digest) in digests {
            let (other, expected) = *first.entry(place).or_insert((host, digest));
            if digest != expected {
                violation!("{host} and {other} differ in group {group} at index {index}");
            }
        }
    }
}
