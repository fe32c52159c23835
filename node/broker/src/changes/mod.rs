//! Finds out what new settings would do to running queues, whether they come from arguments, policies or an import.
//!
//! A [`Change`] pairs a queue's old and new settings. [`Broker::assess`] looks up the backlogs and the dead-letter routes
//! that its [`Cost`] depends on, and an [`Impact`] puts the result into words.

mod backlogs;
mod impact;
mod routes;

use std::collections::HashMap;
use std::sync::Arc;

use warren_cluster::policy::{Backlog, Cost, DeadLetterRoute, EffectiveSettings};
use warren_metastore::projections::{Applied, Policies, QueueTarget, View};
use warren_metastore::records::{Queue, Stored};
use warren_proto::ids::GroupId;

use crate::Broker;
pub use impact::{Impact, Tense};
use routes::Reach;

/// A report on more queues than this uses unconfirmed backlogs, because confirming them would wake every idle queue.
const MAX_CONFIRMED_FOR_REPORT: usize = 256;

/// The change of one queue's settings.
#[derive(Debug, Clone)]
pub struct Change {
    /// The record before the change.
    pub queue: Arc<Stored<Queue>>,
    /// The policies that apply before the change.
    pub before: Applied,
    /// The policies that apply after it.
    pub after: Applied,
    /// The settings in force before the change.
    pub old: EffectiveSettings,
    /// The settings in force after it.
    pub new: EffectiveSettings,
    /// The worst case, until the change has been [assessed](Broker::assess).
    pub cost: Cost,
}

/// What an assessment is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The assessment decides whether a change is allowed, so every backlog must be current.
    Decision,
    /// The assessment is only shown to an operator.
    Report,
}

impl Change {
    /// The change that gives `queue` the arguments of `record` and the policies `after`.
    pub fn new(queue: Arc<Stored<Queue>>, before: Applied, record: &Queue, after: Applied) -> Self {
        let old = EffectiveSettings::new(&queue, &before);
        let new = EffectiveSettings::new(record, &after);
        Change { cost: Cost::at_worst(&old, &new), queue, before, after, old, new }
    }

    /// How a change of the virtual host's policies affects `queue`. Returns `None` if the queue keeps the same
    /// policies.
    pub fn of_policies(queue: &QueueTarget, before: &Policies, after: &Policies) -> Option<Self> {
        let [before, after] = [before, after].map(|policies| policies.of_queue(&queue.name, queue.kind));
        let record = queue.record();
        (before != after).then(|| Change::new(Arc::clone(&record), before, &record, after))
    }
}

impl Broker {
    /// Computes the cost of changes that take effect together. `after` has the exchanges and bindings that will exist
    /// when they do.
    #[warren_env::boxed]
    pub async fn assess(&self, mut changes: Vec<&mut Change>, after: &View, purpose: Purpose) {
        let now = self.metadata.projections().load();
        let me = self.me();

        // Fetch backlogs only for changes that can lose messages: the backlog of the queue itself, and the backlogs of
        // its dead-letter targets that have a length limit.
        let mut routes = Vec::new();
        let mut targets: HashMap<GroupId, Vec<EffectiveSettings>> = HashMap::new();
        warren_env::blocking::in_place(|| {
            let changed: HashMap<GroupId, &Change> =
                changes.iter().map(|change| (change.queue.group, &**change)).collect();
            for (at, change) in changes.iter().enumerate().filter(|(_, change)| !change.cost.is_free()) {
                let reach = Reach::of(after, me, &change.queue, &change.new);
                for target in reach.queues() {
                    // Queues apply their changes independently, so a dead letter may meet its target's old or new
                    // settings.
                    targets.entry(target.group).or_insert_with(|| match changed.get(&target.group) {
                        Some(change) => vec![change.old.clone(), change.new.clone()],
                        None => vec![settings_in(after, target)],
                    });
                }
                routes.push((at, Reach::of(&now, me, &change.queue, &change.old), reach));
            }
        });

        let bounded = targets.keys().copied().filter(|group| targets[group].iter().any(EffectiveSettings::is_bounded));
        let mut groups: Vec<GroupId> = routes.iter().map(|(at, ..)| changes[*at].queue.group).chain(bounded).collect();
        groups.sort_unstable();
        groups.dedup();
        let is_confirmed = purpose == Purpose::Decision || groups.len() <= MAX_CONFIRMED_FOR_REPORT;
        let backlogs = self.backlogs(&groups, is_confirmed).await;

        // A target that only `after` has is yet to be created, and so is empty.
        let backlog_of = |group: GroupId| match now.queue_of_group(group) {
            Some(_) => backlogs.get(&group).copied(),
            None => Some(Backlog::default()),
        };
        let mut filled: HashMap<GroupId, Backlog> =
            targets.keys().filter_map(|group| Some((*group, backlog_of(*group)?))).collect();

        for (at, old_reach, reach) in routes {
            let change = &mut *changes[at];
            let backlog = backlogs.get(&change.queue.group).copied();
            let size = backlog.map_or(1, |backlog| backlog.average_size());
            let room = |target: GroupId| {
                let settings = targets.get(&target).into_iter().flatten();
                settings.map(|of| of.room(filled.get(&target).copied(), size)).min().unwrap_or(0)
            };
            let route = reach.route(room);

            // Assume that the old targets have room, because they may have it by the time a message is dead-lettered.
            let old_route: DeadLetterRoute = old_reach.route(|_| u64::MAX);
            change.cost = Cost::of_change((&change.old, old_route), (&change.new, route), backlog);

            // Queues that share a target share its room. Count this queue's dead letters before assessing the next
            // queue.
            let coming = change.cost.coming_dead_letters();
            for target in reach.queues() {
                if let Some(held) = filled.get_mut(&target.group) {
                    held.messages += coming;
                    held.bytes += coming * size;
                }
            }
        }
    }
}

fn settings_in(view: &View, queue: &QueueTarget) -> EffectiveSettings {
    let applied = view.vhost(&queue.vhost).map(|vhost| vhost.policies().of_queue(&queue.name, queue.kind));
    EffectiveSettings::new(&queue.record(), &applied.unwrap_or_default())
}
