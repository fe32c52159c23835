//! Finds policy keys that have no effect on the matching queues and exchanges, or that keep the policy from applying at
//! all.

use warren_broker::Broker;
use warren_broker::policy::settings::Target::{Classic, Exchange, Quorum, Stream};
use warren_broker::policy::settings::{Setting, Target};
use warren_broker::policy::{Kind, QuorumSettings};
use warren_metastore::projections::{Policies, View};
use warren_metastore::records::{ApplyTo, Definition, Hold, OperatorPolicy, Policy, QueueKind};
use warren_queues::quorum::Config;

/// The most queue names that one call matches against patterns. After that, policies are checked by their `apply-to`
/// alone.
const MAX_MATCHES: usize = 200_000;

/// Whether this type of target would accept a policy with this `apply-to` and these keys, if the name matched.
fn takes(target: Target, apply_to: &ApplyTo, definition: Definition) -> bool {
    let policies =
        Policies::default().with_draft(Policy { apply_to: apply_to.clone(), definition, ..Policy::default() });
    let matching = match target.queue_kind() {
        Some(kind) => policies.matching_queue("q", kind),
        None => policies.matching_exchange("x"),
    };
    !matching.is_empty()
}

/// Whether `key` has an effect on this type of target, given that the policy applies. A key without a row may have been
/// set through a newer node, so it is assumed to act on queues.
fn acts_on(target: Target, key: &str) -> bool {
    Setting::of_key(key).map_or(target != Exchange, |setting| setting.key_acts_on(target))
}

/// A policy that is partly or wholly without effect.
#[derive(Debug)]
pub struct Ineffective {
    /// Its virtual host.
    pub vhost: String,
    /// Whether it is an operator policy.
    pub kind: Kind,
    /// Its name.
    pub name: String,
    /// What is wrong. It names keys, and none of the user's own text.
    pub reason: String,
}

impl Ineffective {
    /// Describes the problem in one sentence, without a final full stop.
    pub fn describe(&self) -> String {
        let noun = if self.kind == Kind::Operator { "Operator policy" } else { "Policy" };
        format!("{noun} '{}' in vhost '{}' {}", self.name.escape_debug(), self.vhost.escape_debug(), self.reason)
    }

    /// Warns in the node's log.
    pub fn log(&self) {
        tracing::warn!(policy = self.name, vhost = self.vhost, "policy {}", self.reason);
    }
}

/// Finds the ineffective policies and operator policies of all virtual hosts.
pub fn all(broker: &Broker) -> Vec<Ineffective> {
    let view = broker.metadata().projections().load();
    let mut vhosts: Vec<&str> = view.vhosts().map(|vhost| &*vhost.name).collect();
    vhosts.sort_unstable();

    let mut budget = MAX_MATCHES;
    let mut found = Vec::new();
    for vhost in vhosts {
        for kind in [Kind::Policy, Kind::Operator] {
            found
                .extend(stored(&view, vhost, kind).iter().filter_map(|policy| judge(&view, kind, policy, &mut budget)));
        }
    }
    found
}

/// Judges a policy that was just set, and logs the result.
pub fn check(broker: &Broker, kind: Kind, vhost: &str, name: &str) -> Option<Ineffective> {
    let view = broker.metadata().projections().load();
    let policy = stored(&view, vhost, kind).into_iter().find(|policy| *policy.name == *name)?;
    let mut budget = MAX_MATCHES;
    judge(&view, kind, &policy, &mut budget).inspect(Ineffective::log)
}

fn stored(view: &View, vhost: &str, kind: Kind) -> Vec<Policy> {
    match kind {
        Kind::Policy => Policy::list(view.tree(), vhost).iter().flatten().map(|one| Policy::clone(one)).collect(),
        Kind::Operator => {
            OperatorPolicy::list(view.tree(), vhost).iter().flatten().map(|one| Policy::clone(one)).collect()
        }
    }
}

