//! Writes a step, and decides what goes into one metadata command.

use std::sync::Arc;

use warren_cluster::metadata::{Metadata, WriteError};
use warren_metastore::machine::{MAX_COMMAND, Write};
use warren_metastore::projections::View;
use warren_metastore::records::{OperatorPolicy, Policy};
use warren_metastore::tree::MAX_OPS;
use warren_policy::Kind;

use super::{Staged, Step, split_by_effect};
use crate::Broker;
use crate::changes::{Plan, Tense, is_outdated};
use crate::definitions::import::{Failure, ImportError, ImportFailure, Run};
use crate::operations::admin::{AdminError, arguments};

/// What a command keeps free for its guard and its request id.
const SPARE_OPS: usize = 16;
const SPARE_BYTES: usize = 4096;
/// The operations that storing one policy takes: a check of its virtual host, the put, and the abort if the check fails.
const OPS_OF_POLICY: usize = 3;

fn joined<'a>(writes: impl IntoIterator<Item = &'a Write>) -> Write {
    Write::new(writes.into_iter().flat_map(|write| write.ops().iter().cloned()).collect())
}

fn fits<'a>(writes: impl IntoIterator<Item = &'a Write>) -> bool {
    let command = joined(writes);
    command.op_count() + SPARE_OPS <= MAX_OPS && command.to_bytes(None).len() + SPARE_BYTES <= MAX_COMMAND
}

/// How many of the first `optional` writes go into one command with the `required` ones.
fn room_for(required: &[Write], optional: &[Write]) -> usize {
    let mut count = optional.len().min(MAX_OPS);
    while count > 0 && !fits(required.iter().chain(&optional[..count])) {
        count /= 2;
    }
    count
}

fn record(plan: &arguments::Plan) -> Write {
    plan.queue.update(plan.effect.queue.mod_revision)
}

/// Whether a queue's new arguments must be written in the same command as the policies.
fn is_coupled(plan: &arguments::Plan) -> bool {
    plan.effect.before != plan.effect.after
}

/// The writes that take effect together, so that no queue passes through settings in between.
fn indivisible(vhost: &str, staged: &[Staged], plans: &[arguments::Plan]) -> Result<Vec<Write>, Failure> {
    let records = plans.iter().filter(|plan| is_coupled(plan)).map(record);
    let writes: Vec<Write> = staged.iter().map(Staged::write).chain(records).collect();
    if fits(&writes) {
        return Ok(writes);
    }
    let arguments = match writes.len() - staged.len() {
        0 => String::new(),
        count => format!(" and the arguments of {count} queues"),
    };
    let why = format!(
        "{} policies of existing queues{arguments} must change in one step, which takes about {} policies or {} MiB: \
         divide them among several imports",
        staged.len(),
        MAX_OPS / OPS_OF_POLICY / 100 * 100,
        MAX_COMMAND >> 20,
    );
    Err(Failure { why, kind: ImportFailure::StepTooLarge { vhost: vhost.to_owned() } })
}

/// Fails if no command can take a virtual host from the policies that it has `now` to those `after` an import.
/// Blocks while it matches the policies against the queues.
pub(in crate::definitions::import) fn check_step_size(
    name: &str,
    [now, after]: [&View; 2],
    plans: &[arguments::Plan],
) -> Result<(), Failure> {
    let Some(vhost) = now.vhost(name).filter(|vhost| vhost.queue_count() > 0) else { return Ok(()) };
    let policies = Policy::list(after.tree(), name).unwrap_or_default().into_iter();
    let operator_policies = OperatorPolicy::list(after.tree(), name).unwrap_or_default().into_iter();
    let changed: Vec<Staged> = policies
        .map(|stored| (Kind::Policy, stored.record))
        .chain(operator_policies.map(|stored| (Kind::Operator, stored.record.0)))
        .map(|(kind, policy)| Staged { kind, policy })
        .filter(|one| !one.is_stored(now.tree()))
        .collect();

    // Finding the policies that concern queues is slow, and usually all of them fit.
    indivisible(name, &changed, plans).or_else(|_| indivisible(name, &split_by_effect(vhost, changed).0, plans))?;
    Ok(())
}

