//! The [`Environment`] of a real node.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use warren_env::time::Instant;
use warren_metastore::legacy::{Committed, Replica, Row};
use warren_metastore::migration::Command;
use warren_proto::ids::NodeId;
use warren_raft::transport::{CallError, Transport};

use super::Environment;
use super::disk::Disk;
use super::messages::{Header, Request, Response};
use super::round::RoundResult;
use crate::abandon::{EXIT_INTERNAL, EXIT_LOG_WRITE_FAILED, abandon};
use crate::alarms::{self, Alarms};
use crate::feature_flags::catalogue::WARREN_0_10;
use crate::feature_flags::states::States;
use crate::metadata::Metadata;
use crate::metadata::side::OwnRound;
use crate::peer_calls::Method;

/// The peer call that carries a [`Request`].
pub(super) const METHOD: Method<Request, Response> = Method::protobuf("metadata.legacy");

/// A silent peer still counts as running for this long. The failure detector is tuned for elections, where a false
/// suspicion is harmless; here it would let a write return before that peer has it.
const DOWN_GRACE: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct NodeEnvironment {
    pub transport: Transport,
    pub metadata: Metadata,
    pub alarms: Arc<Alarms>,
    pub flags: Arc<States>,
    pub close_connections: Box<dyn Fn() + Send + Sync>,
    pub runtime: Handle,
    pub data: PathBuf,
    pub disk: Mutex<Disk>,
    pub down_since: Mutex<HashMap<NodeId, Instant>>,
    pub paused: AtomicBool,
}

impl NodeEnvironment {
    /// Restarts a peer's grace period. Its calls count too, since one may arrive before its first heartbeat.
    pub fn heard_from(&self, node: NodeId) {
        self.down_since.lock().remove(&node);
    }

    fn is_running(&self, node: NodeId) -> bool {
        if self.transport.is_up(node) {
            self.heard_from(node);
            return true;
        }
        self.down_since.lock().entry(node).or_insert_with(Instant::now).elapsed() < DOWN_GRACE
    }

    async fn call_with_retries(&self, node: NodeId, request: &Request) -> Option<Response> {
        loop {
            match METHOD.ask(&self.transport, node, request, CALL_TIMEOUT).await {
                Ok(response) => return Some(response),
                Err(error @ CallError::Failed { .. }) if !error.is_busy() => return None,
                Err(_) if !self.transport.is_up(node) => return None,
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }
}

impl Environment for NodeEnvironment {
    fn running(&self) -> Vec<String> {
        self.transport
            .peers()
            .into_iter()
            .filter(|(node, ..)| self.is_running(*node))
            .map(|(_, name, _)| name)
            .collect()
    }

    fn call<'a>(&'a self, node: &'a str, request: Request) -> BoxFuture<'a, Option<Response>> {
        let node = NodeId::of_name(node);
        Box::pin(async move {
            let down = async {
                while self.is_running(node) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            tokio::select! {
                response = self.call_with_retries(node, &request) => response,
                () = down => None,
            }
        })
    }

    fn offload(&self, work: Box<dyn FnOnce() + Send>) {
        warren_env::blocking::spawn_on(&self.runtime, move || {
            if catch_unwind(AssertUnwindSafe(work)).is_err() {
                abandon(EXIT_INTERNAL, || tracing::error!("legacy store panicked, exiting"));
            }
        });
    }

    fn store(&self, rows: &[Row], header: &Header) {
        if let Err(error) = self.disk.lock().store(rows, header) {
            abandon(EXIT_LOG_WRITE_FAILED, move || tracing::error!(%error, "legacy store write failed, exiting"));
        }
    }

    fn spare_disk(&self) -> u64 {
        let free = alarms::disk::free(std::slice::from_ref(&self.data)).unwrap_or(0);
        free.saturating_sub(self.alarms.stats().disk_limit)
    }

    fn publish(&self, committed: Committed, digest: u64) {
        self.metadata.publish_legacy(committed, digest);
    }

    fn note_round(&self, began: Instant, result: &RoundResult) {
        self.metadata.note_legacy_round(OwnRound {
            began,
            committed: result.headers.keys().map(|name| NodeId::of_name(name)).collect(),
            is_forced: result.is_forced,
            has_diverged: !result.health.partitions.is_empty(),
        });
    }

    fn note_minority(&self) {
        self.metadata.note_legacy_minority();
    }

    fn resume(&self, replica: &Replica) {
        self.metadata.reload_legacy(replica);
        self.paused.store(false, Ordering::Release);
    }

    fn is_upgraded(&self) -> bool {
        self.flags.registry().id(WARREN_0_10).is_some_and(|id| self.flags.is_on(id))
    }

    fn pause(&self) {
        self.paused.store(true, Ordering::Release);
        (self.close_connections)();
    }

    fn propose(&self, command: &Command) {
        self.metadata.propose_migration(command);
    }
}
