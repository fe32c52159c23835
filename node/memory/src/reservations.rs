//! A memory budget for long tasks that can estimate their need and can be restarted, such as queue conversions.
//!
//! Tasks are admitted in the order in which they ask, so small ones cannot keep a large one waiting for ever. One that
//! needs more than the limit runs alone. Only the oldest may grow beyond the limit, so one task always gets to its end.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tokio::sync::Notify;
use warren_raft::meter::{Charge, Meter};

/// The budget that these tasks share, and the order in which they were admitted.
#[derive(Debug)]
pub struct Reservations {
    meter: Meter,
    /// Held by the first task that waits. This lock is fair.
    turn: tokio::sync::Mutex<()>,
    /// The tickets of the admitted tasks, which ascend with the time of admission.
    tickets: Mutex<BTreeSet<u64>>,
    released: Notify,
}

/// Bytes that count against [`Reservations`] until this is dropped.
#[derive(Debug)]
pub struct Reservation<'a> {
    account: &'a Reservations,
    ticket: u64,
    charge: Charge,
}

impl Reservations {
    /// Empty, with room for `limit` bytes.
    pub fn new(limit: usize) -> Self {
        Reservations {
            meter: Meter::new(limit),
            turn: tokio::sync::Mutex::new(()),
            tickets: Mutex::default(),
            released: Notify::new(),
        }
    }

    /// Bytes that are reserved.
    pub fn used(&self) -> usize {
        self.meter.used()
    }

    /// The limit in bytes.
    pub fn limit(&self) -> usize {
        self.meter.limit()
    }

    /// Reserves `bytes` if they fit and nobody waits.
    pub fn try_reserve(&self, bytes: usize) -> Option<Reservation<'_>> {
        let _turn = self.turn.try_lock().ok()?;
        self.admit(bytes)
    }

    /// Whether a task waits in [`reserve`](Self::reserve).
    pub fn is_awaited(&self) -> bool {
        self.turn.try_lock().is_err()
    }

    /// Waits for its turn, and until `bytes` fit or nothing else is reserved. Dropping the future gives up the turn.
    pub async fn reserve(&self, bytes: usize) -> Reservation<'_> {
        let _turn = self.turn.lock().await;
        loop {
            if let Some(reservation) = self.admit(bytes) {
                return reservation;
            }
            // No wake-up is lost: a release since the check above has stored a permit in the `Notify`.
            self.released.notified().await;
        }
    }

    fn admit(&self, bytes: usize) -> Option<Reservation<'_>> {
        let mut tickets = self.tickets.lock();
        if !tickets.is_empty() && !self.has_room_for(bytes) {
            return None;
        }
        let ticket = tickets.last().map_or(0, |last| last + 1);
        tickets.insert(ticket);
        Some(Reservation { account: self, ticket, charge: self.meter.charge(bytes) })
    }

    fn has_room_for(&self, bytes: usize) -> bool {
        self.used().saturating_add(bytes) <= self.limit()
    }
}

impl Reservation<'_> {
    /// The bytes reserved.
    pub fn bytes(&self) -> usize {
        self.charge.bytes()
    }

    /// Reserves at least `bytes` in all. On `false` the task has to end and release what it has, since two tasks that
    /// waited to grow would deadlock.
    #[must_use]
    pub fn grow_to(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.bytes());
        let tickets = self.account.tickets.lock();
        let may_grow = more == 0 || tickets.first() == Some(&self.ticket) || self.account.has_room_for(more);
        if may_grow {
            self.charge.set(self.charge.bytes() + more);
        }
        may_grow
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.charge.set(0);
        let mut tickets = self.account.tickets.lock();
        let was_admitted = tickets.remove(&self.ticket);
        debug_assert!(was_admitted, "two reservations had the same ticket");
        // Charges grow only under this lock, and each is released before its ticket.
        debug_assert!(!tickets.is_empty() || self.account.used() == 0, "bytes have outlived their reservation");
        drop(tickets);
        self.account.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_task_above_the_limit_runs_alone_and_is_not_overtaken() {
        let account = Reservations::new(10);
        let small = account.try_reserve(4).unwrap();
        let mut waiting = pin!(account.reserve(25));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(account.is_awaited() && account.try_reserve(1).is_none());
        drop(small);
        let large = waiting.now_or_never().unwrap();
        assert!(account.used() == 25 && account.try_reserve(1).is_none());
        drop(large);
        assert_eq!(account.used(), 0);
    }

    #[test]
    fn a_task_that_stops_waiting_lets_others_in() {
        let account = Reservations::new(10);
        let _first = account.try_reserve(4).unwrap();
        assert!(account.reserve(7).now_or_never().is_none());
        assert!(!account.is_awaited() && account.try_reserve(6).is_some());
    }

    #[test]
    fn only_the_oldest_task_grows_beyond_the_limit() {
        let account = Reservations::new(10);
        let mut older = account.try_reserve(4).unwrap();
        let mut newer = account.try_reserve(4).unwrap();
        assert!(newer.grow_to(6) && !newer.grow_to(7));
        assert!(older.grow_to(20) && newer.grow_to(5));
        assert_eq!(account.used(), 26);
        drop(older);
        assert!(newer.grow_to(30));
    }
}
