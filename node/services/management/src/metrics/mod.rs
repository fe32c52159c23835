//! This node's metrics in Prometheus' text format.

mod attention;
pub mod page;

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use warren_broker::Broker;
use warren_broker::alarms::Resource;
use warren_broker::dead_letter::{REASONS, Treatment};
use warren_broker::identity::queue_type;
use warren_broker::symptoms::AtomicCommits;
use warren_metastore::records::QueueKind;
use warren_net::TlsAcceptor;
use warren_raft::log_store::LogStoreStats;
use warren_raft::runtime::RuntimeStats;
use warren_raft::transport::Lane;

use self::page::{Column, Page, labels};
use crate::health::{Health, NodeSummary, Problem};
use crate::standby::{Lag, State, drill_lag_seconds};
use crate::{Process, Result, peers};

/// The statistics of one of the node's two Raft databases: that of the metadata or that of the queues.
pub struct Database {
    /// Its label.
    pub name: &'static str,
    /// Its groups and their log writer.
    pub host: RuntimeStats,
    /// Its files.
    pub store: LogStoreStats,
}

/// Families with a sample for each database.
const FAMILIES: &[Column<Database>] = &[
    ("warren_raft_groups", "Raft groups with a member here.", |d| d.host.groups.groups),
    ("warren_raft_groups_awake", "Groups that are not hibernating.", |d| d.host.groups.awake),
    ("warren_raft_groups_led", "Groups that are led here.", |d| d.host.groups.leading),
    ("warren_raft_groups_standing", "Groups whose member here is a candidate.", |d| d.host.groups.candidates),
    ("warren_raft_groups_stopped", "Groups whose member here stopped; its log is kept.", |d| d.host.groups.stopped),
    ("warren_raft_groups_amnesia", "Groups whose log here lost acknowledged writes.", |d| d.host.groups.lost_writes),
    ("warren_raft_disk_slow", "1 while this node leaves leading to peers with much faster disks.", |d| {
        d.host.disk_is_slow.into()
    }),
    ("warren_raft_uncommitted_entries", "Entries appended here and not committed.", |d| {
        d.host.groups.uncommitted_entries
    }),
    ("warren_raft_uncommitted_bytes", "Bytes appended here and not committed.", |d| d.host.groups.uncommitted_bytes),
    ("warren_raft_waiting_requests", "Requests that wait to be appended.", |d| d.host.groups.waiting_requests),
    ("warren_raft_waiting_mail", "Messages that wait for the groups' threads.", |d| d.host.waiting_mail),
    ("warren_raft_tail_bytes", "Applied entries kept for followers a little behind.", |d| d.host.groups.tail_bytes),
    ("warren_raft_cache_bytes", "Size of the entry cache.", |d| d.host.cache_bytes),
    ("warren_raft_cache_limit_bytes", "Limit of the entry cache.", |d| d.host.cache_limit),
    ("warren_raft_snapshots_sending", "Snapshots being sent to followers.", |d| d.host.groups.sending),
    ("warren_raft_snapshots_sending_bytes", "Memory of snapshots being sent.", |d| d.host.groups.sending_bytes),
    ("warren_raft_snapshots_receiving", "Snapshots being received.", |d| d.host.groups.receiving),
    ("warren_raft_snapshots_receiving_bytes", "Memory of snapshots being received.", |d| d.host.groups.receiving_bytes),
    ("warren_log_writes_in_flight", "Batches handed to the disk and not synced.", |d| d.host.groups.writes_in_flight),
    ("warren_log_waiting_batches", "Batches that waited when the last write began.", |d| d.host.waiting_writes),
    ("warren_log_syncs_total", "Synced writes of the log.", |d| d.host.written.syncs),
    ("warren_log_batches_total", "Batches written to the log.", |d| d.host.written.batches),
    ("warren_log_written_bytes_total", "Bytes written to the log, before the database's framing.", |d| {
        d.host.written.bytes
    }),
    ("warren_store_disk_bytes", "The database's files.", |d| d.store.disk_bytes),
    ("warren_store_memory_bytes", "The database's tables, indexes and cache in memory.", |d| d.store.memory_bytes),
    ("warren_store_segments", "Segments of the log that hold something.", |d| d.store.segments),
];

