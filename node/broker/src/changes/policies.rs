//! Plans and applies the setting or clearing of one policy.

use std::time::Duration;

use warren_cluster::metadata::WriteError;
use warren_env::blocking::in_place;
use warren_env::time::Instant;
use warren_metastore::projections::{Policies, QueueTarget, VhostView, View};
use warren_metastore::records::Policy;
use warren_policy::{Backlog, Kind};

use super::{Change, Mode, Plan, Tense, addresses_of, is_outdated, links};
use crate::Broker;
use crate::access::asks_for_federation;
use crate::operations::Actor;
use crate::operations::policy::{PolicySpec, SetError};

/// Time for matching a pattern against all queues of a virtual host.
const MATCH_TIMEOUT: Duration = Duration::from_secs(10);

/// What an operator does to a policy or an operator policy.
#[derive(Debug, Clone)]
pub enum PolicyEdit {
    /// Creates or replaces it.
    Set(PolicySpec),
    /// Removes it.
    Clear {
        /// Its virtual host.
        vhost: String,
        /// Its name.
        name: String,
    },
}

impl PolicyEdit {
    /// The policy's virtual host.
    pub fn vhost(&self) -> &str {
        match self {
            PolicyEdit::Set(PolicySpec { vhost, .. }) | PolicyEdit::Clear { vhost, .. } => vhost,
        }
    }
}

impl Broker {
    /// Plans the edit, and makes it unless `mode` refuses the plan. Only the plan of a dry run is sure to have the queues
    /// that can lose nothing.
    #[warren_env::boxed]
    pub async fn change_policy(
        &self,
        actor: &Actor,
        kind: Kind,
        edit: PolicyEdit,
        mode: Mode,
    ) -> Result<Plan, SetError> {
        let parameters = self.parameters();
        parameters.authorise_policy(actor, kind, edit.vhost()).await?;
        if let PolicyEdit::Set(spec) = &edit {
            spec.clone().validate(kind)?;
        }
        if self.metadata.is_standby_vhost(edit.vhost()) {
            return Err(WriteError::Standby.into());
        }

        let mut turn = self.settings_turn(edit.vhost(), mode).await?;
        while let Some(guard) = turn.next_plan().await? {
            let view = self.metadata.projections().load();
            let plan = self.plan_policy(&view, kind, &edit, mode).await?;
            // The plan has shown that matching the pattern does not take too long.
            if let PolicyEdit::Set(spec) = &edit {
                self.check_author(actor, kind, spec).await?;
            }
            plan.check(mode)?;
            if mode == Mode::DryRun {
                return Ok(plan);
            }

            let written = match &edit {
                PolicyEdit::Set(spec) => parameters.store_policy(actor, kind, spec.clone(), guard).await,
                PolicyEdit::Clear { vhost, name } => parameters.remove_policy(actor, kind, vhost, name, guard).await,
            };
            match written {
                Err(SetError::Write(error)) if is_outdated(&error) => continue,
                written => written?,
            }
            for loss in plan.losses(Tense::Past) {
                tracing::warn!(%actor, loss, "forced change of a policy");
            }
            return Ok(plan);
        }
        Err(SetError::Contended(edit.vhost().to_owned()))
    }

    /// Refuses a policy by which a policymaker would forward messages that it may not read or publish itself. Writing a
    /// stored policy again gives its author nothing new.
    async fn check_author(&self, actor: &Actor, kind: Kind, spec: &PolicySpec) -> Result<(), SetError> {
        let Some(author) = actor.confined_policymaker()? else { return Ok(()) };
        let (draft, _) = self.parameters().draft_policy(kind, spec.clone())?;
        let stored = Policy::get(&self.metadata.tree(), &draft.vhost, &draft.name).ok().flatten();
        if stored.is_some_and(|stored| stored.record == draft) {
            return Ok(());
        }

        let mut refusal = self.access().check_policy(author, &draft).await.err().map(|error| error.to_string());
        if refusal.is_none() && asks_for_federation(&draft) {
            refusal = self.parameters().running_extension()?.policy_refusal(author, &draft).await;
        }
        let Some(refusal) = refusal else { return Ok(()) };
        Err(SetError::Invalid(vec![format!("the author of a policy must be allowed to move its messages: {refusal}")]))
    }

