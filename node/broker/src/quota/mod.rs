//! A virtual host's quota of bytes, the limit `max-bytes`. While it is reached, only that virtual host's publishers are
//! blocked.
//!
//! Each node measures the queues that it leads, so that a queue counts once however many replicas it has, and reports
//! the sums to the others. Each node then decides by itself. A report is state rather than a change, so a lost one does
//! no harm. Without a quota nothing is measured or sent.

mod gate;
mod ledger;
mod monitor;
mod streams;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;
use warren_cluster::alarms::{Alarms, Resource, Work};
use warren_cluster::metadata::Observer;
use warren_metastore::records::{Delta, Parameter, Queue};
use warren_metastore::tree::Tree;
use warren_queue_host::session::Pressure;

use gate::Flag;
pub use gate::{Blockers, PublishGate};
use ledger::Ledger;
pub(crate) use monitor::start;

use crate::node::Broker;
use crate::operations::policy::{LIMITS, VHOST_LIMITS};

/// The name of the quota among a virtual host's limits.
pub const MAX_BYTES: &str = "max-bytes";

/// A virtual host's `max-bytes` as it was set. Only the parameter has it, and not the virtual host's record.
pub fn setting(tree: &Tree, vhost: &str) -> Option<i64> {
    let parameter = Parameter::get(tree, vhost, VHOST_LIMITS, LIMITS).ok()??;
    parameter.value.get(MAX_BYTES).and_then(Value::as_i64)
}

/// A quota and its use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// The quota in bytes.
    pub limit: u64,
    /// The bytes in all queues and streams, by the latest reports.
    pub used: u64,
}

impl Usage {
    /// Whether publishers are blocked.
    pub fn is_reached(self) -> bool {
        self.used >= self.limit
    }
}

/// The quotas of all virtual hosts, as this node knows them.
#[derive(Default)]
pub struct Quotas {
    /// Taken before `flags`, and held while they are set, so that an older verdict cannot follow a newer one.
    ledger: Mutex<Ledger>,
    /// An entry for each virtual host that has had a publisher or a quota since it was created.
    flags: Mutex<BTreeMap<Arc<str>, Arc<Flag>>>,
    /// The virtual hosts whose limits must be read again.
    changed: Mutex<BTreeSet<Arc<str>>>,
    wake: Notify,
}

impl Quotas {
    /// `None` if the virtual host has no quota.
    pub fn usage(&self, vhost: &str) -> Option<Usage> {
        self.ledger.lock().usage(vhost)
    }

    /// The virtual hosts that have a quota, by name.
    pub fn all(&self) -> Vec<(Arc<str>, Usage)> {
        self.ledger.lock().all().collect()
    }

    /// Whether the virtual host's publishers are blocked by its quota.
    pub fn is_reached(&self, vhost: &str) -> bool {
        self.usage(vhost).is_some_and(Usage::is_reached)
    }

    /// What holds back the backlogs of closed channels: the same alarms and quotas as their publishers.
    pub(crate) fn backlog_pressure(self: &Arc<Self>, alarms: &Arc<Alarms>) -> Pressure {
        let quotas = Arc::clone(self);
        let alarms = Arc::downgrade(alarms);
        Box::new(move |vhost| match alarms.upgrade()?.pressure(Work::Backlog) {
            Some(Resource::Disk) => Some("a disk alarm"),
            Some(Resource::Memory) => Some("a memory alarm"),
            None => quotas.is_reached(vhost).then_some("the virtual host's max-bytes"),
        })
    }

    fn flag(&self, vhost: &Arc<str>) -> Arc<Flag> {
        Arc::clone(self.flags.lock().entry(Arc::clone(vhost)).or_default())
    }
}

impl Observer for Quotas {
    fn queue_changed(&self, _: &Delta<Queue>) {}

    fn vhost_changed(&self, name: &str) {
        self.changed.lock().insert(name.into());
        self.wake.notify_one();
    }
}

impl Broker {
    /// The virtual hosts' quotas of bytes.
    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    /// What blocks a virtual host's publishers now. A connection keeps a [`PublishGate`] instead, which takes no lock.
    pub fn blockers(&self, vhost: &str) -> Blockers {
        Blockers { alarms: self.alarms.now(), quota: self.quotas.is_reached(vhost) }
    }

    /// Follows what blocks a virtual host's publishers.
    pub fn publish_gate(&self, vhost: &Arc<str>) -> PublishGate {
        PublishGate::new(Arc::clone(&self.alarms), self.quotas.flag(vhost))
    }
}

/// What clients and operators are told while a quota is reached. The name comes last, since the text may be cut.
pub fn reason(vhost: &str) -> String {
    format!("the quota {MAX_BYTES} is reached in vhost '{vhost}'")
}
