//! The MQTT QoS 0 queue type: a bounded mailbox of the subscriber's connection, without a task or storage.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use parking_lot::{Mutex, RwLock};
use rustc_hash::FxHashMap;
use warren_env::time::Instant;
use warren_proto::ids::GroupId;
use warren_queues::outbox::Stamp;
use warren_raft::meter::{Charge, Meter};

use super::mailbox_receipts::MailboxReceipts;
use crate::dead_letter::QueueDrops;

/// Bytes beyond which a mailbox drops its oldest messages even though its subscriber reads.
pub const MAX_BYTES: usize = 32 << 20;
/// Replaces [`MAX_BYTES`] while the subscriber does not read.
const MAX_STALLED_BYTES: usize = 8 << 20;
/// Replaces [`MAX_STALLED_BYTES`] while the node's budget for deliveries is spent too.
const RESERVE_BYTES: usize = 256 << 10;
/// The least time between two log lines about dropped messages.
const LOG_INTERVAL: Duration = Duration::from_mins(1);
/// Bytes of the length before each message of a batch.
const PREFIX: usize = 4;

/// Stored messages in one buffer, each behind its length. All mailboxes of a fan-out share the buffer.
#[derive(Debug, Clone, Default)]
pub struct MailBatch(pub(crate) Bytes);

impl MailBatch {
    /// The stored messages.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let len = rest.try_get_u32().ok()?;
            rest.split_off(..len as usize)
        })
    }

    /// The buffer that they are slices of.
    pub fn buffer(&self) -> &Bytes {
        &self.0
    }
}

#[derive(Debug, Default)]
struct State {
    /// The waiting batches, each with its number of messages.
    batches: VecDeque<(MailBatch, usize)>,
    messages: usize,
    bytes: usize,
    stalled: bool,
    /// Whether the backlog was caused by the broker rather than by a slow subscriber. Set by [`Mailbox::hold_back`],
    /// and cleared once the mailbox has been emptied.
    held_back: bool,
    /// Charges `bytes` to the node's budget if the subscriber was stalled when the last batch arrived.
    charge: Option<Charge>,
    deleted: bool,
    /// Boxed, because few subscribers ever get a message from an outbox.
    receipts: Option<Box<MailboxReceipts>>,
    waker: Option<Waker>,
}

