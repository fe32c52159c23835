//! Bounds the memory of all outboxes' messages, from before they are read until their targets have replied.
//!
//! Messages sent to a target that does not reply keep occupying memory. Two rules limit the effect on other outboxes:
//! large messages have a pool of their own, and the second half of each pool is only for queues that have nothing
//! unconfirmed.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use warren_memory::budget::Pools;
use warren_memory::intake::LARGE;

use crate::queue_rpc::protocol::BatchRoom;

/// Bytes that a queue with nothing unconfirmed may send although the pool is empty.
const RESERVE: usize = 8 << 10;
/// Bytes that a message costs beside its size: its death record and bookkeeping.
const OVERHEAD: u32 = 512;
/// How long a queue waits for a pool's memory before it moves behind the other waiters.
const POOL_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Memory for a queue's next messages, until it is dropped.
pub(super) struct Grant {
    /// How many messages it covers.
    pub count: usize,
    /// The memory taken from a pool. `None` if the grant uses the queue's [`RESERVE`] instead.
    permit: Option<OwnedSemaphorePermit>,
}

impl Grant {
    /// Adjusts the grant to the messages' full sizes once they are read; an outbox knows only the sizes of their
    /// bodies. If the pool lacks the difference, the grant covers fewer messages, but at least one.
    pub fn resize(&mut self, sizes: impl Iterator<Item = u32> + Clone) {
        let costs = sizes.map(|size| size.saturating_add(OVERHEAD));
        if let Some(permit) = &mut self.permit {
            let needed = costs.clone().fold(0, u32::saturating_add);
            let held = permit.num_permits() as u32;
            if needed <= held {
                drop(permit.split((held - needed) as usize));
            } else if let Ok(more) = Arc::clone(permit.semaphore()).try_acquire_many_owned(needed - held) {
                permit.merge(more);
            }
        }

        let mut room = BatchRoom::new(self.permit.as_ref().map_or(RESERVE, OwnedSemaphorePermit::num_permits));
        self.count = costs.take_while(|cost| room.take(*cost)).count();
    }
}

type Acquire = Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send>>;

/// Waits for `bytes` of a pool, and starts over after each [`POOL_WAIT_TIMEOUT`]. A semaphore sets all free permits
/// aside for its first waiter, so starting over lets smaller messages pass.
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
    /// The pending wait for enough memory for one message.
    waiting: Option<Acquire>,
    /// The memory that a finished wait has acquired, until the next grant uses it.
    granted: Option<OwnedSemaphorePermit>,
    /// Whether the pool was more than half used at the previous request for memory. If the queue asks again with
    /// nothing unconfirmed, its target has replied, so it may take more.
    probed: bool,
}

impl Quota {
    pub fn new(pools: Pools) -> Self {
        Quota { pools, waiting: None, granted: None, probed: false }
    }

    /// Takes memory for as many of the messages with these sizes as fit, in order. `is_busy` says that the caller holds
    /// an earlier grant, which a reply will release. After `None`, ask again following such a reply or a
    /// [`turn`](Self::turn).
    pub fn grant(&mut self, sizes: impl Iterator<Item = u32>, is_busy: bool) -> Option<Grant> {
        let mut costs = sizes.map(|size| size.saturating_add(OVERHEAD)).peekable();
        let first = *costs.peek()? as usize;
        let each = self.pools.each;

        // If a wait for the pool has ended, use the acquired memory for the one message that it was meant for. If
        // another target first asks for a larger message, keep the memory. Otherwise the wait would start and end again
        // in a busy loop.
        if let Some(permit) = self.granted.take_if(|permit| permit.num_permits() >= first.min(each)) {
            return Some(Grant { count: 1, permit: Some(permit) });
        }

        let pool = if first > LARGE { &self.pools.large } else { &self.pools.small };
        let available = pool.available_permits();
        let scarce = available < each / 2;
        if self.waiting.is_some() || (scarce && is_busy) {
            return None;
        }

        // While memory is scarce, a queue gets only a small grant until its target has shown that it replies.
        let mut room = BatchRoom::new(match (scarce, self.probed) {
            (false, _) => LARGE,
            (true, true) => (available / 8).clamp(RESERVE, LARGE),
            (true, false) => RESERVE,
        });
        self.probed = scarce;
        let fitting = costs.take_while(|cost| room.take(*cost));
        let (count, bytes) = fitting.fold((0, 0), |(count, bytes), cost| (count + 1, bytes + cost as usize));

        // If the pool lacks the memory, a busy queue tries again after its next reply. Any other queue uses its
        // reserve, or waits for the pool.
        match Arc::clone(pool).try_acquire_many_owned(bytes.min(each) as u32) {
            Ok(permit) => Some(Grant { count, permit: Some(permit) }),
            Err(_) if is_busy => None,
            Err(_) if bytes <= RESERVE => Some(Grant { count, permit: None }),
            Err(_) => {
                // Hold nothing while waiting, since the message may need the whole pool.
                self.granted = None;
                self.waiting = Some(Box::pin(acquire(Arc::clone(pool), first.min(each) as u32)));
                None
            }
        }
    }

