//! Compares the definitions again before each step that cannot be undone. A cutover takes days, and both clusters
//! change.
//!
//! The state has a digest of each setting in both clusters, from when they last agreed, which shows which cluster has
//! changed it since. Exchanges, queues and bindings come and go with their clients: those that the target lacks are
//! simply imported.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::choices::vhost_of;
use super::federation::NAME;
use super::{Cutover, Step};
use crate::api::{SHOVEL, UPSTREAM, UPSTREAM_SET, text};
use crate::definitions::normalize::{CLUSTER_ID, VHOST_LIMITS};
use crate::definitions::{Definitions, Key, Kind, diff};
use crate::error::{Error, Result};
use crate::report::Report;
use crate::sync::{self, OnConflict, digest};
use crate::transfer::{ACCOUNTS, SAVED};

/// The digests of a setting; `None` where a cluster lacks it.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Digests {
    source: Option<u64>,
    target: Option<u64>,
}

/// Which way messages are about to move.
#[derive(Clone, Copy, PartialEq)]
pub enum Direction {
    Forward,
    Back,
}

/// A setting that the clusters have in different forms.
struct Difference {
    key: Key,
    source: Option<Value>,
    target: Option<Value>,
    source_changed: bool,
    target_changed: bool,
}

impl Difference {
    fn describe(&self) -> String {
        match (&self.source, &self.target) {
            (Some(source), Some(target)) => diff::describe(&self.key, source, target),
            (Some(_), None) => format!("only the source has the {}", self.key),
            (None, _) => format!("only the target has the {}", self.key),
        }
    }

    /// Whether the source's change can safely be applied to the target. Changes to permissions and limits are not
    /// applied, because operators also restrict the source to make its clients move.
    fn is_carried(&self, own_user: &str) -> bool {
        let fields = self.key.fields();
        let is_meant = match (self.key.kind, &self.source, &self.target) {
            _ if fields["component"] == VHOST_LIMITS => false,
            // Keep upstream sets and federation policies that the source has deleted. They may have been removed with
            // the source's upstreams, which the target gets in the last step.
            (_, None, _) if fields["component"] == UPSTREAM_SET => false,
            (Kind::Policy, None, Some(policy)) if federates(policy) => false,
            (_, Some(_), None)
            | (Kind::Policy | Kind::Parameter | Kind::GlobalParameter, ..)
            | (Kind::Vhost, Some(_), _) => true,
            (Kind::User, Some(source), Some(target)) => {
                fields["name"] != own_user && source["limits"] == target["limits"] && source["password_hash"] != ""
            }
            _ => false,
        };
        self.source_changed && !self.target_changed && is_meant
    }
}

fn federates(policy: &Value) -> bool {
    policy["definition"].as_object().is_some_and(|keys| keys.keys().any(|key| key.starts_with(UPSTREAM)))
}

/// Removes empty `vhost-limits` parameters, which RabbitMQ keeps after the last limit is cleared.
pub(super) fn drop_empty_limits(definitions: &mut Definitions) {
    let is_empty = |value: &Value| *value == json!({}) || *value == json!([]);
    definitions.retain(|key, body| !(is_empty(&body["value"]) && key.fields()["component"] == VHOST_LIMITS));
}

/// Removes the queues that Warren's shovels from exchanges have declared, and their bindings. A shovel declares its queue
/// wherever it is set. A copy without the shovel would collect messages that nobody takes.
pub(super) fn drop_shovel_queues(definitions: &mut Definitions) {
    let is_of_shovel =
        |key: &Key, body: &mut Value| key.kind == Kind::Queue && body["arguments"]["x-internal-purpose"] == SHOVEL;
    let queues: BTreeSet<Key> = definitions.extract_if(.., is_of_shovel).map(|(key, _)| key).collect();
    if !queues.is_empty() {
        definitions.retain(|key, _| key.ends().is_none_or(|[_, destination]| !queues.contains(&destination)));
    }
}

fn is_setting(key: &Key) -> bool {
    if matches!(key.kind, Kind::Exchange | Kind::Queue | Kind::Binding) {
        return false;
    }
    let fields = key.fields();
    let name = text(&fields, "name");
    let is_own = name == CLUSTER_ID
        || name.starts_with(SAVED)
        || name.starts_with(ACCOUNTS)
        || key.kind == Kind::Policy && name.starts_with(NAME);
    !is_own && !matches!(text(&fields, "component"), SHOVEL | UPSTREAM)
}

