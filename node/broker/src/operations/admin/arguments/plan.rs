//! Works out what a change of arguments makes of a queue's record. All functions here are pure.

use std::sync::Arc;

use serde::Serialize;
use serde_json::Value;
use warren_metastore::field_json;
use warren_metastore::projections::Applied;
use warren_metastore::records::{Conversion, MqttSession, MqttShare, Queue, QueueKind, Stored};
use warren_policy::settings::Setting;
use warren_policy::{ATOMIC_COMMIT_KEY, EffectiveSettings, Risk, protector};
use warren_proto::table::{FieldTable, FieldValue};

use super::Mode;
use crate::changes::Change;
use crate::operations::exchange::bare;
use crate::operations::rules::MAX_NAME;

/// Bounds a queue's record, and the comparisons of a declare. A further set is refused, since dropping an old one could
/// lock out a running program.
pub(crate) const MAX_FORMER_SETS: usize = 4;

/// Why a queue's arguments stay as they are.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum Refusal {
    #[error("it is {0}")]
    State(&'static str),
    #[error("'{0}' is not among the arguments that can change")]
    Fixed(String),
    #[error("the value of '{0}' is longer than {MAX_NAME} bytes")]
    TooLong(String),
    #[error("a new value is invalid ({0})")]
    Unusable(String),
    #[error("it has {MAX_FORMER_SETS} previous sets of arguments: run forget_arguments once no program declares them")]
    TooManyFormerSets,
    #[error("the change {0}, so it needs --force")]
    NeedsForce(Risk),
    #[error("the change {risk}, and the policy '{policy}' protects the queue")]
    Protected { risk: Risk, policy: String },
}

/// An argument that gets another value.
#[derive(Debug, Serialize)]
pub struct ArgumentChange {
    /// The name, with its `x-`.
    pub argument: String,
    /// Null if the argument is added.
    pub from: Value,
    /// Null if the argument is removed.
    pub to: Value,
    /// The policy whose value counts in place of the new one.
    pub overridden_by: Option<Override>,
}

/// A policy's value for a setting.
#[derive(Debug, Serialize)]
pub struct Override {
    /// The name of a policy or an operator policy.
    pub policy: String,
    /// The value that is in force.
    pub value: Value,
}

/// A change of one queue's arguments.
#[derive(Debug)]
pub struct Plan {
    /// The record after the change.
    pub queue: Queue,
    /// Empty if the queue has all the values already.
    pub changes: Vec<ArgumentChange>,
    /// The settings before and after the change, and its cost.
    pub effect: Change,
}

impl Plan {
    /// Sets the arguments in `patch`, and removes those that are void there. The queue's policies go from `before` to
    /// `after` in the same step.
    pub(super) fn new(
        stored: &Arc<Stored<Queue>>,
        before: Applied,
        after: Applied,
        patch: &FieldTable,
    ) -> Result<Self, Refusal> {
        check_state(stored)?;

        let mut arguments = table(&stored.arguments);
        let mut changes = Vec::new();
        for (name, value) in patch.iter() {
            let from = arguments.get(name).map_or(Value::Null, field_json::value);
            let to = field_json::value(value);
            if from == to || (name == "x-queue-type" && to == stored.kind.name()) {
                continue;
            }

            check_argument(name, value)?;
            match value {
                FieldValue::Void => drop(arguments.remove(name)),
                value => arguments.set(name, value.clone()),
            }
            changes.push(ArgumentChange { argument: name.to_owned(), from, to, overridden_by: None });
        }

        let queue = if changes.is_empty() { stored.record.clone() } else { changed_record(stored, &arguments)? };
        let effect = Change::new(Arc::clone(stored), before, &queue, after);
        for change in &mut changes {
            change.overridden_by = find_override(change, &effect.new, &effect.after);
        }
        Ok(Plan { queue, changes, effect })
    }

    /// The risk for which the change has to be forced, or `None` if the change is safe.
    pub fn risk(&self) -> Option<Risk> {
        // Judge the expiry by the argument: it outlasts a policy that hides it, and endangers an empty queue too.
        let expires_sooner = self.change_of("x-expires").is_some_and(|ArgumentChange { from, to, .. }| {
            to.as_u64().is_some_and(|to| from.as_u64().is_none_or(|from| to < from))
        });
        let is_atomic = |settings: &EffectiveSettings| settings.get(ATOMIC_COMMIT_KEY) == Some(&Value::Bool(true));
        let ends_atomic_commits = is_atomic(&self.effect.old) && !is_atomic(&self.effect.new);

        let risk = self.effect.cost.risk().or(expires_sooner.then_some(Risk::Expiry));
        risk.or(ends_atomic_commits.then_some(Risk::PlainCommits))
    }

    /// Refuses a change whose risk `mode` does not allow, or whose queue is protected before or after it.
    pub fn check(&self, mode: Mode) -> Result<(), Refusal> {
        match (self.risk(), protector(&self.effect.before).or_else(|| protector(&self.effect.after))) {
            (Some(risk), Some(policy)) => Err(Refusal::Protected { risk, policy }),
            (Some(risk), None) if mode == Mode::Safe => Err(Refusal::NeedsForce(risk)),
            _ => Ok(()),
        }
    }

    pub(super) fn change_of(&self, argument: &str) -> Option<&ArgumentChange> {
        self.changes.iter().find(|change| change.argument == argument)
    }
}

pub(super) fn table(arguments: &[u8]) -> FieldTable {
    FieldTable::decode_bare(arguments).unwrap_or_default()
}

