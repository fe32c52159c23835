//! Findings about what works now, and will not after a restart or in some days. Only the one about
//! absent sessions fails a check, because it announces a loss.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use warren_broker::Broker;
use warren_broker::absent_sessions::{AbsentSessions, ShareUsage};

use super::{Finding, Health, MAX_NAMED, Problem};
use crate::Process;
use crate::listener_health::expiring_certificates;

/// How long before its end a certificate is reported.
const CERTIFICATE_NOTICE: Duration = Duration::from_secs(14 * 86_400);
const ROLLING_RESTART: &str = "warren upgrade rolling_restart";

/// A node's configuration, compared with its files. It quotes no line of the files, because monitoring users can read
/// it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfigStatus {
    /// The keys whose lines were added, changed or removed since the boot.
    pub changed: Vec<String>,
    /// The place of the first error, if the files no longer load.
    pub error_at: Option<String>,
    /// The values in force of the keys that must be the same on all nodes. A family of keys has one entry, with a hash.
    pub shared: BTreeMap<String, String>,
}

/// What a node reports about problems that will appear after a restart or in some days.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Outlook {
    pub config: ConfigStatus,
    pub accepts_previous_secret: bool,
    /// It still encrypts with the previous secret, since not all peers are known to have its new one.
    pub needs_previous_secret: bool,
    /// The files with a certificate that expires soon, each with the earliest end in RFC 3339 form.
    pub expiring: BTreeMap<String, String>,
    /// The shares of long-absent MQTT sessions that are nearly full.
    pub absent_sessions: Vec<ShareUsage>,
}

impl Outlook {
    pub fn read(process: &dyn Process, broker: &Broker) -> Self {
        let mut certificates = expiring_certificates(process, CERTIFICATE_NOTICE);
        // Sort the earliest expiry last, because the map below keeps the last entry for each file.
        certificates.sort_by(|a, b| b.expires_on.cmp(&a.expires_on));
        Outlook {
            config: process.config_status(),
            accepts_previous_secret: broker.config().accepted_previous_secret().is_some(),
            needs_previous_secret: broker.parameters().uri_cipher().uses_previous(),
            expiring: certificates.into_iter().map(|certificate| (certificate.file, certificate.expires_on)).collect(),
            absent_sessions: broker.service::<AbsentSessions>().warnings(),
        }
    }
}

impl Health {
    pub(super) fn outlook(&self) -> Vec<Finding> {
        let nodes: Vec<(&str, &Outlook)> =
            self.running().filter_map(|node| Some((node.name.as_str(), &node.signs()?.outlook))).collect();

        let mut found = differences(&nodes);
        found.extend(previous_secret(&nodes));
        found.extend(absent_sessions(&nodes));
        for (name, outlook) in nodes {
            found.extend(files(name, &outlook.config));
            for (file, end) in &outlook.expiring {
                let reason = format!("Node {name} uses a certificate in {file} that is valid only until {end}.");
                let remedy = "Replace the file, which the node then loads by itself. See the certificates in use:";
                let command = format!("warren diagnostics -n {name} certificates");
                found.push(finding(Problem::CertificateExpiring, &[name], reason, remedy, command));
            }
        }
        found
    }
}

fn files(name: &str, config: &ConfigStatus) -> Option<Finding> {
    if let Some(place) = &config.error_at {
        let reason =
            format!("The configuration of node {name} no longer loads with the release that it runs ({place}).");
        let remedy = "Correct it before the node restarts. This shows the errors that the installed binary finds:";
        return Some(finding(Problem::ConfigInvalid, &[name], reason, remedy, format!("{ROLLING_RESTART} --dry-run")));
    }
    if config.changed.is_empty() {
        return None;
    }

    let (named, others) = config.changed.split_at(config.changed.len().min(MAX_NAMED));
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    let reason = format!("The configuration of node {name} has changed since it started: {}{more}.", named.join(", "));
    let remedy = "Undo the change, or make it on every node and apply it:";
    Some(finding(Problem::ConfigChanged, &[name], reason, remedy, ROLLING_RESTART.to_owned()))
}

