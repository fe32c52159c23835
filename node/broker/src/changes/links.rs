//! Finds the federation links that end because a policy outranks the one that asks for them.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Serialize;
use serde_json::Value;
use warren_metastore::projections::{Applied, Policies, ResourcePattern, VhostView, View};
use warren_metastore::records::{Definition, Parameter, Policy, QueueKind};
use warren_queue_host::symptoms::quoted;

use super::Tense;
use crate::extension::{UPSTREAM, UPSTREAM_SET};

/// The links of one exchange or queue that a change of policies ends.
#[derive(Debug, Clone, Serialize)]
pub struct DisplacedLink {
    /// The virtual host.
    pub vhost: String,
    /// The name of the exchange or queue.
    pub name: String,
    /// `exchange`, or the queue's type.
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// The federation policy, which no longer applies.
    pub policy: String,
    /// The policy that applies in its place, if one does.
    pub displaced_by: Option<String>,
    /// The upstreams whose messages no longer arrive.
    pub upstreams: Vec<String>,
}

const EXCHANGE: &str = "exchange";

impl DisplacedLink {
    /// Whether the links are those of an exchange.
    pub fn is_of_exchange(&self) -> bool {
        self.kind == EXCHANGE
    }

    pub(super) fn object(&self) -> String {
        let noun = if self.is_of_exchange() { EXCHANGE } else { "queue" };
        format!("{noun} {} in vhost {}", quoted(self.name.as_bytes()), quoted(self.vhost.as_bytes()))
    }

    /// Says which links end, and why.
    pub fn warning(&self, tense: Tense) -> String {
        let upstreams: Vec<String> = self.upstreams.iter().map(|name| quoted(name.as_bytes())).collect();
        let policy = quoted(self.policy.as_bytes());
        let why = match &self.displaced_by {
            Some(other) => format!("policy {} outranks policy {policy}", quoted(other.as_bytes())),
            None => format!("its type does not support a key of policy {policy}"),
        };
        format!("{} its federation link to {}, because {why}.", tense.pick("Would lose", "Lost"), upstreams.join(", "))
    }
}

/// The links that end if the virtual host gets the policies `after`. A link that ends because its own policy is
/// deleted, or no longer asks for it, is not among them: the operator has named that policy. Blocks while it matches
/// the policies against the names.
pub(super) fn displaced(view: &View, name: &str, vhost: &VhostView, after: &Policies) -> Vec<DisplacedLink> {
    let parameters = Parameter::list(view.tree(), name).unwrap_or_default();
    let upstreams = Upstreams(parameters.into_iter().map(|stored| stored.record).collect());
    if upstreams.of(UPSTREAM).next().is_none() {
        return Vec::new();
    }

    let exchanges = vhost.exchanges().map(|exchange| exchange.record());
    let exchanges = exchanges.filter(|exchange| !exchange.name.is_empty() && !exchange.internal);
    let queues = vhost.queues().filter(|queue| {
        matches!(queue.kind, QueueKind::Classic | QueueKind::Quorum) && queue.record().exclusive_owner.is_none()
    });
    let exchanges = exchanges.map(|exchange| (Arc::clone(&exchange.name), None));
    let objects = exchanges.chain(queues.map(|queue| (Arc::clone(&queue.name), Some(queue.kind))));

    let link = |(object, kind): (Arc<str>, Option<QueueKind>)| {
        let applied = |all: &Policies| kind.map_or_else(|| all.of_exchange(&object), |of| all.of_queue(&object, of));
        let selected = |applied: &Applied| applied.definition().map(|of| upstreams.select(of)).unwrap_or_default();
        let old = applied(vhost.policies());
        let new = applied(after);
        if old.policy == new.policy {
            return None;
        }

        let mut lost = &selected(&old) - &selected(&new);
        let policy = old.policy.filter(|_| !lost.is_empty())?;
        let edited = after.get(&policy.name)?;
        lost = &lost & &upstreams.select(&edited.definition);
        let pattern = Policies::default().with_draft(Policy { definition: Definition::new(), ..edited.clone() });
        (!lost.is_empty() && applied(&pattern).policy.is_some()).then(|| DisplacedLink {
            vhost: name.to_owned(),
            name: object.to_string(),
            kind: kind.map_or(EXCHANGE, |kind| kind.name()),
            policy: policy.name.to_string(),
            displaced_by: new.policy.filter(|other| other.name != policy.name).map(|other| other.name.to_string()),
            upstreams: lost.into_iter().map(str::to_owned).collect(),
        })
    };

    let mut links: Vec<DisplacedLink> = objects.filter_map(link).collect();
    links.sort_by(|a, b| a.name.cmp(&b.name));
    links
}

/// A virtual host's parameters, among which are its upstreams and sets of upstreams.
struct Upstreams(Vec<Parameter>);

impl Upstreams {
    fn of(&self, component: &'static str) -> impl Iterator<Item = &Parameter> {
        self.0.iter().filter(move |parameter| *parameter.component == *component)
    }

    /// The names of the existing upstreams that a policy selects.
    fn select(&self, policy: &Definition) -> BTreeSet<&str> {
        let text = |key| policy.get(key).and_then(Value::as_str);
        let all = self.of(UPSTREAM).map(|upstream| &*upstream.name);
        match (text(UPSTREAM), text(UPSTREAM_SET), text("federation-upstream-pattern")) {
            (Some(wanted), ..) => all.filter(|name| *name == wanted).collect(),
            (_, Some("all"), _) => all.collect(),
            (_, Some(set), _) => {
                let set = self.of(UPSTREAM_SET).find(|known| *known.name == *set).and_then(|set| set.value.as_array());
                all.filter(|name| set.into_iter().flatten().any(|element| element["upstream"] == *name)).collect()
            }
            (.., Some(pattern)) => {
                let pattern = ResourcePattern::new(pattern);
                all.filter(|name| pattern.matches(name)).collect()
            }
            (None, None, None) => BTreeSet::new(),
        }
    }
}
