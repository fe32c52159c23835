//! Gets current tables for a node that starts, resumes or was cut off: from a running node, or from its own disk.
//!
//! A running node replaces its tables only if that loses no acknowledged write. A fork's writes are discarded only when
//! its nodes start again. A node rejoins its own side while any of that side runs, so that takes a stop of them all.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use warren_metastore::legacy::{Replica, Tables};

use super::messages::{Call, Header};
use super::round::Locked;
use super::{LegacyStore, PartitionHandling, is_majority};

/// Where a node takes its tables from.
enum Source<'l> {
    Peer(&'l str),
    OwnDisk,
}

impl LegacyStore {
    /// Lets the local tables take part in commits. The broker sees them after the first. `None` if the node has to wait.
    pub(super) async fn load(self: &Arc<Self>, locked: &Locked) -> Option<()> {
        let source = self.load_from_peer(locked).await?;
        let has_majority = self.may_start_with_majority(locked).await;
        let is_forced = self.read(|state| state.is_forced).await;
        let source = match source {
            Source::Peer(node) => node,
            Source::OwnDisk if has_majority || is_forced => &self.name,
            Source::OwnDisk => {
                may_start_first(&self.name, locked).map_err(|missing| self.health.lock().missing = missing).ok()?;
                &self.name
            }
        };

        self.with_state(move |_, state| {
            // Some start scripts force every boot. That makes no fork where a majority is there anyway.
            state.header.view.is_forced |= std::mem::take(&mut state.is_forced) && !has_majority;
            state.loaded = true;
            state.unpublished.reload(&state.replica);
        })
        .await;
        tracing::info!(from = source, "legacy tables loaded");
        Some(())
    }

