//! Two-phase commit across the running nodes.
//!
//! Locks are taken in name order, so the lowest-named running node orders all writes and rounds cannot deadlock. A
//! round also repairs: if a node died halfway through its commit, the next round spreads the batch from wherever it
//! arrived, or the majority goes on without the batch, and its holders reload their tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use warren_env::time::Instant;
use warren_metastore::legacy::Batch;
use warren_raft::defect::Defect;

use super::lock::ActiveRound;
use super::messages::{Call, Commit, Header, Promise, Response, View};
use super::{Health, LegacyStore, PartitionHandling, State, is_majority};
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
    /// The nodes that can take the commit, each with the batches that it has missed.
    participants: BTreeMap<String, Vec<Batch>>,
    /// The locked nodes whose tables have diverged from this node's.
    partitions: Vec<String>,
    voters: Vec<String>,
    /// The view that the commit stores.
    view: View,
}

/// The result of a round.
pub(super) struct RoundResult {
    /// The nodes that committed, with their new headers.
    pub headers: BTreeMap<String, Header>,
    /// `None` if too few nodes have committed. The outcome is then unknown.
    pub replies: Option<Vec<MetaResult>>,
    /// Whether the round needed no majority, because of a forced boot.
    pub is_forced: bool,
    pub health: Health,
}

impl<'s> Round<'s> {
    /// Locks the running nodes and brings this one up to date. `None` while it is frozen, waits for tables or has no
    /// majority.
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
        let mut round = Round {
            store,
            active: store.lock.begin_round(),
            began: Instant::now(),
            locked: Locked::new(),
            joins: false,
            participants: BTreeMap::new(),
            partitions: Vec::new(),
            voters: Vec::new(),
            view: View::default(),
        };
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
        if self.locked.values().any(|node| node.header.frozen_by.is_some()) {
            return None;
        }
        if self.pause_in_minority().await {
            store.env.note_minority();
            return None;
        }

        if !self.locked.get(&store.name)?.loaded {
            store.load(&self.locked).await?;
            self.joins = true;
        }
        store.update_tables(&self.locked).await?;
        self.locked.insert(store.name.clone(), store.lock_response().await);

        self.voters = store.voters().await;
        self.find_participants().await;
        let is_new_view = self.choose_view();
        if !self.is_enough(|node| self.participants.contains_key(node)) {
            self.report(|node| self.participants.contains_key(node));
            store.env.note_minority();
            return None;
        }

