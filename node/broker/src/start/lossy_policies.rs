//! Keeps a stopped cluster of 0.9 that skips to this release from dropping the messages of classic queues.
//!
//! 0.9 gave a classic queue nothing of a policy with a `dead-letter-strategy`. A limit in such a policy would cut the
//! queue's backlog as soon as an upgraded node applies it, without anyone having changed a thing.

use warren_cluster::feature_flags::catalogue::{WARREN_0_9, WARREN_0_10};
use warren_metastore::projections::Applied;
use warren_metastore::records::{Policy, Queue, QueueKind};
use warren_queues::quorum::MV10;

use crate::Broker;

/// The policy keys that remove a queue's messages as soon as they apply.
const LOSSY_KEYS: [&str; 4] = ["max-length", "max-length-bytes", "message-ttl", "expires"];

/// A policy that would begin to remove a classic queue's messages.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the policy '{policy}' would begin to apply to the classic queue '{queue}' in vhost '{vhost}', and its {key} could \
     drop messages: set it again with `--apply-to quorum_queues`, or without dead-letter-strategy if it is meant for \
     that queue"
)]
pub struct LossyPolicy {
    policy: String,
    key: &'static str,
    vhost: String,
    queue: String,
}

/// The `applied` policies that 0.9 kept from a queue of this type.
fn gained_policies(kind: QueueKind, applied: &Applied) -> impl Iterator<Item = &Policy> {
    let policies = applied.policy.iter().chain(&applied.operator_policy).map(|stored| &stored.record);
    policies.filter(move |policy| kind == QueueKind::Classic && policy.definition.contains_key("dead-letter-strategy"))
}

impl LossyPolicy {
    /// Fails if one of the queue's [`gained_policies`] is lossy.
    fn check(vhost: &str, queue: &str, kind: QueueKind, applied: &Applied) -> Result<(), Self> {
        for policy in gained_policies(kind, applied) {
            if let Some(key) = LOSSY_KEYS.into_iter().find(|key| policy.definition.contains_key(*key)) {
                return Err(Self { policy: policy.name.to_string(), key, vhost: vhost.into(), queue: queue.into() });
            }
        }
        Ok(())
    }
}

impl Broker {
    /// Fails only at a node's first boot after 0.9, when it can still go back to that release. The metadata must be
    /// current, and the flags must still be the stored ones.
    pub(super) fn check_gained_policies(&self) -> Result<(), LossyPolicy> {
        let has_booted = self.metadata.nodes().iter().any(|node| node.id == self.me && node.machine_version >= MV10.0);
        if has_booted || self.flags.is_enabled(WARREN_0_10) || !self.flags.is_enabled(WARREN_0_9) {
            return Ok(());
        }
        self.metadata.queues().iter().try_for_each(|queue| {
            let Queue { vhost, name, kind, .. } = &queue.record;
            LossyPolicy::check(vhost, name, *kind, &self.metadata.queue_policies(vhost, name, *kind))
        })
    }
}
