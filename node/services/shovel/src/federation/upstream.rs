//! Upstreams, sets of them, and which of them a policy selects.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value, json};
use warren_broker::extension::{UPSTREAM, UPSTREAM_SET};
use warren_client::Uri;
use warren_metastore::projections::ResourcePattern;
use warren_metastore::records::{Parameter, Stored};
use warren_proto::amqp091::FieldTable;

use super::INTERNAL_PURPOSE;
use super::moving::signals::{ALLOW_CHANGES, TWO_WAY};
use crate::fields::{Fields, Parsed};
use crate::problem::{Adjustment, InvalidDefinition, Problem};
use crate::pump::AckMode;

/// The key of an upstream whose queue links keep messages as they are.
pub const MOVE: &str = "move";
/// The key of an upstream that federates every queue, so that a cutover need not outrank the operator's policies.
pub const ALL_QUEUES: &str = "all-queues";

pub struct Upstream {
    /// The JSON from which this upstream was parsed.
    pub definition: Value,
    pub uris: Vec<Uri>,
    pub prefetch: u16,
    pub reconnect_delay: Duration,
    pub ack_mode: AckMode,
    pub trust_user_id: bool,
    /// Its queue links are those of a cutover.
    pub moves: bool,
    pub max_hops: i64,
    /// The arguments of an exchange link's queue at the upstream.
    pub queue_arguments: FieldTable,
    /// Whether that queue is deleted with the link.
    pub clean_up: bool,
    pub consumer_tag: Option<String>,
    pub adjustments: Vec<Adjustment>,
}

impl Upstream {
    /// A URI without a virtual host gets `vhost`.
    pub fn parse(value: &Value, vhost: &str) -> Parsed<Upstream> {
        let mut fields = Fields::new(value)?;
        let mut uris = fields.uris("uri");
        uris.iter_mut().filter(|uri| !uri.given.vhost).for_each(|uri| vhost.clone_into(&mut uri.vhost));
        // Treat 0 as unset, which is what some tools mean by it. It has no other meaning for these two keys.
        fields.ignore_zero("max-hops");
        fields.ignore_zero("expires");
        // Only validate these two here. They are read when a link's key is built.
        fields.name("exchange");
        fields.name("queue");
        // Only validate this key here. It is read when the set of links is derived.
        fields.flag(ALL_QUEUES);
        // Accept and ignore these two keys: a link always pipelines its bindings, on a single channel.
        fields.flag("bind-nowait");
        fields.word("channel-use-mode", &["multiple", "single"]);
        let upstream = Upstream {
            definition: value.clone(),
            uris,
            prefetch: fields.prefetch("prefetch-count"),
            reconnect_delay: fields.reconnect_delay(),
            ack_mode: fields.ack_mode(),
            trust_user_id: fields.flag("trust-user-id").unwrap_or(false),
            moves: fields.flag(MOVE).unwrap_or(false),
            max_hops: fields.number("max-hops", 1, i16::MAX.into()).unwrap_or(1),
            queue_arguments: queue_arguments(&mut fields),
            clean_up: fields.word("resource-cleanup-mode", &["default", "never"]) != Some("never"),
            consumer_tag: fields.name("consumer-tag").filter(|tag| !tag.is_empty()),
            adjustments: fields.take_adjustments(),
        };
        // Only validate these two keys here, since a running link follows their changes. Without `move` they would have
        // no effect, and are refused as unknown.
        if upstream.moves {
            fields.flag(TWO_WAY);
            fields.flag(ALLOW_CHANGES);
        }
        fields.finish(upstream)
    }

    pub fn tag(&self, name: &str) -> String {
        self.consumer_tag.clone().unwrap_or_else(|| format!("federation-link-{name}"))
    }
}

fn queue_arguments(fields: &mut Fields) -> FieldTable {
    let mut arguments = FieldTable::new().with(INTERNAL_PURPOSE, "federation");
    for (key, min) in [("expires", 1), ("message-ttl", 0)] {
        if let Some(ms) = fields.number(key, min, i64::MAX) {
            arguments.push(&format!("x-{key}"), ms);
        }
    }
    if let Some(policy) = fields.name("ha-policy") {
        arguments.push("x-ha-policy", policy);
    }
    arguments.with("x-queue-type", fields.word("queue-type", &["classic", "quorum"]).unwrap_or("classic"))
}

/// A definition with the overrides of a set's element.
fn overridden(definition: &Value, element: &Value) -> Value {
    // Drop `move` if the element overrides anything. Only administrators may set it, and a user who may write a set
    // must not point such a link at another broker.
    let overrides = element.as_object().into_iter().flatten().filter(|(key, _)| *key != "upstream");
    let changed = overrides.clone().next().is_some();
    let inherited = definition
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(key, _)| !(changed && [MOVE, TWO_WAY, ALLOW_CHANGES].contains(&key.as_str())));
    inherited.chain(overrides).map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Whether an upstream, or an element of a set, asks for the links of a cutover.