/// Finds the keys that must be the same on all nodes, but differ. Another release may report other keys, so a key is
/// compared only among the nodes that report it.
fn differences(nodes: &[(&str, &Outlook)]) -> Vec<Finding> {
    let mut keys: BTreeMap<&str, BTreeMap<&str, Vec<&str>>> = BTreeMap::new();
    for &(name, outlook) in nodes {
        for (key, value) in &outlook.config.shared {
            keys.entry(key).or_default().entry(value).or_default().push(name);
        }
    }

    let differing = keys.into_iter().filter(|(_, values)| values.len() > 1).map(|(key, values)| {
        let sides: Vec<String> =
            values.iter().map(|(value, names)| format!("{value} on {}", names.join(", "))).collect();
        let reason = format!("{key} must be the same on all nodes, but is {}.", sides.join("; "));
        let names: Vec<&str> = values.into_values().flatten().collect();
        let remedy = "Give every node the same lines, and apply them:";
        finding(Problem::ConfigDiffers, &names, reason, remedy, ROLLING_RESTART.to_owned())
    });
    differing.collect()
}

/// One finding for each resource, since the nodes often fill together.
fn absent_sessions(nodes: &[(&str, &Outlook)]) -> Vec<Finding> {
    let mut by_resource: BTreeMap<&str, Vec<(&str, &ShareUsage)>> = BTreeMap::new();
    for &(name, outlook) in nodes {
        for share in &outlook.absent_sessions {
            by_resource.entry(&share.resource).or_default().push((name, share));
        }
    }
    by_resource.values().filter_map(|shares| full_share(shares)).collect()
}

/// Describes the worst of the nodes.
fn full_share(shares: &[(&str, &ShareUsage)]) -> Option<Finding> {
    let (name, worst) = *shares.iter().max_by_key(|(_, share)| (share.has_evicted, share.percent))?;
    let ShareUsage { resource, percent, has_evicted } = worst;

    let reason = if *has_evicted {
        format!(
            "Node {name} has evicted long-absent MQTT sessions within the last hour, because they exceeded their share of {resource}."
        )
    } else {
        format!(
            "Long-absent MQTT sessions take {percent} % of their share of {resource} on node {name}. Beyond it, those that have been away longest are evicted with their messages."
        )
    };
    let remedy = "Make room, or set mqtt.max_session_expiry_interval_seconds if clients abandon their sessions. Their queues have no consumers:";
    let command = "warren ctl list_queues -p VHOST name messages consumers".to_owned();
    let names: Vec<&str> = shares.iter().map(|(name, _)| *name).collect();
    Some(finding(Problem::AbsentSessions, &names, reason, remedy, command))
}

fn previous_secret(nodes: &[(&str, &Outlook)]) -> Option<Finding> {
    let names: Vec<&str> =
        nodes.iter().filter(|(_, outlook)| outlook.accepts_previous_secret).map(|(name, _)| *name).collect();
    if names.is_empty() {
        return None;
    }

    let reason = format!("The previous cluster secret is still accepted by {}.", names.join(", "));
    let remedy = if nodes.iter().any(|(_, outlook)| outlook.needs_previous_secret) {
        "Not every node is known to have the new one yet. Give all the same two secrets, and apply them:"
    } else {
        "Remove it and peer.accept_previous_secret from every node, and apply that:"
    };
    Some(finding(Problem::PreviousSecret, &names, reason, remedy, ROLLING_RESTART.to_owned()))
}

fn finding(problem: Problem, nodes: &[&str], reason: String, remedy: &'static str, command: String) -> Finding {
    let nodes = nodes.iter().map(|name| (*name).to_owned()).collect();
    Finding {
        problem,
        severity: problem.severity(),
        nodes,
        queues: Vec::new(),
        queue_count: 0,
        reason,
        remedy,
        command,
    }
}
