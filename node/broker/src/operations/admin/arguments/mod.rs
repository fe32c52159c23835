//! Changing the arguments of a running queue.
//!
//! A change only rewrites the queue's record. The queue then takes its settings from there, as after a change of policy.
//! The record keeps the former sets of arguments, so that programs which declare them go on working.

mod applied;
mod plan;

use std::time::Duration;

use serde_json::{Value, json};
use warren_cluster::events::{Attributed, Requester};
use warren_cluster::feature_flags::FlagRequired;
use warren_cluster::feature_flags::catalogue::KHEPRI_DB;
use warren_cluster::metadata::WriteError;
use warren_metastore::field_json::encoded;
use warren_metastore::machine::Write;
use warren_metastore::projections::{Policies, QueueTarget};
use warren_metastore::records::Queue;
use warren_proto::table::FieldTable;

use super::AdminError;
use crate::access::Permission;
use crate::changes::is_outdated;
use crate::operations::Actor;
use crate::operations::arguments::{self, Named};
use crate::operations::rules::ATTEMPTS;
use crate::{Broker, BrokerError};

pub use crate::changes::Mode;
pub(crate) use plan::MAX_FORMER_SETS;
pub use plan::{ArgumentChange, Override, Plan, Refusal};
use plan::{check_state, table};
pub use warren_policy::Risk;

/// How long an operation waits for current metadata. It outlasts an election.
const FENCE_TIMEOUT: Duration = Duration::from_secs(10);

impl Refusal {
    /// The error that names the queue.
    pub fn of(self, queue: &Queue) -> AdminError {
        AdminError::ArgumentsRefused { vhost: queue.vhost.to_string(), name: queue.name.to_string(), reason: self }
    }
}

impl Broker {
    /// Sets the arguments in `patch`, removes those that are void there, and returns once the queue has applied the
    /// result. Safe to repeat.
    #[warren_env::boxed]
    pub async fn set_arguments(
        &self,
        actor: &Actor,
        queue: &QueueTarget,
        patch: &FieldTable,
        mode: Mode,
    ) -> Result<Plan, AdminError> {
        self.prepare_change(actor, &[queue]).await?;
        let mut turn = self.settings_turn(&queue.vhost, mode).await?;
        while let Some(guard) = turn.next_plan().await? {
            let mut plan = self.plan_arguments(queue, patch, None)?;
            self.authorise_plan(actor, &plan).await?;
            self.assess(vec![&mut plan.effect], &self.metadata.projections().load()).await;
            plan.check(mode).map_err(|refusal| refusal.of(&plan.queue))?;
            if mode == Mode::DryRun {
                return Ok(plan);
            }

            if !plan.changes.is_empty() {
                if !self.replace_record(actor, guard.and(plan.queue.update(plan.effect.queue.mod_revision))).await? {
                    continue;
                }
                self.report_change(actor, &plan);
            }
            drop(turn);
            // Wait also if nothing has changed: the call may repeat one that found the queue unavailable.
            return self.await_arguments(queue).await.map(|()| plan);
        }
        Err(AdminError::Contended(queue.name.to_string()))
    }

    /// Drops a queue's former sets of arguments, so that declares with them fail. Safe to repeat.
    #[warren_env::boxed]
    pub async fn forget_arguments(&self, actor: &Actor, queue: &QueueTarget) -> Result<(), AdminError> {
        for _ in 0..ATTEMPTS {
            self.prepare_change(actor, &[queue]).await?;
            let stored = self.metadata.queue_of_group(queue.group).ok_or_else(|| missing(queue))?;
            check_state(&stored).map_err(|refusal| refusal.of(&stored))?;
            let former: Vec<Value> = stored.former_arguments().iter().map(|set| encoded(set)).collect();
            if former.is_empty() {
                return Ok(());
            }

            if self.replace_record(actor, stored.with_former_arguments(Vec::new()).update(stored.mod_revision)).await? {
                tracing::info!(%actor, queue = &*queue.name, vhost = &*queue.vhost, "previous queue arguments forgotten");
                self.add_to_history("queue.arguments.forgotten", actor, &stored, [("former_arguments", former.into())]);
                return Ok(());
            }
        }
        Err(AdminError::Contended(queue.name.to_string()))
    }

    /// Checks that the actor may change the arguments of these queues, and waits until this node has their latest records.
    pub(crate) async fn prepare_change(&self, actor: &Actor, queues: &[&QueueTarget]) -> Result<(), AdminError> {
        for queue in queues {
            for permission in [Permission::Configure, Permission::Read] {
                self.topology.authorised_queue(actor, permission, &queue.vhost, &queue.name).await?;
            }
            self.check_flags_for_arguments().map_err(BrokerError::from)?;
            self.check_not_standby(&queue.vhost)?;
        }

        // An outdated record could make a real change look like a repeated one.
        Ok(self.metadata.fence(FENCE_TIMEOUT).await?)
    }

