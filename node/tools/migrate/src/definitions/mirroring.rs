//! `--mirrored-to`: takes mirroring out of policies, and turns mirrored queues into quorum queues.

use std::collections::HashMap;

use fancy_regex::Regex;
use serde_json::{Map, Value};
use warren_metastore::pcre;

use super::normalize::OPERATOR_POLICY;
use super::{Definitions, Key, Kind};
use crate::report::Report;

/// Arguments that quorum queues refuse and that do not change what clients see.
pub(super) const CLASSIC_TUNING: [&str; 3] = ["x-queue-mode", "x-queue-version", "x-queue-master-locator"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MirroredTo {
    Classic,
    Quorum,
}

struct Policy {
    key: Key,
    pattern: Regex,
    apply_to: String,
    priority: i64,
    definition: Map<String, Value>,
}

/// Policies and operator policies by virtual host.
pub struct Policies(HashMap<Value, Vec<Policy>>);

impl Policies {
    pub fn of(definitions: &Definitions, report: &mut Report) -> Self {
        let mut policies: HashMap<_, Vec<_>> = HashMap::new();
        for (key, body) in definitions {
            let Some(body) = policy_path(key).and_then(|path| body.pointer(path)) else { continue };
            let Some(Ok(pattern)) = body["pattern"].as_str().map(pcre::compile) else {
                report
                    .warn(format!("{key}: its pattern is not supported, so its queues were not checked for mirroring"));
                continue;
            };
            policies.entry(key.fields()["vhost"].take()).or_default().push(Policy {
                key: key.clone(),
                pattern,
                apply_to: body["apply-to"].as_str().unwrap_or_default().to_owned(),
                priority: body["priority"].as_i64().unwrap_or_default(),
                definition: body["definition"].as_object().cloned().unwrap_or_default(),
            });
        }
        Policies(policies)
    }

    /// The policy and the operator policy that apply to a queue.
    fn effective(&self, key: &Key, queue: &Value) -> [Option<&Policy>; 2] {
        let fields = key.fields();
        let applies = |policy: &&Policy| {
            let to_type = match policy.apply_to.as_str() {
                "all" | "queues" => true,
                "streams" => queue["type"] == "stream",
                other => other.strip_suffix("_queues") == queue["type"].as_str(),
            };
            to_type && policy.pattern.is_match(fields["name"].as_str().unwrap_or_default()).unwrap_or(false)
        };
        [Kind::Policy, Kind::Parameter].map(|kind| {
            let candidates = self.0.get(&fields["vhost"])?.iter().filter(|policy| policy.key.kind == kind);
            candidates.filter(applies).min_by_key(|policy| std::cmp::Reverse(policy.priority))
        })
    }
}

/// The JSON pointer to the policy in an object, if it has one.
fn policy_path(key: &Key) -> Option<&'static str> {
    match key.kind {
        Kind::Policy => Some(""),
        Kind::Parameter if key.fields()["component"] == OPERATOR_POLICY => Some("/value"),
        _ => None,
    }
}

fn is_mirroring(key: &str) -> bool {
    key.starts_with("ha-")
}

/// Removes `ha-*` keys, and the policies that have nothing else.
pub fn strip_policies(definitions: &mut Definitions, report: &mut Report) {
    definitions.retain(|key, body| {
        let policy = policy_path(key).and_then(|path| body.pointer_mut(path));
        let Some(definition) = policy.and_then(|policy| policy["definition"].as_object_mut()) else { return true };
        let keys = definition.keys().filter(|name| is_mirroring(name)).cloned().collect::<Vec<_>>().join(", ");
        if keys.is_empty() {
            return true;
        }
        definition.retain(|name, _| !is_mirroring(name));
        let action = if definition.is_empty() { "skipped, because it sets only" } else { "dropped" };
        report.warn(format!("{key}: {action} {keys}"));
        !definition.is_empty()
    });
}

/// Converts the queues that the `original` policies mirror, and warns of each queue whose policy changes.
pub fn convert_queues(definitions: &mut Definitions, original: &Policies, to: MirroredTo, report: &mut Report) {
    let remaining = Policies::of(definitions, &mut Report::default());
    for (key, queue) in definitions.iter_mut().filter(|(key, _)| key.kind == Kind::Queue) {
        let before = original.effective(key, queue);
        let setting = |name: &str| before.iter().flatten().rev().find_map(|policy| policy.definition.get(name));
        if queue["type"] == "classic" && setting("ha-mode").is_some() {
            let is_kept = remaining
                .effective(key, queue)
                .iter()
                .flatten()
                .any(|policy| policy.definition.contains_key("ha-mode"));
            let stays = if is_kept {
                "stays classic"
            } else if queue["durable"] == true && queue["auto_delete"] != true {
                "stays classic with the default number of replicas"
            } else {
                "stays classic with one replica"
            };
            let outcome = match (to, obstacle(queue, setting("overflow"))) {
                (_, Some(why)) => format!("{stays}: a quorum queue cannot {why}"),
                (MirroredTo::Classic, None) => format!("{stays}; see --mirrored-to"),
                (MirroredTo::Quorum, None) => {
                    make_quorum(queue);
                    "becomes a quorum queue; clients must declare it as one".to_owned()
                }
            };
            report.warn(format!("mirrored {key} {outcome}"));
        }
        // Warn if a queue's policy changes. Only one policy applies, so removing it activates the next, which might
        // expire messages.
        for policies in before.into_iter().zip(remaining.effective(key, queue)) {
            match policies {
                (old, Some(new)) if old.is_none_or(|old| old.key != new.key) => {
                    report.warn(format!("{key}: {} now applies to it", new.key));
                }
                (Some(old), None) if !old.definition.keys().all(|name| is_mirroring(name)) => {
                    report.warn(format!("{key}: {} no longer applies to it", old.key));
                }
                _ => {}
            }
        }
    }
}

fn obstacle(queue: &Value, policy_overflow: Option<&Value>) -> Option<&'static str> {
    let arguments = &queue["arguments"];
    let overflow = arguments.get("x-overflow").or(policy_overflow).and_then(Value::as_str);
    let obstacles = [
        (queue["durable"] != true, "be transient"),
        (queue["auto_delete"] == true, "be auto-delete"),
        (arguments.get("x-max-priority").is_some(), "have x-max-priority"),
        (overflow == Some("reject-publish-dlx"), "have overflow reject-publish-dlx"),
    ];
    obstacles.into_iter().find_map(|(found, why)| found.then_some(why))
}

fn make_quorum(queue: &mut Value) {
    queue["type"] = "quorum".into();
    if let Some(arguments) = queue["arguments"].as_object_mut() {
        arguments.retain(|name, _| !CLASSIC_TUNING.contains(&name.as_str()));
        arguments.insert("x-queue-type".to_owned(), "quorum".into());
    }
}
