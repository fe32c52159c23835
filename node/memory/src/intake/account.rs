//! Counts the bytes of one virtual host, and says whether it has room for more.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::spool::DiskAccount;
use super::{ALLOWANCE, Intake, LARGE};

/// A virtual host's reserve is the limit divided by this. While it holds less, it has room even if other virtual hosts
/// have filled the budget.
const RESERVE_DIVISOR: usize = 8;

/// What bytes are held for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Read buffers, frames that wait, and the first [`LARGE`] bytes of each connection's incomplete messages.
    Buffers,
    /// The rest of incomplete messages.
    Incomplete,
    /// Open transactions. A client may keep one open indefinitely, so they have a separate limit.
    Uncommitted,
    /// Open transactions that exceed the limit for `Uncommitted`, and wait to be written to disk.
    Unwritten,
    /// Publishes that wait in their sessions for admission.
    Unsent,
    /// Large messages that wait for their queues, and what commits have read from disk.
    Unconfirmed,
    /// Large messages for queues whose nodes are suspected. They may wait for up to `net_ticktime`, so they have a
    /// separate allowance as large as the limit. Only bytes beyond that hold up publishers to other queues.
    Paused,
}

/// Bytes of each [`Kind`].
#[derive(Debug, Default)]
pub(super) struct Usage([AtomicUsize; Kind::Paused as usize + 1]);

impl Usage {
    #[inline]
    pub fn get(&self, kind: Kind) -> usize {
        self.0[kind as usize].load(Relaxed)
    }

    pub fn sum(&self) -> usize {
        self.0.iter().map(|bytes| bytes.load(Relaxed)).sum()
    }

    #[inline]
    fn buffers(&self) -> usize {
        self.get(Kind::Buffers) + self.get(Kind::Unsent) + self.get(Kind::Unwritten)
    }

    fn in_connections(&self) -> usize {
        self.get(Kind::Buffers) + self.get(Kind::Incomplete)
    }

    fn awaiting_queues(&self, intake: &Intake) -> usize {
        let excess = intake.usage.get(Kind::Paused).saturating_sub(intake.limit);
        self.get(Kind::Unsent) + self.get(Kind::Unconfirmed) + self.get(Kind::Paused).min(excess)
    }

    /// The bytes of complete messages, which will be freed without further input from clients.
    fn draining(&self, intake: &Intake) -> usize {
        self.awaiting_queues(intake) + self.get(Kind::Unwritten)
    }
}

/// A virtual host's part of the [`Intake`].
#[derive(Debug)]
pub struct IntakeAccount {
    pub(super) intake: Arc<Intake>,
    pub(super) vhost: Arc<str>,
    usage: Usage,
    pub(super) disk: DiskAccount,
}

impl IntakeAccount {
    pub(super) fn new(intake: Arc<Intake>, vhost: Arc<str>) -> Self {
        intake.tenants.fetch_add(usize::from(!vhost.is_empty()), Relaxed);
        IntakeAccount { intake, vhost, usage: Usage::default(), disk: DiskAccount::default() }
    }

    /// Whether this virtual host's connections must use small read buffers.
    #[inline]
    pub(super) fn is_short_of_buffers(&self) -> bool {
        let all = self.intake.usage.buffers();
        all >= self.intake.limit / 2 && !self.is_within_reserve(self.usage.buffers(), all)
    }

    /// Whether this virtual host's connections may read more of their incomplete messages without taking turns.
    /// `largest`, the size of the node's largest claim, does not count against the limit.
    pub(super) fn has_room(&self, largest: usize) -> bool {
        let used = |usage: &Usage| usage.in_connections() + usage.draining(&self.intake);
        let all = used(&self.intake.usage).saturating_sub(largest);
        all < self.intake.limit || self.is_within_reserve(used(&self.usage), all)
    }

    /// Whether a virtual host that holds `own` bytes is within its reserve. No reserve applies once `all` bytes on the
    /// node reach twice the limit.
    fn is_within_reserve(&self, own: usize, all: usize) -> bool {
        own < self.intake.limit / RESERVE_DIVISOR && all / 2 < self.intake.limit
    }

    /// Whether so much waits for queues or the disk that finishing another message would only add to it.
    pub(super) fn queues_lag(&self) -> bool {
        let intake = &self.intake;
        if self.usage.draining(intake) >= intake.limit {
            return true;
        }
        if intake.usage.draining(intake) / 2 < intake.limit {
            return false;
        }

        // Each virtual host counts for at most the limit, so that a single one cannot block the others.
        let accounts: Vec<Arc<IntakeAccount>> = intake.accounts.lock().values().filter_map(Weak::upgrade).collect();
        let all: usize = accounts.iter().map(|account| account.usage.draining(intake).min(intake.limit)).sum();
        all / 2 >= intake.limit
    }

