//! What can be wrong with a cluster, and how it is reported.

use std::fmt::Write as _;

use serde::{Serialize, Serializer};
use serde_json::Value;

use super::GroupName;

/// How urgent a finding is, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Clients are not served.
    Critical,
    /// Clients are served, but something is broken.
    Warning,
    /// The state was chosen by an operator, or is harmless by itself. Such a finding fails no check.
    Info,
}

impl Severity {
    /// The severity's name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
            Severity::Info => "info",
        }
    }
}

/// What is wrong: the most urgent first, and causes before their effects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Problem {
    /// Changes of the metadata do not reach a node.
    NoMetadataLeader,
    /// A node is short of memory or disk space.
    Alarm,
    /// Queues do not serve.
    Unavailable,
    /// A node is silent or gone.
    NodeDown,
    /// A node is connected and does not serve.
    NodeUnresponsive,
    /// A second process uses a node's name.
    DuplicateNode,
    /// A node's list names nodes of another cluster.
    SeparateCluster,
    /// The sides of a former partition have different legacy tables.
    TablesDiverged,
    /// The cluster lacks nodes that a node's configuration names or counts.
    MissingNodes,
    /// Messages wait, because a node's disk has no room for them.
    NoRoomForMessages,
    /// A node's disk is much slower than its peers'.
    SlowDisk,
    /// Two running nodes have no direct link.
    LinkDown,
    /// Some nodes reach each other only through one node.
    SoleRelay,
    /// Replicas do not run, although their node does.
    ReplicaDown,
    /// Replicas have entries that cannot be read.
    ReplicaDamaged,
    /// Replicas cannot catch up or be repaired without setting their node's disk alarm.
    NoRoomToCatchUp,
    /// Replicas are catching up.
    ReplicaBehind,
    /// Groups are one failure from stopping.
    AtRisk,
    /// Durable classic queues have one copy, because the cluster has two nodes.
    SingleCopy,
    /// Queues cannot pass on their dead letters or held messages.
    OutboxStalled,
    /// A target does not take the results of atomic commits.
    ResultsStalled,
    /// Commits were refused because they could not be atomic.
    CommitsRefused,
    /// Queues without a dead-letter exchange keep retrying messages that fail every time.
    PoisonMessages,
    /// Streams have little or no room for new names of publishers or of stored offsets.
    TooManyStreamNames,
    /// Shovels or federation upstreams have URIs that were stored under another cluster secret.
    UndecryptableUri,
    /// A boot has not applied some objects of its definitions.
    SkippedDefinitions,
    /// A shovel or a federation link cannot forward some or all of its messages.
    ShovelFailed,
    /// A federation link cannot drain a queue that it has left at an upstream.
    StrandedUpstreamQueue,
    /// A virtual host is at its quota of bytes.
    QuotaReached,
    /// Long-absent MQTT sessions nearly fill their share of a node, or some were evicted.
    AbsentSessions,
    /// Durable STOMP subscriptions without a subscriber take much of a node.
    AbandonedSubscriptions,
    /// A warm standby does not keep up with its primary, or its promotion is stuck.
    StandbyBehind,
    /// A warm standby lacks the messages of durable queues, although nobody chose that.
    NotCopied,
    /// The last scheduled backup failed, or may lack messages.
    BackupFailed,
    /// Two intervals have passed without a clean backup.
    BackupOverdue,
    /// Another host has asked for metrics with names, and has not logged in.
    ScrapeRefused,
    /// Disks are slow, and no peer's is known to be much better.
    SlowWrites,
    /// A node cannot resolve a peer's host name. If that cuts the peer off, another finding says so.
    NameUnresolved,
    /// A node's wall clock differs from the median of all nodes' clocks.
    WrongClock,
    /// Groups were given too few replicas to survive a failure.
    FewReplicas,
    /// The loss of one node or zone would stop queues whose settings ask for more redundancy, or the metadata store.
    WeakPlacement,
    /// Streams have so many names of publishers or of stored offsets that they forget unused ones.
    ManyStreamNames,
    /// Bindings of headers exchanges have a list or a table as a value.
    ListInBinding,
    /// A policy has keys without effect, or applies to none of its queues.
    IneffectivePolicy,
    /// A policy asks for atomic commits of queues that are not quorum queues.
    NotAtomic,
    /// A certificate in use expires soon, or has expired.
    CertificateExpiring,
    /// A node's configuration files no longer load.
    ConfigInvalid,
    /// A node's configuration files have changed since its boot.
    ConfigChanged,
    /// A key that must be the same on all nodes is not.
    ConfigDiffers,
    /// Nodes still accept the previous cluster secret.
    PreviousSecret,
    /// Old backups could not be deleted.
    BackupNotPruned,
    /// A node is drained.
    Maintenance,
    /// The cluster is a warm standby.
    Standby,
    /// A standby is promoted for a drill, and copies nothing.
    StandbyDrill,
}