        if is_new_view && self.view.is_majority() {
            self.reserve_view().await?;
        }
        Some(())
    }

    /// Applies `pause_minority`. A node that is still loading counts towards ending the pause, since it may be paused too.
    async fn pause_in_minority(&self) -> bool {
        let store = self.store;
        if store.partition_handling != PartitionHandling::PauseMinority {
            return false;
        }
        let voters = store.voters().await;
        let is_forced =
            self.locked.values().any(|node| node.header.view.is_forced) || store.read(|state| state.is_forced).await;
        // A node without tables learns the voters by loading some.
        if is_forced || voters.is_empty() || is_majority(&voters, |node| self.locked.contains_key(node)) {
            return false;
        }

        let missing: Vec<String> = voters.into_iter().filter(|node| !self.locked.contains_key(node)).collect();
        let unload = |_: &LegacyStore, state: &mut State| {
            // Publishing tables would end the pause.
            state.unpublished = Default::default();
            std::mem::take(&mut state.loaded)
        };
        if store.with_state(unload).await {
            tracing::warn!(?missing, "node is in a minority, pausing");
            store.env.pause();
        }
        store.health.lock().missing = missing;
        true
    }

    /// Sorts the loaded nodes by whether their position is in this node's recent history.
    async fn find_participants(&mut self) {
        let own = &self.locked[&self.store.name].header;
        for (node, peer) in self.locked.iter().filter(|(_, peer)| peer.loaded) {
            let position = peer.header.position;
            match self.store.read(move |state| state.replica.batches_since(position)).await {
                Some(missed) => drop(self.participants.insert(node.clone(), missed)),
                // The peer reloads its tables in its own next round.
                None if peer.is_upgraded && own.replaces(&peer.header) => {}
                None => self.partitions.push(node.clone()),
            }
        }
    }

    /// Chooses the view of the participants, and returns whether it is a new one.
    fn choose_view(&mut self) -> bool {
        let headers = || self.participants.keys().map(|node| &self.locked[node].header);
        let has_majority = is_majority(&self.voters, |node| self.participants.contains_key(node));
        let last_majority = headers().map(|header| header.view.last_majority).max().unwrap_or(0);
        let numbered = |number| View {
            number,
            nodes: self.participants.keys().cloned().collect(),
            last_majority: if has_majority { number } else { last_majority },
            is_forced: !has_majority && headers().any(|header| header.view.is_forced),
        };

        let current = numbered(headers().map(Header::highest_view).max().unwrap_or(0));
        // A failed round of 0.9 may have left another view of this number. A higher number supersedes it.
        let is_tied = |node: &String| {
            let view = &self.locked[node].header.view;
            view.is_majority() && view.number == current.number
        };
        let is_new =
            self.joins || headers().any(|header| header.view != current) || self.partitions.iter().any(is_tied);
        self.view = if is_new { numbered(current.number + 1) } else { current };
        is_new
    }

    /// Has a majority store the new view's number before any node stores the view. If the commit then reaches only a
    /// minority, the next majority still takes a higher number, and its tables supersede that minority's.
    async fn reserve_view(&self) -> Option<()> {
        let promise = Promise { round: self.active.id, view: self.view.number };
        let nodes: Vec<&String> = self.view.nodes.iter().filter(|node| self.locked[*node].is_upgraded).collect();
        let replies = join_all(nodes.iter().map(|node| self.store.call(node, Call::Promise(promise)))).await;
        let has_refused =
            |node: &str| nodes.iter().zip(&replies).any(|(asked, reply)| *asked == node && reply.is_none());
        is_majority(&self.voters, |node| self.view.contains(node) && !has_refused(node)).then_some(())
    }

    /// Whether the nodes that count may commit.
    fn is_enough(&self, counts: impl Fn(&str) -> bool) -> bool {
        is_majority(&self.voters, counts) || self.view.is_forced || Defect::LegacyMinorityWrites.is_injected()
    }

    /// Commits `commands`, which may be none, on every node that shares this one's history, and releases all locks.
    /// With `freeze`, those nodes accept no more writes until that migration attempt is aborted.
    pub async fn commit(mut self, commands: Vec<Bytes>, freeze: Option<u64>) -> RoundResult {
        let store = self.store;
        let parent = self.locked[&store.name].header.position;
        let batch = (!commands.is_empty()).then_some(Batch { parent, commands });
        let has_changes = batch.is_some()
            || self.participants.iter().any(|(node, missed)| !missed.is_empty() || self.locked[node].has_unpublished);

        let mut participants = std::mem::take(&mut self.participants);
        let mut message = |node: &String| match participants.remove(node) {
            Some(mut batches) => {
                batches.extend(batch.clone());
                let awaits_publish = self.locked[node].is_upgraded;
                Commit { batches, view: Some(self.view.clone()), freeze, awaits_publish, ..self.unlock() }
            }
            None => self.unlock(),
        };
        let local = store.commit(message(&store.name));
        let peers: Vec<String> = self.locked.keys().filter(|node| **node != store.name).cloned().collect();
        let remote = join_all(peers.iter().map(|node| store.call(node, Call::Commit(message(node)))));
        let (local, remote) = join(local, remote).await;

        let (own, replies) = local.unzip();
        let position = own.as_ref().map(|header| header.position);
        let committed = peers.iter().zip(remote).filter(|(node, _)| self.view.contains(node));
        let mut headers: BTreeMap<_, _> =
            committed.filter_map(|(node, reply)| Some((node.clone(), reply?.header))).collect();
        headers.extend(own.map(|header| (store.name.clone(), header)));

        // This node may have been cut off between the two phases, and must not acknowledge or show writes that the
        // majority may never get.
        let replies = replies.filter(|_| self.is_enough(|node| headers.contains_key(node)));
        if let Some(position) = position.filter(|_| replies.is_some() && has_changes) {
            // A node that misses this call says so when the next round locks it.
            let nodes = headers.keys().filter(|node| self.locked[*node].is_upgraded);
            join_all(nodes.map(|node| store.call(node, Call::Publish(position)))).await;
        }

        // The batch may have added or removed a node.
        self.voters = store.voters().await;
        let health = self.report(|node| headers.contains_key(node));
        let result = RoundResult { headers, replies, is_forced: self.view.is_forced, health };
        if result.replies.is_some() {
            store.env.note_round(self.began, &result);
        }
        result
    }

    /// Records which nodes are missing, and which have diverged.
    fn report(&self, takes_part: impl Fn(&str) -> bool) -> Health {
        let missing = self.voters.iter().filter(|node| !takes_part(node)).cloned().collect();
        let health = Health { partitions: self.partitions.clone(), missing };
        let before = std::mem::replace(&mut *self.store.health.lock(), health.clone());
        if health.partitions.iter().any(|node| !before.partitions.contains(node)) {
            tracing::error!(nodes = ?health.partitions, "legacy store diverged; stop all nodes of the side to discard, then start them");
        }
        health
    }
}
