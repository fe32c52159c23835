//! Two-phase commit across the running nodes.
//!
//! Locks are taken in name order, so the lowest-named running node orders all writes and rounds cannot deadlock. A
//! round also repairs: if a node died halfway through its commit, the next round spreads the batch from wherever it
//! arrived.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use warren_env::time::Instant;
use warren_metastore::legacy::Batch;

use super::lock::ActiveRound;
use super::messages::{Call, Commit, Header, Response, View};
use super::{Health, LegacyStore, is_majority};
use crate::metadata::gate::MetaResult;

/// Bounds the retries under an asymmetric partition, where the view changes with every round.
const MAX_RELOCKS: usize = 3;

/// The locked nodes, this one included, with their responses to [`Call::Lock`].
pub(super) type Locked = BTreeMap<String, Response>;

/// A two-phase commit that has locked the nodes and has not committed yet.
pub(super) struct Round<'s> {
    store: &'s Arc<LegacyStore>,
    active: ActiveRound<'s>,
    /// When it asked for its first lock.
    began: Instant,
    locked: Locked,
    /// Whether this node loaded its tables in this round.
    joins: bool,
}

/// The result of a round.
pub(super) struct RoundResult {
    /// The nodes that committed, with their new headers.
    pub headers: BTreeMap<String, Header>,
    pub replies: Vec<MetaResult>,
    /// The nodes whose tables have diverged from this node's, grouped by side. A node that missed the unlock is left out.
    pub other_sides: Vec<Vec<String>>,
    pub health: Health,
}

impl<'s> Round<'s> {
    /// Locks the running nodes and brings this one up to date. `None` while it is frozen, paused or waiting for tables.
    pub async fn begin(store: &'s Arc<LegacyStore>) -> Option<Self> {
        let mut round = Round::lock(store).await;
        // Lock again if a peer's view has a node that this round has not locked, since it may have joined while the
        // round waited. A node is left out only after an attempt to lock it in the current view.
        let mut tried = None;
        for _ in 0..MAX_RELOCKS {
            let view = round.view_with_absent_node();
            if view.is_none() || view == tried {
                break;
            }
            tried = view;
            round.release().await;
            round = Round::lock(store).await;
        }

        if round.prepare().await.is_some() {
            return Some(round);
        }
        round.release().await;
        None
    }

    async fn lock(store: &'s Arc<LegacyStore>) -> Self {
        let active = store.lock.begin_round();
        let mut round = Round { store, active, began: Instant::now(), locked: Locked::new(), joins: false };
        let mut nodes = store.env.running();
        nodes.push(store.name.clone());
        nodes.sort();
        for node in nodes {
            if let Some(response) = store.call(&node, Call::Lock(round.active.id)).await {
                round.locked.insert(node, response);
            }
        }
        round
    }

    /// The number of the newest view with a node that this round has not locked.
    fn view_with_absent_node(&self) -> Option<u64> {
        let views = self.locked.values().filter(|peer| peer.loaded).map(|peer| &peer.header.view);
        views.filter(|view| view.nodes.iter().any(|node| !self.locked.contains_key(node))).map(|view| view.number).max()
    }

    async fn release(self) {
        join_all(self.locked.keys().map(|node| self.store.call(node, Call::Commit(self.unlock())))).await;
    }

    fn unlock(&self) -> Commit {
        Commit { round: self.active.id, ..Commit::default() }
    }

    async fn prepare(&mut self) -> Option<()> {
        let store = self.store;
        if self.locked.values().any(|node| node.header.frozen_by.is_some()) || self.pause_in_minority().await {
            return None;
        }

        if !self.locked.get(&store.name)?.loaded {
            store.load(&self.locked).await?;
            self.joins = true;
        }

        // A peer is ahead if an earlier round's coordinator died halfway through its commit.
        for (node, peer) in self.locked.iter().filter(|(_, peer)| peer.loaded) {
            if peer.header.position.index > store.read(|state| state.header.position.index).await {
                store.catch_up(node).await;
            }
        }

        let own = self.locked.get_mut(&store.name)?;
        own.header = store.read(|state| state.header.clone()).await;
        own.loaded = true;

        // Writes wait until a majority has loaded its tables. A node that is still loading counts towards ending a
        // `pause_minority` pause, but cannot store a batch.
        let mut voters = store.voters().await;
        if !is_majority(&voters, |node| self.is_loaded(node)) {
            voters.retain(|node| !self.is_loaded(node));
            store.health.lock().missing = voters;
            return None;
        }
        Some(())
    }

    fn is_loaded(&self, node: &str) -> bool {
        self.locked.get(node).is_some_and(|peer| peer.loaded)
    }

    async fn pause_in_minority(&self) -> bool {
        let voters = self.store.voters().await;
        if is_majority(&voters, |node| self.locked.contains_key(node)) {
            return false;
        }

        let missing: Vec<String> = voters.into_iter().filter(|node| !self.locked.contains_key(node)).collect();
        if self.store.with_state(|_, state| std::mem::take(&mut state.loaded)).await {
            tracing::warn!(?missing, "node is in a minority, pausing");
            self.store.env.pause();
        }
        self.store.health.lock().missing = missing;
        true
    }