    /// Plans and validates a change, whose cost is yet to be assessed. `policies` are those that the virtual host gets in
    /// the same step, if it gets any.
    pub(crate) fn plan_arguments(
        &self,
        queue: &QueueTarget,
        patch: &FieldTable,
        policies: Option<&Policies>,
    ) -> Result<Plan, AdminError> {
        let (stored, before) = self.metadata.queue_with_policies(queue.group).ok_or_else(|| missing(queue))?;
        let after = policies.map_or_else(|| before.clone(), |policies| policies.of_queue(&stored.name, stored.kind));
        let plan = Plan::new(&stored, before, after, patch).map_err(|refusal| refusal.of(&stored))?;
        self.check_as_declare(&stored, &plan)?;
        Ok(plan)
    }

    fn check_flags_for_arguments(&self) -> Result<(), FlagRequired> {
        // The legacy store does not tell a new leader that it is behind, and can forget a change after a partition.
        // Either would bring back a former limit, which drops messages.
        if self.metadata.is_legacy() {
            return Err(FlagRequired { feature: "changing a queue's arguments".to_owned(), flag: KHEPRI_DB });
        }
        Ok(())
    }

    /// Refuses what the declare of a new queue would refuse, and new values that it would only warn of.
    fn check_as_declare(&self, stored: &Queue, plan: &Plan) -> Result<(), AdminError> {
        let named = Named { vhost: &stored.vhost, name: &stored.name };
        let wanted = table(&plan.queue.arguments);
        arguments::check(stored.kind, &wanted, named)?;

        let known = arguments::unusable(stored.kind, &table(&stored.arguments), named);
        let mut unusable = arguments::unusable(stored.kind, &wanted, named).into_iter();
        if let Some(reason) = unusable.find(|reason| !known.contains(reason)) {
            return Err(Refusal::Unusable(reason).of(stored));
        }
        Ok(())
    }

    /// Checks that the actor may send dead letters where the plan says.
    pub(crate) async fn authorise_plan(&self, actor: &Actor, plan: &Plan) -> Result<(), AdminError> {
        let wanted = table(&plan.queue.arguments);
        // Another routing key sends the dead letters to other queues, just as another exchange does.
        if let Actor::User(user) = actor
            && plan.change_of("x-dead-letter-exchange").or(plan.change_of("x-dead-letter-routing-key")).is_some()
        {
            self.topology.access.check_dead_letter_target(user, &plan.queue.vhost, &wanted).await?;
        }
        Ok(())
    }

    /// The newest machine version that all of a queue's nodes support. Its record has only the founding version.
    pub fn supported_version(&self, queue: &Queue) -> u16 {
        let nodes = self.metadata.nodes();
        let hosts = nodes.iter().filter(|node| queue.members.iter().any(|member| member.node == node.id));
        hosts.map(|node| node.machine_version).min().unwrap_or(0).max(queue.machine_version)
    }

    /// Returns false if another write has come first.
    async fn replace_record(&self, actor: &Actor, write: Write) -> Result<bool, WriteError> {
        match self.metadata.write(write).by(actor.name()).await {
            Ok(_) => Ok(true),
            Err(error) if is_outdated(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn report_change(&self, actor: &Actor, Plan { queue, changes, .. }: &Plan) {
        let from: Value = changes.iter().map(|change| (change.argument.clone(), change.from.clone())).collect();
        let to: Value = changes.iter().map(|change| (change.argument.clone(), change.to.clone())).collect();
        tracing::info!(%actor, queue = &*queue.name, vhost = &*queue.vhost, %from, %to, "queue arguments changed");
        self.add_to_history("queue.arguments.changed", actor, queue, [("from", from), ("to", to)]);
    }

    fn add_to_history<const N: usize>(&self, event: &str, actor: &Actor, queue: &Queue, details: [(&str, Value); N]) {
        let mut fields = Requester::current().as_ref().map(Requester::fields).unwrap_or_default();
        let subject = [("vhost", json!(&*queue.vhost)), ("name", json!(&*queue.name))];
        fields.extend(subject.into_iter().chain(details).map(|(name, value)| (name.to_owned(), value)));
        self.metadata.events().history.record(event, Some(actor.name()), || fields.into());
    }
}

fn missing(queue: &QueueTarget) -> AdminError {
    AdminError::NoSuchQueue { vhost: queue.vhost.to_string(), name: queue.name.to_string() }
}
