//! What a change would do to the cluster, and whether it may be made.

use warren_metastore::records::Queue;
use warren_policy::{Loss, protector};
use warren_queue_host::symptoms::quoted;

use super::{Change, DisplacedLink, Impact, Tense};
use crate::operations::admin::arguments;

/// The most reasons that a refusal lists. A dry run lists all.
const MAX_REASONS: usize = 20;

/// How far a change may go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Plans the change, and stores nothing.
    DryRun,
    /// Refuses a change that can lose messages.
    Safe,
    /// Refuses such a change only if a policy protects the queue.
    Force,
}

impl Mode {
    /// The mode that the options of a command or a request select.
    pub fn of(is_dry_run: bool, is_forced: bool) -> Self {
        match (is_dry_run, is_forced) {
            (true, _) => Mode::DryRun,
            (false, true) => Mode::Force,
            (false, false) => Mode::Safe,
        }
    }
}

/// All that a change of policies, definitions or membership does to what exists.
#[derive(Debug, Default)]
pub struct Plan {
    /// The queues that get other settings or another policy, and keep their arguments.
    pub queues: Vec<Change>,
    /// The queues that get other arguments.
    pub arguments: Vec<arguments::Plan>,
    /// The federation links that end because another policy outranks theirs.
    pub links: Vec<DisplacedLink>,
    /// The durable queues that are deleted with a node's data.
    pub deleted: Vec<DeletedQueue>,
    /// The objects of a document that cannot be imported, each with its reason.
    pub skipped: Vec<String>,
}

/// A durable queue of which a node has the only copy.
#[derive(Debug, Clone)]
pub struct DeletedQueue {
    /// The queue's record.
    pub queue: Queue,
    /// `None` if the queue cannot be asked.
    pub messages: Option<u64>,
}

/// Why a plan is not applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.describe())]
pub struct Refusal {
    /// One line for each queue, link or object.
    pub reasons: Vec<String>,
    /// What would let the plan pass. `None` if a policy protects one of the queues.
    pub remedy: Option<Remedy>,
}

/// The narrowest option that accepts a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// The plan loses messages.
    Force,
    /// The plan only skips objects.
    AllowSkips,
}

impl Remedy {
    /// The option on the command line.
    pub fn option(self) -> &'static str {
        match self {
            Remedy::Force => "--force",
            Remedy::AllowSkips => "--allow-skips",
        }
    }
}

impl Refusal {
    fn describe(&self) -> String {
        let more = self.reasons.len().checked_sub(MAX_REASONS).filter(|more| *more > 0);
        let more = more.map(|more| format!("and {more} more, which a dry run lists"));
        let lines: Vec<String> = self.reasons.iter().take(MAX_REASONS).cloned().chain(more).collect();
        let summary = match self.remedy {
            Some(remedy) => format!("needs {}", remedy.option()),
            None => "is refused, also with --force".to_owned(),
        };
        format!("The change {summary}:\n  {}", lines.join("\n  "))
    }
}

impl Plan {
    /// Refuses the plan unless `mode` allows all that it costs.
    pub fn check(&self, mode: Mode) -> Result<(), Refusal> {
        if mode == Mode::DryRun {
            return Ok(());
        }

        let protected: Vec<String> = self.protected().collect();
        if !protected.is_empty() {
            return Err(Refusal { reasons: protected, remedy: None });
        }
        if mode == Mode::Force {
            return Ok(());
        }

        let mut reasons = self.losses(Tense::Conditional);
        reasons.extend(self.arguments.iter().filter_map(describe_risk));
        let remedy = Some(if reasons.is_empty() { Remedy::AllowSkips } else { Remedy::Force });
        reasons.extend(self.skipped.iter().cloned());
        if reasons.is_empty() { Ok(()) } else { Err(Refusal { reasons, remedy }) }
    }

    /// A line for each queue that loses messages to policies or is deleted, and for each link that ends.
    pub fn losses(&self, tense: Tense) -> Vec<String> {
        let queues = self.queues.iter().filter(|change| change.is_lossy()).map(|change| describe(change, tense));
        let links = self.links.iter().map(|link| format!("{}: {}", link.object(), link.warning(tense)));
        let deleted = self.deleted.iter().filter(|deleted| deleted.messages != Some(0));
        queues.chain(links).chain(deleted.map(|deleted| deleted.describe(tense))).collect()
    }

    fn protected(&self) -> impl Iterator<Item = String> {
        // Protection suspends an expiry, so lifting the protection must be allowed to bring the expiry back.
        let by_policies = self.queues.iter().filter(|change| change.is_lossy() && change.cost.risk().is_some());
        let by_policies = by_policies.map(|change| (change, None));
        let by_arguments = self.arguments.iter().filter_map(|plan| Some((&plan.effect, Some(describe_risk(plan)?))));

        by_policies.chain(by_arguments).filter_map(|(change, text)| {
            let policy = protector(&change.before).or_else(|| protector(&change.after))?;
            let text = text.unwrap_or_else(|| describe(change, Tense::Conditional));
            Some(format!("{text} The policy {} protects the queue.", quoted(policy.as_bytes())))
        })
    }
}

