//! What the configuration gives to new virtual hosts: `default_limits`, `default_policies` and `default_users`. Each
//! has groups of keys with an id or a name in them, which are put together once all lines were read.

use serde_json::{Map, Value};
use warren_broker::operations::policy::{PolicySpec, SetError};
use warren_broker::operations::vhost::{DefaultLimits, DefaultPolicy, DefaultUser, VhostDefaults};
use warren_metastore::projections::ResourcePattern;

use super::value::{self, ValueError};

/// What matches every name.
const ANY: &str = ".*";

/// The groups so far.
#[derive(Debug, Default)]
pub struct NewVhosts {
    limits: Vec<(String, DefaultLimits)>,
    policies: Vec<(String, PolicyDraft)>,
    users: Vec<(String, DefaultUser)>,
}

#[derive(Debug)]
struct PolicyDraft {
    name: String,
    vhosts: String,
    queues: String,
    apply_to: String,
    definition: Map<String, Value>,
}

impl PolicyDraft {
    fn new(name: &str) -> Self {
        PolicyDraft {
            name: name.to_owned(),
            vhosts: ANY.to_owned(),
            queues: ANY.to_owned(),
            apply_to: "all".to_owned(),
            definition: Map::default(),
        }
    }
}

/// The group of an id, made where it is the first line of it.
fn group<'g, T>(groups: &'g mut Vec<(String, T)>, id: &str, new: impl FnOnce() -> T) -> &'g mut T {
    let at = groups.iter().position(|(have, _)| have == id).unwrap_or_else(|| {
        groups.push((id.to_owned(), new()));
        groups.len() - 1
    });
    &mut groups[at].1
}

/// A regular expression that can be used.
fn pattern(text: &str) -> Result<String, ValueError> {
    match ResourcePattern::fault(text) {
        None => Ok(text.to_owned()),
        Some(fault) => Err(ValueError::InvalidPattern { text: text.to_owned(), fault }),
    }
}

/// A number of things; -1 is no limit.
fn limit(text: &str) -> Result<i64, ValueError> {
    let number = text.parse::<i64>().ok().filter(|number| *number >= -1);
    number.ok_or_else(|| ValueError::Neither { text: text.to_owned(), first: "a count", second: "-1 for no limit" })
}

/// A number of replicas, or the names of their nodes with commas between them.
fn count_or_nodes(text: &str) -> Result<Value, ValueError> {
    if let Ok(count) = text.parse::<i64>() {
        return Ok(count.into());
    }
    let names: Vec<&str> = text.split(',').map(str::trim).collect();
    // With brackets or quotes a name would match no node, and the queues would get no replicas.
    let is_name = |name: &&str| name.contains('@') && !name.contains(['[', ']', '"', '\'', ' ']);
    if names.iter().all(is_name) {
        return Ok(names.into());
    }
    Err(ValueError::Neither { text: text.to_owned(), first: "a count", second: "node names with commas between them" })
}

impl NewVhosts {
    /// `default_limits.vhosts.ID.KEY`.
    pub fn limits(&mut self, id: &str, key: &str, text: &str) -> Result<(), ValueError> {
        let new = || DefaultLimits { vhosts: ANY.to_owned(), max_connections: None, max_queues: None };
        let limits = group(&mut self.limits, id, new);
        match key {
            "pattern" => limits.vhosts = pattern(text)?,
            "max_connections" => limits.max_connections = Some(limit(text)?),
            _ => limits.max_queues = Some(limit(text)?),
        }
        Ok(())
    }

    /// `default_policies.operator.ID.KEY`, where the keys of mirroring have `classic_queues` in between.
    pub fn policy(&mut self, id: &str, key: &str, text: &str) -> Result<(), ValueError> {
        let setting = match key {
            "vhost_pattern" | "queue_pattern" => Value::from(pattern(text)?),
            "apply_to" | "overflow" | "delayed_retry_type" | "ha_mode" | "ha_sync_mode" => Value::from(text),
            "ha_params" => count_or_nodes(text)?,
            "expires" | "message_ttl" | "delayed_retry_min" | "delayed_retry_max" => {
                let time = value::milliseconds(text)?.as_millis();
                Value::from(u64::try_from(time).map_err(ValueError::rejected)?)
            }
            "max_length_bytes" | "max_in_memory_bytes" => Value::from(value::bytes(text)?),
            _ => Value::from(text.parse::<i64>().map_err(|_| ValueError::malformed(text, "an integer"))?),
        };
        // Create the policy only after the value has parsed. A policy with only invalid lines would otherwise also be
        // reported as empty.
        let policy = group(&mut self.policies, id, || PolicyDraft::new(id));
        match key {
            "vhost_pattern" => text.clone_into(&mut policy.vhosts),
            "queue_pattern" => text.clone_into(&mut policy.queues),
            "apply_to" => text.clone_into(&mut policy.apply_to),
            _ => drop(policy.definition.insert(key.replace('_', "-"), setting)),
        }
        Ok(())
    }

    /// `default_users.NAME.KEY`.
    pub fn user(&mut self, name: &str, key: &str, text: &str) -> Result<(), ValueError> {
        let new = || DefaultUser {
            vhosts: ANY.to_owned(),
            name: name.to_owned(),
            password: None,
            tags: Vec::new(),
            permissions: [ANY, ANY, ANY].map(str::to_owned),
        };
        let user = group(&mut self.users, name, new);
        match key {
            "vhost_pattern" => user.vhosts = pattern(text)?,
            "password" => user.password = Some(text.to_owned()),
            "configure" => user.permissions[0] = pattern(text)?,
            "write" => user.permissions[1] = pattern(text)?,
            "read" => user.permissions[2] = pattern(text)?,
            _ => {
                let tags = text.split(',').map(str::trim).filter(|tag| !tag.is_empty());
                user.tags = tags.map(str::to_owned).collect();
            }
        }
        Ok(())
    }

    /// All of it, in order of the ids; what is wrong with a policy as a whole goes to `problem`.
    pub fn finish(self, problem: &mut dyn FnMut(String)) -> VhostDefaults {
        let mut policy = |draft: PolicyDraft| {
            let id = draft.name;
            let spec = PolicySpec {
                vhost: String::new(),
                name: id.clone(),
                pattern: draft.queues,
                apply_to: draft.apply_to,
                priority: 0,
                definition: Value::Object(draft.definition),
            };
            let why = match DefaultPolicy::new(draft.vhosts, spec) {
                Ok(policy) => return Some(policy),
                Err(SetError::Invalid(faults)) => faults.join("; "),
                Err(other) => other.to_string(),
            };
            problem(format!("default_policies.operator.{id}: {why}"));
            None
        };
        VhostDefaults {
            operator_policies: super::ordered(self.policies).into_iter().filter_map(&mut policy).collect(),
            limits: super::ordered(self.limits),
            users: super::ordered(self.users),
        }
    }
}
