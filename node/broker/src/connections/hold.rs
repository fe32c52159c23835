//! Why the publishes of a connection wait, and for how long they have waited.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use warren_env::time::Instant;

/// Why a connection's publishes wait. Bounds that have the same remedy share a reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HoldReason {
    /// A node has a memory alarm.
    MemoryAlarm,
    /// A node has a disk alarm.
    DiskAlarm,
    /// The virtual host is at its quota.
    Quota,
    /// This node has yet to apply a change of queues, exchanges or bindings, or a write of this connection.
    Metadata,
    /// Queues, or the file of a transaction, have yet to take earlier publishes.
    Queues,
    /// The client does not read its replies.
    Client,
    /// The node has no room for more incomplete messages.
    Intake,
}

impl HoldReason {
    /// All reasons.
    pub const ALL: [Self; 7] =
        [Self::MemoryAlarm, Self::DiskAlarm, Self::Quota, Self::Metadata, Self::Queues, Self::Client, Self::Intake];

    /// The reason as listings and metrics show it.
    pub fn name(self) -> &'static str {
        match self {
            Self::MemoryAlarm => "memory_alarm",
            Self::DiskAlarm => "disk_alarm",
            Self::Quota => "quota",
            Self::Metadata => "metadata",
            Self::Queues => "queues",
            Self::Client => "client",
            Self::Intake => "intake",
        }
    }

    /// Whether the reason is an alarm or a quota, which can last until an operator acts.
    pub fn blocks(self) -> bool {
        matches!(self, Self::MemoryAlarm | Self::DiskAlarm | Self::Quota)
    }
}

/// A wait that has not ended.
#[derive(Debug)]
pub(super) struct Hold {
    pub reason: HoldReason,
    /// The wait up to this time is included in the node's [`HeldTime`].
    counted_until: Instant,
}

impl Hold {
    pub fn begin(reason: HoldReason) -> Self {
        Hold { reason, counted_until: Instant::now() }
    }
}

/// The microseconds that all connections of a node have waited, by reason.
#[derive(Debug, Default)]
pub(super) struct HeldTime([AtomicU64; HoldReason::ALL.len()]);

impl HeldTime {
    /// Adds the part of a wait that has not been counted yet.
    pub fn count(&self, hold: &mut Option<Hold>) {
        let Some(hold) = hold else { return };
        let now = Instant::now();
        let waited = now - std::mem::replace(&mut hold.counted_until, now);
        self.0[hold.reason as usize].fetch_add(waited.as_micros() as u64, Relaxed);
    }

    pub fn total(&self, reason: HoldReason) -> Duration {
        Duration::from_micros(self.0[reason as usize].load(Relaxed))
    }
}
