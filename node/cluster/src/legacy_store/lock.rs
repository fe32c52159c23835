//! A node's write lock. It has no lease: a waiter asks the holder's node whether the round is still running.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use super::LegacyStore;
use super::messages::Call;

const HOLDER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct WriteLock {
    queue: Arc<tokio::sync::Mutex<()>>,
    holder: Mutex<Option<Holder>>,
    /// The ids of the two-phase commits (rounds) that this node is coordinating now.
    active: Mutex<BTreeSet<u64>>,
    next_round: AtomicU64,
}

/// Keeps the lock until dropped.
pub(super) struct Holder {
    node: String,
    round: u64,
    _guard: OwnedMutexGuard<()>,
}

/// Marks a round of this node as running until dropped.
pub(super) struct ActiveRound<'l> {
    lock: &'l WriteLock,
    pub id: u64,
}

impl Drop for ActiveRound<'_> {
    fn drop(&mut self) {
        self.lock.active.lock().remove(&self.id);
    }
}

impl WriteLock {
    /// `first_round` is random, so that rounds are unique across nodes and restarts.
    pub fn new(first_round: u64) -> Self {
        WriteLock { next_round: first_round.into(), ..WriteLock::default() }
    }

    pub fn begin_round(&self) -> ActiveRound<'_> {
        let id = self.next_round.fetch_add(1, Ordering::Relaxed);
        self.active.lock().insert(id);
        ActiveRound { lock: self, id }
    }

    pub fn is_active(&self, round: u64) -> bool {
        self.active.lock().contains(&round)
    }

    pub fn is_held_by(&self, round: u64) -> bool {
        self.holder.lock().as_ref().is_some_and(|holder| holder.round == round)
    }

    /// Takes the lock over from `round`, if that round is the holder.
    pub fn take(&self, round: u64) -> Option<Holder> {
        self.holder.lock().take_if(|holder| holder.round == round)
    }
}

impl LegacyStore {
    /// Waits until `round` of `node` holds this node's lock.
    pub(super) async fn acquire(self: &Arc<Self>, node: String, round: u64) {
        let mut turn = std::pin::pin!(Arc::clone(&self.lock.queue).lock_owned());
        loop {
            let holder = self.lock.holder.lock().as_ref().map(|holder| (holder.node.clone(), holder.round));
            // The call is a repetition, and its round holds the lock already.
            if holder.as_ref().is_some_and(|(_, held)| *held == round) {
                return;
            }

            let release_if_abandoned = async {
                tokio::time::sleep(HOLDER_CHECK_INTERVAL).await;
                if let Some((node, round)) = holder
                    && self.call(&node, Call::IsActive(round)).await.is_none()
                {
                    self.lock.take(round);
                }
            };
            tokio::select! {
                biased;
                guard = &mut turn => {
                    *self.lock.holder.lock() = Some(Holder { node, round, _guard: guard });
                    return;
                }
                () = release_if_abandoned => {}
            }
        }
    }
}