fn judge(view: &View, kind: Kind, policy: &Policy, budget: &mut usize) -> Option<Ineffective> {
    let mut targets = vec![Classic, Quorum, Stream, Exchange];
    targets.retain(|target| takes(*target, &policy.apply_to, Definition::new()));
    targets.retain(|target| kind == Kind::Policy || *target != Exchange);

    // Match queue names only if the policy is ineffective on some queue type that it allows. Most policies are not,
    // which saves the matching.
    let has_doubt = |target: &Target| *target != Exchange && reason(policy, &[*target]).is_some();
    let vhost = view.vhost(&policy.vhost)?;
    if targets.iter().any(has_doubt)
        && let Some(left) = budget.checked_sub(vhost.queue_count())
    {
        *budget = left;
        let selecting = Policies::default().with_draft(Policy { definition: Definition::new(), ..policy.clone() });
        let is_named = |target: &Target| {
            let of_kind = vhost.queues().filter(|queue| Some(queue.kind) == target.queue_kind());
            let mut declared = of_kind.filter(|queue| Hold::of_queue(&queue.name, queue.kind).is_none());
            declared.any(|queue| selecting.of_queue(&queue.name, queue.kind).policy.is_some())
        };
        let named: Vec<Target> = warren_env::blocking::in_place(|| targets.iter().copied().filter(is_named).collect());
        // Keep only the queue types that the pattern matches. If it matches no queue yet, keep all, since it may be
        // meant for any type.
        if !named.is_empty() {
            targets.retain(|target| *target == Exchange || named.contains(target));
        }
    }

    // `reason` would say of a policy that gives only its route that it applies to no queue.
    let has_route = policy.definition.contains_key("dead-letter-exchange");
    let left_out = if kind == Kind::Policy { left_out(view, policy, &targets, budget) } else { None };
    let reason =
        if has_route { left_out.or_else(|| reason(policy, &targets)) } else { reason(policy, &targets).or(left_out) };
    let reason = reason.or_else(|| missing_prerequisite(view, kind, policy, budget))?;
    Some(Ineffective { vhost: policy.vhost.to_string(), kind, name: policy.name.to_string(), reason })
}

/// Names the keys that queues go without because their type supports neither this policy nor another that matches. A
/// policy all of whose keys are for another type costs them nothing.
fn left_out(view: &View, policy: &Policy, targets: &[Target], budget: &mut usize) -> Option<String> {
    let Policy { apply_to, definition, .. } = policy;
    let vhost = view.vhost(&policy.vhost)?;
    let is_supported = |target: Target, key: &str, value: &serde_json::Value| {
        takes(target, apply_to, Definition::from_iter([(key.to_owned(), value.clone())]))
    };

    let mut reasons = Vec::new();
    for &target in targets.iter().filter(|target| matches!(target, Classic | Quorum)) {
        let is_meant = definition.iter().any(|(key, value)| acts_on(target, key) && is_supported(target, key, value));
        if !is_meant || takes(target, apply_to, definition.clone()) {
            continue;
        }
        let Some(left) = budget.checked_sub(vhost.queue_count()) else { break };
        *budget = left;

        let mut queues = vhost.queues().filter(|queue| Some(queue.kind) == target.queue_kind());
        let policies = vhost.policies();
        let found = warren_env::blocking::in_place(|| {
            queues.find(|queue| {
                policies.unsupported_by_queue(&queue.name, queue.kind).is_some_and(|of| of.name == policy.name)
            })
        });
        let Some(queue) = found else { continue };

        let applied = policies.of_queue(&queue.name, queue.kind);
        let lacking = keys(definition, |key, _| applied.definition().is_none_or(|route| !route.contains_key(key)));
        let unsupported = keys(definition, |key, value| !is_supported(target, key, value));
        let outcome =
            if applied.policy.is_some() { "gives only its dead-letter route to" } else { "does not apply to" };
        reasons.push(format!(
            "{outcome} {}, which do not support {unsupported}: they go without {lacking}",
            target.plural()
        ));
    }
    (!reasons.is_empty()).then(|| reasons.join("; "))
}

/// A value that works only together with other settings.
struct Dependent {
    key: &'static str,
    values: &'static [&'static str],
    needs: &'static str,
    works: fn(&Config) -> bool,
}

const DEPENDENTS: [Dependent; 2] = [
    Dependent {
        key: "dead-letter-strategy",
        values: &["at-least-once"],
        needs: "a dead-letter exchange",
        works: |config| config.dead_letter.is_some(),
    },
    Dependent {
        key: "delayed-retry-type",
        values: &["all", "failed", "returned"],
        needs: "a delayed-retry-min above 0",
        works: |config| config.delayed_retry.is_some(),
    },
];

