//! Takes the existing queues of a virtual host from their old settings to the document's in one metadata command.
//!
//! A queue's settings come from a policy, an operator policy and its arguments. If those were written one after the
//! other, a queue could meet a new limit without the new overflow, or a policy without the one that outranks it, and drop
//! messages that neither its old nor its new settings drop.

mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;
use warren_metastore::machine::Write;
use warren_metastore::projections::{Applied, Policies, QueueTarget, VhostView, View};
use warren_metastore::records::{OperatorPolicy, Policy, QueueKind};
use warren_metastore::tree::Tree;
use warren_policy::Kind;

use super::{Failure, ImportError, Rejection, Run, named_parameter};
use crate::Broker;
use crate::changes::{Change, Plan};
use crate::definitions::document;
use crate::definitions::queue_arguments::{Patch, Patches};
use crate::extension::UPSTREAM;
use crate::operations::Actor;
use crate::operations::admin::AdminError;
pub(super) use write::check_step_size;

/// A valid policy or operator policy of the document.
struct Staged {
    kind: Kind,
    policy: Policy,
}

/// All that an import changes in the settings of one virtual host's queues.
#[derive(Default)]
pub(super) struct Step {
    vhost: Arc<str>,
    /// The policies that differ from the stored ones.
    staged: Vec<Staged>,
    /// All of the virtual host's policies after the step, unless another change comes first.
    policies: Policies,
    patches: Vec<Patch>,
    /// The queues that get other settings from the policies alone. Their costs are the worst case.
    affected: Vec<Change>,
    /// The new queues and bindings that are written together with the policies.
    pub objects: Vec<Write>,
}

impl Staged {
    fn write(&self) -> Write {
        match self.kind {
            Kind::Policy => self.policy.set(),
            Kind::Operator => OperatorPolicy(self.policy.clone()).set(),
        }
    }

    /// How error messages name the policy.
    fn what(&self) -> String {
        let Policy { vhost, name, .. } = &self.policy;
        let noun = if self.kind == Kind::Policy { "policy" } else { "operator policy" };
        format!("{noun} '{name}' in virtual host '{vhost}'")
    }

    fn bytes(&self) -> usize {
        self.policy.pattern.len() + Value::Object(self.policy.definition.clone()).to_string().len() + 100
    }

    fn is_stored(&self, tree: &Tree) -> bool {
        let Policy { vhost, name, .. } = &self.policy;
        let stored = match self.kind {
            Kind::Policy => Policy::get(tree, vhost, name).ok().flatten().map(|stored| stored.record),
            Kind::Operator => OperatorPolicy::get(tree, vhost, name).ok().flatten().map(|stored| stored.record.0),
        };
        stored.as_ref() == Some(&self.policy)
    }
}

impl Step {
    /// The `earlier` policies are stored before the step. Blocks while it matches the policies against the queues.
    fn new(name: Arc<str>, vhost: &VhostView, staged: Vec<Staged>, earlier: &[Staged], patches: Vec<Patch>) -> Self {
        let policies = with_staged(vhost, earlier.iter().chain(&staged));
        let affected = Change::of_policies(vhost.queues().map(|queue| &**queue), vhost.policies(), &policies);
        let affected = without_patched(affected, &patches);
        Step { vhost: name, staged, policies, patches, affected, objects: Vec::new() }
    }

    /// The exchanges that may get dead letters because of the step, as soon as it is taken. Blocks while it plans the
    /// changes of arguments.
    pub fn dead_letter_exchanges(&self, node: &Broker) -> BTreeSet<String> {
        let exchange = |Change { old, new, cost, .. }: &Change| {
            let is_rerouted = old.dead_letter_exchange() != new.dead_letter_exchange()
                || old.dead_letter_routing_key() != new.dead_letter_routing_key();
            new.dead_letter_exchange().filter(|_| is_rerouted || !cost.is_free()).map(str::to_owned)
        };
        // A patch that cannot be planned fails the step itself.
        let plan = |(queue, patch): &Patch| node.plan_arguments(queue, patch, Some(&self.policies)).ok();
        let patched = self.patches.iter().filter_map(plan).filter_map(|plan| exchange(&plan.effect));
        self.affected.iter().filter_map(exchange).chain(patched).collect()
    }

