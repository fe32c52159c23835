//! Compares a node's cluster with the one that its configuration describes.
//!
//! An entry of the node list need not be a node's exact name, so the address of an entry that matches no member is
//! probed for its identity. A probe is slow if the host is down, so it runs in the background.
//!
//! A process reads its configuration once. A node that an operator has removed since then may still be listed, and is
//! not reported as missing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use warren_broker::Broker;
use warren_broker::membership::formation::{self, Peer};

use crate::Process;

/// Interval between probes of the configured nodes that have never been seen in the cluster.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);

/// How a node's cluster falls short of the node's configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Shortfall {
    /// The entries of the node list that lead to a node of another cluster.
    pub separate: Vec<String>,
    /// The other entries that are not members.
    pub absent: Vec<String>,
    /// The target size, if the cluster has not reached it.
    pub target_size: Option<usize>,
}

impl Shortfall {
    pub fn read(process: &dyn Process, broker: &Broker) -> Self {
        let shared = broker.service::<SharedRoster>();
        let mut roster = shared.lock();
        roster.note_members(&broker.peers());
        roster.shortfall(&process.configured_peers(), broker.config().target_cluster_size)
    }
}

/// What this process has seen of its cluster and of the listed nodes.
#[derive(Default)]
struct Roster {
    /// The most members that the cluster has had at once.
    peak_size: usize,
    /// The names of past and present members, and of the configured peers whose addresses have led to a member.
    found: BTreeSet<String>,
    /// The cluster of the node at each entry's address, if it had one when it was last asked.
    elsewhere: BTreeMap<String, u64>,
}

impl Roster {
    fn note_members(&mut self, members: &[Peer]) {
        self.peak_size = self.peak_size.max(members.len());
        self.found.extend(members.iter().map(|member| member.name.clone()));
    }

    fn shortfall(&self, listed: &[Peer], target_size: usize) -> Shortfall {
        let unfound = listed.iter().map(|entry| entry.name.clone()).filter(|name| !self.found.contains(name));
        let (separate, mut absent): (Vec<_>, Vec<_>) = unfound.partition(|name| self.elsewhere.contains_key(name));

        // Report no absent nodes once the cluster has had the listed size. An entry that does not reply is then a node
        // that was replaced, or a member that is down and is listed under another name.
        if self.peak_size >= listed.len().max(2) {
            absent.clear();
        }
        Shortfall { separate, absent, target_size: (self.peak_size < target_size).then_some(target_size) }
    }
}

#[derive(Default)]
struct SharedRoster(Mutex<Roster>);

impl SharedRoster {
    fn lock(&self) -> MutexGuard<'_, Roster> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Tracks the cluster's members, and probes the configured nodes that are not among them. Runs for as long as the node
/// serves clients.
#[warren_env::boxed]
pub async fn keep_roster(process: Arc<dyn Process>) {
    let Ok(broker) = process.broker() else { return };
    let roster = broker.service::<SharedRoster>();
    let mut unfound = process.configured_peers();
    let mut changes = broker.metadata().nodes_changed();
    loop {
        roster.lock().note_members(&broker.peers());
        unfound.retain(|entry| !roster.lock().found.contains(&entry.name));
        join_all(unfound.iter().map(|entry| probe(entry, broker, &roster))).await;

        tokio::select! {
            changed = changes.changed() => if changed.is_err() {
                return;
            },
            () = tokio::time::sleep(PROBE_INTERVAL), if !unfound.is_empty() => {}
        }
    }
}

async fn probe(entry: &Peer, broker: &Broker, roster: &SharedRoster) {
    let hello = formation::identify(entry, broker.transport()).await.ok();
    let mut roster = roster.lock();
    match hello.and_then(|hello| Some((hello.name, hello.cluster?.id))) {
        Some((_, cluster)) if cluster != broker.cluster().id => {
            if roster.elsewhere.insert(entry.name.clone(), cluster) != Some(cluster) {
                tracing::warn!(peer = entry.name, "a node of the node list belongs to another cluster");
            }
        }
        Some((name, _)) if roster.found.contains(&name) => {
            roster.found.insert(entry.name.clone());
        }
        Some(_) | None => {
            roster.elsewhere.remove(&entry.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(names: &str) -> Vec<Peer> {
        names.split_whitespace().map(|name| Peer { name: name.to_owned(), address: String::new() }).collect()
    }

    /// The roster of a process that has seen these sets of members.
    fn after(history: &[&str]) -> Roster {
        let mut roster = Roster::default();
        for members in history {
            roster.note_members(&nodes(members));
        }
        roster
    }

    #[test]
    fn nodes_that_never_came_are_missed() {
        assert_eq!(after(&["a"]).shortfall(&nodes("b"), 1).absent, ["b"]);
        assert_eq!(after(&["a b"]).shortfall(&nodes("a b c"), 1).absent, ["c"]);
        assert_eq!(after(&["a b"]).shortfall(&[], 3).target_size, Some(3));
    }

    #[test]
    fn nodes_that_were_removed_or_replaced_are_not_missed() {
        assert_eq!(after(&["a b c", "a"]).shortfall(&nodes("a b c"), 3), Shortfall::default());
        assert_eq!(after(&["a b d"]).shortfall(&nodes("a b c"), 3), Shortfall::default());
    }

    #[test]
    fn a_node_of_another_cluster_is_reported_at_any_size() {
        let mut roster = after(&["a b d"]);
        roster.elsewhere.insert("c".to_owned(), 7);
        assert_eq!(roster.shortfall(&nodes("a b c"), 3).separate, ["c"]);
    }
}
