//! The status, memory use and resource limits of this node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use warren_broker::alarms::{DiskLimit, MemoryLimit, Resource};
use warren_broker::{Broker, identity};

use crate::budget;
use crate::feature_flags::{self, FlagInfo};
use crate::{Actor, Code, Error, Listening, Process, ProcessInfo, Result};

/// The value of fields that describe the Erlang runtime.
pub const NOT_APPLICABLE: &str = "n/a";

/// The status of a node. Fields that need the broker are empty while it boots or its app is stopped.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct NodeStatus {
    pub node: String,
    pub product_name: &'static str,
    pub product_version: &'static str,
    pub rabbitmq_version: &'static str,
    /// `running`, or the current step of the boot or shutdown.
    pub state: String,
    pub is_under_maintenance: bool,
    pub listeners: Vec<ListenerInfo>,
    pub feature_flags: Vec<FlagInfo>,
    pub feature_flags_written_to_disk: Option<bool>,
    pub totals: Totals,
    pub alarms: Vec<&'static str>,
    pub vm_memory_high_watermark_setting: Option<Watermark>,
    pub vm_memory_high_watermark_limit: Option<u64>,
    pub disk_free_limit: Option<u64>,
    #[serde(flatten)]
    pub process: ProcessInfo,
}

/// This node's connections, and the cluster's queues and virtual hosts.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct Totals {
    pub connection_count: usize,
    pub queue_count: usize,
    pub virtual_host_count: usize,
}

/// The memory high watermark as it was set.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Watermark {
    /// A fraction of the available memory.
    Relative(f64),
    /// Bytes.
    Absolute(u64),
}

/// An open listener.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct ListenerInfo {
    pub node: String,
    pub protocol: String,
    pub interface: String,
    pub port: u16,
    pub purpose: String,
}

/// A file of queue data that was set aside instead of being deleted.
#[derive(Debug, Clone, Serialize)]
pub struct QuarantinedFile {
    /// Its path.
    pub file: String,
    /// Its size.
    pub bytes: u64,
}

/// Resident memory by category.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct MemoryBreakdown {
    /// Bytes; they add up to `total.rss`.
    #[serde(flatten)]
    pub categories: BTreeMap<&'static str, u64>,
    pub strategy: &'static str,
    pub total: MemoryTotal,
    /// The parts of the memory budget, which are contained in the categories.
    pub budget: BTreeMap<&'static str, budget::Usage>,
    /// Estimates of the allocated memory outside the budget. Empty where it was not asked for.
    pub objects: BTreeMap<&'static str, u64>,
}

/// The memory of the process in bytes, by method of measurement.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct MemoryTotal {
    pub rss: u64,
    pub allocated: u64,
    pub erlang: u64,
    /// The number of allocations since the start.
    pub allocations: u64,
}

/// The RabbitMQ version that this node reports. Without a running broker, it is the one that needs no feature flag.
pub fn client_version(process: &dyn Process) -> &'static str {
    process.broker().map_or(identity::CLIENT_VERSION, |broker| broker.feature_flags().client_version())
}

/// The status of this node.
#[warren_env::boxed]
pub async fn status(process: &dyn Process) -> NodeStatus {
    let broker = process.broker().ok();
    let feature_flags = match broker {
        Some(broker) => feature_flags::list(broker).await,
        None => Vec::new(),
    };
    let view = broker.map(|broker| broker.metadata().projections().load());
    let limits = broker.map(|broker| broker.alarms().stats());
    NodeStatus {
        node: process.own().name,
        product_name: identity::PRODUCT,
        product_version: identity::VERSION,
        rabbitmq_version: client_version(process),
        state: if process.is_ready() { "running".to_owned() } else { process.phase() },
        is_under_maintenance: broker.is_some_and(|broker| broker.maintenance().is_in_maintenance()),
        listeners: listeners(process),
        feature_flags,
        feature_flags_written_to_disk: broker.map(|broker| broker.feature_flags().member().is_written()),
        totals: Totals {
            connection_count: broker.map_or(0, |broker| broker.connections().len()),
            queue_count: view.as_ref().map_or(0, |view| view.queue_count()),
            virtual_host_count: view.as_ref().map_or(0, |view| view.vhosts().count()),
        },
        alarms: broker.map(|broker| broker.alarms().own()).unwrap_or_default().iter().map(Resource::name).collect(),
        vm_memory_high_watermark_setting: limits.map(|limits| match limits.memory_setting {
            MemoryLimit::Relative(fraction) => Watermark::Relative(fraction),
            MemoryLimit::Absolute(bytes) => Watermark::Absolute(bytes),
        }),
        vm_memory_high_watermark_limit: limits.map(|limits| limits.memory_limit),
        disk_free_limit: limits.map(|limits| limits.disk_limit),
        process: process.info(),
    }
}