/// Reports a [`Dependent`] value that works on none of the policy's quorum queues. Each queue's effective settings are
/// checked, because the prerequisites may come from its arguments or from its other policy.
fn missing_prerequisite(view: &View, kind: Kind, policy: &Policy, budget: &mut usize) -> Option<String> {
    let is_set = |dependent: &&Dependent| {
        policy.definition.get(dependent.key).is_some_and(|value| dependent.values.iter().any(|one| value == *one))
    };
    let dependents: Vec<&Dependent> = DEPENDENTS.iter().filter(is_set).collect();
    let vhost = view.vhost(&policy.vhost).filter(|_| !dependents.is_empty())?;
    *budget = budget.checked_sub(vhost.queue_count())?;

    let configs = vhost.queues().filter(|queue| queue.kind == QueueKind::Quorum).filter_map(|queue| {
        let applied = vhost.policies().of_queue(&queue.name, queue.kind);
        let taken = if kind == Kind::Operator { &applied.operator_policy } else { &applied.policy };
        let is_ours = taken.as_ref().is_some_and(|taken| taken.name == policy.name);
        is_ours.then(|| QuorumSettings::new(&queue.record(), &applied, &Config::default()).config)
    });
    let configs: Vec<Config> = warren_env::blocking::in_place(|| configs.collect());

    let is_idle = |dependent: &&Dependent| !configs.is_empty() && !configs.iter().any(dependent.works);
    let Dependent { key, needs, .. } = dependents.into_iter().find(is_idle)?;
    Some(format!("sets {key} without effect on quorum queues that lack {needs}"))
}

/// Explains why the policy is ineffective on these types of target, if it is.
fn reason(policy: &Policy, targets: &[Target]) -> Option<String> {
    let Policy { apply_to, definition, .. } = policy;
    let (taking, refusing): (Vec<Target>, Vec<Target>) =
        targets.iter().partition(|target| takes(**target, apply_to, definition.clone()));

    if !refusing.is_empty() && taking.iter().all(|target| *target == Exchange) {
        let refusal = |target: &Target| {
            let is_refused = |key: &str, value: &serde_json::Value| {
                !takes(*target, apply_to, Definition::from_iter([(key.to_owned(), value.clone())]))
            };
            format!("{} do not support {}", target.plural(), keys(definition, is_refused))
        };
        let refusals: Vec<String> = refusing.iter().map(refusal).collect();
        return Some(format!("applies to none of the queues that it names: {}", refusals.join("; ")));
    }

    let idle = keys(definition, |key, _| !taking.iter().any(|target| acts_on(*target, key)));
    let names: Vec<&str> = taking.iter().map(|target| target.plural()).collect();
    (!idle.is_empty() && !names.is_empty()).then(|| format!("sets {idle} without effect on {}", names.join(" or ")))
}

fn keys(definition: &Definition, selects: impl Fn(&str, &serde_json::Value) -> bool) -> String {
    let selected = definition.iter().filter(|(key, value)| selects(key, value));
    selected.map(|(key, _)| key.as_str()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn judged(definition: Value, targets: &[Target]) -> String {
        let policy = Policy { definition: definition.as_object().unwrap().clone(), ..Policy::default() };
        reason(&policy, targets).unwrap_or_default()
    }

    #[test]
    fn a_key_needs_an_effect_on_only_one_of_the_named_types() {
        let all = [Classic, Quorum, Stream, Exchange];
        for definition in [json!({"max-length": 1, "alternate-exchange": "x"}), json!({"delivery-limit": 1})] {
            assert_eq!(judged(definition, &all), "");
        }
        assert_eq!(
            judged(json!({"max-length": 1, "delivery-rate": 5}), &[Classic]),
            "sets delivery-rate without effect on classic queues"
        );
        assert_eq!(judged(json!({"max-length": 1}), &[Exchange]), "sets max-length without effect on exchanges");
    }

    #[test]
    fn the_keys_that_exclude_every_queue_are_named() {
        assert_eq!(
            judged(json!({"delivery-limit": 1, "queue-mode": "lazy", "max-length": 1}), &[Classic, Quorum, Exchange]),
            "applies to none of the queues that it names: classic queues do not support delivery-limit; \
             quorum queues do not support queue-mode"
        );
    }
}