/// Refuses a queue whose record belongs to a client, or to an operation that is under way.
pub(super) fn check_state(queue: &Queue) -> Result<(), Refusal> {
    let is_mqtt = queue.kind == QueueKind::MqttQos0
        || MqttSession::is_session_queue(&queue.name)
        || queue.name.starts_with(MqttShare::QUEUE_PREFIX);
    let states = [
        (is_mqtt, "the queue of an MQTT subscription"),
        (queue.exclusive_owner.is_some(), "exclusive"),
        (queue.holds_for().is_some(), "the holding queue of an exchange"),
        (queue.is_sealed(), "about to be deleted"),
        (queue.conversion() != Conversion::default(), "being converted, so try again once that has finished"),
    ];
    states.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, state)| Err(Refusal::State(state)))
}

fn check_argument(name: &str, value: &FieldValue) -> Result<(), Refusal> {
    match value.as_str() {
        _ if !Setting::is_changeable(name) => Err(Refusal::Fixed(name.to_owned())),
        Some(text) if text.len() > MAX_NAME => Err(Refusal::TooLong(name.to_owned())),
        _ => Ok(()),
    }
}

/// The record with new arguments, and with its present ones as the latest former set.
fn changed_record(stored: &Queue, arguments: &FieldTable) -> Result<Queue, Refusal> {
    let mut former = stored.former_arguments();
    former.retain(|set| !table(set).equivalent(arguments));
    former.push(stored.arguments.to_vec());
    if former.len() > MAX_FORMER_SETS {
        return Err(Refusal::TooManyFormerSets);
    }
    Ok(stored.with_arguments(bare(arguments)).with_former_arguments(former))
}

fn find_override(change: &ArgumentChange, settings: &EffectiveSettings, policies: &Applied) -> Option<Override> {
    let key = Setting::of_argument(&change.argument)?.key?.name;
    let value = settings.get(key).filter(|value| **value != change.to)?;
    let mut policies = policies.operator_policy.iter().chain(&policies.policy);
    let policy = policies.find(|policy| policy.definition.get(key) == Some(value))?;
    Some(Override { policy: policy.name.to_string(), value: value.clone() })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use warren_policy::{Backlog, Cost, DeadLetterRoute};
    use warren_proto::ids::Reference;

    use super::*;

    fn queue(arguments: Value) -> Queue {
        let arguments = bare(&field_json::table(&arguments).unwrap());
        Queue { kind: QueueKind::Quorum, machine_version: 8, arguments, ..Queue::default() }
    }

    fn plan(queue: &Queue, patch: Value) -> Result<Plan, Refusal> {
        let stored = Stored { record: queue.clone(), create_revision: Reference(1), mod_revision: Reference(1) };
        Plan::new(&Arc::new(stored), Applied::default(), Applied::default(), &field_json::table(&patch).unwrap())
    }

    #[test]
    fn a_fifth_former_set_is_refused_and_a_return_reuses_its_place() {
        let ttl = |ms: u64| json!({"x-message-ttl": ms});
        let full = (1..=4).fold(queue(ttl(0)), |queue, ms| plan(&queue, ttl(ms)).unwrap().queue);
        assert_eq!(plan(&full, ttl(5)).unwrap_err(), Refusal::TooManyFormerSets);
        assert_eq!(plan(&full, ttl(4)).unwrap().queue, full);

        let returned = plan(&full, ttl(1)).unwrap().queue;
        let former: Vec<Value> = returned.former_arguments().iter().map(|set| field_json::encoded(set)).collect();
        assert_eq!(former, [0, 2, 3, 4].map(ttl));
    }

    #[test]
    fn only_a_change_that_can_cost_messages_is_a_risk() {
        let stored = queue(json!({"x-expires": 100, "x-atomic-commit": true}));
        for (patch, risk) in [
            (json!({"x-expires": 99}), Some(Risk::Expiry)),
            (json!({"x-expires": 101, "x-max-length": 10, "x-message-ttl": 1}), None),
            (json!({"x-expires": null, "x-max-length": 1, "x-overflow": "reject-publish"}), None),
            (json!({"x-max-length": 9}), Some(Risk::Eviction)),
            (json!({"x-atomic-commit": null}), Some(Risk::PlainCommits)),
        ] {
            let backlog = Some(Backlog { messages: 10, bytes: 10, ..Backlog::default() });
            let mut plan = plan(&stored, patch.clone()).unwrap();
            let [old, new] =
                [&*plan.effect.old, &*plan.effect.new].map(|settings| (settings, DeadLetterRoute::Nowhere));
            plan.effect.cost = Cost::of_change(old, new, backlog);
            assert_eq!(plan.risk(), risk, "{patch}");
        }
        assert_eq!(plan(&stored, json!({"x-max-length": 10})).unwrap().risk(), Some(Risk::Eviction));
    }

    #[test]
    fn a_queue_that_something_else_manages_is_refused() {
        let plain = queue(json!({}));
        for queue in [
            plain.with_seal(true),
            plain.with_conversion(Conversion { to_quorum: true, ..Conversion::default() }),
            Queue { name: "mqtt-subscription-meterqos1".into(), ..plain.clone() },
            Queue { name: "mqtt-shared-meters".into(), ..plain.clone() },
        ] {
            assert!(matches!(plan(&queue, json!({"x-message-ttl": 1})), Err(Refusal::State(_))), "{queue:?}");
        }
    }
}