impl Problem {
    /// All problems. The metrics always have a sample for each one, even if it has no finding.
    pub const ALL: [Problem; 54] = [
        Problem::NoMetadataLeader,
        Problem::Alarm,
        Problem::Unavailable,
        Problem::NodeDown,
        Problem::NodeUnresponsive,
        Problem::DuplicateNode,
        Problem::SeparateCluster,
        Problem::TablesDiverged,
        Problem::MissingNodes,
        Problem::NoRoomForMessages,
        Problem::SlowDisk,
        Problem::LinkDown,
        Problem::SoleRelay,
        Problem::ReplicaDown,
        Problem::ReplicaDamaged,
        Problem::NoRoomToCatchUp,
        Problem::ReplicaBehind,
        Problem::AtRisk,
        Problem::SingleCopy,
        Problem::OutboxStalled,
        Problem::ResultsStalled,
        Problem::CommitsRefused,
        Problem::PoisonMessages,
        Problem::TooManyStreamNames,
        Problem::UndecryptableUri,
        Problem::SkippedDefinitions,
        Problem::ShovelFailed,
        Problem::StrandedUpstreamQueue,
        Problem::QuotaReached,
        Problem::AbsentSessions,
        Problem::AbandonedSubscriptions,
        Problem::StandbyBehind,
        Problem::NotCopied,
        Problem::BackupFailed,
        Problem::BackupOverdue,
        Problem::ScrapeRefused,
        Problem::SlowWrites,
        Problem::NameUnresolved,
        Problem::WrongClock,
        Problem::FewReplicas,
        Problem::WeakPlacement,
        Problem::ManyStreamNames,
        Problem::ListInBinding,
        Problem::IneffectivePolicy,
        Problem::NotAtomic,
        Problem::CertificateExpiring,
        Problem::ConfigInvalid,
        Problem::ConfigChanged,
        Problem::ConfigDiffers,
        Problem::PreviousSecret,
        Problem::BackupNotPruned,
        Problem::Maintenance,
        Problem::Standby,
        Problem::StandbyDrill,
    ];

