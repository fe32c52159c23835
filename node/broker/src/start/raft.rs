//! Starts the two Raft hosts and connects them to the transport.

use std::sync::Arc;

use warren_cluster::abandon::{EXIT_INTERNAL, abandon};
use warren_cluster::metadata::MetaMachine;
use warren_memory::budget::{Budget, Part};
use warren_proto::ids::{GroupId, NodeId};
use warren_proto::peer;
use warren_queue_host::queue::group::GroupContext;
use warren_queue_host::queue::hosts::QueueHosts;
use warren_queue_host::queue::machine::GroupMachine;
use warren_raft::defect::Defect;
use warren_raft::driver::{Event, OpenError, StopReason, TrafficClass};
use warren_raft::log_store::LogStore;
use warren_raft::runtime::{Host, HostConfig, HostHooks, PeerSink};
use warren_raft::transport::{Lane, Transport};

use super::stores::log_write_failed;
use super::{Boot, StartError};

/// Bytes in the metadata group's entry cache, which only lagging followers read.
const METADATA_CACHE: usize = 1 << 20;
/// Bytes at which a queue's log entry is closed. An entry is replicated, applied and cached as a whole.
const ENTRY_BYTES: usize = 512 << 10;
/// Long enough for a client on the local network to follow its acknowledgement with a get, or a confirm with a publish.
const LINGER_MS: u64 = 2;
/// A stalled disk costs the node its leaderships after `disk_stall`; after this multiple of it the process exits.
const STALLS_TO_EXIT: u32 = 6;

pub(super) fn start_metadata_host(boot: &Boot, store: Arc<dyn LogStore>) -> Result<Host<MetaMachine>, StartError> {
    let Boot { config, transport, .. } = boot;
    let metadata = boot.metadata.clone();
    let mut settings = HostConfig { shards: 1, name: "meta".into(), cache_bytes: METADATA_CACHE, ..host_config(boot) };
    settings.driver.snapshot_max_entries = config.metadata.snapshot_interval;
    if !config.queues_data.starts_with(&config.data) {
        // Track the metadata's disk separately. The queues may be on another disk, whose speed says nothing about this
        // one.
        settings.disk = Arc::default();
    }

    let hooks = hooks("metadata", true, transport.clone());
    let sink = Arc::new(MetadataSink { transport: transport.clone() });
    let host = Host::start(settings, store, sink, hooks, move |_, _| metadata.machine())?;
    if let Some(unopened) = host.unopened().first() {
        return Err(match &unopened.error {
            OpenError::Store(error) => StartError::Store(error.clone()),
            other => StartError::Metadata(other.to_string()),
        });
    }
    Ok(host)
}

pub(super) fn start_quorum_host(
    boot: &Boot,
    store: Arc<dyn LogStore>,
    groups: Arc<GroupContext>,
    streams: &Arc<warren_queue_host::stream::Streams>,
) -> Result<Host<GroupMachine>, StartError> {
    let Boot { config, sessions, transport, .. } = boot;
    let shards = shards(config.shards).min(sessions.budget().max_shards());
    let mut settings = HostConfig { shards, name: "queue".into(), ..host_config(boot) };
    fit(&mut settings, sessions.budget());
    settings.driver.linger_ms = LINGER_MS;
    #[cfg(feature = "simulation")]
    let settings = super::simulation::tune(settings);
    let hooks = hooks("queues", false, transport.clone());
    let sink = Arc::new(QueueSink(transport.clone()));
    Ok(Host::start(settings, store, sink, hooks, move |_, init| GroupMachine::new(&groups, streams, init))?)
}

/// Sizes the queue host's caches and buffers.
fn fit(settings: &mut HostConfig, budget: &Budget) {
    settings.cache_bytes = budget.share(Part::EntryCache);
    settings.driver.max_entry_bytes = ENTRY_BYTES;
    settings.backlog_bytes = budget.share(Part::LogWrites);
    // Let leaders use only half of the write backlog, so that they are slowed down before the node stops taking
    // appends.
    settings.driver.max_unsynced_bytes = settings.backlog_bytes / 2 / settings.shards;
    // Keep no more for all log tails of a shard than for one queue's tail. A follower lags by the same number of bytes
    // whether they belong to one queue or to many.
    settings.driver.tails_bytes = (budget.share(Part::LogTails) / settings.shards).min(settings.driver.tail_bytes);
    // Take snapshots as early as allowed, so that a busy queue releases its log entries before their segment is
    // flushed.
    settings.driver.snapshot_eager_bytes = settings.driver.snapshot_min_bytes;
    // Split the transfer budget into thirds: for appends, for the log entries of snapshots, and for the snapshots'
    // machine states.
    let third = budget.share(Part::Transfers) / settings.shards / 3;
    settings.driver.max_read_bytes = third;
    settings.driver.max_transfer_bytes = third as u64;
}

/// The shards that the node would have with memory to spare.
pub(super) fn shards(configured: usize) -> usize {
    match configured {
        0 => warren_env::blocking::cores(),
        n => n,
    }
}