impl State {
    fn drop_oldest(&mut self) {
        let Some((batch, count)) = self.batches.front_mut() else { return };
        let len = batch.iter().next().filter(|_| *count > 1).map_or(batch.0.len(), |first| PREFIX + first.len());
        batch.0.advance(len);
        self.messages -= 1;
        self.bytes -= len;
        *count -= 1;
        if *count == 0 {
            self.batches.pop_front();
        }
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

/// The messages that wait for one connection.
#[derive(Debug)]
pub struct Mailbox {
    /// Messages that are kept while the subscriber is stalled; 0 is no limit.
    soft_limit: usize,
    state: Mutex<State>,
}

impl Mailbox {
    /// Takes the oldest batch.
    pub fn pop(&self) -> Option<MailBatch> {
        let mut state = self.state.lock();
        state.held_back &= !state.batches.is_empty();
        let (batch, count) = state.batches.pop_front()?;
        state.messages -= count;
        state.bytes -= batch.0.len();
        state.charge.iter_mut().for_each(|charge| charge.set(charge.bytes() - batch.0.len()));
        Some(batch)
    }

    /// Lifts the limits for a stalled subscriber until it has caught up, as far as the budget allows. Use it when the
    /// subscriber's socket is full of retained messages, which have to be sent first.
    pub fn hold_back(&self) {
        self.state.lock().held_back = true;
    }

    /// Ready with false once the queue is deleted, and with true if there are messages and the subscriber is not
    /// `stalled`.
    pub fn poll(&self, cx: &Context<'_>, stalled: bool) -> Poll<bool> {
        let mut state = self.state.lock();
        state.stalled = stalled;
        if state.deleted || (!stalled && state.messages > 0) {
            return Poll::Ready(!state.deleted);
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Like [`push`](Self::push) for a batch from an outbox: skips messages whose stamp shows that they arrived before,
    /// and removes the stamps from the others.
    fn push_stamped(&self, batch: &MailBatch, budget: &Meter) -> usize {
        let mut fresh: Vec<u8> = Vec::with_capacity(batch.0.len());
        let mut count = 0;
        for (stamp, message) in batch.iter().map(Stamp::split) {
            if stamp.is_none_or(|stamp| self.state.lock().receipts.get_or_insert_default().insert(stamp)) {
                fresh.put_u32(message.len() as u32);
                fresh.extend_from_slice(message);
                count += 1;
            }
        }

        if count == 0 { 0 } else { self.push(MailBatch(fresh.into()), count, budget) }
    }

    /// Appends a batch, and returns how many old messages were dropped to make room. The newest message is never
    /// dropped.
    fn push(&self, batch: MailBatch, count: usize, budget: &Meter) -> usize {
        let mut state = self.state.lock();
        state.messages += count;
        state.bytes += batch.0.len();
        state.batches.push_back((batch, count));

        let limited = state.stalled && self.soft_limit > 0;
        let (max_messages, max_bytes) = match limited {
            true if budget.is_spent() => (self.soft_limit, RESERVE_BYTES),
            true if !state.held_back => (self.soft_limit, MAX_STALLED_BYTES),
            true | false => (usize::MAX, MAX_BYTES),
        };
        let before = state.messages;
        while state.messages > max_messages || (state.messages > 1 && state.bytes > max_bytes) {
            state.drop_oldest();
        }

        state.charge = state.stalled.then(|| budget.charge(state.bytes));
        if !state.stalled {
            state.wake();
        }
        before - state.messages
    }
}

/// The mailboxes of this node.
#[derive(Debug)]
pub struct Mailboxes {
    budget: Meter,
    open: RwLock<FxHashMap<GroupId, Arc<Mailbox>>>,
    dropped: AtomicU64,
    /// When drops were last logged.
    logged_at: Mutex<Option<Instant>>,
}

impl Mailboxes {
    pub(crate) fn new(budget: Meter) -> Self {
        Mailboxes { budget, open: RwLock::default(), dropped: AtomicU64::new(0), logged_at: Mutex::default() }
    }

    /// Opens the mailbox of a queue. Call it before the queue is bound, and [`close`](Self::close) it in the end.
    pub fn open(&self, group: GroupId, soft_limit: usize) -> Arc<Mailbox> {
        let mailbox = Arc::new(Mailbox { soft_limit, state: Mutex::default() });
        self.open.write().insert(group, Arc::clone(&mailbox));
        mailbox
    }

    /// Closes a mailbox and tells its subscriber.
    pub fn close(&self, group: GroupId) {
        let Some(mailbox) = self.open.write().remove(&group) else { return };
        let mut state = mailbox.state.lock();
        state.deleted = true;
        state.wake();
    }

    /// Messages dropped so far because a subscriber, or the link to its node, did not keep up.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// The queues that have a mailbox here.
    pub fn groups(&self) -> Vec<GroupId> {
        self.open.read().keys().copied().collect()
    }

    /// The number and the bytes of the messages in a mailbox.
    pub(crate) fn depth(&self, group: GroupId) -> Option<(u64, u64)> {
        self.open.read().get(&group).map(|mailbox| {
            let state = mailbox.state.lock();
            (state.messages as u64, state.bytes as u64)
        })
    }

    pub(crate) fn count_dropped(&self, messages: usize) {
        if messages == 0 {
            return;
        }
        let total = self.dropped.fetch_add(messages as u64, Ordering::Relaxed) + messages as u64;

        let mut logged_at = self.logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::warn!(total, "dropping MQTT QoS 0 messages for subscribers that are slow or out of reach");
        }
    }

    pub(crate) fn deliver(&self, groups: impl Iterator<Item = GroupId>, batch: &MailBatch, drops: &QueueDrops) {
        let mut count = 0;
        let mut has_stamps = false;
        for message in batch.iter() {
            count += 1;
            has_stamps |= Stamp::split(message).0.is_some();
        }
        if count == 0 {
            return;
        }

        let open = self.open.read();
        let dropped = groups.filter_map(|group| open.get_key_value(&group)).map(|(group, mailbox)| {
            let dropped = if has_stamps {
                mailbox.push_stamped(batch, &self.budget)
            } else {
                mailbox.push(batch.clone(), count, &self.budget)
            };
            drops.add(*group, "slow_subscriber", dropped as u64);
            dropped
        });
        self.count_dropped(dropped.sum());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_that_were_held_back_are_kept_until_the_subscriber_has_caught_up() {
        let mailboxes = Mailboxes::new(Meter::new(1 << 20));
        let mailbox = mailboxes.open(GroupId(1), 200);
        assert!(mailbox.poll(&Context::from_waker(Waker::noop()), true).is_pending());
        mailbox.hold_back();
        let batch = MailBatch(vec![0, 0, 0, 1, 7].into());
        for kept in [500, 200] {
            (0..500).for_each(|_| mailboxes.deliver([GroupId(1)].into_iter(), &batch, &QueueDrops::default()));
            assert_eq!(std::iter::from_fn(|| mailbox.pop()).count(), kept);
        }
    }

    #[test]
    fn stalled_subscribers_share_the_budget_and_cost_a_reader_nothing() {
        let budget = Meter::new(1 << 20);
        let mailboxes = Mailboxes::new(budget.clone());
        let groups = [0, 1, 2, 3].map(GroupId);
        let open = groups.map(|group| mailboxes.open(group, 200));
        for stalled in &open[1..] {
            assert!(stalled.poll(&Context::from_waker(Waker::noop()), true).is_pending());
        }
        let mut message = 50_000_u32.to_be_bytes().to_vec();
        message.resize(PREFIX + 50_000, 0);
        let batch = MailBatch(message.into());
        for _ in 0..100 {
            mailboxes.deliver(groups.into_iter(), &batch, &QueueDrops::default());
            assert!((1..budget.limit() + 3 * RESERVE_BYTES).contains(&budget.used()));
        }
        let kept = open.map(|mailbox| std::iter::from_fn(|| mailbox.pop()).count() as u64);
        assert_eq!((kept[0], kept.iter().sum::<u64>() + mailboxes.dropped(), budget.used()), (100, 400, 0));
    }
}
