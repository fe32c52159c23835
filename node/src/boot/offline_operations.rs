//! Brings the commands that change a stopped node into its history.
//!
//! A command leaves a note, and the node records it at its next boot, when the history and the audit file are open.

use std::io::{self, Write};
use std::path::Path;

use jiff::Timestamp;
use warren_broker::Broker;
use warren_management::Actor;
use warren_management::history::Operation;

/// In the node's directory. It has a line `COMMAND TIME` for each command.
const FILE: &str = "offline-operations";

/// Notes a command that has changed the node in `node_dir`, whose lock the caller holds. A failure is only a warning,
/// since these commands end an outage.
pub fn note(node_dir: &Path, command: &str) {
    let line = format!("{command} {:.0}\n", Timestamp::now());
    let opened = std::fs::File::options().create(true).append(true).open(node_dir.join(FILE));
    if let Err(error) = opened.and_then(|mut file| file.write_all(line.as_bytes()).and_then(|()| file.sync_all())) {
        complain!("Warning: failed to note {command} for the history: {error}");
    }
}

/// Records the commands that were noted since the last boot.
pub fn record(node_dir: &Path, broker: &Broker) {
    let path = node_dir.join(FILE);
    let recorded = std::fs::read_to_string(&path).and_then(|notes| {
        for (command, time) in notes.lines().filter_map(|line| line.split_once(' ')) {
            Operation::new(command, Actor::Operator.name()).with("performed_at", time).record(broker);
        }
        std::fs::remove_file(&path)
    });
    if let Err(error) = recorded
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "failed to record offline commands");
    }
}
