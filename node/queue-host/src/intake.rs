//! Bounds the memory of large messages, from their first bytes on any connection until their queues have replied.
//!
//! Below the limit all connections read. At the limit they take turns: half-received messages free nothing, so one of
//! them must be allowed to finish. Only bytes that have arrived count, not those that a header announces.
//!
//! A message for a paused queue frees nothing either, for up to `net_ticktime`. It moves to an account of its own, of
//! the same size, so that it does not hold up publishers to other queues. Only what exceeds that account does.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use warren_raft::meter::{Charge, Meter};

/// Messages up to this size are neither counted nor held back.
pub const LARGE: usize = 256 << 10;
/// The input that any connection may hold while it is blocked, without counting here.
const INPUT_ALLOWANCE: usize = 2 * LARGE;
/// A connection loses its turn if it takes longer than this to receive another [`LARGE`] bytes.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A connection that cannot lose its turn is closed after this long without such progress, while others wait.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// A waiting connection sleeps this long for each connection ahead of it, up to [`MAX_POLL`].
const POLL_STEP: Duration = Duration::from_millis(2);
const MAX_POLL: Duration = Duration::from_millis(200);

/// The large messages on their way into a node.
#[derive(Debug)]
pub struct Intake {
    incomplete: Meter,
    unconfirmed: Meter,
    /// Messages for paused queues. Each counts for at most the limit, so that one alone never holds up others.
    paused: Meter,
    turns: Mutex<Turns>,
}

#[derive(Debug, Default)]
struct Turns {
    /// Tickets in ascending order. The first has the turn.
    queue: VecDeque<u64>,
    last_ticket: u64,
    /// When the connection that has the turn last made progress, and the bytes that it held then.
    progress: Option<(Instant, usize)>,
}

impl Turns {
    fn remove(&mut self, position: usize) {
        self.queue.remove(position);
        self.progress.take_if(|_| position == 0);
    }
}

impl Intake {
    /// Empty, with room for `limit` bytes.
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Intake {
            incomplete: Meter::new(limit),
            unconfirmed: Meter::new(limit),
            paused: Meter::new(limit),
            turns: Mutex::default(),
        })
    }

    /// Bytes in use.
    pub fn used(&self) -> usize {
        self.incomplete.used() + self.unconfirmed.used() + self.paused.used()
    }

    /// Whether any message waits for a paused queue.
    pub fn has_paused(&self) -> bool {
        self.paused.used() > 0
    }

    /// The bytes that wait for queues and count against the limit.
    fn awaiting_queues(&self) -> usize {
        self.unconfirmed.used() + self.paused.used().saturating_sub(self.limit())
    }

    /// Bytes from which connections take turns.
    pub fn limit(&self) -> usize {
        self.incomplete.limit()
    }

    /// Whether a connection that interleaves messages must give some up. Not reading would keep all of them from
    /// finishing.
    pub fn is_overdrawn(&self) -> bool {
        self.incomplete.used() / 2 > self.limit()
    }

    /// Counts a complete message, if it is large, until all of its queues have dropped the charge.
    #[inline]
    pub(crate) fn charge(&self, bytes: usize) -> Option<Arc<MessageCharge>> {
        (bytes > LARGE).then(|| Arc::new(MessageCharge { bytes, charge: Mutex::new(self.unconfirmed.charge(bytes)) }))
    }

    /// Moves a message to the account for paused queues, or back.
    pub(crate) fn set_paused(&self, message: &MessageCharge, is_paused: bool) {
        let mut charge = message.charge.lock();
        charge.set(0);
        *charge = if is_paused { self.charge_paused(message.bytes) } else { self.unconfirmed.charge(message.bytes) };
    }

    fn charge_paused(&self, bytes: usize) -> Charge {
        self.paused.charge(bytes.min(self.limit()))
    }

    /// Whether the turn may pass on from a connection that still holds `bytes`. Each time leaves more incomplete
    /// messages behind.
    fn may_preempt(&self, bytes: usize) -> bool {
        self.incomplete.used().saturating_sub(bytes) / 2 < self.limit()
    }
}

/// A complete message's part of the [`Intake`].
#[derive(Debug)]
pub(crate) struct MessageCharge {
    bytes: usize,
    charge: Mutex<Charge>,
}

