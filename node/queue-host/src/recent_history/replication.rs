//! Copies histories between nodes. A node pushes what it recorded, and all that it has to a peer that comes up. Before
//! a replay it fetches what is still to be pushed.
//!
//! The exchange type needs `warren_0.3.0`, so no older node gets these calls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message as _;
use warren_cluster::peer_calls::{Callers, PeerCalls};
use warren_proto::ids::NodeId;
use warren_raft::transport::{CallError, CallTarget, PeerEvent, Replies};

use super::RecentHistory;
use super::store::{Entry, EntryId, Key};

const PUSH: &str = "recent-history/push";
const FETCH: &str = "recent-history/fetch";
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a push. What a busy exchange displaces meanwhile is never sent.
const PUSH_INTERVAL: Duration = Duration::from_millis(100);
/// A batch ends with the entry that exceeds this.
const BATCH_BYTES: usize = 256 << 10;

#[derive(prost::Message)]
struct Batch {
    #[prost(message, required, tag = "1")]
    key: Key,
    #[prost(message, repeated, tag = "2")]
    entries: Vec<Entry>,
}

#[derive(prost::Message)]
struct Fetch {
    #[prost(message, required, tag = "1")]
    key: Key,
    /// What the caller has, sorted.
    #[prost(message, repeated, tag = "2")]
    known: Vec<EntryId>,
}

/// For each peer, the time from which on it lacks this node's entries. One that is not listed may lack anything.
#[derive(Default)]
pub(super) struct Progress(BTreeMap<NodeId, u64>);

impl Progress {
    /// `None` stands for events that were missed.
    pub fn note(&mut self, event: Option<PeerEvent>) {
        match event {
            Some(PeerEvent::Up(node, _) | PeerEvent::Down(node)) => _ = self.0.remove(&node),
            Some(PeerEvent::Gap(..)) => {}
            None => self.0.clear(),
        }
    }
}

impl RecentHistory {
    /// Serves the other nodes.
    pub fn register_calls(self: &Arc<Self>, calls: &PeerCalls) {
        calls.register(PUSH, Callers::Nodes, Arc::downgrade(self), |history, batch, replies| async move {
            match history.merge(&batch) {
                Ok(()) => _ = replies.send(Bytes::new()).await,
                Err(error) => replies.fail("invalid", error.to_string()).await,
            }
        });
        calls.register(FETCH, Callers::Nodes, Arc::downgrade(self), |history, request, replies| async move {
            match Fetch::decode(request) {
                Ok(request) => history.serve(&request, &replies).await,
                Err(error) => replies.fail("invalid", error.to_string()).await,
            }
        });
    }

    /// One round to all peers. One that fails is tried again in the next.
    pub(super) async fn push(&self, progress: &mut Progress) {
        let (peers, until) = (self.running_peers(), self.store.lock().next_time(0));
        let outcomes =
            join_all(peers.iter().map(|peer| self.push_to(*peer, progress.0.get(peer).copied(), until))).await;
        for (peer, outcome) in peers.into_iter().zip(outcomes) {
            match outcome {
                Ok(()) => _ = progress.0.insert(peer, until),
                Err(error) => {
                    tracing::debug!(%peer, %error, "failed to push recent history");
                    self.changed.notify_one();
                }
            }
        }
        tokio::time::sleep(PUSH_INTERVAL).await;
    }

    async fn push_to(&self, peer: NodeId, since: Option<u64>, until: u64) -> Result<(), CallError> {
        let keys = self.store.lock().keys();
        let wanted = |id: EntryId| since.is_none() || id.node == self.me.0;
        for key in keys {
            let mut next = EntryId { time_us: since.unwrap_or(0), node: 0 };
            // A busy exchange gains entries as fast as they are sent, so the batch that passes `until` is its last.
            while next.time_us < until
                && let Some(batch) = self.next_batch(&key, &mut next, wanted)
            {
                self.transport.call(CallTarget::Node(peer), PUSH, batch, CALL_TIMEOUT).await?.one().await?;
            }
        }
        Ok(())
    }

    /// Adds what the running peers have of a history and this node lacks.
    pub(super) async fn fetch(&self, key: &Key) {
        let known = self.store.lock().entries(key).map(|entry| entry.id).collect();
        let request = &Bytes::from(Fetch { key: key.clone(), known }.encode_to_vec());
        let ask = |peer| async move {
            if let Err(error) = self.fetch_from(peer, request.clone()).await {
                tracing::warn!(%peer, vhost = key.vhost, exchange = key.name, %error, "failed to fetch recent history");
            }
        };
        join_all(self.running_peers().into_iter().map(ask)).await;
    }

    async fn fetch_from(&self, peer: NodeId, request: Bytes) -> Result<(), CallError> {
        let mut replies = self.transport.call(CallTarget::Node(peer), FETCH, request, CALL_TIMEOUT).await?;
        while let Some(batch) = replies.next().await {
            self.merge(&batch?).map_err(|error| CallError::failed("invalid", error.to_string()))?;
        }
        Ok(())
    }

    async fn serve(&self, request: &Fetch, replies: &Replies) {
        let (mut next, until) = (EntryId::default(), self.store.lock().next_time(0));
        let wanted = |id: EntryId| request.known.binary_search(&id).is_err();
        while next.time_us < until
            && let Some(batch) = self.next_batch(&request.key, &mut next, wanted)
        {
            if !replies.send(batch).await {
                break;
            }
        }
    }

    /// Encodes wanted entries from `next` on, and advances it. Reading a batch at a time pins no displaced entries.
    fn next_batch(&self, key: &Key, next: &mut EntryId, wanted: impl Fn(EntryId) -> bool) -> Option<Vec<u8>> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for entry in self.store.lock().entries_from(key, *next).filter(|entry| wanted(entry.id)) {
            entries.push(entry.clone());
            bytes += entry.bytes();
            if bytes > BATCH_BYTES {
                break;
            }
        }
        let last = entries.last()?.id;
        let (node, carry) = last.node.overflowing_add(1);
        *next = EntryId { time_us: last.time_us.saturating_add(carry.into()), node };
        Some(Batch { key: key.clone(), entries }.encode_to_vec())
    }

    /// Decoding from a slice gives each message memory of its own.
    fn merge(&self, batch: &[u8]) -> Result<(), prost::DecodeError> {
        let Batch { key, entries } = Batch::decode(batch)?;
        let mut store = self.store.lock();
        entries.into_iter().for_each(|entry| store.insert(&key, entry));
        self.changed.notify_one();
        Ok(())
    }

    fn running_peers(&self) -> Vec<NodeId> {
        let nodes = self.metadata.nodes().into_iter().map(|node| node.id);
        nodes.filter(|node| *node != self.me && self.transport.is_up(*node)).collect()
    }
}
