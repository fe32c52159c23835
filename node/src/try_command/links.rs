//! Finds the shovels and federation links that a run does not start.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::process::{Command, Stdio};

use serde_json::Value;
use warren_shovel::REMOTE_LINKS_OFF;

use crate::server::app::INSTALLED;

/// A command that lists links, what it lists, and its columns for a link's name and for the reason why it does not run.
const LISTINGS: [[&str; 4]; 2] = [
    ["shovel_status", "shovel", "name", "termination_reason"],
    ["federation_status", "federation upstream", "upstream", "error"],
];

/// Describes the links to other brokers that are off on the node which `variables` name.
pub fn left_out(variables: &BTreeMap<String, String>) -> io::Result<BTreeSet<String>> {
    let mut links = BTreeSet::new();
    for [command, kind, name, reason] in LISTINGS {
        let arguments = ["ctl", command, "--formatter", "json", "vhost", name, reason];
        let output = Command::new(&*INSTALLED).args(arguments).envs(variables).stdin(Stdio::null()).output()?;
        if !output.status.success() {
            return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
        }

        let rows: Vec<Value> = serde_json::from_slice(&output.stdout)?;
        links.extend(rows.iter().filter(|row| row[reason] == REMOTE_LINKS_OFF).map(|row| match &row["vhost"] {
            vhost if vhost == "" => format!("the static {kind} {}", row[name]),
            vhost => format!("the {kind} {} in virtual host {vhost}", row[name]),
        }));
    }
    Ok(links)
}
