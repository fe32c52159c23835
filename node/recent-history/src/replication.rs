//! Copies histories between nodes. A node pushes the messages that it records to its peers, and pushes all its
//! histories to a peer that comes up. Before it replays a history, it fetches the messages that peers have not pushed
//! yet.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use warren_cluster::peer_calls::{Codec, Method, PeerCalls, ReplySender};
use warren_proto::ids::NodeId;
use warren_raft::transport::{CallError, PeerEvent};

use super::RecentHistory;
use super::store::{Batch, EntryId, Key};

const PUSH: Method<Batch, ()> = Method::new("recent-history/push", BATCH, Codec::EMPTY);
const FETCH: Method<Fetch, Batch> = Method::new("recent-history/fetch", Codec::PROTOBUF, BATCH);
/// Decoding from a slice copies each message, so that none keeps the whole batch in memory.
const BATCH: Codec<Batch> = Codec { decode: |payload| Ok(Batch::decode(&payload[..])?), ..Codec::PROTOBUF };
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a push. Messages that enter and leave a busy exchange's history during the pause are never sent.
const PUSH_INTERVAL: Duration = Duration::from_millis(100);
/// The most concurrent fetches. They are limited because a peer serves only so many calls at once.
const MAX_FETCHES: usize = 16;

#[derive(prost::Message)]
struct Fetch {
    #[prost(message, required, tag = "1")]
    key: Key,
    /// The ids of the entries that the caller already has, sorted.
    #[prost(message, repeated, tag = "2")]
    known: Vec<EntryId>,
}

/// Held while one history is fetched. Each caller draws a ticket first. If its ticket is below the locked value, a
/// fetch that began after its call has finished, and it needs no other.
type FetchLock = tokio::sync::Mutex<u64>;

pub(super) struct State {
    /// For each peer, the time from which on it lacks this node's entries.
    pushed: Mutex<BTreeMap<NodeId, u64>>,
    turns: Mutex<BTreeMap<Key, Weak<FetchLock>>>,
    tickets: AtomicU64,
    fetches: Semaphore,
}

impl Default for State {
    fn default() -> Self {
        let fetches = Semaphore::new(MAX_FETCHES);
        State { pushed: Mutex::default(), turns: Mutex::default(), tickets: AtomicU64::new(0), fetches }
    }
}

impl State {
    fn turn(&self, key: &Key) -> Arc<FetchLock> {
        let mut turns = self.turns.lock();
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = turns.get(key).and_then(Weak::upgrade).unwrap_or_default();
        turns.insert(key.clone(), Arc::downgrade(&turn));
        turn
    }
}

impl RecentHistory {
    /// Serves the other nodes.
    pub fn register_calls(self: &Arc<Self>, calls: &PeerCalls) {
        PUSH.serve(calls, self, |history, batch| async move {
            history.merge(batch);
            Ok(())
        });
        FETCH.serve_stream(calls, self, |history, request, replies| async move {
            history.serve(&request, &replies).await;
            Ok(())
        });
    }

    /// Runs a task for each peer, so that a slow one holds up no other.
    pub(super) async fn replicate(self: &Arc<Self>) {
        let mut events = self.transport.events();
        let mut nodes = self.metadata.nodes_changed();
        // Each task is in a `JoinSet` of its own, because dropping the set aborts the task.
        let mut tasks: BTreeMap<NodeId, JoinSet<()>> = BTreeMap::new();
        loop {
            let peers = self.running_peers();
            tasks.retain(|peer, _| peers.contains(peer));
            self.replication.pushed.lock().retain(|peer, _| tasks.contains_key(peer));
            for peer in peers {
                tasks.entry(peer).or_insert_with(|| JoinSet::from_iter([Arc::clone(self).keep_pushing(peer)]));
            }

            tokio::select! {
                Ok(()) = nodes.changed() => {}
                event = events.recv() => match event {
                    // Restart the peer's task, so that it sends all entries again. The peer may have restarted and lost
                    // them.
                    Ok(PeerEvent::Up(peer, _) | PeerEvent::Suspected(peer)) => drop(tasks.remove(&peer)),
                    Ok(PeerEvent::Gone(_) | PeerEvent::Gap(..)) => {}
                    Err(_) => tasks.clear(),
                },
            }
        }
    }

    async fn keep_pushing(self: Arc<Self>, peer: NodeId) {
        let mut changed = self.changed.subscribe();
        let mut since = None;
        changed.mark_changed();
        while changed.changed().await.is_ok() {
            match self.push_to(peer, since).await {
                Ok(until) => {
                    since = Some(until);
                    self.replication.pushed.lock().insert(peer, until);
                }
                Err(error) => {
                    tracing::debug!(%peer, %error, "failed to push recent history");
                    changed.mark_changed();
                }
            }
            tokio::time::sleep(PUSH_INTERVAL).await;
        }
    }

