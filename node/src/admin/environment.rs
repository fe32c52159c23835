//! The effective configuration, as `environment` shows it.

use serde_json::{Value, json};
use warren_broker::alarms::{DiskLimit, MemoryLimit};
use warren_management::wire::Row;

use super::response::{CommandResult, Response, row};
use super::state::NodeState;
use crate::config::{Configuration, keys};

/// `environment`: what the configuration came to, without secrets.
pub fn environment(state: &NodeState) -> CommandResult {
    Ok(Response::Value(effective(&state.configuration)))
}

/// Each key as its row says, and where the node and its files are.
pub fn effective(configuration: &Configuration) -> Value {
    let mut settings = configuration.settings.clone();
    let mut all: Row = configuration.in_force.clone().into_iter().collect();
    // Values from the settings replace the written ones, because they also reflect environment variables and aliases.
    all.extend(keys::all().filter_map(|key| key.entry(&mut settings)));

    // An alarm has a relative and an absolute key. Show only the key that is in effect.
    let memory = match settings.alarms.memory {
        MemoryLimit::Relative(share) => ("vm_memory_high_watermark.relative", json!(share)),
        MemoryLimit::Absolute(bytes) => ("vm_memory_high_watermark.absolute", json!(bytes)),
    };
    let disk = match settings.alarms.disk {
        DiskLimit::OfVolume => ("disk_free_limit.absolute", json!(null)),
        DiskLimit::OfMemory(times) => ("disk_free_limit.relative", json!(times)),
        DiskLimit::Absolute(bytes) => ("disk_free_limit.absolute", json!(bytes)),
    };

    all.extend(row([
        memory,
        disk,
        ("node", configuration.node.as_str().into()),
        ("data_dir", configuration.data_dir.display().to_string().into()),
        ("config_files", configuration.files.iter().map(|file| file.display().to_string()).collect()),
    ]));
    all.into()
}
