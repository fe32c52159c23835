//! Sets up queue federation on a target cluster that lacks the feature flag `warren_0.4.0`. Without that flag, an
//! upstream cannot be configured to federate all queues.
//!
//! Such a target federates queues by policy, and only one policy applies to a queue. So each policy gets a twin of
//! higher priority that also names the upstream, and a policy with the lowest priority covers the remaining queues.
//! Each run brings the twins up to date.

use serde_json::{Value, json};

use super::Cutover;
use super::federation::NAME;
use crate::api::{UPSTREAM, path, text};
use crate::error::Result;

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
    // Set the twins in order of falling priority. Otherwise a twin would for a moment outrank a policy that outranks
    // its original.
    policies.sort_by_key(|policy| (std::cmp::Reverse(priority(policy)), text(policy, "name").to_owned()));
    policies
}

impl Cutover<'_, '_> {
    pub(super) fn update_twins(&self, vhost: &str) -> Result<()> {
        let api = &self.target.api;
        let twins = twins(api.list(&path(&["policies", vhost]))?);
        twins.iter().try_for_each(|twin| api.put(&path(&["policies", vhost, text(twin, "name")]), twin))?;
        self.delete_twins(vhost, &twins)
    }

    pub(super) fn delete_twins(&self, vhost: &str, except: &[Value]) -> Result<()> {
        let api = &self.target.api;
        let Some(Value::Array(mut policies)) = api.find(&path(&["policies", vhost]))? else { return Ok(()) };
        policies.retain(|policy| is_ours(policy) && except.iter().all(|kept| kept["name"] != policy["name"]));
        policies
            .sort_by_key(|policy| (policy["priority"].as_i64(), std::cmp::Reverse(text(policy, "name").to_owned())));
        policies.iter().try_for_each(|policy| api.delete(&path(&["policies", vhost, text(policy, "name")])))
    }
}