    /// The problem's name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Problem::NoMetadataLeader => "no_metadata_leader",
            Problem::Alarm => "alarm",
            Problem::Unavailable => "unavailable",
            Problem::NodeDown => "node_down",
            Problem::NodeUnresponsive => "node_unresponsive",
            Problem::DuplicateNode => "duplicate_node",
            Problem::SeparateCluster => "separate_cluster",
            Problem::TablesDiverged => "tables_diverged",
            Problem::MissingNodes => "missing_nodes",
            Problem::NoRoomForMessages => "no_room_for_messages",
            Problem::SlowDisk => "slow_disk",
            Problem::LinkDown => "link_down",
            Problem::SoleRelay => "sole_relay",
            Problem::ReplicaDown => "replica_down",
            Problem::ReplicaDamaged => "replica_damaged",
            Problem::NoRoomToCatchUp => "no_room_to_catch_up",
            Problem::ReplicaBehind => "replica_behind",
            Problem::AtRisk => "at_risk",
            Problem::SingleCopy => "single_copy",
            Problem::OutboxStalled => "outbox_stalled",
            Problem::ResultsStalled => "results_stalled",
            Problem::CommitsRefused => "commits_refused",
            Problem::PoisonMessages => "poison_messages",
            Problem::TooManyStreamNames => "too_many_stream_names",
            Problem::UndecryptableUri => "undecryptable_uri",
            Problem::SkippedDefinitions => "skipped_definitions",
            Problem::ShovelFailed => "shovel_failed",
            Problem::StrandedUpstreamQueue => "stranded_upstream_queue",
            Problem::QuotaReached => "quota_reached",
            Problem::AbsentSessions => "absent_sessions",
            Problem::AbandonedSubscriptions => "abandoned_subscriptions",
            Problem::StandbyBehind => "standby_behind",
            Problem::NotCopied => "not_copied",
            Problem::BackupFailed => "backup_failed",
            Problem::BackupOverdue => "backup_overdue",
            Problem::ScrapeRefused => "scrape_refused",
            Problem::SlowWrites => "slow_writes",
            Problem::NameUnresolved => "name_unresolved",
            Problem::WrongClock => "wrong_clock",
            Problem::FewReplicas => "few_replicas",
            Problem::WeakPlacement => "weak_placement",
            Problem::ManyStreamNames => "many_stream_names",
            Problem::ListInBinding => "list_in_binding",
            Problem::IneffectivePolicy => "ineffective_policy",
            Problem::NotAtomic => "not_atomic",
            Problem::CertificateExpiring => "certificate_expiring",
            Problem::ConfigInvalid => "config_invalid",
            Problem::ConfigChanged => "config_changed",
            Problem::ConfigDiffers => "config_differs",
            Problem::PreviousSecret => "previous_secret",
            Problem::BackupNotPruned => "backup_not_pruned",
            Problem::Maintenance => "maintenance",
            Problem::Standby => "standby",
            Problem::StandbyDrill => "standby_drill",
        }
    }

    /// How urgent it is.
    pub fn severity(self) -> Severity {
        match self {
            Problem::NoMetadataLeader | Problem::Alarm | Problem::Unavailable => Severity::Critical,
            Problem::SlowWrites
            | Problem::NameUnresolved
            | Problem::WrongClock
            | Problem::FewReplicas
            | Problem::WeakPlacement
            | Problem::ManyStreamNames
            | Problem::ListInBinding
            | Problem::IneffectivePolicy
            | Problem::NotAtomic
            | Problem::CertificateExpiring
            | Problem::ConfigInvalid
            | Problem::ConfigChanged
            | Problem::ConfigDiffers
            | Problem::PreviousSecret
            | Problem::BackupNotPruned
            | Problem::Maintenance
            | Problem::Standby
            | Problem::StandbyDrill => Severity::Info,
            _ => Severity::Warning,
        }
    }
}

impl Serialize for Problem {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// One problem, with all that it affects.
#[derive(Debug, Clone, Serialize)]
pub struct Finding {
    /// What is wrong.
    pub problem: Problem,
    /// The severity of `problem`.
    pub severity: Severity,
    /// The nodes at fault.
    pub nodes: Vec<String>,
    /// The first of the affected queues, which may include the metadata store.
    pub queues: Vec<GroupName>,
    /// The number of affected queues, including those that `queues` leaves out.
    pub queue_count: usize,
    /// What was seen and what follows from it, in a sentence or two.
    pub reason: String,
    /// What to do, in a sentence that leads to the command.
    pub remedy: &'static str,
    /// A shell command. Words in capitals are for the operator to fill in.
    pub command: String,
}

impl Finding {
    /// Whether this finding is at least as severe as `threshold` and, if `node` is given, names that node.
    pub fn fails(&self, threshold: Severity, node: Option<&str>) -> bool {
        self.severity <= threshold && node.is_none_or(|node| self.nodes.iter().any(|named| named == node))
    }
}

/// Formats a finding as text. The input is JSON, because a newer node may report a problem that this release cannot
/// decode.
pub fn describe(item: &Value) -> String {
    let [problem, severity, reason, remedy, command] =
        ["problem", "severity", "reason", "remedy", "command"].map(|key| item[key].as_str().unwrap_or_default());
    let mut text = format!("{problem} ({severity}): {reason}\n");

    let queues = item["queues"].as_array().map(Vec::as_slice).unwrap_or_default();
    for queue in queues {
        let _ = match queue["vhost"].as_str() {
            Some(vhost) => {
                writeln!(text, "  * queue '{}' in vhost '{vhost}'", queue["name"].as_str().unwrap_or_default())
            }
            None => writeln!(text, "  * the metadata store"),
        };
    }
    let more = item["queue_count"].as_u64().unwrap_or_default().saturating_sub(queues.len() as u64);
    if more > 0 {
        let _ = writeln!(text, "  * and {more} more");
    }
    format!("{text}  {remedy}\n    {command}")
}

/// `ok`, `warning` or `critical`.
pub fn status_of(findings: &[Finding]) -> &'static str {
    let worst = findings.iter().map(|finding| finding.severity).min();
    worst.filter(|worst| *worst != Severity::Info).map_or("ok", Severity::name)
}