    /// Whether the step gives a queue of this name, of any type, a policy with another definition.
    pub fn concerns(&self, vhost: &str, queue: &str, view: &View) -> bool {
        let Some(vhost) = view.vhost(vhost).filter(|_| vhost == &*self.vhost) else { return false };
        [QueueKind::Classic, QueueKind::Quorum, QueueKind::Stream].into_iter().any(|kind| {
            let [old, new] = [&**vhost.policies(), &self.policies].map(|all| all.of_queue(queue, kind));
            old.definition() != new.definition() || old.operator_definition() != new.operator_definition()
        })
    }

    /// The virtual host, and the policies that it has after the step.
    pub fn policies(&self) -> (&str, &Policies) {
        (&self.vhost, &self.policies)
    }
}

/// The policies that a virtual host has once the `staged` ones are stored.
fn with_staged<'a>(vhost: &VhostView, staged: impl Iterator<Item = &'a Staged>) -> Policies {
    staged.fold(Policies::clone(vhost.policies()), |policies, one| match one.kind {
        Kind::Policy => policies.with_draft(one.policy.clone()),
        Kind::Operator => policies.with_operator_draft(one.policy.clone()),
    })
}

/// Returns the policies that concern existing queues or federated exchanges, and those that can be stored first without any effect on them.
/// The document's new queues need the second kind from their start.
fn split_by_effect(vhost: &VhostView, mut harmless: Vec<Staged>) -> (Vec<Staged>, Vec<Staged>) {
    let is_federated = |applied: &Applied| {
        applied.definition().is_some_and(|definition| definition.keys().any(|key| key.starts_with(UPSTREAM)))
    };
    let exchanges = vhost.exchanges().map(|exchange| Arc::clone(&exchange.record().name));
    let federated: Vec<Arc<str>> = exchanges.filter(|name| is_federated(&vhost.policies().of_exchange(name))).collect();

    let mut relevant = Vec::new();
    // Holding back a policy can let another one apply, so repeat until the rest changes nothing.
    loop {
        let policies = with_staged(vhost, harmless.iter());
        let mut in_force = BTreeSet::new();
        let both = [&**vhost.policies(), &policies];
        let of_queues = vhost.queues().map(|queue| both.map(|all| all.of_queue(&queue.name, queue.kind)));
        for [before, after] in of_queues.chain(federated.iter().map(|name| both.map(|all| all.of_exchange(name)))) {
            if before != after {
                let applied = [before.policy, before.operator_policy, after.policy, after.operator_policy];
                in_force.extend(applied.into_iter().flatten().map(|policy| Arc::clone(&policy.name)));
            }
        }

        let count = relevant.len();
        relevant.extend(harmless.extract_if(.., |one| in_force.contains(&one.policy.name)));
        if relevant.len() == count {
            return (relevant, harmless);
        }
    }
}

fn without_patched(mut changes: Vec<Change>, patches: &[Patch]) -> Vec<Change> {
    let patched: BTreeSet<_> = patches.iter().map(|(queue, _)| queue.group).collect();
    changes.retain(|change| !patched.contains(&change.queue.group));
    changes
}

