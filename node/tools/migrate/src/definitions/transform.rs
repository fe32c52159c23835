//! Changes to the source's definitions on their way to Warren.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_metastore::records::Cluster;

use super::mirroring::{self, MirroredTo};
use super::{Definitions, Key, Kind};
use crate::error::{Error, Result};
use crate::report::Report;

/// Queue arguments that can be dropped, because they have no effect and a redeclaration does not compare them.
/// `x-queue-master-locator` and, in RabbitMQ, `x-queue-version` are compared, so dropping those would make clients'
/// declarations fail.
pub(super) const OBSOLETE_ARGUMENTS: [&str; 3] = ["x-queue-mode", "x-max-in-memory-length", "x-max-in-memory-bytes"];

#[derive(Debug, Clone, Default, clap::Args, Serialize, Deserialize)]
#[serde(default)]
#[command(next_help_heading = "Transformations")]
pub struct Transform {
    /// Drops the ha-* keys of policies, and gives the queues that they mirror this type
    #[arg(long, value_name = "TYPE")]
    pub mirrored_to: Option<MirroredTo>,
    /// Keeps the ha-* keys of policies with --mirrored-to as well
    #[arg(long)]
    keep_ha_keys: bool,
    /// Keeps x-queue-mode and x-max-in-memory-*
    #[arg(long)]
    keep_obsolete_arguments: bool,
    /// Renames a virtual host; may be repeated
    #[arg(long, value_name = "OLD=NEW", value_parser = crate::cli::mapping)]
    pub rename_vhost: Vec<(String, String)>,
    /// Leaves out users and their permissions
    #[arg(long)]
    pub skip_users: bool,
}

impl Transform {
    pub fn apply(&self, mut definitions: Definitions, report: &mut Report) -> Result<Definitions> {
        definitions.retain(|key, body| self.includes(key) && !is_generated_name(key, body));
        if !self.rename_vhost.is_empty() {
            self.check_renames(&definitions, report)?;
            definitions = definitions.into_iter().map(|(key, body)| (self.rename(key), body)).collect();
        }
        drop_orphan_bindings(&mut definitions, report);
        if !self.keep_obsolete_arguments {
            for (key, queue) in definitions.iter_mut().filter(|(key, _)| key.kind == Kind::Queue) {
                drop_obsolete_arguments(key, queue, report);
            }
        }
        let Some(mirrored_to) = self.mirrored_to else { return Ok(definitions) };
        let policies = mirroring::Policies::of(&definitions, report);
        if !self.keep_ha_keys {
            mirroring::strip_policies(&mut definitions, report);
        }
        mirroring::convert_queues(&mut definitions, &policies, mirrored_to, report);
        Ok(definitions)
    }

    /// Adds the transformations of an `earlier` run. Where both runs give a value, the current run's value stays.
    pub fn inherit(&mut self, earlier: &Transform) {
        self.mirrored_to = self.mirrored_to.or(earlier.mirrored_to);
        self.keep_ha_keys |= earlier.keep_ha_keys;
        self.keep_obsolete_arguments |= earlier.keep_obsolete_arguments;
        self.skip_users |= earlier.skip_users;
        for rename in &earlier.rename_vhost {
            if self.rename_vhost.iter().all(|(old, _)| *old != rename.0) {
                self.rename_vhost.push(rename.clone());
            }
        }
    }

    /// A virtual host's name in the target.
    pub fn new_name<'a>(&'a self, vhost: &'a str) -> &'a str {
        self.rename_vhost.iter().find(|(old, _)| old == vhost).map_or(vhost, |(_, new)| new.as_str())
    }

    /// Whether the object takes part in the migration.
    pub fn includes(&self, key: &Key) -> bool {
        !(self.skip_users && matches!(key.kind, Kind::User | Kind::Permission | Kind::TopicPermission))
    }

    /// The object's key in the target.
    pub fn rename(&self, key: Key) -> Key {
        let mut fields = key.fields();
        let field = if key.kind == Kind::Vhost { "name" } else { "vhost" };
        let Some((_, new)) = self.rename_vhost.iter().find(|(old, _)| fields[field] == *old) else { return key };
        fields[field] = new.as_str().into();
        Key::of(key.kind, &fields)
    }

    fn check_renames(&self, definitions: &Definitions, report: &mut Report) -> Result<()> {
        let mut old_names = BTreeSet::new();
        let mut new_names = BTreeSet::new();
        for vhost in self.rename_vhost.iter().map(|(old, _)| Key::named(Kind::Vhost, old)) {
            if !definitions.contains_key(&vhost) {
                report.warn(format!("--rename-vhost: the source has no {vhost}"));
            }
            if let Some(vhost) = old_names.replace(vhost) {
                return Err(Error::usage("--rename-vhost", format!("{vhost} is renamed twice")));
            }
        }
        for vhost in definitions.keys().filter(|key| key.kind == Kind::Vhost) {
            if let Some(vhost) = new_names.replace(self.rename(vhost.clone())) {
                return Err(Error::usage("--rename-vhost", format!("two virtual hosts would become {vhost}")));
            }
        }
        Ok(())
    }
}

/// Whether the object is a cluster name that nobody chose.
pub fn is_generated_name(key: &Key, body: &Value) -> bool {
    key.kind == Kind::GlobalParameter
        && Cluster::is_generated_name(key.fields()["name"].as_str().unwrap_or_default(), &body["value"])
}

/// Removes bindings to missing queues. RabbitMQ exports the bindings of exclusive queues without the queues.
fn drop_orphan_bindings(definitions: &mut Definitions, report: &mut Report) {
    let is_missing = |end: &Key| end.kind == Kind::Queue && !definitions.contains_key(end);
    let orphans = definitions.keys().filter(|key| key.ends().is_some_and(|[_, end]| is_missing(&end)));
    for key in orphans.cloned().collect::<Vec<_>>() {
        report.warn(format!("{key}: skipped, because the queue is exclusive or missing"));
        definitions.remove(&key);
    }
}

fn drop_obsolete_arguments(key: &Key, queue: &mut Value, report: &mut Report) {
    let Some(arguments) = queue["arguments"].as_object_mut() else { return };
    for name in OBSOLETE_ARGUMENTS {
        if arguments.remove(name).is_some() {
            report.warn(format!("{key}: dropped {name}, which has no effect"));
        }
    }
}