/// A client keeps others waiting, and its connection must close.
#[derive(Debug, thiserror::Error)]
#[error("an incomplete message stalled for {CLOSE_TIMEOUT:?} while other clients waited for its memory")]
pub struct Stalled;

/// One connection's use of the [`Intake`].
#[derive(Debug, Default)]
pub struct Inflow(Option<Box<Claim>>);

impl Inflow {
    /// Notes the bytes of incomplete messages that the connection holds. Returns whether it may read more.
    #[inline]
    pub fn admit(&mut self, intake: &Arc<Intake>, incomplete: usize) -> bool {
        if incomplete <= LARGE {
            self.release();
            return true;
        }
        let claim = self.0.get_or_insert_with(|| Claim::new(intake));
        claim.paused = None;
        claim.wait = claim.update(incomplete);
        claim.wait.is_none()
    }

    /// Replaces [`admit`](Self::admit) while the incomplete message is known to be for a paused queue. The connection
    /// gives up its turn and may not read.
    pub fn pause(&mut self, intake: &Arc<Intake>, incomplete: usize) {
        self.release();
        let claim = self.0.insert(Claim::new(intake));
        claim.paused = Some(intake.charge_paused(incomplete.saturating_sub(INPUT_ALLOWANCE)));
        claim.wait = Some(MAX_POLL);
    }

    /// To be called after [`admit`](Self::admit). Time in which the node is not `reading` is not held against the
    /// client.
    #[inline]
    pub fn check_progress(&mut self, reading: bool) -> Result<(), Stalled> {
        let Some(claim) = &mut self.0 else { return Ok(()) };
        claim.stalled_since.take_if(|_| !reading);
        if claim.stalled_since.is_some_and(|since| since.elapsed() >= CLOSE_TIMEOUT) {
            self.release();
            return Err(Stalled);
        }
        Ok(())
    }

    /// Gives up the bytes and the turn.
    #[inline]
    pub fn release(&mut self) {
        self.0 = None;
    }

    /// Whether the latest [`admit`](Self::admit) said no.
    pub fn is_waiting(&self) -> bool {
        self.0.as_ref().is_some_and(|claim| claim.wait.is_some())
    }

    /// Completes when a connection that takes turns should ask again, and never for another. Cancel safe.
    pub async fn retry(&self) {
        match self.0.as_ref().and_then(|claim| claim.wait.or(claim.ticket.map(|_| STALL_TIMEOUT))) {
            // Boxed to keep the tasks of idle connections small.
            Some(wait) => Box::pin(tokio::time::sleep(wait)).await,
            None => std::future::pending().await,
        }
    }
}

#[derive(Debug)]
struct Claim {
    intake: Arc<Intake>,
    charge: Charge,
    /// Takes the place of `charge` after [`Inflow::pause`].
    paused: Option<Charge>,
    ticket: Option<u64>,
    wait: Option<Duration>,
    /// Since when it has had the turn without progress, while others wait.
    stalled_since: Option<Instant>,
}

impl Claim {
    fn new(intake: &Arc<Intake>) -> Box<Self> {
        Box::new(Claim {
            intake: Arc::clone(intake),
            charge: intake.incomplete.charge(0),
            paused: None,
            ticket: None,
            wait: None,
            stalled_since: None,
        })
    }

    /// Returns how long to wait, if at all.
    fn update(&mut self, bytes: usize) -> Option<Duration> {
        let before = self.charge.bytes();
        let stalled_since = self.stalled_since.take();
        self.charge.set(bytes);
        if bytes < before && self.intake.may_preempt(0) {
            // A message is complete, and the next has begun.
            self.leave();
        }

        let intake = &self.intake;
        if intake.incomplete.used() + intake.awaiting_queues() < intake.limit() {
            return None;
        }

        let mut turns = intake.turns.lock();
        let now = Instant::now();
        let position = match self.ticket.and_then(|ticket| turns.queue.binary_search(&ticket).ok()) {
            Some(position) => position,
            // A silent client needs no turn until it sends again.
            None if bytes == before => return None,
            None => {
                turns.last_ticket += 1;
                self.ticket = Some(turns.last_ticket);
                turns.queue.extend(self.ticket);
                turns.queue.len() - 1
            }
        };

        let (since, held) = *turns.progress.get_or_insert((now, 0));
        if position == 0 {
            let queues_lag = intake.awaiting_queues() >= intake.limit();
            if queues_lag || bytes.abs_diff(held) >= LARGE {
                turns.progress = Some((now, bytes));
            } else if turns.queue.len() > 1 {
                self.stalled_since = stalled_since.or(Some(now));
            }
            return queues_lag.then_some(POLL_STEP);
        }

        // A stalled connection may never call again, so one that waits ends its turn.
        if now.duration_since(since) >= STALL_TIMEOUT && intake.may_preempt(held) {
            turns.remove(0);
        }
        Some(MAX_POLL.min(POLL_STEP * position as u32))
    }