impl Broker {
    /// What the `patches` and the new `policies` together do to the queues and links of a virtual host. `after` has the
    /// exchanges and bindings that will exist at the step.
    pub(super) async fn plan_step(
        &self,
        actor: &Actor,
        name: &str,
        patches: &[Patch],
        policies: &Policies,
        after: &View,
    ) -> Result<Plan, AdminError> {
        if !patches.is_empty() {
            let queues: Vec<&QueueTarget> = patches.iter().map(|(queue, _)| &**queue).collect();
            self.prepare_change(actor, &queues).await?;
        }
        let now = self.metadata.projections().load();
        let vhost = now.vhost(name).ok_or_else(|| AdminError::NoSuchVhost(name.to_owned()))?;
        let mut plan = warren_env::blocking::in_place(|| {
            let plan = Plan::of_policies(&now, name, vhost, vhost.queues().map(|queue| &**queue), policies, || true);
            let arguments = patches.iter().map(|(queue, patch)| self.plan_arguments(queue, patch, Some(policies)));
            let arguments = arguments.collect::<Result<Vec<_>, AdminError>>()?;
            Ok::<_, AdminError>(Plan { queues: without_patched(plan.queues, patches), arguments, ..plan })
        })?;

        // A queue that has the document's arguments after all is changed by the policies alone.
        let unchanged = plan.arguments.extract_if(.., |plan| plan.changes.is_empty());
        plan.queues.extend(unchanged.map(|plan| plan.effect));
        for arguments in &plan.arguments {
            self.authorise_plan(actor, arguments).await?;
        }

        let changes: Vec<&mut Change> =
            plan.arguments.iter_mut().map(|plan| &mut plan.effect).chain(&mut plan.queues).collect();
        self.assess(changes, after).await;
        Ok(plan)
    }
}

impl Run<'_> {
    /// Validates all policies before it stores any. It then stores those that cannot change a queue's settings, and
    /// returns the steps that are left to take.
    pub(super) async fn plan_steps(
        &self,
        policies: &[document::Policy],
        operator_policies: &[&document::Parameter],
        mut patches: Patches,
    ) -> Result<Vec<Step>, ImportError> {
        let staged = self.stage(policies, operator_policies)?;
        self.count.add(policies.len() + operator_policies.len() - staged.len());

        // A rehearsal runs no queue, so it needs no steps.
        let view = self.target.metadata.projections().load();
        let has_queues =
            |name: &str| self.target.node.is_some() && view.vhost(name).is_some_and(|of| of.queue_count() > 0);
        let (mut changed, unplanned): (Vec<Staged>, Vec<Staged>) =
            staged.into_iter().partition(|one| has_queues(&one.policy.vhost));
        self.each(&unplanned, Staged::what, |one| Ok(Some((one.write(), one.bytes())))).await?;
        // Writing an unchanged policy could undo another change without a plan.
        self.count.add(changed.extract_if(.., |one| one.is_stored(view.tree())).count());

        let mut by_vhost: BTreeMap<Arc<str>, Vec<Staged>> =
            patches.keys().map(|name| (Arc::clone(name), Vec::new())).collect();
        for one in changed {
            by_vhost.entry(Arc::clone(&one.policy.vhost)).or_default().push(one);
        }
        let step = |(name, staged): (Arc<str>, Vec<Staged>)| {
            let vhost = view.vhost(&name)?;
            let patches = patches.remove(&name).unwrap_or_default();
            let (relevant, harmless) = split_by_effect(vhost, staged);
            Some((Step::new(name, vhost, relevant, &harmless, patches), harmless))
        };
        let planned: Vec<_> = warren_env::blocking::in_place(|| by_vhost.into_iter().filter_map(step).collect());

        let mut steps = Vec::new();
        for (step, harmless) in planned {
            self.store_harmless(Arc::clone(&step.vhost), harmless).await?;
            steps.push(step);
        }
        Ok(steps)
    }

    /// Returns the policies to store. If two have the same name, the later one wins.
    fn stage(
        &self,
        policies: &[document::Policy],
        operator_policies: &[&document::Parameter],
    ) -> Result<Vec<Staged>, ImportError> {
        let mut staged = BTreeMap::new();
        let mut add = |kind: Kind, what: String, checked: Result<Option<Policy>, Rejection>| {
            if let Some(policy) = checked.map_err(|why| Failure::from(why).of(what))? {
                let key = (kind == Kind::Operator, Arc::clone(&policy.vhost), Arc::clone(&policy.name));
                staged.insert(key, Staged { kind, policy });
            }
            Ok::<(), ImportError>(())
        };

        for of in policies {
            add(Kind::Policy, format!("policy '{}' in virtual host '{}'", of.name, of.vhost), self.policy(of))?;
        }
        for of in operator_policies {
            add(Kind::Operator, named_parameter(of), self.operator_policy(of))?;
        }
        Ok(staged.into_values().collect())
    }
}