/// The open listeners of this node.
pub fn listeners(process: &dyn Process) -> Vec<ListenerInfo> {
    let info = |Listening { interface, port, protocol, purpose, .. }| ListenerInfo {
        node: process.own().name,
        protocol: protocol.to_owned(),
        interface,
        port,
        purpose: purpose.to_owned(),
    };
    process.listeners().into_iter().map(info).collect()
}

/// Sets the memory high watermark until the next restart.
pub fn set_memory_limit(broker: &Broker, actor: &Actor, limit: MemoryLimit) -> Result<()> {
    actor.require_administrator()?;
    broker.alarms().set_memory_limit(limit);
    Ok(())
}

/// Sets the free disk space limit until the next restart.
#[warren_env::boxed]
pub async fn set_disk_limit(broker: &Broker, actor: &Actor, limit: DiskLimit) -> Result<()> {
    actor.require_administrator()?;
    broker.alarms().set_disk_limit(limit).await;
    Ok(())
}

/// The files in this node's quarantine directory.
pub fn quarantined(broker: &Broker) -> Result<Vec<QuarantinedFile>> {
    let files = broker.supervisor().quarantined().map_err(|error| Error::new(Code::Unavailable, error.to_string()))?;
    Ok(files.into_iter().map(|(file, bytes)| QuarantinedFile { file: file.display().to_string(), bytes }).collect())
}

/// Categories of memory by RabbitMQ's names, in their order; those that Warren does not tell apart are zero.
const CATEGORIES: &[&str] = &[
    "connection_readers",
    "connection_writers",
    "connection_channels",
    "connection_other",
    "queue_procs",
    "quorum_queue_procs",
    "quorum_queue_dlx_procs",
    "stream_queue_procs",
    "stream_queue_replica_reader_procs",
    "stream_queue_coordinator_procs",
    "plugins",
    "metadata_store",
    "other_proc",
    "metrics",
    "mgmt_db",
    "mnesia",
    "quorum_ets",
    "metadata_store_ets",
    "other_ets",
    "binary",
    "msg_index",
    "code",
    "atom",
    "other_system",
    "allocated_unused",
    "reserved_unallocated",
];

/// Attributes resident memory to the databases, other allocations, the allocator and the system.
#[warren_env::boxed]
pub async fn memory_categories(process: &dyn Process) -> Result<MemoryBreakdown> {
    let [metadata, queues] = process.broker()?.store_stats().await;
    let stats = process.allocator_stats();
    let allocations = process.allocations();
    let stat = |name: &str| stats.iter().find(|(known, _)| *known == name).map_or(0, |(_, bytes)| *bytes);
    let rss = process.resident_memory().unwrap_or_default();
    let allocated = stat("allocated");
    let mut categories: BTreeMap<_, _> = CATEGORIES.iter().map(|name| (*name, 0)).collect();
    let mut left = rss;
    for (name, bytes) in [
        ("metadata_store_ets", metadata.memory_bytes),
        ("quorum_ets", queues.memory_bytes),
        ("other_proc", allocated.saturating_sub(metadata.memory_bytes + queues.memory_bytes)),
        ("allocated_unused", stat("resident").saturating_sub(allocated)),
    ] {
        categories.insert(name, bytes.min(left));
        left = left.saturating_sub(bytes);
    }
    // Resident memory outside the allocator: code and stacks.
    categories.insert("other_system", left);
    let budget = budget::usage(process.broker()?).await;
    Ok(MemoryBreakdown {
        categories,
        budget,
        objects: BTreeMap::new(),
        strategy: "rss",
        total: MemoryTotal { rss, allocated, erlang: 0, allocations },
    })
}

/// [`memory_categories`] with the estimates for objects, for which every queue of the node is asked.
#[warren_env::boxed]
pub async fn memory_breakdown(process: &dyn Process) -> Result<MemoryBreakdown> {
    let memory = memory_categories(process).await?;
    let objects = budget::objects(process.broker()?, &memory.budget, memory.total.allocated).await;
    Ok(MemoryBreakdown { objects, ..memory })
}
