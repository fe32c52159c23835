//! Builds the queue hosts and the router.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use warren_env::time::Instant;
use warren_proto::ids::GroupId;
use warren_queue_host::dead_letter::{DeadLetters, disk_share};
use warren_queue_host::queue::classic::{self, ClassicHost};
use warren_queue_host::queue::group::{CheckpointConfig, GroupContext};
use warren_queue_host::queue::hosts::QueueHosts;
use warren_queue_host::queue::key_eviction;
use warren_queue_host::queue::quarantine::Quarantine;
use warren_queue_host::queue_rpc::queue_transport::QueueTransport;
use warren_queue_host::queue_rpc::router::{ClientSettings, QueueRouter};
use warren_queue_host::standby::StandbyContext;
use warren_queue_host::stats::Stats;
use warren_queue_host::stream::Streams;
use warren_queues::quorum::{LATEST, SUPPORTED};
use warren_raft::driver::OpenError;
use warren_raft::log_store::{LogStore, StoreError};
use warren_recent_history::RecentHistory;

use super::group_metadata::NodeMetadata;
use super::{Boot, StartError, raft};
use crate::forget::Unreachable;

/// What queues report to background tasks.
pub(super) struct QueueReports {
    /// Queues whose `x-expires` has elapsed, and when it did.
    pub expired: mpsc::UnboundedReceiver<(GroupId, Instant)>,
    /// Queues that lost their last consumer.
    pub abandoned: mpsc::UnboundedReceiver<GroupId>,
    pub unreachable: Arc<Unreachable>,
}

/// Recovers this node's queues from disk.
pub(super) fn start_hosts(
    boot: &Boot,
    store: Arc<dyn LogStore>,
    (classic_store, recovered): (warren_classic_store::Store, classic::Machines),
    quarantine: &Quarantine,
) -> Result<(Arc<QueueHosts>, QueueReports), StartError> {
    let Boot { config, sessions, metadata, transport, .. } = boot;
    let directories = [config.data.clone(), config.queues_data.clone(), config.streams_data.clone()];
    warren_cluster::alarms::room::report_at_boot(transport, &config.alarms, &directories);

    let me = sessions.node();
    let queue_transport = Arc::new(QueueTransport::new(Arc::clone(sessions), transport.clone(), Handle::current()));
    let (unused, expired) = mpsc::unbounded_channel();
    let (last_consumer_left, abandoned) = mpsc::unbounded_channel();
    let unreachable = Arc::new(Unreachable::default());

    let checkpoints = CheckpointConfig::default();
    #[cfg(feature = "simulation")]
    let checkpoints = super::simulation::tune(checkpoints);

    let group_metadata = NodeMetadata {
        metadata: metadata.clone(),
        flags: Arc::clone(&boot.flags),
        has_timeout_key: config.queues.consumer_disconnected_timeout.is_some(),
        unreachable: Arc::clone(&unreachable),
    };
    let groups = Arc::new(GroupContext {
        takeovers: Default::default(),
        poisoned: Default::default(),
        default_priority_mode: config.queues.default_priority_mode,
        requeues_to_back: config.queues.requeues_to_back,
        me,
        sessions: Arc::clone(sessions),
        queue_transport: Arc::clone(&queue_transport),
        checkpoints,
        supported: *SUPPORTED.start()..=config.queues.machine_version.min(LATEST),
        metadata: Arc::new(group_metadata),
        dead_letters: Arc::new(DeadLetters::new(Handle::current())),
        unused,
        totals: Arc::default(),
        standby: Arc::new(StandbyContext::open(&config.data, boot.identity.incarnation)),
    });

    let directory = config.streams_data.join("streams");
    let budget = sessions.budget().deliveries.clone();
    let streams = Arc::new(Streams::new(directory, metadata.clone(), transport.clone(), budget, |error| {
        super::stores::log_write_failed("streams", StoreError::Write(error.to_string()))
    }));
    streams.register_calls(&boot.calls);

    let quorum = raft::start_quorum_host(boot, store, Arc::clone(&groups), &streams)?;
    for unopened in quorum.unopened().iter() {
        if matches!(unopened.error, OpenError::Store(StoreError::Corrupt(_))) {
            quarantine.note_corruption(unopened.record.group);
        }
    }

    let context = classic::Context {
        me,
        store: classic_store,
        journal: classic::JournalWriter::default(),
        sessions: Arc::clone(sessions),
        queue_transport: Arc::clone(&queue_transport),
        metadata: metadata.clone(),
        dead_letters: Arc::clone(&groups.dead_letters),
        runtime: Handle::current(),
        totals: Arc::clone(&groups.totals),
        abandoned: last_consumer_left,
    };
    let classic = Arc::new(ClassicHost::new(context, recovered));

    let incarnation = boot.identity.incarnation;
    let hosts = Arc::new(QueueHosts {
        me,
        incarnation,
        metadata: metadata.clone(),
        queue_transport,
        classic,
        quorum,
        streams,
        groups,
        heads: Default::default(),
        pauses: Arc::default(),
        disk_admission: Default::default(),
    });
    metadata.observe(hosts.clone());
    Ok((hosts, QueueReports { expired, abandoned, unreachable }))
}

/// Makes the hosts reachable for sessions.
pub(super) fn connect(boot: &Boot, hosts: &Arc<QueueHosts>) -> Arc<QueueRouter> {
    let entries = hosts.entry_reader();
    hosts.queue_transport.connect(hosts.clone(), Arc::clone(&entries));

    // The messages of recent-history exchanges get a 32nd of the memory watermark. Consuming frees none of that memory,
    // so it must stay far from raising the alarm.
    let history_bytes = boot.sessions.budget().intake.limit() / 4;
    let history = RecentHistory::new(
        hosts.me,
        boot.metadata.clone(),
        boot.transport.clone(),
        Arc::clone(&boot.flags),
        &boot.config.data,
        history_bytes,
    );
    let router = Arc::new(QueueRouter {
        history: Arc::new(history),
        me: hosts.me,
        sessions: Arc::clone(&boot.sessions),
        queue_transport: Arc::clone(&hosts.queue_transport),
        metadata: boot.metadata.clone(),
        flags: Arc::clone(&boot.flags),
        stats: Arc::new(Stats::new(boot.config.statistics).with_login_sources(boot.config.track_login_sources)),
        entries,
        disk: Arc::clone(hosts.quorum.disk()),
        settings: ClientSettings {
            consumer_timeout_ms: boot.config.queues.consumer_timeout_ms(),
            dead_letter_prefetch: boot.config.queues.dead_letter_prefetch,
            dead_letter_retry: boot.config.queues.dead_letter_retry,
            unroutable_limit: boot
                .config
                .queues
                .unroutable_limit
                .unwrap_or_else(|| disk_share(&boot.config.queues_data)),
        },
        locator: hosts.clone(),
        streams: Arc::clone(&hosts.streams),
        stopped: Default::default(),
        restarts: Default::default(),
        closed_channels: Default::default(),
    });
    router.register_calls(&boot.calls);
    key_eviction::register_calls(hosts, &boot.calls);
    warren_queue_host::standby::register_calls(hosts, &boot.calls);
    warren_queue_host::outbox::register_calls(hosts, &boot.calls);
    router
}
