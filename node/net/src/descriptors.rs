//! Divides the process's file descriptors between clients and the node's own needs.

use std::sync::{Arc, LazyLock};

use rustix::process::{Resource, getrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Enough for a member of a five-node cluster with small file caches.
const MIN_RESERVED: usize = 160;
/// Enough for every file cache at its full size.
const MAX_RESERVED: usize = 4096;

fn descriptor_limit() -> usize {
    getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

fn reserved_of(limit: usize) -> usize {
    (limit / 4).clamp(MIN_RESERVED, MAX_RESERVED).min(limit - limit / 8)
}

/// The descriptors that clients cannot take: they are for storage, peers and the command line.
pub fn reserved_descriptors() -> usize {
    reserved_of(descriptor_limit())
}

/// A bound on open sockets, handshakes included. Clones share the count.
#[derive(Debug, Clone)]
pub struct ConnectionLimit {
    free: Arc<Semaphore>,
    max: usize,
}

impl ConnectionLimit {
    /// A limit of `max` sockets.
    pub fn new(max: usize) -> Self {
        let max = max.min(Semaphore::MAX_PERMITS);
        ConnectionLimit { free: Arc::new(Semaphore::new(max)), max }
    }

    /// The limit that all client listeners share: the descriptors that are not reserved. Fixed at the first call.
    pub fn clients() -> Self {
        static CLIENTS: LazyLock<ConnectionLimit> =
            LazyLock::new(|| ConnectionLimit::new(descriptor_limit() - reserved_descriptors()));
        CLIENTS.clone()
    }

    /// How many sockets may be open.
    pub fn max(&self) -> usize {
        self.max
    }

    /// How many are.
    pub fn used(&self) -> usize {
        self.max - self.free.available_permits()
    }

    /// Takes a place until the permit is dropped, if one is free.
    pub fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free).try_acquire_owned().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_grows_with_the_limit_and_always_leaves_room_for_clients() {
        assert_eq!([128, 256, 1024, 65_536, usize::MAX].map(reserved_of), [112, 160, 256, 4096, 4096]);
    }
}