    /// Takes the tables of a running node, unless none runs or this node must keep its own. `None` if this node has to
    /// try again.
    async fn load_from_peer<'l>(self: &Arc<Self>, locked: &'l Locked) -> Option<Source<'l>> {
        let own = &locked.get(&self.name)?.header;
        let running = locked.iter().filter(|(_, peer)| peer.loaded);
        let Some((node, peer)) = running.max_by_key(|(node, peer)| (own.view.contains(node), peer.header.rank()))
        else {
            return Some(Source::OwnDisk);
        };
        let peer = &peer.header;

        let is_own_side = own.view.contains(node);
        if !is_own_side && (own.view.is_fork() || peer.view.is_fork()) {
            // A starting node connects to its peers one by one. Wait for those of its side that are not known to be down.
            let mut awaited = self.env.running();
            awaited.retain(|node| own.view.contains(node) && !locked.contains_key(node));
            if !awaited.is_empty() {
                self.health.lock().missing = awaited;
                return None;
            }
        }

        // The peer has been cut off. If it was forced to boot, the operator has chosen its tables.
        if own.supersedes(peer) && !peer.view.is_forced {
            return Some(Source::OwnDisk);
        }
        if self.catch_up(node, peer, true).await.is_some() {
            return Some(Source::Peer(node));
        }

        // No operator knows of a fork that 0.9 has made by itself, and this start may be part of an upgrade.
        if own.view.is_fork() && !own.view.is_forced && !is_own_side {
            return Some(Source::OwnDisk);
        }
        self.copy_tables(node).await?;
        Some(Source::Peer(node))
    }

    /// Whether this node may start although absent nodes may have run for longer. That needs a majority, whose newest
    /// tables have every acknowledged write, and that the absent nodes cannot have written alone.
    async fn may_start_with_majority(self: &Arc<Self>, locked: &Locked) -> bool {
        let counts = |node: &str| locked.get(node).is_some_and(|peer| peer.header.view.is_majority());
        // Without the flag a running node discards nothing, so the newest must start first, and the others load from it.
        let is_newest = locked.get(&self.name).is_some_and(|own| {
            let may_be_newer = |other: &Header| {
                other.position.index > own.header.position.index || has_dropped(other, &self.name, &own.header)
            };
            !locked.values().any(|peer| !peer.header.view.nodes.is_empty() && may_be_newer(&peer.header))
        });
        (self.env.is_upgraded() || self.partition_handling == PartitionHandling::PauseMinority && is_newest)
            && counts(&self.name)
            && is_majority(&self.voters().await, counts)
    }

    /// Brings a loaded node up to the newest tables of the locked nodes. `None` if it has to try again.
    pub(super) async fn update_tables(self: &Arc<Self>, locked: &Locked) -> Option<()> {
        let mut peers: Vec<_> = locked.iter().filter(|(node, peer)| peer.loaded && **node != self.name).collect();
        peers.sort_by_key(|(_, peer)| Reverse(peer.header.rank()));

        for (node, response) in peers {
            let peer = &response.header;
            let own = self.read(|state| state.header.clone()).await;
            if peer.replaces(&own) {
                // A node without the flag reserves no view numbers, so its higher number is no reason to discard anything.
                if self.catch_up(node, peer, true).await.is_none() && response.is_upgraded {
                    // This node has missed too much, or was cut off with a batch that no majority has got.
                    self.copy_tables(node).await?;
                    tracing::info!(from = node, "legacy tables reloaded");
                }
            } else if peer.position.index > own.position.index && !own.replaces(peer) {
                // A fork merges with tables that have not changed since it left them.
                self.catch_up(node, peer, false).await;
            }
        }
        Some(())
    }

    /// Applies the batches that lead to the tables of `node`, which has `header`. `None` if it cannot supply them.
    async fn catch_up(self: &Arc<Self>, node: &str, header: &Header, takes_view: bool) -> Option<()> {
        let position = self.read(|state| state.header.position).await;
        let batches = self.call(node, Call::BatchesSince(position)).await?.batches;
        // The header is outdated if this round has lost the peer's lock meanwhile.
        let is_current = position.index + batches.len() as u64 == header.position.index;
        let view = (takes_view && is_current).then(|| header.view.clone());
        self.with_state(|store, state| store.apply(state, batches, view)).await.map(drop)
    }

    /// Replaces the local tables by those of `node`.
    async fn copy_tables(self: &Arc<Self>, node: &str) -> Option<()> {
        let (tables, header) = self.fetch_tables(node).await?;
        self.with_state(move |store, state| {
            let rows = tables.rows_since(state.replica.tables());
            state.replica = Replica::new(tables, header.position);
            state.header.adopt_view(header.view);
            store.persist(state, &rows);
            if state.loaded {
                state.unpublished.reload(&state.replica);
            }
        })
        .await;
        Some(())
    }

    pub(super) async fn fetch_tables(self: &Arc<Self>, node: &str) -> Option<(Tables, Header)> {
        let response = self.call(node, Call::Tables(())).await?;
        self.offload(move || {
            let mut tables = Tables::default();
            tables.load(&response.rows).ok()?;
            (tables.digest() == response.header.digest).then_some((tables, response.header))
        })
        .await
    }
}

/// Decides whether `me` has the newest tables while no node of its side is running. Otherwise returns the nodes to wait
/// for.
///
/// Any node in the last view of `me` may have run for longer and have newer tables. The same holds for the nodes in
/// those nodes' views, so all of them must be present.
fn may_start_first(me: &str, locked: &Locked) -> Result<(), Vec<String>> {
    let mut seen = BTreeSet::from([me]);
    let mut next = vec![me];
    let mut present = Vec::<(&str, &Header)>::new();
    let mut missing = Vec::new();
    while let Some(node) = next.pop() {
        let Some(peer) = locked.get(node) else {
            missing.push(node.to_owned());
            continue;
        };
        next.extend(peer.header.view.nodes.iter().map(String::as_str).filter(|node| seen.insert(node)));
        if !peer.header.view.nodes.is_empty() {
            present.push((node, &peer.header));
        }
    }
    if !missing.is_empty() {
        return Err(missing);
    }

    // A node that was dropped from the view may have a longer history, but its extra batches were never acknowledged.
    let was_dropped = |node: &str, header: &Header| present.iter().any(|(_, other)| has_dropped(other, node, header));
    let newest =
        present.iter().max_by_key(|(node, header)| (!was_dropped(node, header), header.position.index, *node == me));
    match newest {
        Some((node, _)) if *node == me => Ok(()),
        other => Err(other.iter().map(|(node, _)| (*node).to_owned()).collect()),
    }
}

/// Whether the node with the header `other` went on without `node`, which has `header`.
fn has_dropped(other: &Header, node: &str, header: &Header) -> bool {
    other.view.number >= header.view.number && !other.view.contains(node)
}
