//! What the cluster knows about itself: global parameters.

use std::collections::BTreeMap;

use serde_json::Value;

use super::parameter::GlobalParameter;
use super::stored::Invalid;
use crate::machine::Write;
use crate::tree::{Condition, Tree};

const CLUSTER_NAME: &str = "cluster_name";
const CLUSTER_TAGS: &str = "cluster_tags";
const INTERNAL_CLUSTER_ID: &str = "internal_cluster_id";

/// The cluster's own parameters.
#[derive(Clone, Copy, Debug)]
pub struct Cluster;

impl Cluster {
    /// The name that operators gave it, or that it has [generated](Self::generate_name).
    pub fn name(tree: &Tree) -> Result<Option<String>, Invalid> {
        Self::get(tree, CLUSTER_NAME)
    }

    /// The name of a new cluster that was given none. Sites that are installed alike have the same node names, so the
    /// cluster's random `id` tells them apart.
    pub fn generate_name(first_node: &str, id: u64) -> String {
        format!("{first_node}-{:08x}", id as u32)
    }

    /// Whether a global parameter is a cluster name that nobody chose. All releases, and RabbitMQ, begin such a name with
    /// that of a node. It must not be copied, since two clusters of one name would claim the same upstream queues.
    pub fn is_generated_name(parameter: &str, value: &Value) -> bool {
        parameter == CLUSTER_NAME && value.as_str().is_some_and(|name| name.contains('@'))
    }

    /// Sets the name.
    pub fn set_name(name: &str) -> Write {
        GlobalParameter::set(CLUSTER_NAME, name.into())
    }

    /// The id that the cluster got when it formed.
    pub fn internal_id(tree: &Tree) -> Result<Option<String>, Invalid> {
        Self::get(tree, INTERNAL_CLUSTER_ID)
    }

    /// Gives the cluster its id, once: `MismatchingNode` if it has one.
    pub fn create_internal_id(id: &str) -> Write {
        GlobalParameter::put(INTERNAL_CLUSTER_ID, id.into(), Condition::NodeExists(false))
    }

    /// What its configuration calls the cluster (`cluster_tags.*`), in order of the keys. Anybody may set the parameter
    /// to anything: RabbitMQ writes none as `[]`, and what is no object holds none.
    pub fn tags(tree: &Tree) -> Result<BTreeMap<String, String>, Invalid> {
        let tags = match GlobalParameter::get(tree, CLUSTER_TAGS)?.map(|stored| stored.record.value) {
            Some(Value::Object(tags)) => tags,
            _ => return Ok(BTreeMap::new()),
        };
        Ok(tags.into_iter().map(|(key, value)| (key, text(value))).collect())
    }

    /// Sets the tags, in place of those before.
    pub fn set_tags(tags: &BTreeMap<String, String>) -> Write {
        let tags = tags.iter().map(|(key, value)| (key.clone(), Value::from(value.as_str())));
        GlobalParameter::set(CLUSTER_TAGS, Value::Object(tags.collect()))
    }

    fn get(tree: &Tree, key: &str) -> Result<Option<String>, Invalid> {
        Ok(GlobalParameter::get(tree, key)?.map(|stored| text(stored.record.value)))
    }
}

fn text(value: Value) -> String {
    match value {
        Value::String(text) => text,
        other => other.to_string(),
    }
}