/// The databases of the metadata and of the queues. Looks at every group.
#[warren_env::boxed]
pub async fn databases(broker: &Broker) -> [Database; 2] {
    let [metadata_store, queues_store] = broker.store_stats().await;
    let metadata = match broker.metadata().host() {
        Some(host) => host.runtime_stats().await,
        None => RuntimeStats::default(),
    };
    [
        Database { name: "metadata", host: metadata, store: metadata_store },
        Database { name: "queues", host: broker.queues().runtime_stats().await, store: queues_store },
    ]
}

/// Renders all metrics.
#[warren_env::boxed]
pub async fn render(process: &dyn Process) -> Result<String> {
    let databases = databases(process.broker()?).await;
    let mut page = Page::new("");
    write(&mut page, process, &databases)?;
    Ok(page.text)
}

/// Renders the health of the whole cluster. Unlike the other metrics, it waits for other nodes.
#[warren_env::boxed]
pub async fn render_health(process: &dyn Process) -> Result<String> {
    let (health, needing_attention) = tokio::join!(Health::survey(process), attention::findings(process));
    let health = health?;
    let mut page = Page::new("");
    if let Some(findings) = needing_attention {
        attention::write(&mut page, &findings);
    }

    let findings = health.findings();
    let of = |problem: Problem| findings.iter().filter(move |finding| finding.problem == problem);
    let labels_of = |problem: Problem| labels(&[("problem", problem.name()), ("severity", problem.severity().name())]);
    let counts = Problem::ALL.map(|problem| (labels_of(problem), of(problem).count() as u64));
    page.metric("warren_health_findings", "Findings about the cluster.", counts);
    let queues = Problem::ALL
        .map(|problem| (labels_of(problem), of(problem).map(|found| found.queue_count as u64).sum::<u64>()));
    page.metric("warren_health_affected_queues", "Queues that the findings affect, once for each.", queues);

    let nodes = health.node_summaries();
    let mut by_node = |name: &str, help: &str, value: fn(&NodeSummary) -> u64| {
        page.metric(name, help, nodes.iter().map(|node| (labels(&[("member", &node.name)]), value(node))));
    };
    by_node("warren_health_safe_to_stop", "Whether every group keeps a majority without the node.", |node| {
        node.safe_to_stop.into()
    });
    by_node("warren_health_replicas_behind", "Replicas on the node that are catching up.", |node| node.behind as u64);
    by_node("warren_health_max_lag_entries", "The most log entries that a replica on the node lacks.", |node| {
        node.max_lag
    });
    Ok(page.text)
}

fn recent_history(page: &mut Page, broker: &Broker) {
    let usage = broker.router().history.usage();
    page.single("warren_recent_history_bytes", "Memory of the exchanges' histories.", usage.bytes as u64);
    page.single("warren_recent_history_limit_bytes", "The most memory that histories take.", usage.limit as u64);
    page.single("warren_recent_history_evicted_total", "Messages that histories had no room for.", usage.evicted);
}

fn backups(page: &mut Page, broker: &Broker) {
    let Some(status) = crate::backup_schedule::Status::read(broker) else { return };
    let seconds = status.record.last_clean.map_or(0, |run| run.updated_ms / 1000);
    let help = "When the last clean scheduled backup ended, or 0 if there is none.";
    page.single("warren_backup_last_success_timestamp_seconds", help, seconds);
    page.single(
        "warren_backup_interval_seconds",
        "The time between scheduled backups.",
        status.plan.interval.as_secs(),
    );
}

fn clock(page: &mut Page) {
    let seconds = warren_broker::clock::wall_error_ms() as f64 / 1000.0;
    let help = "How far this node's wall clock is ahead of the median of all nodes' clocks.";
    page.gauge("warren_clock_offset_seconds", help, [("", seconds)]);
}

fn certificates(page: &mut Page, process: &dyn Process) {
    // Collect the expiry times by file, because several listeners may share a certificate file.
    let mut ends = BTreeMap::new();
    for listener in process.listeners() {
        for file in listener.tls.iter().flat_map(TlsAcceptor::certificates_in_use) {
            let Some(end) = file.certificates.iter().map(|certificate| certificate.not_after()).min() else { continue };
            let seconds = end.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
            let earliest = ends.entry(labels(&[("file", &file.path.display().to_string())])).or_insert(seconds);
            *earliest = seconds.min(*earliest);
        }
    }
    page.metric(
        "warren_certificate_expiry_timestamp_seconds",
        "When the first certificate in use of a file expires.",
        ends,
    );
}

