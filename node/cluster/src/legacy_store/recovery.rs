//! Where a starting or resuming node gets its tables: from a running node, or from its own disk if no node can have
//! newer ones.
//!
//! After a partition, running nodes may have different tables. A node then rejoins its own side while any of that side
//! runs, so a side's changes are discarded only once all its nodes have stopped, and only as `precedence` allows.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use warren_metastore::legacy::{Position, Replica, Tables};

use super::messages::{Call, Header};
use super::round::Locked;
use super::{LegacyStore, PartitionHandling, is_majority};

/// Where a node takes its tables from.
enum Source<'l> {
    Peer(&'l str),
    OwnDisk,
}

impl LegacyStore {
    /// Makes the local tables current and shows them to the broker. `None` if the node has to wait.
    pub(super) async fn load(self: &Arc<Self>, locked: &Locked) -> Option<()> {
        let source = match self.load_from_peer(locked).await? {
            Source::Peer(node) => node,
            Source::OwnDisk => {
                if let Err(missing) = may_start_first(&self.name, locked)
                    && !self.is_newest_of_majority(locked).await
                {
                    self.health.lock().missing = missing;
                    return None;
                }
                &self.name
            }
        };

        let header = locked.get(source)?.header.clone();
        let is_first = locked.values().all(|peer| !peer.loaded);
        self.with_state(move |store, state| {
            state.header.inherit(&header);
            state.header.gives_way = false;
            if std::mem::take(&mut state.is_forced) && is_first && store.env.records_majorities() {
                state.header.view.is_forced = true;
            }
            state.loaded = true;
            store.env.resume(&state.replica);
        })
        .await;
        tracing::info!(from = source, "legacy tables loaded");
        Some(())
    }

    /// Lets the next boot discard this node's tables for another side's, if the tables are known to have diverged.
    pub(super) async fn give_way(self: &Arc<Self>) {
        if self.health.lock().partitions.is_empty() {
            return;
        }
        self.with_state(|store, state| {
            state.header.gives_way = state.header.view.records_majorities();
            store.persist(state, &[]);
        })
        .await;
    }

    /// Takes the tables of a running node, unless none runs or this node's tables prevail. `None` if this node has to
    /// try again.
    async fn load_from_peer<'l>(self: &Arc<Self>, locked: &'l Locked) -> Option<Source<'l>> {
        // The larger side comes first, since a node that stopped before a partition belongs to both.
        let mut running: Vec<_> = locked.iter().filter(|(_, peer)| peer.loaded).collect();
        running.sort_by_key(|(_, peer)| Reverse(peer.header.view.nodes.len()));
        let mut sources: Vec<&str> = running.into_iter().map(|(node, _)| node.as_str()).collect();
        if sources.is_empty() {
            return Some(Source::OwnDisk);
        }

        // Under `pause_minority` only one side has written, so any running node will do.
        let own_header = &locked.get(&self.name)?.header;
        let own_side = &own_header.view.nodes;
        let is_own = |node: &&str| {
            self.partition_handling == PartitionHandling::PauseMinority || own_side.iter().any(|own| own == node)
        };
        if let Some(own) = sources.iter().copied().find(is_own) {
            sources = vec![own];
        } else {
            // A starting node connects to its peers one by one. Wait for those of its side that are not known to be down.
            let mut awaited = self.env.running();
            awaited.retain(|node| own_side.contains(node) && !locked.contains_key(node));
            if !awaited.is_empty() {
                self.health.lock().missing = awaited;
                return None;
            }
        }

        // A node that has joined this one's side since it stopped is known by continuing its history.
        for node in &sources {
            if self.catch_up(node).await.is_some() {
                return Some(Source::Peer(node));
            }
        }

        let may_replace = |node: &&str| is_own(node) || !own_header.prevails_over(&locked[*node].header);
        let Some(node) = sources.into_iter().find(may_replace) else { return Some(Source::OwnDisk) };
        let (tables, position) = self.fetch_tables(node).await?;
        self.with_state(move |store, state| {
            let rows = tables.rows_since(state.replica.tables());
            state.replica = Replica::new(tables, position);
            store.persist(state, &rows);
        })
        .await;
        Some(Source::Peer(node))
    }

    /// Whether this node may start first although absent nodes may have run for longer. Under `pause_minority` a
    /// majority has each acknowledged write, so the newest tables of any majority have them all.
    async fn is_newest_of_majority(self: &Arc<Self>, locked: &Locked) -> bool {
        let voters = self.voters().await;
        let header_of = |node: &str| locked.get(node).map(|peer| &peer.header).filter(|it| !it.view.nodes.is_empty());
        let Some(own) = header_of(&self.name) else { return false };

        // If the node with the longest history is one that the others went on without, this check fails on every node,
        // and all wait for the absent nodes.
        let may_be_newer =
            |other: &Header| other.position.index > own.position.index || has_dropped(other, &self.name, own);
        self.env.has_majority_writes()
            && voters.iter().any(|node| !locked.contains_key(node))
            && is_majority(&voters, |node| header_of(node).is_some())
            && !locked.keys().filter_map(|node| header_of(node)).any(may_be_newer)
    }

    /// Applies the batches that `node` has beyond this one. `None` if it cannot supply them.
    pub(super) async fn catch_up(self: &Arc<Self>, node: &str) -> Option<()> {
        let position = self.read(|state| state.header.position).await;
        let batches = self.call(node, Call::BatchesSince(position)).await?.batches;
        self.with_state(|store, state| store.apply(state, batches)).await.map(drop)
    }

    pub(super) async fn fetch_tables(self: &Arc<Self>, node: &str) -> Option<(Tables, Position)> {
        let response = self.call(node, Call::Tables(())).await?;
        self.offload(move || {
            let mut tables = Tables::default();
            tables.load(&response.rows).ok()?;
            (tables.digest() == response.header.digest).then_some((tables, response.header.position))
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
    other.view.number >= header.view.number && !other.view.nodes.iter().any(|member| member == node)
}