impl Change {
    /// Whether new policies can cost the queue messages, so that they have to be forced.
    pub fn is_lossy(&self) -> bool {
        let mut cost = self.cost;
        // A queue that does not answer must not keep an operator from raising its limit.
        if cost.loss == Loss::Unknown && !self.new.is_shorter_than(&self.old) {
            cost.loss = Loss::Nothing;
        }
        !cost.is_free()
    }
}

impl DeletedQueue {
    /// Names the queue and its messages.
    pub fn describe(&self, tense: Tense) -> String {
        let count = self.messages.map(|count| format!("{count} ")).unwrap_or_default();
        format!("durable {} {} deleted with its {count}messages", name_of(&self.queue), tense.pick("would be", "was"))
    }
}

fn name_of(queue: &Queue) -> String {
    format!("queue {} in vhost {}", quoted(queue.name.as_bytes()), quoted(queue.vhost.as_bytes()))
}

fn describe(change: &Change, tense: Tense) -> String {
    format!("{}: {}", name_of(&change.queue), Impact::new(change, tense).warning.unwrap_or_default())
}

fn describe_risk(plan: &arguments::Plan) -> Option<String> {
    let risk = plan.risk()?;
    let warning = Impact::new(&plan.effect, Tense::Conditional).warning.map(|text| format!(" {text}"));
    Some(format!("{}: The change {risk}.{}", name_of(&plan.queue), warning.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};
    use warren_metastore::projections::Policies;
    use warren_metastore::records::{ApplyTo, Policy, QueueKind, Stored};
    use warren_policy::{Backlog, Cost, DeadLetterRoute};
    use warren_proto::ids::Reference;

    use super::*;

    /// The plan that gives a queue with this many messages another policy.
    fn plan(old: Value, new: Value, messages: Option<u64>) -> Plan {
        let record = Queue { vhost: "/".into(), name: "orders".into(), kind: QueueKind::Quorum, ..Queue::default() };
        let [before, after] = [old, new].map(|definition| {
            let definition = definition.as_object().unwrap().clone();
            let policy = Policy { name: "cap".into(), apply_to: ApplyTo::All, definition, ..Policy::default() };
            Policies::default().with_draft(policy).of_queue("orders", QueueKind::Quorum)
        });
        let stored = Stored { record: record.clone(), create_revision: Reference(1), mod_revision: Reference(1) };

        let mut change = Change::new(Arc::new(stored), before, &record, after);
        let backlog = messages.map(|messages| Backlog { messages, bytes: messages, ..Backlog::default() });
        let [old, new] = [&*change.old, &*change.new].map(|settings| (settings, DeadLetterRoute::Nowhere));
        change.cost = Cost::of_change(old, new, backlog);
        Plan { queues: vec![change], ..Plan::default() }
    }

    #[test]
    fn only_a_policy_that_costs_messages_needs_force() {
        for (new, messages, passes) in [
            (json!({"max-length": 100}), Some(500), false),
            (json!({"max-length": 100}), Some(100), true),
            (json!({"max-length": 100}), None, false),
            (json!({"max-length": 2000}), None, true),
            (json!({"max-length": 100, "overflow": "reject-publish"}), Some(500), true),
            (json!({"expires": 1000}), Some(1), false),
            (json!({"expires": 1000}), Some(0), true),
        ] {
            let plan = plan(json!({"max-length": 1000}), new.clone(), messages);
            assert_eq!(plan.check(Mode::Safe).is_ok(), passes, "{new} {messages:?}");
            assert_eq!(plan.check(Mode::Force), Ok(()));
        }
    }

    #[test]
    fn a_protected_queue_cannot_be_forced_to_drop_and_can_lose_its_protection() {
        let protected = json!({"protected-from-deletion": true, "expires": 1000});
        let refusal = plan(protected.clone(), json!({"max-length": 100}), Some(500)).check(Mode::Force).unwrap_err();
        assert_eq!(refusal.remedy, None);
        assert_eq!(
            refusal.reasons,
            ["queue 'orders' in vhost '/': Would drop 400 of its messages. The policy 'cap' protects the queue."]
        );

        let lifted = plan(protected, json!({"expires": 1000}), Some(500));
        assert_eq!([Mode::Safe, Mode::Force].map(|mode| lifted.check(mode).is_ok()), [false, true]);
    }

    #[test]
    fn a_refusal_lists_a_bounded_number_of_reasons() {
        let skipped = (0..MAX_REASONS + 7).map(|number| format!("binding {number}")).collect();
        let text = Plan { skipped, ..Plan::default() }.check(Mode::Safe).unwrap_err().to_string();
        assert!(text.starts_with("The change needs --allow-skips:"), "{text}");
        assert!(text.ends_with("binding 19\n  and 7 more, which a dry run lists"), "{text}");
    }
}
