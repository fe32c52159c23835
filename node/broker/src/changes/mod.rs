//! Plans a change of policies, definitions or membership, and refuses one that loses messages.
//!
//! Each such change first becomes a [`Plan`]. [`Plan::check`] refuses it unless its [`Mode`] allows what it costs, and
//! only then is anything written. A dry run stops at the plan.
//!
//! A [`Change`] in a plan pairs a queue's old and new settings. [`Broker::assess`] looks up the backlogs and the
//! dead-letter routes that its [`Cost`] depends on, and an [`Impact`] puts the result into words.

mod backlogs;
mod impact;
mod links;
mod plan;
mod policies;
mod routes;
mod turn;

use std::cell::LazyCell;
use std::collections::HashMap;
use std::sync::Arc;

use rustc_hash::FxHashMap;
use warren_metastore::projections::{Applied, Policies, QueueTarget, View};
use warren_metastore::records::{Queue, Stored};
use warren_policy::{Backlog, Cost, DeadLetterRoute, EffectiveSettings};
use warren_proto::ids::GroupId;

use crate::Broker;
pub use impact::{Impact, Tense};
pub use links::DisplacedLink;
pub use plan::{DeletedQueue, Mode, Plan, Refusal, Remedy};
pub use policies::PolicyEdit;
use routes::Reach;
pub(crate) use turn::{SettingsLocks, is_outdated};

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
    pub old: Arc<EffectiveSettings>,
    /// The settings in force after it.
    pub new: Arc<EffectiveSettings>,
    /// The worst case, until the change has been [assessed](Broker::assess).
    pub cost: Cost,
}

impl Change {
    /// The change that gives `queue` the arguments of `record` and the policies `after`.
    pub fn new(queue: Arc<Stored<Queue>>, before: Applied, record: &Queue, after: Applied) -> Self {
        let old = Arc::new(EffectiveSettings::new(&queue, &before));
        let new = Arc::new(EffectiveSettings::new(record, &after));
        Change { cost: Cost::at_worst(&old, &new), queue, before, after, old, new }
    }

    /// The `queues` that get other settings or another policy if their virtual host's policies go from `before` to
    /// `after`, by name. Blocks while it matches the policies against the names.
    pub fn of_policies<'a>(
        queues: impl Iterator<Item = &'a QueueTarget>,
        before: &Policies,
        after: &Policies,
    ) -> Vec<Self> {
        // Most queues are declared alike, and working out their settings takes far longer than matching their names.
        let mut alike: HashMap<_, Option<Change>> = HashMap::new();
        let mut changes = Vec::new();
        for queue in queues {
            let [before, after] = [before, after].map(|policies| policies.of_queue(&queue.name, queue.kind));
            let addresses = [&before, &after].map(addresses_of);
            if addresses[0] == addresses[1] {
                continue;
            }

            let record = queue.record();
            let first = alike.entry((queue.kind, Arc::clone(&record.arguments), addresses)).or_insert_with(|| {
                let change = Change::new(Arc::clone(&record), before, &record, after);
                (change.old != change.new || change.before.names() != change.after.names()).then_some(change)
            });
            changes.extend(first.as_ref().map(|first| Change { queue: record, ..first.clone() }));
        }
        changes.sort_unstable_by(|a, b| a.queue.name.cmp(&b.queue.name));
        changes
    }
}

impl Broker {
    /// The plan that deletes these queues, with the messages of those that answer.
    #[warren_env::boxed]
    pub async fn plan_deletion(&self, queues: Vec<Queue>) -> Plan {
        let groups: Vec<GroupId> = queues.iter().map(|queue| queue.group).collect();
        let backlogs = self.backlogs(&groups).await;
        let count = |backlog: &Backlog| backlog.messages + backlog.unacked + backlog.dead_letters;
        let deleted = |queue: Queue| DeletedQueue { messages: backlogs.get(&queue.group).map(count), queue };
        Plan { deleted: queues.into_iter().map(deleted).collect(), ..Plan::default() }
    }

