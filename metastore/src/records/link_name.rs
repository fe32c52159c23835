//! The cluster name after which a virtual host's links and shovels name their upstream queues.

use serde_json::json;

use super::cluster::Cluster;
use super::parameter::GlobalParameter;
use crate::machine::Write;
use crate::tree::Tree;

/// The global parameter with an inherited name is called so, followed by the virtual host.
const PREFIX: &str = "internal_link_name/";

/// A virtual host's *link name* is that of its cluster, unless it has inherited one from a primary or a backup. Its links
/// then go on with their originals' queues. An inherited name holds until the cluster is renamed.
///
/// Static shovels have the empty virtual host.
#[derive(Clone, Copy, Debug)]
pub struct LinkName;

impl LinkName {
    /// The link name of a virtual host.
    pub fn of(tree: &Tree, vhost: &str) -> String {
        Self::inherited(tree, vhost).unwrap_or_else(|| cluster_name(tree))
    }

    /// The same, if it is not the cluster's name.
    pub fn inherited(tree: &Tree, vhost: &str) -> Option<String> {
        let value = GlobalParameter::get(tree, &parameter(vhost)).ok()??.record.value;
        let name = value["name"].as_str()?;
        (value["heir"].as_str()? == cluster_name(tree)).then(|| name.to_owned())
    }

    /// The write that gives a virtual host this link name. `None` if it has that name already.
    pub fn inherit(tree: &Tree, vhost: &str, name: &str) -> Option<Write> {
        if Self::of(tree, vhost) == name {
            return None;
        }

        let heir = cluster_name(tree);
        Some(if name == heir {
            GlobalParameter::clear(&parameter(vhost))
        } else {
            GlobalParameter::set(&parameter(vhost), json!({"name": name, "heir": heir}))
        })
    }

    /// Whether the global parameter of this name holds an inherited link name.
    pub fn is_parameter(name: &str) -> bool {
        name.starts_with(PREFIX)
    }
}

fn parameter(vhost: &str) -> String {
    format!("{PREFIX}{vhost}")
}

fn cluster_name(tree: &Tree) -> String {
    Cluster::name(tree).ok().flatten().unwrap_or_default()
}