    fn leave(&mut self) {
        let Some(ticket) = self.ticket.take() else { return };
        let mut turns = self.intake.turns.lock();
        if let Ok(position) = turns.queue.binary_search(&ticket) {
            turns.remove(position);
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.leave();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 16 * LARGE;

    async fn is_admitted(inflow: &mut Inflow, intake: &Arc<Intake>, bytes: usize) -> bool {
        let asking = async {
            while !inflow.admit(intake, bytes) {
                inflow.retry().await;
            }
        };
        tokio::time::timeout(10 * STALL_TIMEOUT, asking).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn half_received_messages_all_finish_within_the_limit_and_one_message() {
        let intake = Intake::new(LIMIT);
        let size = 3 * LIMIT;
        let mut connections: Vec<(Inflow, usize)> = (0..8).map(|_| Default::default()).collect();
        for _ in 0..8 * size / LARGE {
            connections.retain_mut(|(inflow, received)| {
                *received += if inflow.admit(&intake, *received) { LARGE } else { 0 };
                *received < size
            });
            assert!(intake.used() <= LIMIT + size + 8 * LARGE);
        }
        assert_eq!((connections.len(), intake.used()), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn unconfirmed_messages_hold_back_large_ones_only() {
        let intake = Intake::new(LIMIT);
        let mut inflow = Inflow::default();
        let unconfirmed = intake.charge(LIMIT);
        assert!(inflow.admit(&intake, LARGE));
        assert!(!is_admitted(&mut inflow, &intake, 2 * LARGE).await);
        drop(unconfirmed);
        assert!(inflow.admit(&intake, 2 * LARGE));
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_clients_lose_their_turn_and_are_closed_once_they_hold_too_much() {
        let intake = Intake::new(LIMIT);
        let mut last = Inflow::default();
        let mut stalled: [Inflow; 3] = Default::default();
        for inflow in &mut stalled {
            assert!(is_admitted(inflow, &intake, 2 * LARGE).await);
            assert!(inflow.admit(&intake, LIMIT));
        }
        assert!(!is_admitted(&mut last, &intake, 2 * LARGE).await);
        for (reading, closes) in [(false, false), (true, false), (true, true)] {
            tokio::time::sleep(CLOSE_TIMEOUT).await;
            assert!(stalled[2].admit(&intake, LIMIT));
            assert_eq!(stalled[2].check_progress(reading).is_err(), closes);
        }
        assert!(is_admitted(&mut last, &intake, 2 * LARGE).await);
    }

    #[tokio::test(start_paused = true)]
    async fn messages_for_a_paused_queue_hold_back_others_only_beyond_their_own_account() {
        let intake = Intake::new(LIMIT);
        let mut other = Inflow::default();
        let first = intake.charge(5 * LIMIT).unwrap();
        let mut next_in_turn = Inflow::default();
        assert!(!next_in_turn.admit(&intake, 2 * LARGE) && !other.admit(&intake, 2 * LARGE));

        intake.set_paused(&first, true);
        next_in_turn.pause(&intake, 2 * LARGE);
        assert!(next_in_turn.is_waiting() && other.admit(&intake, 2 * LIMIT));

        let second = intake.charge(LIMIT).unwrap();
        intake.set_paused(&second, true);
        assert!(!is_admitted(&mut other, &intake, 3 * LIMIT).await);

        intake.set_paused(&first, false);
        drop((first, second, other, next_in_turn));
        assert_eq!(intake.used(), 0);
    }
}