fn repairs(page: &mut Page, broker: &Broker) {
    let stats = broker.repairs().stats();
    let replicas = broker.repairs().damaged_groups().len() as u64;
    page.single("warren_damaged_replicas", "Replicas here with log entries that cannot be read.", replicas);
    page.single("warren_damaged_entries_total", "Log entries that were found damaged.", stats.damaged_entries);
    page.single("warren_repaired_entries_total", "Log entries that a peer has replaced.", stats.repaired_entries);
    page.single("warren_scrub_bytes_total", "Bytes that were scrubbed.", stats.scrubbed_bytes);
    page.single("warren_scrub_damaged_total", "Damaged entries and segments that scrubs found.", stats.scrub_finds);
    page.single("warren_scrub_passes_total", "Background scrubs of all replicas here.", stats.scrub_passes);
}

fn standby(page: &mut Page, broker: &Broker) {
    if let Some(seconds) = drill_lag_seconds(broker) {
        page.gauge("warren_standby_drill_seconds", "For how long a drill has stopped the copy.", [("", seconds)]);
    }

    let Some(lag) = Lag::read(broker) else { return };
    let is_following = u64::from(lag.state == State::Following);
    page.single(
        "warren_standby_following",
        "1 while the standby has a complete copy and reaches its primary.",
        is_following,
    );
    page.single("warren_standby_lag_bytes", "What the standby lacked at its last contact.", lag.lag_bytes);
    page.gauge(
        "warren_standby_lag_seconds",
        "How much of the primary's latest work a promotion would lose.",
        [("", lag.lag_seconds)],
    );
}

/// Adds the metrics of [`render`] that the page lacks. Their names are complete, so its prefix must be empty.
pub fn write(page: &mut Page, process: &dyn Process, databases: &[Database]) -> Result<()> {
    let broker = process.broker()?;
    for (name, help, value) in FAMILIES {
        page.metric(name, help, databases.iter().map(|d| (labels(&[("database", d.name)]), value(d))));
    }
    of_peers(page, broker);
    let reaches_leader = u64::from(broker.metadata().reaches_leader());
    page.single("warren_metadata_leader_reachable", "Whether changes of the metadata reach this node.", reaches_leader);
    page.single("rabbitmq_connections", "Client connections.", broker.connections().len() as u64);
    let queues = broker.metadata().projections().load().queues().count();
    page.single("rabbitmq_queues", "Queues of the cluster.", queues as u64);
    dead_letters(page, broker);
    atomic_commits(page, broker);
    gates(page, broker);
    classic_store(page, broker);
    streams(page, broker);
    repairs(page, broker);
    recent_history(page, broker);
    certificates(page, process);
    clock(page);
    backups(page, broker);
    for family in process.frontend_metrics(broker) {
        page.metric(family.name, family.help, family.samples);
    }
    let [events, traces] = broker.metadata().events().dropped();
    page.single("warren_events_dropped_total", "Events that missed a bound queue for lack of room.", events);
    page.single("warren_traces_dropped_total", "Traced messages that missed a bound queue for lack of room.", traces);
    let entries = broker.metadata().events().history.dropped();
    page.single("warren_history_dropped_total", "Entries that the history could not store.", entries);
    let lines = process.dropped_log_lines().into_iter().map(|(name, lines)| (labels(&[("output", name)]), lines));
    page.metric("warren_log_lines_dropped_total", "Lines that an output of the log could not take.", lines);
    let refused = broker.stats().flows().refused();
    page.single("warren_stats_flows_refused_total", "Times that a pair of objects got no counters.", refused);
    alarms(page, broker);
    quotas(page, broker);
    shovels(page, broker);
    standby(page, broker);
    let resident = process.resident_memory().unwrap_or_default();
    page.single("rabbitmq_process_resident_memory_bytes", "Memory of the process.", resident);
    let allocated = process.allocator_stats();
    page.metric(
        "warren_memory_bytes",
        "Allocator statistics.",
        allocated.into_iter().map(|(kind, bytes)| (labels(&[("kind", kind)]), bytes)),
    );
    Ok(())
}

