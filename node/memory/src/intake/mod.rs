//! Bounds the memory for data that clients send to a node: read buffers, incomplete messages, open transactions, and
//! large messages until their queues have replied. Each byte is charged to the [`IntakeAccount`] of a virtual host.
//!
//! A single virtual host may fill the budget. A virtual host that holds little has a reserve beyond the budget, so the
//! following restrictions affect only those that hold much:
//!
//! | when | the virtual host's connections |
//! |---|---|
//! | buffers take half of the limit | read [`SMALL_READ`] at a time, and not ahead |
//! | all but the largest claim take the limit | take turns, since incomplete messages free nothing |
//! | stalled turns have left twice the limit behind | wait for the largest claim to finish |
//!
//! A *claim* is the incomplete messages of one connection. Only bytes that have arrived count, not those that a header
//! announces. `account` counts without a lock, `turns` orders the claims, and an [`Inflow`] asks both for a connection.
//!
//! Open transactions have separate room, and a [`Spool`] moves what exceeds it to disk.

mod account;
mod inflow;
mod spool;
#[cfg(test)]
mod tests;
mod turns;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

pub use account::IntakeAccount;
use account::{Kind, Usage};
pub use account::{MessageCharge, UnsentCharge};
pub use inflow::{Held, Inflow, Stalled};
pub use spool::SpoolQueue;
pub use spool::{Spool, SpoolDirectory, SpoolOwner};
use turns::IntakeScheduler;

/// What any connection may hold without being counted or held back.
pub const ALLOWANCE: usize = 32 << 10;
/// Messages up to this size count as buffers, so a few larger ones do not hold them back.
pub const LARGE: usize = 256 << 10;
/// The size of reads while a virtual host is short of buffers. A few of them fit into the allowance.
pub const SMALL_READ: usize = 8 << 10;

/// The node's budget for what is on its way in.
#[derive(Debug)]
pub struct Intake {
    limit: usize,
    /// The sum of all accounts.
    usage: Usage,
    /// The accounts by virtual host. Dropping an account takes this lock, so none may be dropped while it is held.
    accounts: Mutex<BTreeMap<Arc<str>, Weak<IntakeAccount>>>,
    /// The number of accounts that belong to a virtual host. Every batch of publishes reads this, so it takes no lock.
    tenants: AtomicUsize,
    turns: Mutex<IntakeScheduler>,
}

impl Intake {
    /// Empty, with room for `limit` bytes.
    pub fn new(limit: usize) -> Arc<Self> {
        let turns = Mutex::new(IntakeScheduler::new(limit));
        Arc::new(Intake {
            limit,
            usage: Usage::default(),
            accounts: Mutex::default(),
            tenants: AtomicUsize::new(0),
            turns,
        })
    }

    /// The account of a virtual host. The empty name stands for requests that belong to none.
    pub fn account(self: &Arc<Self>, vhost: &str) -> Arc<IntakeAccount> {
        let mut accounts = self.accounts.lock();
        if let Some(account) = accounts.get(vhost).and_then(Weak::upgrade) {
            return account;
        }

        let account = Arc::new(IntakeAccount::new(Arc::clone(self), vhost.into()));
        accounts.insert(Arc::clone(&account.vhost), Arc::downgrade(&account));
        account
    }

    /// How many virtual hosts have clients on this node.
    pub fn tenants(&self) -> usize {
        self.tenants.load(Relaxed)
    }

    /// Bytes in use.
    pub fn used(&self) -> usize {
        self.usage.sum()
    }

    /// The bytes that spools have moved to disk because they did not fit in memory.
    pub fn on_disk(&self) -> u64 {
        let accounts: Vec<Arc<IntakeAccount>> = self.accounts.lock().values().filter_map(Weak::upgrade).collect();
        accounts.iter().map(|account| account.disk.bytes()).sum()
    }

    /// The usage in bytes at which connections begin to take turns.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Whether any message waits for a paused queue.
    pub fn has_paused(&self) -> bool {
        self.usage.get(Kind::Paused) > 0
    }

    /// Counts a complete message, if it is large, until all of its queues have dropped the charge.
    #[inline]
    pub fn charge(self: &Arc<Self>, vhost: &str, bytes: usize) -> Option<Arc<MessageCharge>> {
        (bytes > LARGE).then(|| Arc::new(MessageCharge::new(&self.account(vhost), bytes)))
    }
}