impl Cutover<'_, '_> {
    /// Returns whether a difference in the definitions blocks moving messages in `direction`. Going forward, it first
    /// applies the source's changes to the target where that is safe.
    pub(super) fn definitions_differ(&mut self, direction: Direction) -> Result<bool> {
        if direction == Direction::Forward && self.state.done <= Step::Verify as usize {
            self.restore_topology()?;
        }
        let mut differences = self.differences(false)?;
        if direction == Direction::Forward {
            if self.carry(&differences)? {
                differences = self.differences(false)?;
            }
            // Federate again, to cover new virtual hosts.
            if (Step::Consumers as usize..Step::Cleanup as usize).contains(&self.state.done) {
                self.federate()?;
            }
        }

        // Only changes in the cluster that messages leave can block. A change in the receiving cluster is taken as
        // intended.
        differences
            .retain(|found| if direction == Direction::Forward { found.source_changed } else { found.target_changed });
        differences.iter().for_each(|found| self.console.print(&format!("  {}", found.describe())));
        if differences.is_empty() {
            return Ok(false);
        }
        if self.options.accept.contains(&Step::Definitions) {
            return self.accept_definitions().map(|()| false);
        }
        self.console.note("These definitions have changed. Make them equal, or continue with --accept definitions.");
        Ok(true)
    }

    /// Takes all present differences as intended.
    pub(super) fn accept_definitions(&mut self) -> Result<()> {
        self.differences(true).map(drop)
    }

    /// Returns the settings that differ, and records the digests of those that agree. With `accept`, all settings are
    /// recorded as agreed.
    fn differences(&mut self, accept: bool) -> Result<Vec<Difference>> {
        let source = self.definitions(&mut Report::default())?;
        let mut target = sync::export(self.node)?;
        drop_empty_limits(&mut target);
        // The state of a cutover that Warren 0.3 began has no digests, so each difference counts as a change.
        let before: BTreeMap<Key, Digests> = std::mem::take(&mut self.state.agreed).into_iter().collect();

        let vhosts: BTreeSet<&str> = self.state.vhosts.values().map(String::as_str).collect();
        let name = Key::named(Kind::GlobalParameter, "cluster_name");
        let takes_part = |key: &&Key| {
            // If only some virtual hosts move, the target's other users and global parameters are not this cutover's.
            // Nor is its name, unless the source has one that somebody chose.
            let is_selected = match vhost_of(key) {
                Some(vhost) => vhosts.contains(vhost.as_str()),
                None => (self.choices.vhosts.is_empty() && **key != name) || source.contains_key(*key),
            };
            is_setting(key) && self.choices.transform.includes(key) && is_selected
        };
        let keys: BTreeSet<&Key> = source.keys().chain(target.keys()).filter(takes_part).collect();

        let mut differences = Vec::new();
        for key in keys {
            let source = source.get(key);
            let target = target.get(key);
            let now = Digests { source: source.map(digest), target: target.map(digest) };
            if accept || source.zip(target).is_some_and(|(source, target)| diff::matches(key, source, target)) {
                self.state.agreed.push((key.clone(), now));
                continue;
            }

            let then = before.get(key).copied().unwrap_or_default();
            self.state.agreed.push((key.clone(), then));
            differences.push(Difference {
                key: key.clone(),
                source: source.cloned(),
                target: target.cloned(),
                source_changed: now.source != then.source,
                target_changed: now.target != then.target,
            });
        }
        self.save().map(|()| differences)
    }

    /// Applies the source's safe changes to the target, and returns whether there were any. A change that the target
    /// rejects remains a difference.
    fn carry(&mut self, differences: &[Difference]) -> Result<bool> {
        let carried: Vec<&Difference> =
            differences.iter().filter(|found| found.is_carried(&self.target.amqp.uri.user)).collect();

        // Writes come first, so that a queue whose policy was renamed is never without one.
        let written: Definitions =
            carried.iter().filter_map(|found| Some((found.key.clone(), found.source.clone()?))).collect();
        if !written.is_empty() {
            match self.sync(&written, OnConflict::Replace, Report::default()) {
                Ok(()) | Err(Error::Rejected(_)) => {}
                Err(error) => return Err(error),
            }
        }
        for found in carried.iter().filter(|found| found.source.is_none()) {
            if sync::try_delete(self.node, &found.key)?.is_none() {
                self.console.print(&format!("  deleted {}", found.key));
            }
        }
        Ok(!carried.is_empty())
    }
}
