//! What a tool asks the cluster to keep still. All of it lapses by itself, so a tool that is killed leaves nothing
//! behind.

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
/// Each renewal is an entry in the log of every queue, so these are long.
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
                // If the node is gone, the work fails too.
                let _ = renew();
            }
        });
        work()
    });

    // Concurrent restores share their hold, so none of them ends it.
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
        "was unavailable or restarted during the backup, so what it passed on meanwhile may be missing: repeat the \
         backup once its node is stable"
    )]
    Interrupted,
    #[error(
        "has a machine version below 5, so dead letters that were on their way may be missing: upgrade and start all \
         its members, and repeat the backup"
    )]
    OldVersion,
}

/// The leases under which queues keep what they pass on. Dropping them ends them.
pub struct OutboxLeases<'a> {
    link: &'a dyn Link,
    backup: u64,
    /// The queues that were asked for a lease. One that is unavailable is not waited for twice.
    asked: BTreeSet<QueueName>,
    /// Those whose lease has had no break so far.
    held: BTreeSet<QueueName>,
    /// Those whose machine version is too old for one.
    without_outbox: BTreeSet<QueueName>,
    renewed: Instant,
}

impl<'a> OutboxLeases<'a> {
    pub fn new(link: &'a dyn Link, backup: u64) -> Self {
        OutboxLeases {
            link,
            backup,
            asked: BTreeSet::new(),
            held: BTreeSet::new(),
            without_outbox: BTreeSet::new(),
            renewed: Instant::now(),
        }
    }

    /// Leases those of the queues that are new to it, and can be reached.
    pub fn take(&mut self, queues: BTreeSet<QueueName>) {
        for queue in queues {
            if self.asked.insert(queue.clone())
                && let Ok(reply) = self.set(&queue, LEASE_TTL_MS)
            {
                let queues = if reply.has_no_outbox { &mut self.without_outbox } else { &mut self.held };
                queues.insert(queue);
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
        // After an error the lease may still hold, and its end will tell.
        held.retain(|queue| self.set(queue, LEASE_TTL_MS).ok().is_none_or(|reply| reply.unbroken));
        self.held = held;
        self.renewed = Instant::now();
    }

    /// Ends a queue's lease, and returns why it did not have one all the time.
    pub fn end(&mut self, queue: &QueueName) -> Option<Gap> {
        if self.without_outbox.contains(queue) {
            Some(Gap::OldVersion)
        } else if !self.asked.contains(queue) {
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