/// Writes this node's alarms, with their limits and measurements, under RabbitMQ's names. An unknown value has no
/// sample.
fn alarms(page: &mut Page, broker: &Broker) {
    let short = broker.alarms().own();
    let stats = broker.alarms().stats();
    for (name, help, resource) in [
        ("rabbitmq_alarms_memory_used_watermark", "Whether the memory alarm of this node is set.", Resource::Memory),
        ("rabbitmq_alarms_free_disk_space_watermark", "Whether the disk alarm of this node is set.", Resource::Disk),
    ] {
        page.single(name, help, u64::from(short.contains(resource)));
    }
    page.single("rabbitmq_alarms_file_descriptor_limit", "Always 0: file descriptors raise no alarm.", 0);
    for (name, help, bytes) in [
        ("rabbitmq_resident_memory_limit_bytes", "Memory above which the alarm is set.", Some(stats.memory_limit)),
        ("rabbitmq_disk_space_available_bytes", "Free disk space.", stats.disk_free),
        (
            "rabbitmq_disk_space_available_limit_bytes",
            "Free disk space below which the alarm is set.",
            Some(stats.disk_limit),
        ),
    ] {
        page.single(name, help, bytes);
    }
}

/// Writes the limit and usage of each virtual host that has a quota. The values are cluster-wide, so all nodes report
/// the same.
fn quotas(page: &mut Page, broker: &Broker) {
    let quotas = broker.quotas().all();
    let label = |vhost: &str| labels(&[("vhost", vhost)]);
    let limits = quotas.iter().map(|(vhost, usage)| (label(vhost), usage.limit));
    page.metric("warren_vhost_quota_bytes", "The virtual host's limit max-bytes.", limits);
    let used = quotas.iter().map(|(vhost, usage)| (label(vhost), usage.used));
    page.metric("warren_vhost_quota_used_bytes", "Bytes in the whole cluster that count against it.", used);
}

fn atomic_commits(page: &mut Page, broker: &Broker) {
    let commits = broker.stats().totals::<AtomicCommits>();
    page.single("warren_atomic_commits_total", "Atomic commits of this node's clients.", commits.committed());
    page.single(
        "warren_atomic_commits_refused_total",
        "Commits refused because they could not be atomic.",
        commits.refused(),
    );
}

/// Messages that left queues unconsumed, under RabbitMQ's names.
fn dead_letters(page: &mut Page, broker: &Broker) {
    let dead = broker.dead_letters();
    let labels_of = |kind: QueueKind, strategy: Treatment| {
        labels(&[("queue_type", queue_type(kind)), ("dead_letter_strategy", strategy.name())])
    };
    for reason in REASONS {
        let name = format!("rabbitmq_global_messages_dead_lettered_{}_total", reason.name());
        let mut samples = Vec::new();
        for kind in [QueueKind::Quorum, QueueKind::Classic] {
            let of_reason = dead.counts(kind).filter(|(other, ..)| *other == reason);
            samples.extend(of_reason.map(|(_, treatment, count)| (labels_of(kind, treatment), count)));
        }
        if reason.name() == "maxlen" {
            samples.push((
                labels_of(QueueKind::MqttQos0, Treatment::Disabled),
                broker.queue_transport().mailboxes().dropped(),
            ));
        }
        page.metric(&name, "Messages that left queues led by this node unconsumed, for this reason.", samples);
    }
    page.metric(
        "rabbitmq_global_messages_dead_lettered_confirmed_total",
        "Dead-lettered messages that all of their targets have confirmed.",
        [(labels_of(QueueKind::Quorum, Treatment::AtLeastOnce), dead.confirmed())],
    );
    let drops = dead.drops().counts().map(|(cause, count)| (labels(&[("cause", cause)]), count));
    page.metric("warren_dead_letters_dropped_total", "Dead-lettered messages that were dropped, by cause.", drops);
}