    /// Computes the cost of changes that take effect together. `after` has the exchanges and bindings that will exist
    /// when they do.
    #[warren_env::boxed]
    pub async fn assess(&self, mut changes: Vec<&mut Change>, after: &View) {
        if changes.iter().all(|change| change.cost.is_free()) {
            return;
        }
        let now = self.metadata.projections().load();
        let me = self.me();

        // Fetch backlogs only for changes that can lose messages: the backlog of the queue itself, and the backlogs of
        // its dead-letter targets that have a length limit.
        let mut routes = Vec::new();
        let mut targets: FxHashMap<GroupId, Vec<Arc<EffectiveSettings>>> = FxHashMap::default();
        warren_env::blocking::in_place(|| {
            let changed = LazyCell::new(|| -> FxHashMap<GroupId, &Change> {
                changes.iter().map(|change| (change.queue.group, &**change)).collect()
            });
            for (at, change) in changes.iter().enumerate().filter(|(_, change)| !change.cost.is_free()) {
                let reach = Reach::of(after, me, &change.queue, &change.new);
                for target in reach.queues() {
                    // Queues apply their changes independently, so a dead letter may meet its target's old or new
                    // settings.
                    targets.entry(target.group).or_insert_with(|| match changed.get(&target.group) {
                        Some(change) => vec![Arc::clone(&change.old), Arc::clone(&change.new)],
                        None => vec![Arc::new(settings_in(after, target))],
                    });
                }
                routes.push((at, Reach::of(&now, me, &change.queue, &change.old), reach));
            }
        });

        let bounded = targets.keys().copied().filter(|group| targets[group].iter().any(|of| of.is_bounded()));
        let mut groups: Vec<GroupId> = routes.iter().map(|(at, ..)| changes[*at].queue.group).chain(bounded).collect();
        groups.sort_unstable();
        groups.dedup();
        let backlogs = self.backlogs(&groups).await;

        // A queue that does not exist is empty: it was deleted meanwhile, or it is a target that only `after` has. So
        // is a transient queue whose node has exited.
        let latest = self.metadata.projections().load();
        let backlog_of = |group: GroupId| {
            let is_gone = || latest.queue_of_group(group).is_none_or(|queue| self.router.has_ended_with_home(queue));
            backlogs.get(&group).copied().or_else(|| is_gone().then(Backlog::default))
        };
        let mut filled: FxHashMap<GroupId, Backlog> =
            targets.keys().filter_map(|group| Some((*group, backlog_of(*group)?))).collect();

        // Most queues are alike and empty, and so cost the same as the one before them.
        let mut last_cost = None;
        for (at, old_reach, reach) in routes {
            let change = &mut *changes[at];
            let backlog = backlog_of(change.queue.group);
            let size = backlog.map_or(1, |backlog| backlog.average_size());
            let room = |target: GroupId| {
                let settings = targets.get(&target).into_iter().flatten();
                settings.map(|of| of.room(filled.get(&target).copied(), size)).min().unwrap_or(0)
            };
            let route = reach.route(room);

            // Assume that the old targets have room, because they may have it by the time a message is dead-lettered.
            let old_route: DeadLetterRoute = old_reach.route(|_| u64::MAX);
            let inputs = (Arc::as_ptr(&change.old).addr(), old_route, Arc::as_ptr(&change.new).addr(), route, backlog);
            change.cost = match last_cost {
                Some((same, cost)) if same == inputs => cost,
                _ => Cost::of_change((&*change.old, old_route), (&*change.new, route), backlog),
            };
            last_cost = Some((inputs, change.cost));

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

/// Identifies the policies. An edit leaves the others at their addresses.
fn addresses_of(applied: &Applied) -> [Option<usize>; 2] {
    [&applied.policy, &applied.operator_policy].map(|policy| policy.as_ref().map(|policy| Arc::as_ptr(policy).addr()))
}

fn settings_in(view: &View, queue: &QueueTarget) -> EffectiveSettings {
    let applied = view.vhost(&queue.vhost).map(|vhost| vhost.policies().of_queue(&queue.name, queue.kind));
    EffectiveSettings::new(&queue.record(), &applied.unwrap_or_default())
}