    /// Completes when the queue has got the memory that it waits for. Never completes if it is not waiting. Cancel
    /// safe.
    pub async fn turn(&mut self) {
        let Some(waiting) = &mut self.waiting else { return std::future::pending().await };
        self.granted = waiting.await.ok();
        self.waiting = None;
    }
}

#[cfg(test)]
mod tests {
    use std::iter::{repeat, repeat_n};

    use super::*;

    const LIMIT: usize = 8 << 20;

    struct Queue {
        quota: Quota,
        unconfirmed: Vec<Grant>,
    }

    impl Queue {
        fn grant(&mut self, sizes: impl Iterator<Item = u32>) -> Option<Grant> {
            self.quota.grant(sizes, !self.unconfirmed.is_empty())
        }
    }

    /// A queue that has sent all that it may to a target that does not reply.
    fn stalled(pools: &Pools, size: u32) -> Queue {
        let mut queue = Queue { quota: Quota::new(pools.clone()), unconfirmed: Vec::new() };
        while let Some(grant) = queue.grant(repeat(size)) {
            queue.unconfirmed.push(grant);
        }
        queue
    }

    fn sent(queue: &Queue) -> usize {
        queue.unconfirmed.iter().map(|grant| grant.count).sum()
    }

    async fn has_turn(queue: &mut Queue) -> bool {
        tokio::time::timeout(Duration::from_secs(1), queue.quota.turn()).await.is_ok()
    }

    #[test]
    fn many_queues_share_one_limit_and_tiny_messages_still_pass() {
        for size in [20_000, 200_000, 2_000_000] {
            let pools = Pools::new(LIMIT);
            let queues: Vec<Queue> = (0..1000).map(|_| stalled(&pools, size)).collect();
            let bytes = queues.iter().map(sent).sum::<usize>() * size as usize;
            assert!((LIMIT / 4..=LIMIT / 2).contains(&bytes), "{bytes} bytes of messages of {size}");
            let tiny: Vec<Queue> = (0..1000).map(|_| stalled(&pools, 100)).collect();
            assert!(tiny.iter().all(|queue| sent(queue) > 0));
            drop((queues, tiny));
            assert_eq!(pools.used(), 0);
        }
    }

    #[test]
    fn memory_that_was_awaited_for_one_target_outlasts_the_request_of_another() {
        let pools = Pools::new(LIMIT);
        let take = |bytes: usize| Arc::clone(&pools.small).try_acquire_many_owned(bytes as u32).unwrap();
        let mut quota = Quota::new(pools.clone());
        quota.granted = Some(take(20_000 + OVERHEAD as usize));
        let _others = take(pools.small.available_permits());

        assert!(quota.grant(repeat(21_000), true).is_none());
        assert_eq!(pools.small.available_permits(), 0);
        assert_eq!(quota.grant(repeat(20_000), false).map(|grant| grant.count), Some(1));
    }

    #[test]
    fn a_stalled_queue_leaves_room_for_others() {
        let pools = Pools::new(LIMIT);
        let _stalled = [100_000, u32::MAX].map(|size| stalled(&pools, size));
        assert_eq!(sent(&stalled(&pools, 100_000)), 1);
    }

    #[test]
    fn a_queue_whose_target_replies_gets_large_grants_from_a_scarce_pool() {
        let pools = Pools::new(LIMIT);
        let size = 1024 - OVERHEAD;
        let [_stalled, mut healthy] = [(); 2].map(|()| stalled(&pools, size));
        assert_eq!(sent(&healthy), RESERVE / 1024);
        healthy.unconfirmed.clear();
        assert!(healthy.grant(repeat(size)).unwrap().count > LARGE / 2 / 1024);
    }

    #[test]
    fn a_grant_follows_what_was_read() {
        let pools = Pools::new(LIMIT);
        for (read, covered, used) in [(1, 1, 100_000), (10, 10, 1_000_000), (100, 2, LARGE)] {
            let mut grant = Quota::new(pools.clone()).grant(repeat(0), false).unwrap();
            grant.resize(repeat_n(100_000 - OVERHEAD, read));
            assert_eq!((grant.count, pools.used()), (covered, used));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_that_fits_passes_one_that_does_not() {
        let pools = Pools::new(LIMIT);
        let [_stalled, mut huge] = [1 << 20, u32::MAX].map(|size| stalled(&pools, size));
        assert!(tokio::time::timeout(POOL_WAIT_TIMEOUT / 2, huge.quota.turn()).await.is_err());
        let mut smaller = stalled(&pools, 300_000);
        assert_eq!(tokio::join!(has_turn(&mut huge), has_turn(&mut smaller)), (false, true));
    }

    #[tokio::test(start_paused = true)]
    async fn messages_above_the_limit_take_turns() {
        let pools = Pools::new(LIMIT);
        let size = 2 * LIMIT as u32;
        let [mut first, mut second] = [(); 2].map(|()| stalled(&pools, size));
        assert!(!has_turn(&mut second).await);
        first.unconfirmed.clear();
        assert!(first.grant(repeat(size)).is_none());
        assert!(has_turn(&mut second).await);
        assert_eq!(second.grant(repeat(size)).map(|grant| grant.count), Some(1));
        assert!(has_turn(&mut first).await);
    }
}
