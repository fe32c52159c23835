//! Federates the target's queues from the source, without touching the operator's policies.
//!
//! Only one policy applies to a queue. So each policy gets a twin of higher priority that also names the upstream, and
//! one below all others covers the remaining queues.

use serde_json::{Value, json};

use super::Cutover;
use crate::api::{UPSTREAM, path, text};
use crate::error::Result;

/// The upstream's name, its links' consumer tag, and the prefix of the policies' names.
pub const NAME: &str = "warren-cutover";

fn is_ours(policy: &Value) -> bool {
    text(policy, "name").starts_with(NAME) && policy["definition"][UPSTREAM] == NAME
}

fn twins(mut policies: Vec<Value>) -> Vec<Value> {
    policies.retain(|policy| !is_ours(policy) && !matches!(text(policy, "apply-to"), "exchanges" | "streams"));
    let priority = |policy: &Value| policy["priority"].as_i64().unwrap_or(0);
    let below = policies.iter().map(priority).min().unwrap_or(0).saturating_sub(1);
    let raise = policies.iter().map(priority).max().unwrap_or(0).saturating_sub(below);
    for policy in &mut policies {
        policy["name"] = json!(format!("{NAME}-{}", text(policy, "name")));
        policy["priority"] = json!(priority(policy).saturating_add(raise));
        if policy["apply-to"] == "all" {
            policy["apply-to"] = json!("queues");
        }
        if let Some(definition) = policy["definition"].as_object_mut() {
            definition.retain(|key, _| !key.starts_with(UPSTREAM));
            definition.insert(UPSTREAM.into(), json!(NAME));
        }
    }
    policies.push(
        json!({"name": NAME, "pattern": ".*", "apply-to": "queues", "priority": below, "definition": {UPSTREAM: NAME}}),
    );
    // Highest first, or a twin would for a moment outrank a policy that outranks its original.
    policies.sort_by_key(|policy| (std::cmp::Reverse(priority(policy)), text(policy, "name").to_owned()));
    policies
}

impl Cutover<'_, '_> {
    pub(super) fn federate(&self) -> Result<()> {
        let api = &self.target.api;
        for (old, new) in &self.state.vhosts {
            for policy in twins(api.list(&path(&["policies", new]))?) {
                api.put(&path(&["policies", new, text(&policy, "name")]), &policy)?;
            }
            api.set(
                &path(&["parameters", UPSTREAM, new, NAME]),
                &json!({"uri": self.source.amqp.uri_of(old), "consumer-tag": NAME, "move": true}),
            )?;
        }
        Ok(())
    }

    pub(super) fn unfederate(&self) -> Result<()> {
        let api = &self.target.api;
        for vhost in self.state.vhosts.values() {
            api.delete(&path(&["parameters", UPSTREAM, vhost, NAME]))?;
            let mut policies = api.list(&path(&["policies", vhost]))?;
            policies.sort_by_key(|policy| {
                (policy["priority"].as_i64(), std::cmp::Reverse(text(policy, "name").to_owned()))
            });
            for policy in policies.iter().filter(|policy| is_ours(policy)) {
                api.delete(&path(&["policies", vhost, text(policy, "name")]))?;
            }
        }
        Ok(())
    }

    pub(super) fn links(&self) -> Result<Vec<Value>> {
        Ok(self.target.api.list("federation-links")?.into_iter().filter(|link| link["upstream"] == NAME).collect())
    }
}