    /// Pushes the remaining entries to all running peers before this node stops. Waits for a bounded time.
    pub(super) async fn hand_over(&self) {
        let push = |peer: NodeId| async move {
            let since = self.replication.pushed.lock().get(&peer).copied();
            if !matches!(tokio::time::timeout(CALL_TIMEOUT, self.push_to(peer, since)).await, Ok(Ok(_))) {
                tracing::warn!(peer = %self.transport.name_of(peer), "failed to hand over recent history");
            }
        };
        join_all(self.running_peers().into_iter().map(push)).await;
    }

    /// Sends this node's entries from `since` on, or else all entries. Returns where the next push begins.
    async fn push_to(&self, peer: NodeId, since: Option<u64>) -> Result<u64, CallError> {
        let until = self.store.lock().next_time(0);
        let keys = self.store.lock().keys();
        let wanted = |id: EntryId| since.is_none() || id.node == self.me.0;

        for key in keys {
            let mut next = EntryId { time_us: since.unwrap_or(0), node: 0 };
            // Stop at `until`, because a busy exchange may gain entries as fast as they are sent.
            while next.time_us < until
                && let Some(batch) = self.next_batch(&key, &mut next, wanted)
            {
                PUSH.ask(&self.transport, peer, &batch, CALL_TIMEOUT).await?;
            }
        }
        Ok(until)
    }

    /// Adds what the running peers have of a history and this node lacks. Callers that wait share the next fetch.
    pub(super) async fn fetch(&self, key: &Key) {
        let state = &self.replication;
        let ticket = state.tickets.fetch_add(1, Ordering::SeqCst);
        let turn = state.turn(key);
        let shared = async {
            let mut served = turn.lock().await;
            if ticket >= *served {
                let _permit = state.fetches.acquire().await;
                let waiting = state.tickets.load(Ordering::SeqCst);
                self.fetch_from_all(key).await;
                *served = waiting;
            }
        };

        if tokio::time::timeout(CALL_TIMEOUT, shared).await.is_err() {
            tracing::warn!(vhost = key.vhost, exchange = key.name, "timed out fetching recent history");
        }
    }

    async fn fetch_from_all(&self, key: &Key) {
        let known = self.store.lock().entries(key).map(|entry| entry.id).collect();
        let request = &Fetch { key: key.clone(), known };
        let ask = |peer| async move {
            if let Err(error) = self.fetch_from(peer, request).await {
                let peer = self.transport.name_of(peer);
                tracing::warn!(%peer, vhost = key.vhost, exchange = key.name, %error, "failed to fetch recent history");
            }
        };
        join_all(self.running_peers().into_iter().map(ask)).await;
    }

    async fn fetch_from(&self, peer: NodeId, request: &Fetch) -> Result<(), CallError> {
        let mut replies = FETCH.ask_stream(&self.transport, peer, request, CALL_TIMEOUT).await?;
        while let Some(batch) = replies.next().await {
            self.merge(batch?);
        }
        Ok(())
    }

    async fn serve(&self, request: &Fetch, replies: &ReplySender<Batch>) {
        let mut next = EntryId::default();
        let until = self.store.lock().next_time(0);
        let wanted = |id: EntryId| request.known.binary_search(&id).is_err();
        while next.time_us < until
            && let Some(batch) = self.next_batch(&request.key, &mut next, wanted)
        {
            if !replies.send(&batch).await {
                break;
            }
        }
    }

    /// Collects wanted entries from `next` on, and advances it.
    fn next_batch(&self, key: &Key, next: &mut EntryId, wanted: impl Fn(EntryId) -> bool) -> Option<Batch> {
        let entries = self.store.lock().batch(key, next, |entry| wanted(entry.id));
        (!entries.is_empty()).then(|| Batch { key: key.clone(), entries })
    }

    /// Adds a peer's batch to the store.
    fn merge(&self, Batch { key, entries }: Batch) {
        let mut store = self.store.lock();
        entries.into_iter().for_each(|entry| store.insert(&key, entry));
        self.changed.send_replace(());
    }

    fn running_peers(&self) -> Vec<NodeId> {
        let nodes = self.metadata.nodes().into_iter().map(|node| node.id);
        nodes.filter(|node| *node != self.me && self.transport.is_up(*node)).collect()
    }
}
