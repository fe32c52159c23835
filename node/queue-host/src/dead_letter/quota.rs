//! Bounds the memory of all queues' dead letters, from before they are read until their targets have replied.
//!
//! A target that does not reply keeps what was sent to it. So that it holds up few others, large messages have a pool
//! of their own, and the second half of a pool is only for queues that have nothing unconfirmed.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashMap;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

use crate::budget::Pools;
use crate::intake::LARGE;
use crate::queue_rpc::protocol::Room;

/// Bytes that a queue with nothing unconfirmed may send although the pool is empty.
const RESERVE: usize = 8 << 10;
/// Bytes that a message costs beside its size: its death record and bookkeeping.
const OVERHEAD: u32 = 512;
/// How long a queue keeps its place in a pool's line.
const POOL_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Memory for a queue's next messages, until it is dropped.
pub(super) struct Lease {
    /// How many messages it covers.
    pub count: usize,
    /// `None` for the queue's reserve.
    permit: Option<OwnedSemaphorePermit>,
}

impl Lease {
    /// Follows the sizes of the messages as they were read: a quorum queue knows only those of their bodies. If the pool lacks
    /// the difference, it covers fewer messages, but at least one.
    pub fn resize(&mut self, sizes: impl Iterator<Item = u32> + Clone) {
        let costs = sizes.map(|size| size.saturating_add(OVERHEAD));
        if let Some(permit) = &mut self.permit {
            let (needed, held) = (costs.clone().fold(0, u32::saturating_add), permit.num_permits() as u32);
            if needed <= held {
                drop(permit.split((held - needed) as usize));
            } else if let Ok(more) = Arc::clone(permit.semaphore()).try_acquire_many_owned(needed - held) {
                permit.merge(more);
            }
        }
        let mut room = Room::new(self.permit.as_ref().map_or(RESERVE, OwnedSemaphorePermit::num_permits));
        self.count = costs.take_while(|cost| room.take(*cost)).count();
    }
}

type Acquire = Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send>>;

/// A semaphore sets all free permits aside for its first waiter. Going to the back now and then lets smaller messages pass.
async fn acquire(pool: Arc<Semaphore>, bytes: u32) -> Result<OwnedSemaphorePermit, AcquireError> {
    loop {
        if let Ok(acquired) = tokio::time::timeout(POOL_WAIT_TIMEOUT, Arc::clone(&pool).acquire_many_owned(bytes)).await
        {
            return acquired;
        }
    }
}

/// One queue's use of the [`Pools`].
pub(super) struct Quota {
    pools: Pools,
    /// By confirm tag.
    unconfirmed: FxHashMap<u64, Arc<Lease>>,
    /// Its place in a pool's line, for one message.
    waiting: Option<Acquire>,
    granted: Option<OwnedSemaphorePermit>,
    /// Its previous lease came from a scarce pool. A reply to that one shows that its target is not the cause.
    probed: bool,
}

impl Quota {
    pub fn new(pools: Pools) -> Self {
        Quota { pools, unconfirmed: FxHashMap::default(), waiting: None, granted: None, probed: false }
    }

    /// Takes memory for the first of the messages of these sizes. After `None`, ask again following a
    /// [`release`](Self::release) or a [`turn`](Self::turn).
    pub fn lease(&mut self, sizes: impl Iterator<Item = u32>) -> Option<Lease> {
        let mut costs = sizes.map(|size| size.saturating_add(OVERHEAD)).peekable();
        let (first, each) = (*costs.peek()? as usize, self.pools.each);
        if let Some(permit) = self.granted.take().filter(|permit| permit.num_permits() >= first.min(each)) {
            return Some(Lease { count: 1, permit: Some(permit) });
        }
        let pool = if first > LARGE { &self.pools.large } else { &self.pools.small };
        let available = pool.available_permits();
        let (scarce, busy) = (available < each / 2, !self.unconfirmed.is_empty());
        if self.waiting.is_some() || (scarce && busy) {
            return None;
        }
        let mut room = Room::new(match (scarce, self.probed) {
            (false, _) => LARGE,
            (true, true) => (available / 8).clamp(RESERVE, LARGE),
            (true, false) => RESERVE,
        });
        self.probed = scarce;
        let fitting = costs.take_while(|cost| room.take(*cost));
        let (count, bytes) = fitting.fold((0, 0), |(count, bytes), cost| (count + 1, bytes + cost as usize));
        match Arc::clone(pool).try_acquire_many_owned(bytes.min(each) as u32) {
            Ok(permit) => Some(Lease { count, permit: Some(permit) }),
            Err(_) if busy => None,
            Err(_) if bytes <= RESERVE => Some(Lease { count, permit: None }),
            Err(_) => {
                self.waiting = Some(Box::pin(acquire(Arc::clone(pool), first.min(each) as u32)));
                None
            }
        }
    }