fn gates(page: &mut Page, broker: &Broker) {
    let totals = broker.gate_totals();
    for (name, help, counter) in [
        ("warren_deduplication_duplicates_total", "Publishes that were dropped for their key.", &totals.duplicates),
        ("warren_deduplication_evictions_total", "Keys that were forgotten early for lack of room.", &totals.evictions),
        ("warren_held_messages_routed_total", "Messages that exchanges held and then routed.", &totals.routed),
        ("warren_held_messages_unroutable_total", "Held messages that had no route when due.", &totals.unroutable),
    ] {
        page.single(name, help, counter.load(std::sync::atomic::Ordering::Relaxed));
    }
    let paced = broker.sessions().paced_publishes();
    page.single("warren_paced_publishes_total", "Publishes whose confirm waited for consumers.", paced);
    let dropped = broker.sessions().dropped_publishes();
    page.single(
        "warren_publishes_dropped_total",
        "Publishes without a confirm that were refused, or discarded by a close.",
        dropped,
    );
    let replies = broker.sessions().dropped_replies();
    page.single("warren_direct_replies_dropped_total", "Direct replies that did not reach their requester.", replies);
}

fn classic_store(page: &mut Page, broker: &Broker) {
    let stats = broker.classic().store_stats();
    page.single("warren_classic_store_disk_bytes", "Size of the classic queues' segments.", stats.disk_bytes);
    page.single("warren_classic_store_live_bytes", "Segment bytes that still hold messages.", stats.live_bytes);
    page.single("warren_classic_store_memory_bytes", "Classic queue messages in memory.", stats.memory_bytes);
}

fn streams(page: &mut Page, broker: &Broker) {
    let streams = broker.router().streams();
    let mut bytes = 0;
    let mut segments = 0;
    let mut missing = 0;
    for status in streams.groups().into_iter().filter_map(|group| streams.local_status(group)) {
        bytes += status.extent.unwrap_or_default().bytes;
        segments += status.segments;
        missing += status.missing_bytes;
    }
    page.single("warren_stream_bytes", "Size of the stream replicas here.", bytes);
    page.single("warren_stream_segments", "Segments of the stream replicas here.", segments);
    page.single("warren_stream_missing_bytes", "Stream bytes yet to be verified or copied.", missing);
    page.single("warren_stream_copied_bytes_total", "Stream bytes copied from other replicas.", streams.copied_bytes());
}

fn shovels(page: &mut Page, broker: &Broker) {
    let workers = broker.parameters().extension().map(|service| service.worker_states()).unwrap_or_default();
    for (kinds, name, help, failed) in [
        (&["dynamic"][..], "rabbitmq_shovel_dynamic", "Dynamic shovels on this node.", "terminated"),
        (&["static"][..], "rabbitmq_shovel_static", "Static shovels on this node.", "terminated"),
        (&["exchange", "queue"][..], "rabbitmq_federation_links", "Federation links on this node.", "error"),
    ] {
        let count = |status: &str| {
            workers.iter().filter(|(kind, state)| kinds.contains(kind) && *state == status).count() as u64
        };
        page.metric(
            name,
            help,
            ["starting", "running", failed].map(|status| (labels(&[("status", status)]), count(status))),
        );
    }
}

fn of_peers(page: &mut Page, broker: &Broker) {
    let transport = broker.transport();
    let lane = |lane: Lane| match lane {
        Lane::Control => "control",
        Lane::Append => "append",
        Lane::Queue => "queue",
        Lane::Bulk => "bulk",
        Lane::Metadata => "metadata",
    };
    let up = transport
        .peers()
        .into_iter()
        .map(|(node, name, _)| (labels(&[("peer", &name)]), u64::from(transport.is_up(node))));
    page.metric("warren_peer_up", "Whether the peer is up.", up);
    let relayed = transport
        .peers()
        .into_iter()
        .map(|(node, name, _)| (labels(&[("peer", &name)]), u64::from(!transport.relays_to(node).is_empty())));
    page.metric("warren_peer_relayed", "Whether the peer is reached through another node.", relayed);
    let waiting = transport.waiting().into_iter().flat_map(|(node, lanes)| {
        let peer = peers::name(broker, node);
        Lane::ALL
            .into_iter()
            .zip(lanes)
            .map(move |(of, bytes)| (labels(&[("peer", &peer), ("lane", lane(of))]), bytes as u64))
    });
    page.metric("warren_peer_waiting_bytes", "Bytes queued for the peer.", waiting.collect::<Vec<_>>());
    let deliveries = broker.queue_transport().waiting().into_iter();
    let deliveries = deliveries.map(|(node, bytes)| (labels(&[("peer", &peers::name(broker, node))]), bytes as u64));
    page.metric("warren_peer_waiting_deliveries_bytes", "Bodies of deliveries that wait for the peer.", deliveries);
}
