//! What a tool asks the cluster to keep still. All of it lapses by itself, so a tool that is killed leaves nothing
//! behind.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::format::manifest::QueueEntry;
use crate::protocol::{Hold, Operation};
use crate::{Link, QueueName, Result};

const HOLD_TTL_MS: u32 = 10_000;
const HOLD_RENEWAL: Duration = Duration::from_secs(1);
/// Each renewal is an entry in the log of every queue, so these are long.
const LEASE_TTL_MS: u32 = 120_000;
const LEASE_RENEWAL: Duration = Duration::from_secs(40);

/// Does `work` under a hold.
pub fn holding(link: &dyn Link, hold: Hold, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let renew = move || link.ask(Operation::Hold { hold, ttl_ms: HOLD_TTL_MS });
    renew()?;

    let outcome = std::thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(HOLD_RENEWAL) == Err(RecvTimeoutError::Timeout) {
                // If the node is gone, the work fails too.
                let _ = renew();
            }
        });
        work()
    });

    // Concurrent restores share their hold, so none of them ends it.
    if let Hold::Moves(_) = hold {
        let _ = link.ask(Operation::Hold { hold, ttl_ms: 0 });
    }
    outcome
}

/// The leases under which queues keep what they pass on. Dropping them ends them.
pub struct OutboxLeases<'a> {
    link: &'a dyn Link,
    backup: u64,
    /// The queues that were asked for a lease. One that is unavailable is not waited for twice.
    asked: BTreeSet<QueueName>,
    /// Those whose lease has had no break so far.
    held: BTreeSet<QueueName>,
    renewed: Instant,
}

impl<'a> OutboxLeases<'a> {
    pub fn new(link: &'a dyn Link, backup: u64) -> Self {
        OutboxLeases { link, backup, asked: BTreeSet::new(), held: BTreeSet::new(), renewed: Instant::now() }
    }

    /// Leases those of the queues that are new to it, and can be reached.
    pub fn take(&mut self, queues: BTreeSet<QueueName>) {
        for queue in queues {
            if self.asked.insert(queue.clone()) && self.set(&queue, LEASE_TTL_MS).is_ok() {
                self.held.insert(queue);
            }
            self.renew_if_due();
        }
    }

    /// Whether each of the queues that passes messages on was asked for a lease.
    pub fn cover(&self, queues: &[QueueEntry]) -> bool {
        queues.iter().all(|entry| !entry.passes_on || self.asked.contains(&QueueName::from(entry)))
    }

    pub fn renew_if_due(&mut self) {
        if self.renewed.elapsed() < LEASE_RENEWAL {
            return;
        }
        let mut held = std::mem::take(&mut self.held);
        // After an error the lease may still hold, and its end will tell.
        held.retain(|queue| self.set(queue, LEASE_TTL_MS).unwrap_or(true));
        self.held = held;
        self.renewed = Instant::now();
    }

    /// Ends a queue's lease, and returns whether it had one all the time.
    pub fn end(&mut self, queue: &QueueName) -> bool {
        self.held.remove(queue) && self.set(queue, 0).unwrap_or(false)
    }

    fn set(&self, queue: &QueueName, ttl_ms: u32) -> Result<bool> {
        Ok(self.link.ask(Operation::Lease { queue: queue.clone(), backup: self.backup, ttl_ms })?.unbroken)
    }
}

impl Drop for OutboxLeases<'_> {
    fn drop(&mut self) {
        for queue in &self.held {
            let _ = self.set(queue, 0);
        }
    }
}