    /// Completes when a queue that waits in line has got its memory, and never for another. Cancel safe.
    pub async fn turn(&mut self) {
        let Some(waiting) = &mut self.waiting else { return std::future::pending().await };
        self.granted = waiting.await.ok();
        self.waiting = None;
    }

    /// Keeps the lease until the publish with this tag is [released](Self::release).
    pub fn hold(&mut self, tag: u64, lease: &Arc<Lease>) {
        self.unconfirmed.insert(tag, Arc::clone(lease));
    }

    pub fn release(&mut self, tag: u64) {
        self.unconfirmed.remove(&tag);
    }
}

#[cfg(test)]
mod tests {
    use std::iter::{repeat, repeat_n};

    use super::*;

    const LIMIT: usize = 8 << 20;

    /// A queue that has sent all that it may to a target that does not reply.
    fn stalled(pools: &Pools, size: u32) -> Quota {
        let mut quota = Quota::new(pools.clone());
        while let Some(lease) = quota.lease(repeat(size)) {
            quota.hold(quota.unconfirmed.len() as u64, &Arc::new(lease));
        }
        quota
    }

    fn sent(quota: &Quota) -> usize {
        quota.unconfirmed.values().map(|lease| lease.count).sum()
    }

    async fn has_turn(quota: &mut Quota) -> bool {
        tokio::time::timeout(Duration::from_secs(1), quota.turn()).await.is_ok()
    }

    #[test]
    fn many_queues_share_one_limit_and_tiny_messages_still_pass() {
        for size in [20_000, 200_000, 2_000_000] {
            let pools = Pools::new(LIMIT);
            let queues: Vec<Quota> = (0..1000).map(|_| stalled(&pools, size)).collect();
            let bytes = queues.iter().map(sent).sum::<usize>() * size as usize;
            assert!((LIMIT / 4..=LIMIT / 2).contains(&bytes), "{bytes} bytes of messages of {size}");
            let tiny: Vec<Quota> = (0..1000).map(|_| stalled(&pools, 100)).collect();
            assert!(tiny.iter().all(|quota| sent(quota) > 0));
            drop((queues, tiny));
            assert_eq!(pools.used(), 0);
        }
    }

    #[test]
    fn a_stalled_queue_leaves_room_for_others() {
        let pools = Pools::new(LIMIT);
        let _stalled = [100_000, u32::MAX].map(|size| stalled(&pools, size));
        assert_eq!(sent(&stalled(&pools, 100_000)), 1);
    }

    #[test]
    fn a_queue_whose_target_replies_gets_large_leases_from_a_scarce_pool() {
        let (pools, size) = (Pools::new(LIMIT), 1024 - OVERHEAD);
        let [_stalled, mut healthy] = [(); 2].map(|()| stalled(&pools, size));
        assert_eq!(sent(&healthy), RESERVE / 1024);
        healthy.release(0);
        assert!(healthy.lease(repeat(size)).unwrap().count > LARGE / 2 / 1024);
    }

    #[test]
    fn a_lease_follows_what_was_read() {
        let pools = Pools::new(LIMIT);
        for (read, covered, used) in [(1, 1, 100_000), (10, 10, 1_000_000), (100, 2, LARGE)] {
            let mut lease = Quota::new(pools.clone()).lease(repeat(0)).unwrap();
            lease.resize(repeat_n(100_000 - OVERHEAD, read));
            assert_eq!((lease.count, pools.used()), (covered, used));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_that_fits_passes_one_that_does_not() {
        let pools = Pools::new(LIMIT);
        let [_stalled, mut huge] = [1 << 20, u32::MAX].map(|size| stalled(&pools, size));
        assert!(tokio::time::timeout(POOL_WAIT_TIMEOUT / 2, huge.turn()).await.is_err());
        let mut smaller = stalled(&pools, 300_000);
        assert_eq!(tokio::join!(has_turn(&mut huge), has_turn(&mut smaller)), (false, true));
    }

    #[tokio::test(start_paused = true)]
    async fn messages_above_the_limit_take_turns() {
        let (pools, size) = (Pools::new(LIMIT), 2 * LIMIT as u32);
        let [mut first, mut second] = [(); 2].map(|()| stalled(&pools, size));
        assert!(!has_turn(&mut second).await);
        first.release(0);
        assert!(first.lease(repeat(size)).is_none());
        assert!(has_turn(&mut second).await);
        assert_eq!(second.lease(repeat(size)).map(|lease| lease.count), Some(1));
        assert!(has_turn(&mut first).await);
    }
}
