//! Holds and leases, with which a tool keeps messages from being moved and queues from expiring.
//!
//! A *hold* suspends moves or queue expiry on all nodes. A *lease* makes one queue keep the messages that it passes on
//! to other queues. Both expire unless they are renewed, so a killed tool leaves nothing behind.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use warren_management::Code;

use crate::format::manifest::QueueEntry;
use crate::protocol::answers::Leased;
use crate::protocol::{Operation, Suspension};
use crate::{Link, QueueName, Result};

const HOLD_TTL_MS: u32 = 10_000;
const HOLD_RENEWAL: Duration = Duration::from_secs(1);
/// A lease's lifetime and renewal interval are long, because each renewal is an entry in the log of every leased queue.
const LEASE_TTL_MS: u32 = 120_000;
const LEASE_RENEWAL: Duration = Duration::from_secs(40);

/// Does `work` under a hold.
pub fn holding(link: &dyn Link, hold: Suspension, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let renew = move || link.run(Operation::Hold { hold, ttl_ms: HOLD_TTL_MS });
    renew()?;

    let outcome = std::thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(HOLD_RENEWAL) == Err(RecvTimeoutError::Timeout) {
                // Ignore a failed renewal: if the node is gone, `work` fails too.
                let _ = renew();
            }
        });
        work()
    });

    // End only a backup's hold. Concurrent restores share the hold on expiry, so it is left to time out.
    if let Suspension::Moves(_) = hold {
        let _ = link.run(Operation::Hold { hold, ttl_ms: 0 });
    }
    outcome
}

/// Why a backup may lack messages that a queue has passed on. The text follows the queue's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Gap {
    #[error("was deleted before it was copied, so its latest dead letters may be missing: repeat the backup")]
    Deleted,
    #[error(
        "was declared or got its dead-letter exchange as the backup began, so its first dead letters may be missing: \
         repeat the backup"
    )]
    NewSource,
    #[error(
        "was unavailable or restarted during the backup, so what it forwarded meanwhile may be missing: repeat the \
         backup once its node is stable"
    )]
    Interrupted,
    #[error(
        "has committed results that wait for a full or unavailable queue, and may be missing: repeat the backup once \
         that queue takes messages"
    )]
    Results,
}

/// The leases that make queues keep the messages they would dead-letter or release to other queues. Dropping this value
/// ends the leases.
pub struct OutboxLeases<'a> {
    link: &'a dyn Link,
    backup: u64,
    /// The queues that were asked for a lease. None is asked twice, so an unavailable queue costs only one wait.
    asked: BTreeSet<QueueName>,
    /// The queues whose lease has been held without interruption.
    held: BTreeSet<QueueName>,
    renewed: Instant,
}

impl<'a> OutboxLeases<'a> {
    pub fn new(link: &'a dyn Link, backup: u64) -> Self {
        OutboxLeases { link, backup, asked: BTreeSet::new(), held: BTreeSet::new(), renewed: Instant::now() }
    }

    /// Requests a lease from each of `queues` that has not been asked before. Unreachable queues are skipped.
    pub fn take(&mut self, queues: BTreeSet<QueueName>) {
        for queue in queues {
            if self.asked.insert(queue.clone()) && self.set(&queue, LEASE_TTL_MS).is_ok() {
                self.held.insert(queue);
            }
            self.renew_if_due();
        }
    }

    /// Whether each of the queues that needs a lease was asked for one.
    pub fn cover(&self, queues: &[QueueEntry]) -> bool {
        queues.iter().all(|entry| !entry.needs_lease() || self.asked.contains(&QueueName::from(entry)))
    }

    pub fn renew_if_due(&mut self) {
        if self.renewed.elapsed() < LEASE_RENEWAL {
            return;
        }
        let mut held = std::mem::take(&mut self.held);
        // Keep a queue whose renewal failed. Its lease may still hold, and `end` finds out whether it did.
        held.retain(|queue| self.set(queue, LEASE_TTL_MS).ok().is_none_or(|reply| reply.unbroken));
        self.held = held;
        self.renewed = Instant::now();
    }

    /// Ends a queue's lease. Returns a [`Gap`] if the queue was not leased without interruption.
    pub fn end(&mut self, queue: &QueueName) -> Option<Gap> {
        if !self.asked.contains(queue) {
            Some(Gap::NewSource)
        } else if !self.held.remove(queue) {
            Some(Gap::Interrupted)
        } else {
            match self.set(queue, 0) {
                Ok(reply) if reply.unbroken => None,
                Err(error) if error.code() == Code::NotFound => Some(Gap::Deleted),
                Ok(_) | Err(_) => Some(Gap::Interrupted),
            }
        }
    }

    fn set(&self, queue: &QueueName, ttl_ms: u32) -> Result<Leased> {
        self.link.lease(queue, self.backup, ttl_ms)
    }
}

impl Drop for OutboxLeases<'_> {
    fn drop(&mut self) {
        for queue in &self.held {
            let _ = self.set(queue, 0);
        }
    }
}
