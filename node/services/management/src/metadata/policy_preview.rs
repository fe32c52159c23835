//! What a policy would apply to, before it is set.

use std::time::Duration;

use serde::Serialize;
use warren_broker::Broker;
use warren_broker::operations::admin::AdminError;
use warren_broker::policy::Kind;
use warren_env::time::Instant;
use warren_metastore::projections::{Policies, ResourcePattern};
use warren_metastore::records::{ApplyTo, Definition, Policy};

use crate::{Code, Error, Result};

/// Time for matching all names.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A queue or an exchange that a policy selects.
#[derive(Debug, Serialize)]
pub struct Match {
    /// Its name.
    pub name: String,
    /// A queue's type, or `exchange`.
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// Whether the policy would take effect there.
    pub outcome: PolicyEffect,
    /// The policy that it would replace, or that outranks it.
    pub other_policy: Option<String>,
}

/// Whether a policy takes effect on something that it selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PolicyEffect {
    /// The policy takes effect.
    Applies,
    /// Another policy comes first.
    Outranked,
    /// The queue's type does not support one of its keys.
    Unsupported,
}

/// What `draft` selects, by name. Only the keys of its definition matter. Blocks for up to two seconds.
pub fn matches(broker: &Broker, kind: Kind, draft: &Policy) -> Result<Vec<Match>> {
    let invalid = |why: String| Err(Error::new(Code::Invalid, why));
    if let Some(fault) = ResourcePattern::fault(&draft.pattern) {
        return invalid(format!("pattern is not a valid regular expression: {fault}"));
    }
    if let ApplyTo::Other(name) = &draft.apply_to {
        return invalid(format!("apply-to '{name}' is unknown"));
    }
    let view = broker.metadata().projections().load();
    let vhost = view.vhost(&draft.vhost).ok_or_else(|| AdminError::NoSuchVhost(draft.vhost.to_string()))?;
    let with = |policies: &Policies, draft| match kind {
        Kind::Policy => policies.with_draft(draft),
        Kind::Operator => policies.with_operator_draft(draft),
    };
    let selecting = with(&Policies::default(), Policy { definition: Definition::new(), ..draft.clone() });
    let alone = with(&Policies::default(), draft.clone());
    let after = with(vhost.policies(), draft.clone());
    let queues = vhost.queues().map(|queue| (&*queue.name, Some(queue.kind)));
    let exchanges = vhost.exchanges().map(|exchange| (&*exchange.record().name, None));
    let exchanges = exchanges.filter(|(name, _)| kind == Kind::Policy && !name.is_empty());
    let mut found = Vec::new();
    let deadline = Instant::now() + TIMEOUT;
    for (name, queue_kind) in queues.chain(exchanges) {
        if Instant::now() > deadline {
            return invalid("pattern takes too long to match".to_owned());
        }
        let winner = |policies: &Policies| {
            let applied = queue_kind.map_or_else(|| policies.of_exchange(name), |kind| policies.of_queue(name, kind));
            let policy = if kind == Kind::Policy { applied.policy } else { applied.operator_policy };
            policy.map(|policy| policy.name.to_string())
        };
        if winner(&selecting).is_none() {
            continue;
        }
        let other = |policies: &Policies| winner(policies).filter(|name| **name != *draft.name);
        let gives_only_route = queue_kind.is_some_and(|kind| alone.unsupported_by_queue(name, kind).is_some());
        let (outcome, other_policy) = match other(&after) {
            _ if winner(&alone).is_none() || gives_only_route => (PolicyEffect::Unsupported, None),
            Some(first) => (PolicyEffect::Outranked, Some(first)),
            None => (PolicyEffect::Applies, other(vhost.policies())),
        };
        let kind = queue_kind.map_or("exchange", |kind| kind.name());
        found.push(Match { name: name.to_owned(), kind, outcome, other_policy });
    }
    found.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(found)
}