impl Run<'_> {
    /// Stores policies that change nothing for the existing queues. They are planned all the same, since another change
    /// may have given them an effect meanwhile.
    pub(super) async fn store_harmless(&self, vhost: Arc<str>, mut staged: Vec<Staged>) -> Result<(), ImportError> {
        while !staged.is_empty() {
            let writes: Vec<Write> = staged.iter().take(MAX_OPS).map(Staged::write).collect();
            let part = staged.drain(..room_for(&[], &writes).max(1)).collect();
            self.take(Step { vhost: Arc::clone(&vhost), staged: part, ..Step::default() }).await?;
        }
        Ok(())
    }

    /// Applies a step, and reports what it has cost the queues whose arguments do not change.
    pub(in crate::definitions::import) async fn take(&self, step: Step) -> Result<(), ImportError> {
        // A rehearsal takes no steps.
        let Some(node) = self.target.node else { return Ok(()) };
        let vhost = Arc::clone(&step.vhost);
        self.write_step(node, step).await.map_err(|why| why.of_settings(&vhost))
    }

    async fn write_step(&self, node: &Broker, mut step: Step) -> Result<(), Failure> {
        let vhost = Arc::clone(&step.vhost);
        let mut turn = node.settings_turn(&vhost, self.mode).await?;
        while let Some(guard) = turn.next_plan().await? {
            // Plan again, since backlogs may have grown while the document's other objects were imported.
            let plan = self.plan_again(node, &step).await?;
            plan.check(self.mode)?;
            self.check_actor()?;
            let losses = plan.losses(Tense::Past);

            let mut writes = indivisible(&vhost, &step.staged, &plan.arguments)?;
            if !fits(writes.iter().chain(&step.objects)) {
                // Dead letters need these objects as soon as the step is taken, so they cannot follow it.
                write_in_order(self.target.metadata, &std::mem::take(&mut step.objects)).await?;
                continue;
            }
            writes.extend(step.objects.iter().cloned());

            // The other queues change independently of each other. Those that do not fit are left to the next plan.
            let (mut plans, mut others): (Vec<_>, Vec<_>) = plan.arguments.into_iter().partition(is_coupled);
            let records: Vec<Write> = others.iter().map(record).collect();
            let count = room_for(&writes, &records);
            plans.extend(others.drain(..count));
            if writes.is_empty() && records.is_empty() {
                return Ok(());
            }

            match self.target.metadata.write(guard.and(joined(writes.iter().chain(&records[..count])))).await {
                Err(error) if is_outdated(&error) => continue,
                written => written?,
            };
            self.count.add(std::mem::take(&mut step.staged).len());
            step.objects.clear();
            losses.into_iter().for_each(|loss| self.notice(loss));
            plans.iter().for_each(|plan| node.report_change(self.actor, plan));
            self.updated.lock().append(&mut plans);
            if others.is_empty() {
                return Ok(());
            }
        }
        Err(AdminError::Contended(vhost.to_string()).into())
    }

    async fn plan_again(&self, node: &Broker, step: &Step) -> Result<Plan, AdminError> {
        // Write the new policies too. A queue that this step creates gets its length limit from those policies.
        let writes: Vec<Write> = step.staged.iter().map(Staged::write).chain(step.objects.iter().cloned()).collect();
        let after = node.metadata.fork();
        write_in_order(&after, &writes).await?;

        let view = after.projections().load();
        let vhost = view.vhost(&step.vhost).ok_or_else(|| AdminError::NoSuchVhost(step.vhost.to_string()))?;
        node.plan_step(self.actor, &step.vhost, &step.patches, vhost.policies(), &view).await
    }
}

/// Applies `writes` in as many commands as they need.
async fn write_in_order(metadata: &Metadata, mut writes: &[Write]) -> Result<(), WriteError> {
    while !writes.is_empty() {
        let (first, rest) = writes.split_at(room_for(&[], writes).max(1));
        metadata.write(joined(first)).await?;
        writes = rest;
    }
    Ok(())
}
