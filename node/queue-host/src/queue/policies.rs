//! Tells queues that their policies changed.
//!
//! A [leader](super::group::QuorumMachine) compares its queue's configuration with the metadata when it is elected, and
//! periodically while it is awake. Most queues hibernate, so those that a change affects are notified. Every member is
//! notified, since the leader may change meanwhile. That happens in batches, so that a policy for ten thousand queues
//! does not starve the node's other work.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use warren_metastore::projections::{Policies, QueueTarget, View};
use warren_metastore::records::Location;
use warren_raft::machine::Role;

use super::group::GroupRequest;
use super::hosts::QueueHosts;

/// Queues that are looked at before a pause.
const BATCH: usize = 256;
/// The pause after a batch, in which its leaders append their new configurations.
const PAUSE: Duration = Duration::from_millis(50);

/// The policies of each vhost, as its queues know them.
type Known = HashMap<Arc<str>, Arc<Policies>>;

/// A queue whose policies may have changed, with its virtual host's previous and current policies.
type Candidate = (Arc<QueueTarget>, Arc<Policies>, Arc<Policies>);

/// Follows policy changes. Notifies `may_grow` of each, because a policy can raise a queue's target group size.
#[warren_env::boxed]
pub async fn run(hosts: Arc<QueueHosts>, may_grow: Arc<Notify>) {
    let mut changes = hosts.metadata.policies_changed();
    let mut known = Known::new();
    let mut booting = true;
    loop {
        changes.mark_unchanged();
        let mut candidates = find_candidates(&hosts.metadata.projections().load(), &mut known);
        if !std::mem::take(&mut booting) && hosts.metadata.events().is_enabled() {
            hosts.report_policies(&candidates);
        }

        // Tell the classic host about every queue, because a queue that is being converted may run there or as a Raft
        // group.
        candidates.iter().for_each(|(queue, ..)| hosts.classic.reconfigure(queue.group));
        candidates.retain(|(queue, ..)| !queue.location().is_local());
        if !candidates.is_empty() {
            may_grow.notify_one();
            hosts.notify_members(candidates).await;
        }

        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the queues of the virtual hosts whose policies differ from `known`, and updates `known`.
fn find_candidates(view: &View, known: &mut Known) -> Vec<Candidate> {
    let mut found = Vec::new();
    let mut now = Known::new();
    for vhost in view.vhosts().filter_map(|record| view.vhost(&record.name)) {
        let Some(record) = vhost.record() else { continue };
        let policies = vhost.policies();
        let before = known.get(&record.name).cloned().unwrap_or_default();
        now.insert(record.name.clone(), Arc::clone(policies));
        if Arc::ptr_eq(&before, policies) || (before.is_empty() && policies.is_empty()) {
            continue;
        }
        found.extend(vhost.queues().map(|queue| (Arc::clone(queue), Arc::clone(&before), Arc::clone(policies))));
    }
    *known = now;
    found
}

impl QueueHosts {
    /// Emits the policy events of the queues that this node leads, so that only one node reports each queue.
    fn report_policies(&self, candidates: &[Candidate]) {
        for (queue, before, now) in candidates {
            let leads = match queue.location() {
                Location::Group => self.quorum.role(queue.group) == Some(Role::Leader),
                Location::Local(home) | Location::Converting(home) => home == self.me,
            };
            if leads {
                let [before, now] = [before, now].map(|policies| policies.of_queue(&queue.name, queue.kind));
                self.metadata.events().policies_changed(queue, &before, &now);
            }
        }
    }

    /// Notifies this node's member of each queue whose policies have changed.
    async fn notify_members(&self, mut candidates: Vec<Candidate>) {
        loop {
            let chunk = candidates.split_off(candidates.len().saturating_sub(BATCH));
            for (queue, before, now) in chunk {
                let kind = queue.kind;
                let same = before.of_queue(&queue.name, kind) == now.of_queue(&queue.name, kind)
                    && queue.record().holds_for().is_none_or(|name| before.of_exchange(name) == now.of_exchange(name));
                if same || !self.quorum.has_group(queue.group) {
                    continue;
                }

                // A full mailbox refuses the request, and a later batch tries again.
                if self.quorum.send(queue.group, GroupRequest::Configure.into()).is_err() {
                    candidates.push((queue, before, now));
                }
            }

            if candidates.is_empty() {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
