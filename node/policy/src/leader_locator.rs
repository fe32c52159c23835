//! The values of `queue-leader-locator`.

/// Where a new quorum queue's leader is placed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LeaderLocator {
    /// On the node that the client is connected to.
    #[default]
    ClientLocal,
    /// On the running node that leads the fewest queues.
    Balanced,
}