/// What both Raft hosts of a node have in common.
fn host_config(boot: &Boot) -> HostConfig {
    let Boot { config, sessions, disk, .. } = boot;
    let mut settings = HostConfig::new(sessions.node(), sessions.incarnation());
    settings.driver.disk_stall_ms = config.disk_stall.as_millis() as u64;
    settings.disk = disk.clone();
    settings.in_place = true;
    settings.stall_limit = config.disk_stall * STALLS_TO_EXIT;
    settings
}

/// Logs a host's events. A failed log write always exits the process; a faulted group only with `exit_on_fault`.
fn hooks(database: &'static str, exit_on_fault: bool, transport: Transport) -> HostHooks {
    HostHooks {
        on_event: Box::new(move |event| match event {
            Event::Stopped { group, reason } => {
                tracing::error!(%group, ?reason, "Raft group stopped on this node; its log is kept");
                if exit_on_fault && matches!(reason, StopReason::Faulted(_)) {
                    abandon(EXIT_INTERNAL, || ());
                }
            }
            Event::LostWrites { group, commit, last_index } => {
                tracing::error!(%group, commit, last_index, "the disk lost acknowledged entries: the member does not vote until it has caught up");
            }
            Event::Undecodable { group, index } => {
                tracing::error!(%group, index, "skipped undecodable log entry");
            }
            Event::Malformed { group, from } => {
                tracing::warn!(%group, peer = %transport.name_of(from), "malformed raft message dropped");
            }
            Event::SnapshotSent { group, to } => tracing::info!(%group, peer = %transport.name_of(to), "snapshot sent"),
            Event::SnapshotFailed { group, to } => {
                tracing::warn!(%group, peer = %transport.name_of(to), "snapshot transfer failed");
            }
            Event::Role { .. } | Event::Membership { .. } | Event::Changed { .. } | Event::Read { .. } => {}
        }),
        on_fatal: Box::new(move |error| {
            log_write_failed(database, error);
        }),
    }
}

fn shared_lane(class: TrafficClass) -> Lane {
    match class {
        TrafficClass::Control => Lane::Control,
        TrafficClass::Append => Lane::Append,
        TrafficClass::Bulk => Lane::Bulk,
    }
}

fn frame(batch: peer::RaftBatch) -> peer::Frame {
    peer::Frame { kind: Some(peer::frame::Kind::Raft(batch)) }
}

struct QueueSink(Transport);

impl PeerSink for QueueSink {
    fn send(&self, to: NodeId, class: TrafficClass, batch: peer::RaftBatch) -> bool {
        self.0.send(to, shared_lane(class), frame(batch)).is_ok()
    }

    fn window_scale(&self) -> usize {
        self.0.window_scale()
    }
}

struct MetadataSink {
    transport: Transport,
}

impl PeerSink for MetadataSink {
    fn send(&self, to: NodeId, class: TrafficClass, batch: peer::RaftBatch) -> bool {
        // Followers dial the lane too, so that it is ready when they are elected.
        if !Defect::NoMetadataLane.is_injected() {
            self.transport.enable_metadata_lane();
        }

        // Appends may overtake each other when the lane opens. Raft recovers from that as it does from a loss.
        let has_own_lane = class != TrafficClass::Control && self.transport.is_open(to, Lane::Metadata);
        let lane = if has_own_lane { Lane::Metadata } else { shared_lane(class) };
        self.transport.send(to, lane, frame(batch)).is_ok()
    }

    fn window_scale(&self) -> usize {
        self.transport.window_scale()
    }
}

/// Routes incoming frames to the Raft hosts, queues and sessions.
pub(super) fn receive_frames(transport: &Transport, meta: &Host<MetaMachine>, hosts: &Arc<QueueHosts>) {
    for lane in [Lane::Control, Lane::Append, Lane::Bulk, Lane::Metadata] {
        let meta = meta.clone();
        let queues = hosts.quorum.clone();
        transport.on_frame(
            lane,
            Arc::new(move |from, frame| {
                let Some(peer::frame::Kind::Raft(mut batch)) = frame.kind else { return };
                let metadata: Vec<_> = batch.messages.extract_if(.., |m| m.group == GroupId::METADATA.0).collect();
                if !metadata.is_empty() {
                    meta.deliver(from, peer::RaftBatch { messages: metadata });
                }
                if !batch.messages.is_empty() {
                    queues.deliver(from, batch);
                }
            }),
        );
    }

    let queues = hosts.quorum.clone();
    transport.throttle(Lane::Append, Box::new(move || queues.is_backlogged()));

    let hosts = Arc::downgrade(hosts);
    transport.on_frame(
        Lane::Queue,
        Arc::new(move |from, frame| {
            if let (Some(peer::frame::Kind::Broker(payload)), Some(hosts)) = (frame.kind, hosts.upgrade()) {
                hosts.queue_transport.received(from, payload, &hosts.metadata);
            }
        }),
    );
}
