//! Guarantees that a test node breaks on request, as negative controls for the consistency checkers.

/// A guarantee to break.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Logs are written but not synced.
    NoFsync,
    /// A queue's leader confirms messages before a majority has them.
    ConfirmOnAppend,
    /// Raft terms and votes are not persisted.
    SkipHardState,
    /// Linearizable register reads are served from local state.
    LocalReads,
}

/// The active faults. Without the `fault-injection` feature it is empty and zero-sized, and every check is a constant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FaultInjection {
    #[cfg(feature = "fault-injection")]
    active: u8,
}

impl FaultInjection {
    /// Adds `fault` if `active`.
    #[cfg(feature = "fault-injection")]
    pub fn with(self, fault: Fault, active: bool) -> Self {
        FaultInjection { active: self.active | (u8::from(active) << fault as u8) }
    }

    /// Whether `fault` is active.
    #[cfg(feature = "fault-injection")]
    pub fn has(self, fault: Fault) -> bool {
        self.active & (1 << fault as u8) != 0
    }

    /// Whether `fault` is active: never, in this build.
    #[cfg(not(feature = "fault-injection"))]
    #[inline(always)]
    pub fn has(self, _fault: Fault) -> bool {
        false
    }

    /// Logs a warning for each active fault.
    pub fn warn(self) {
        let all = [
            (Fault::NoFsync, "logs are not synced: a power cut loses confirmed messages"),
            (Fault::ConfirmOnAppend, "messages are confirmed before a majority has them"),
            (Fault::SkipHardState, "terms and votes are not written: two leaders may be elected"),
            (Fault::LocalReads, "linearizable reads may be stale"),
        ];
        for (fault, warning) in all {
            if self.has(fault) {
                tracing::warn!("UNSAFE, for tests only: {warning}");
            }
        }
    }
}