    async fn plan_policy(&self, view: &View, kind: Kind, edit: &PolicyEdit, mode: Mode) -> Result<Plan, SetError> {
        let name = edit.vhost();
        let vhost = view.vhost(name).ok_or_else(|| SetError::NoSuchVhost(name.to_owned()))?;
        let before = vhost.policies();
        let after = match edit {
            PolicyEdit::Set(spec) => {
                let (draft, _) = self.parameters().draft_policy(kind, spec.clone())?;
                if kind == Kind::Policy { before.with_draft(draft) } else { before.with_operator_draft(draft) }
            }
            PolicyEdit::Clear { name: policy, .. } => {
                self.parameters().check_policy_exists(kind, name, policy)?;
                if kind == Kind::Policy { before.without(policy) } else { before.without_operator(policy) }
            }
        };

        let deadline = Instant::now() + MATCH_TIMEOUT;
        let is_in_time = || Instant::now() <= deadline;
        // Check every queue, and not only those that a new pattern matches, since the old pattern may match others.
        let is_affected = |queue: &&QueueTarget| {
            let [old, new] = [before, &after].map(|policies| addresses_of(&policies.of_queue(&queue.name, queue.kind)));
            old != new
        };
        let affected: Vec<&QueueTarget> = in_place(|| {
            vhost.queues().take_while(|_| is_in_time()).map(|queue| &**queue).filter(is_affected).collect()
        });
        let plan_of = |queues: &[&QueueTarget]| {
            in_place(|| Plan::of_policies(view, name, vhost, queues.iter().copied(), &after, is_in_time))
        };

        // Working out a queue's settings takes longer than finding that it is empty. Empty queues matter only to a dry
        // run, and as the targets of dead letters.
        let at_stake = if mode == Mode::DryRun { affected.clone() } else { self.without_empty(&affected).await };
        let mut plan = plan_of(&at_stake);
        let has_targets = |change: &Change| !change.cost.is_free() && change.new.dead_letter_exchange().is_some();
        if at_stake.len() < affected.len() && plan.queues.iter().any(has_targets) {
            plan = plan_of(&affected);
        }
        if !is_in_time() {
            return Err(SetError::Invalid(vec!["pattern takes too long to match".to_owned()]));
        }
        self.assess(plan.queues.iter_mut().collect(), view).await;
        Ok(plan)
    }

    /// Leaves out the queues that are quickly found to hold nothing.
    async fn without_empty<'a>(&self, queues: &[&'a QueueTarget]) -> Vec<&'a QueueTarget> {
        let groups: Vec<_> = queues.iter().map(|queue| queue.group).collect();
        let backlogs = self.backlogs_of_many(&groups).await;
        let holds_any = |backlog: &Backlog| backlog.messages + backlog.unacked + backlog.dead_letters > 0;
        let held = queues.iter().zip(&groups).filter(|(_, group)| backlogs.get(*group).is_none_or(holds_any));
        held.map(|(queue, _)| *queue).collect()
    }
}

impl Plan {
    /// What the policies `after` do to the `queues` and the links of a virtual host. The costs are yet to be assessed.
    /// Blocks while it matches the policies against the names, and stops early once `is_in_time` is false.
    pub(crate) fn of_policies<'a>(
        view: &View,
        name: &str,
        vhost: &VhostView,
        queues: impl Iterator<Item = &'a QueueTarget>,
        after: &Policies,
        is_in_time: impl Fn() -> bool,
    ) -> Self {
        let queues = Change::of_policies(queues.take_while(|_| is_in_time()), vhost.policies(), after);
        let links = if is_in_time() { links::displaced(view, name, vhost, after) } else { Vec::new() };
        Plan { queues, links, ..Plan::default() }
    }
}