pub fn asks_to_move(value: &Value) -> bool {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
        .iter()
        .any(|part| part.get(MOVE).or(part.get(ALL_QUEUES)).is_some())
}

/// Validates the elements of a set, and returns each as an upstream with only the keys that it overrides.
pub fn check_set(value: &Value, vhost: &str) -> Parsed<Vec<Upstream>> {
    let elements = value.as_array().ok_or(Problem::NotAList)?;
    let mut upstreams = Vec::new();
    let mut problems = Vec::new();
    for (number, element) in (1..).zip(elements) {
        let in_element = |problem| Problem::InElement { number, problem: Box::new(problem) };
        if !element["upstream"].is_string() {
            problems.push(in_element(Problem::MissingKey { key: "upstream".to_owned() }));
        }
        for key in [ALL_QUEUES, TWO_WAY, ALLOW_CHANGES].into_iter().filter(|key| element.get(key).is_some()) {
            problems.push(in_element(Problem::UnknownKey { key: key.to_owned() }));
        }
        match Upstream::parse(&overridden(&json!({"uri": "amqp://"}), element), vhost) {
            Ok(upstream) => upstreams.push(upstream),
            Err(found) => problems.extend(found.problems.into_iter().map(in_element)),
        }
    }
    if problems.is_empty() { Ok(upstreams) } else { Err(InvalidDefinition { problems }) }
}

/// The upstreams and sets of a virtual host.
pub struct Upstreams<'a> {
    upstreams: BTreeMap<&'a str, &'a Value>,
    sets: BTreeMap<&'a str, &'a Value>,
}

impl<'a> Upstreams<'a> {
    /// `None` if there is no upstream.
    pub fn new(parameters: &'a [Stored<Parameter>]) -> Option<Self> {
        let of = |component: &str| {
            parameters.iter().filter(|p| *p.component == *component).map(|p| (&*p.name, &p.value)).collect()
        };
        Some(Upstreams { upstreams: of(UPSTREAM), sets: of(UPSTREAM_SET) }).filter(|all| !all.upstreams.is_empty())
    }

    /// The names and definitions of the upstreams that need no policy.
    pub fn of_all_queues(&self) -> impl Iterator<Item = (&'a str, Value)> {
        self.upstreams
            .iter()
            .filter(|(_, value)| value[ALL_QUEUES] == true)
            .map(|(name, value)| (*name, (*value).clone()))
    }

    /// The name of the upstream that an element of a set refers to, and its definition with the element's overrides.
    pub fn resolve(&self, element: &Value) -> Option<(&'a str, Value)> {
        let (name, definition) = self.upstreams.get_key_value(element["upstream"].as_str()?)?;
        Some((*name, overridden(definition, element)))
    }

    /// The names and definitions of the upstreams that a policy selects.
    pub fn select(&self, policy: &Map<String, Value>) -> Vec<(&'a str, Value)> {
        let text = |key| policy.get(key).and_then(Value::as_str);
        let all = self.upstreams.iter().map(|(name, value)| (*name, (*value).clone()));
        match (text(UPSTREAM), text(UPSTREAM_SET), text("federation-upstream-pattern")) {
            (Some(wanted), ..) => all.filter(|(name, _)| *name == wanted).collect(),
            (_, Some("all"), _) => all.collect(),
            (_, Some(set), _) => {
                let elements = self.sets.get(set).and_then(|set| set.as_array()).into_iter().flatten();
                elements.filter_map(|element| self.resolve(element)).collect()
            }
            (.., Some(pattern)) => {
                let pattern = ResourcePattern::new(pattern);
                all.filter(|(name, _)| pattern.matches(name)).collect()
            }
            (None, None, None) => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_links_of_a_cutover_can_be_two_way() {
        assert!(Upstream::parse(&json!({"uri": "amqp://old", "move": true, "two-way": true}), "/").is_ok());
        assert!(Upstream::parse(&json!({"uri": "amqp://old", "two-way": true}), "/").is_err());
    }

    #[test]
    fn a_zero_stands_for_what_is_not_set() {
        let upstream = Upstream::parse(&json!({"uri": "amqp://", "max-hops": 0, "expires": 0}), "/").unwrap();
        assert_eq!((upstream.max_hops, upstream.queue_arguments.get("x-expires")), (1, None));
        assert!(Upstream::parse(&json!({"uri": "amqp://", "max-hops": -1}), "/").is_err());
    }

    #[test]
    fn a_set_that_changes_an_upstream_does_not_inherit_its_right_to_move() {
        let definition = json!({"uri": "amqp://old", "move": true});
        assert_eq!(overridden(&definition, &json!({"upstream": "u"})), definition);
        assert_eq!(
            overridden(&definition, &json!({"upstream": "u", "uri": "amqp://own"})),
            json!({"uri": "amqp://own"})
        );
    }
}
