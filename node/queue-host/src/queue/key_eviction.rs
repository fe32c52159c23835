//! Keeps deduplication keys within the node's [budget](warren_memory::key_budget).
//!
//! Replicas must agree on which keys they know, so none evicts by itself. A node over its budget asks the queue's
//! leader, which evicts through the log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use warren_cluster::peer_calls::{Codec, Method, PeerCalls};
use warren_env::time::Instant;
use warren_memory::key_budget::Eviction;
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::transport::Transport;

use super::group::GroupRequest;
use super::hosts::QueueHosts;

/// The peer call that asks a leader to evict keys.
const EVICT: Method<Request, ()> = Method::new("deduplication/evict", Codec::PROTOBUF, Codec::EMPTY);
/// Time for an eviction to be committed. A request that is repeated too early does no harm.
const PAUSE: Duration = Duration::from_millis(50);
/// The delay before repeating a request that had no effect, as happens for a queue without a leader.
const RETRY: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(prost::Message)]
struct Request {
    #[prost(uint64, tag = "1")]
    keep: u64,
    #[prost(uint64, repeated, tag = "2")]
    groups: Vec<u64>,
}

/// Has keys evicted whenever this node has too many.
pub async fn run(hosts: Arc<QueueHosts>, transport: Transport) {
    let budget = &hosts.groups.sessions.budget().deduplication;
    let mut warned_at: Option<Instant> = None;
    // One call at a time to each peer, so that a slow one holds up no other.
    let mut calls: BTreeMap<NodeId, JoinHandle<()>> = BTreeMap::new();
    loop {
        let evictions = budget.evictions(|group| hosts.metadata.queue_of_group(group).map(|queue| queue.vhost.clone()));
        let Some(fewest_kept) = evictions.iter().map(|eviction| eviction.keep).min() else {
            budget.exceeded().await;
            continue;
        };
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            warned_at = Some(Instant::now());
            tracing::warn!(
                limit_bytes = budget.limit(),
                queues = evictions.iter().map(|eviction| eviction.queues.len()).sum::<usize>(),
                keys_per_queue = fewest_kept,
                "deduplication keys exceed the node's limit; evicting keys early"
            );
        }

        calls.retain(|_, call| !call.is_finished());
        for (leader, requests) in hosts.requests_by_leader(evictions) {
            if leader == hosts.me {
                requests.iter().for_each(|request| hosts.evict_keys(request));
            } else {
                calls.entry(leader).or_insert_with(|| tokio::spawn(ask(transport.clone(), leader, requests)));
            }
        }

        // The pause comes last, so that it has usually passed and needs no timer.
        let pause_ends = Instant::now() + PAUSE;
        let _ = tokio::time::timeout_at(warren_env::tick::within(RETRY), budget.exceeded()).await;
        tokio::time::sleep_until(pause_ends).await;
    }
}

/// Asks `leader` to evict keys. Failures are ignored, because [`run`] asks again while the budget is exceeded.
async fn ask(transport: Transport, leader: NodeId, requests: Vec<Request>) {
    for request in requests {
        if EVICT.ask(&transport, leader, &request, RETRY).await.is_err() {
            return;
        }
    }
}

/// Serves the requests of followers.
pub fn register_calls(hosts: &Arc<QueueHosts>, calls: &PeerCalls) {
    EVICT.serve(calls, hosts, |hosts, request| async move {
        hosts.evict_keys(&request);
        Ok(())
    });
}

impl QueueHosts {
    fn requests_by_leader(&self, evictions: Vec<Eviction>) -> BTreeMap<NodeId, Vec<Request>> {
        let mut by_leader: BTreeMap<NodeId, Vec<Request>> = BTreeMap::new();
        for Eviction { keep, queues } in evictions {
            for group in queues {
                let requests = by_leader.entry(self.quorum.leader(group).unwrap_or(self.me)).or_default();
                match requests.last_mut() {
                    Some(request) if request.keep == keep => request.groups.push(group.0),
                    _ => requests.push(Request { keep, groups: vec![group.0] }),
                }
            }
        }
        by_leader
    }

    fn evict_keys(&self, request: &Request) {
        for group in request.groups.iter().copied().map(GroupId) {
            self.classic.evict_keys(group, request.keep);
            let _ = self.quorum.send(group, GroupRequest::EvictKeys { keep: request.keep }.into());
        }
    }
}
