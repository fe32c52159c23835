//! Points where tests make a thread wait, fail or crash; nothing is left of them without the feature `failpoints`.
//!
//! | point | when | `return` |
//! |---|---|---|
//! | `wal.append` | before a batch is given to the log | the write fails |
//! | `wal.fsync` | after a batch is on the disk, before anybody hears of it | the write fails |
//! | `raft.before_persist` | before a shard's writes go to the log's writer | |
//! | `raft.after_persist` | before shards hear that their writes are durable | |
//! | `raft.before_apply` | before a committed batch is applied | |
//! | `snap.write` | before a snapshot taken here is written | |
//! | `snap.rename` | before a durable snapshot takes the log's place | |
//! | `snap.install` | before a snapshot from the leader is written | |
//! | `seg.delete` | before dead segments are dropped | they are dropped later |
//! | `meta.apply` | before a command changes the metadata | this node leaves it out |
//! | `meta.project` | before a change of the metadata reaches the read models | they miss it |
//! | `mig.PHASE` | when the metadata migration enters a phase, as `migration_status` names it | |
//! | `ff.enable` | before a feature flag is enabled on this node | that fails |
//! | `queue.confirm` | before a publisher is told what became of its messages | it is not told |
//! | `queue.event` | when an event of another node's queue arrives | it is dropped |
//! | `queue.expire` | before an expired quorum queue is reported for deletion | it is reported later |
//! | `admission.heavy` | when publishes are counted against their virtual host's window | they count 1,024-fold |
//! | `restore.count` | after a page of a backup is published, before it is counted | the restore fails |
//! | `handover.prepared`, `handover.committed` | before and after the commit point of a queue's conversion | the step fails |
//! | `peer.send` | before frames are put on a lane to a peer | they are dropped |
//! | `peer.relay` | when a peer asks this node to relay a connection | it is refused |

/// Whether a test has set a point to `return`. Without the feature it is the constant `false`.
#[inline(always)]
#[cfg_attr(not(feature = "failpoints"), allow(unused_variables))]
pub fn is_set(name: &str) -> bool {
    #[cfg(feature = "failpoints")]
    fail_point!(name, |_| true);
    false
}

#[cfg(feature = "failpoints")]
pub use fail::fail_point;

/// An action that is not in the syntax of the crate `fail`.
#[cfg(feature = "failpoints")]
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct InvalidAction {
    /// What its parser says.
    pub reason: String,
}

/// Sets a point's action, in the syntax of the crate `fail`. An empty action turns the point off.
#[cfg(feature = "failpoints")]
pub fn set(name: &str, action: &str) -> Result<(), InvalidAction> {
    fail::cfg(name, if action.is_empty() { "off" } else { action }).map_err(|reason| InvalidAction { reason })
}

/// Sets the points that the environment variable `FAILPOINTS` names, for the rest of the process.
#[cfg(feature = "failpoints")]
pub fn set_from_environment() {
    std::mem::forget(fail::FailScenario::setup());
}

/// A point where tests may act; with a value, `return` there ends the function with it. See
/// [`failpoint`](mod@crate::failpoint).
#[cfg(feature = "failpoints")]
#[macro_export]
macro_rules! failpoint {
    ($name:literal) => {
        $crate::failpoint::fail_point!($name)
    };
    ($name:literal, $value:expr) => {
        $crate::failpoint::fail_point!($name, |_| $value)
    };
}

/// Expands to nothing without the feature `failpoints`. See [`failpoint`](mod@crate::failpoint).
#[cfg(not(feature = "failpoints"))]
#[macro_export]
macro_rules! failpoint {
    ($name:literal) => {};
    ($name:literal, $value:expr) => {};
}
