//! Whether an operator has paused a queue's deliveries.

/// How often a queue was paused or resumed, so it is odd during a pause. A queue keeps the highest one that it has
/// seen: neither a late request nor a new leader with old metadata can undo a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct PauseEpoch(pub u64);

impl PauseEpoch {
    /// Whether deliveries are stopped.
    pub fn is_paused(self) -> bool {
        self.0 % 2 == 1
    }
}