    /// Commits `commands`, which may be none, on every node that shares this one's history, and releases all locks.
    /// With `freeze`, those nodes accept no more writes until that migration attempt is aborted.
    pub async fn commit(mut self, commands: Vec<Bytes>, freeze: Option<u64>) -> RoundResult {
        let store = self.store;
        let voters = store.voters().await;
        let parent = store.read(|state| state.header.position).await;
        let batch = (!commands.is_empty()).then_some(Batch { parent, commands });

        // A node whose position is not in this node's history has diverged, and takes no part.
        let mut participants = BTreeMap::new();
        let mut partitions = Vec::new();
        for (node, peer) in self.locked.iter().filter(|(_, peer)| peer.loaded) {
            let position = peer.header.position;
            match store.read(move |state| state.replica.batches_since(position)).await {
                Some(missed) => drop(participants.insert(node.clone(), missed)),
                None => partitions.push(node.clone()),
            }
        }

        let mut other_sides = self.sides_of(&partitions).await;

        let members = store.members().await;
        let view = self.next_view(participants.keys().cloned().collect(), &members);
        let contested_by = if self.must_contest(&view, &members) { view.nodes.clone() } else { Vec::new() };
        let mut message = |node: &String| match participants.remove(node) {
            Some(mut batches) => {
                batches.extend(batch.clone());
                Commit { batches, view: Some(view.clone()), freeze, ..self.unlock() }
            }
            None if partitions.contains(node) => Commit { contested_by: contested_by.clone(), ..self.unlock() },
            None => self.unlock(),
        };

        let local = store.commit(message(&store.name));
        let peers: Vec<String> = self.locked.keys().filter(|node| **node != store.name).cloned().collect();
        let remote = join_all(peers.iter().map(|node| store.call(node, Call::Commit(message(node)))));
        let (local, remote) = join(local, remote).await;

        // A node that went down during the round may only have seemed to lack another node's history.
        for (silent, _) in peers.iter().zip(&remote).filter(|(_, reply)| reply.is_none()) {
            other_sides.iter_mut().for_each(|side| side.retain(|node| node != silent));
        }

        let (own, mut replies) = local.unzip();
        let committed = peers.iter().zip(remote).filter(|(node, _)| view.nodes.contains(node));
        let mut headers: BTreeMap<_, _> =
            committed.filter_map(|(node, reply)| Some((node.clone(), reply?.header))).collect();
        headers.extend(own.map(|header| (store.name.clone(), header)));

        // Withhold the replies unless a majority has committed. This node may have been cut off between the two phases,
        // and must not acknowledge writes that the majority may never get.
        self.locked.retain(|node, _| headers.contains_key(node) || !view.nodes.contains(node));
        if self.pause_in_minority().await || !is_majority(&voters, |node| headers.contains_key(node)) {
            replies = None;
        }

        let mut missing = store.members().await;
        missing.retain(|node| !headers.contains_key(node));
        let health = Health { partitions, missing };
        let before = std::mem::replace(&mut *store.health.lock(), health.clone());
        if health.partitions.iter().any(|node| !before.partitions.contains(node)) {
            tracing::error!(nodes = ?health.partitions, "legacy store diverged; stop all nodes of the side to discard, then start them");
        }
        let result = RoundResult { headers, replies: replies.unwrap_or_default(), other_sides, health };
        store.env.note_round(self.began, &result);
        result
    }

    /// Whether the other sides must be told that this side's leaders may lift limits. That is so if this side has
    /// changed settings as a minority, and an absent node could still give another side the majority.
    fn must_contest(&self, view: &View, members: &[String]) -> bool {
        let has_change = |node: &String| self.locked[node].header.has_unshared_change;
        view.is_minority() && view.nodes.iter().any(has_change) && members.iter().any(|node| !self.is_loaded(node))
    }

    /// Groups locked nodes by the history of their tables. A node that is behind belongs to each side that it can join.
    async fn sides_of(&self, nodes: &[String]) -> Vec<Vec<String>> {
        let position = |node: &String| self.locked[node].header.position;
        let mut newest_first = nodes.to_vec();
        newest_first.sort_by_key(|node| Reverse(position(node).index));

        let mut sides: Vec<Vec<String>> = Vec::new();
        for node in newest_first {
            let mut has_side = false;
            for side in &mut sides {
                let newest = &side[0];
                if position(newest) == position(&node)
                    || self.store.call(newest, Call::BatchesSince(position(&node))).await.is_some()
                {
                    side.push(node.clone());
                    has_side = true;
                }
            }
            if !has_side {
                sides.push(vec![node]);
            }
        }
        sides
    }

    fn next_view(&self, nodes: Vec<String>, members: &[String]) -> View {
        let views = || nodes.iter().filter_map(|node| self.locked.get(node)).map(|peer| &peer.header.view);
        let newest = views().map(|view| view.number).max().unwrap_or(0);
        let changed = self.joins || views().any(|view| view.nodes != nodes);
        let number = newest + u64::from(changed);

        let has_majority = is_majority(members, |member| nodes.iter().any(|node| node == member));
        let last_majority = if has_majority && self.store.env.records_majorities() {
            number
        } else {
            views().map(|view| view.last_majority).max().unwrap_or(0)
        };
        let is_forced = !has_majority && views().any(|view| view.is_forced);

        // A contest ends when the contesting node has joined this side, or has left the cluster.
        let contesting = views().flat_map(|view| &view.contested_by).filter(|node| members.contains(node));
        let contesting: Vec<String> = contesting.cloned().collect();
        let mut view = View { number, nodes, last_majority, is_forced, contested_by: Vec::new() };
        view.contest(contesting);
        view
    }
}