    /// Whether a transaction may keep in memory the `bytes` that it has charged. One virtual host may use half of the
    /// node's limit. Both limits are halved for a large transaction, so that large idle transactions do not force all
    /// others to disk.
    pub(super) fn may_keep_uncommitted(&self, bytes: usize) -> bool {
        let room = if bytes > LARGE { self.intake.limit / 2 } else { self.intake.limit };
        self.usage.get(Kind::Uncommitted) <= room / 2 && self.intake.usage.get(Kind::Uncommitted) <= room
    }

    /// Whether a commit may read more of its transaction from disk. Transactions that wait to be written do not count,
    /// since they may need the space that this commit frees.
    pub(super) fn may_read_back(&self) -> bool {
        let intake = &self.intake;
        let is_node_full = intake.usage.awaiting_queues(intake) / 2 >= intake.limit;
        self.usage.awaiting_queues(intake) < if is_node_full { intake.limit / RESERVE_DIVISOR } else { intake.limit }
    }

    pub(super) fn is_overdrawn(&self) -> bool {
        self.usage.get(Kind::Incomplete) / 2 > self.intake.limit
    }
}

impl Drop for IntakeAccount {
    fn drop(&mut self) {
        debug_assert_eq!(self.usage.sum(), 0, "a charge has outlived its account");
        let own = usize::from(!self.vhost.is_empty());
        let tenants = self.intake.tenants.fetch_sub(own, Relaxed);
        debug_assert!(tenants >= own, "a virtual host was not counted among the tenants");

        let mut accounts = self.intake.accounts.lock();
        // Remove the entry only if it is dead, because the virtual host may already have a new account.
        if accounts.get(&self.vhost).is_some_and(|account| account.strong_count() == 0) {
            accounts.remove(&self.vhost);
        }
    }
}

/// Bytes that count against an account and its node until this is dropped.
#[derive(Debug)]
pub(super) struct Charge {
    pub account: Arc<IntakeAccount>,
    pub kind: Kind,
    bytes: usize,
}

impl Charge {
    pub fn new(account: &Arc<IntakeAccount>, kind: Kind, bytes: usize) -> Self {
        let mut charge = Charge { account: Arc::clone(account), kind, bytes: 0 };
        charge.set(bytes);
        charge
    }

    /// Charges a message for a paused queue. It counts for at most the limit, so that one message alone never holds up
    /// others.
    pub fn paused(account: &Arc<IntakeAccount>, bytes: usize) -> Self {
        Charge::new(account, Kind::Paused, bytes.min(account.intake.limit))
    }

    #[inline]
    pub fn set(&mut self, bytes: usize) {
        if bytes == self.bytes {
            return;
        }
        for usage in [&self.account.usage, &self.account.intake.usage] {
            // The addition wraps, which subtracts where the charge shrinks.
            let used = usage.0[self.kind as usize].fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
            debug_assert!(used >= self.bytes, "an account has counted less than one of its charges");
        }
        self.bytes = bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// A complete message's part of the [`Intake`].
#[derive(Debug)]
pub struct MessageCharge {
    bytes: usize,
    charge: Mutex<Charge>,
}

impl MessageCharge {
    pub(super) fn new(account: &Arc<IntakeAccount>, bytes: usize) -> Self {
        MessageCharge { bytes, charge: Mutex::new(Charge::new(account, Kind::Unconfirmed, bytes)) }
    }

    /// Moves the message's bytes to the separate allowance for paused queues, or back.
    pub fn set_paused(&self, is_paused: bool) {
        let mut charge = self.charge.lock();
        charge.set(0);
        *charge = match is_paused {
            true => Charge::paused(&charge.account, self.bytes),
            false => Charge::new(&charge.account, Kind::Unconfirmed, self.bytes),
        };
    }
}

/// The publishes of one session that wait for admission.
#[derive(Debug)]
pub struct UnsentCharge(Charge);

impl UnsentCharge {
    /// A charge of no bytes.
    pub fn new(account: &Arc<IntakeAccount>) -> Self {
        UnsentCharge(Charge::new(account, Kind::Unsent, 0))
    }

    /// Sets the charge, capped at about the size of one socket read, which is all that a waiting session takes in. Any
    /// further bytes are either a large message, which has its own charge, or fan-out copies, which share their bodies.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        self.0.set(bytes.min(2 * LARGE).saturating_sub(ALLOWANCE));
    }
}
