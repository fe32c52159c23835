//! Charges what one connection holds, and says whether it may read more.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use warren_env::time::Instant;

use super::account::{Charge, IntakeAccount, Kind};
use super::turns::{ClaimId, STALL_TIMEOUT, Verdict};
use super::{ALLOWANCE, LARGE, SMALL_READ};

/// A connection is closed if it takes this long to send another [`LARGE`] bytes while other connections wait for its
/// incomplete message.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a connection that has the turn checks whether queues have caught up.
pub(super) const QUEUES_POLL: Duration = Duration::from_millis(2);
/// How often a connection without the turn checks for room. It need not poll for its turn, for which it is woken.
pub(super) const ROOM_POLL: Duration = Duration::from_millis(200);
/// The first bytes of a message for a paused queue, which are not charged as paused. This much can arrive before the
/// message's queue is known.
const PAUSED_START: usize = 2 * LARGE;

/// The bytes that a connection holds.
#[derive(Debug, Clone, Copy, Default)]
pub struct Held {
    /// Buffers and complete frames, which are freed without further input.
    pub buffers: usize,
    /// Messages of which more has to arrive.
    pub incomplete: usize,
}

/// A client keeps others waiting, and its connection must close.
#[derive(Debug, thiserror::Error)]
#[error("an incomplete message stalled for {CLOSE_TIMEOUT:?} while other clients waited for its memory")]
pub struct Stalled;

/// One connection's use of an [`IntakeAccount`]. The default has none, and admits everything.
#[derive(Debug, Default)]
pub struct Inflow {
    buffers: Option<Charge>,
    connection: Option<u64>,
    state: State,
}

#[derive(Debug, Default)]
enum State {
    /// The connection's incomplete messages are so small that it need not ask the scheduler before reading more.
    #[default]
    Small,
    Claiming(Box<IncompleteInput>),
    Paused {
        _charge: Box<Charge>,
    },
}

impl Inflow {
    /// For a request that holds nothing yet.
    pub fn new(account: &Arc<IntakeAccount>) -> Self {
        Inflow { buffers: Some(Charge::new(account, Kind::Buffers, 0)), connection: None, state: State::Small }
    }

    /// For the connection with this id, which may also have transactions.
    pub fn of_connection(account: &Arc<IntakeAccount>, connection: u64) -> Self {
        Inflow { connection: Some(connection), ..Inflow::new(account) }
    }

    /// Notes what the connection holds. Returns whether it may read more.
    #[inline]
    pub fn admit(&mut self, held: Held) -> bool {
        let Some(buffers) = &mut self.buffers else { return true };
        let unfinished = held.incomplete;
        // Round the charge down, so that most reads leave it unchanged and write to no shared counter.
        buffers.set((held.buffers + unfinished.min(LARGE)).saturating_sub(ALLOWANCE) / SMALL_READ * SMALL_READ);
        if unfinished <= ALLOWANCE || (unfinished <= LARGE && !buffers.account.is_short_of_buffers()) {
            self.state = State::Small;
            return true;
        }

        let mut claim = match std::mem::take(&mut self.state) {
            State::Claiming(claim) => claim,
            State::Small | State::Paused { .. } => IncompleteInput::new(&buffers.account),
        };
        claim.update(unfinished, self.connection);
        self.state = State::Claiming(claim);
        !self.is_waiting()
    }

    /// Replaces [`admit`](Self::admit) while the incomplete message is known to be for a paused queue. The connection
    /// gives up its turn and may not read.
    pub fn pause(&mut self, held: Held) {
        let Some(buffers) = &self.buffers else { return };
        // Drop the old charge before making the new one, so that the bytes are never counted twice.
        self.state = State::Small;
        let charge = Charge::paused(&buffers.account, held.incomplete.saturating_sub(PAUSED_START));
        self.state = State::Paused { _charge: Box::new(charge) };
    }

    /// Fails if the client has kept other connections waiting for too long. Call it after [`admit`](Self::admit). The
    /// timeout starts over if the node is not `reading` from the connection.
    #[inline]
    pub fn check_progress(&mut self, reading: bool) -> Result<(), Stalled> {
        let State::Claiming(claim) = &mut self.state else { return Ok(()) };
        claim.awaited.take_if(|_| !reading);
        let Some((since, _)) = claim.awaited else { return Ok(()) };

        if since.elapsed() >= CLOSE_TIMEOUT {
            self.state = State::Small;
            return Err(Stalled);
        }
        Ok(())
    }

    /// Whether the connection should read [`SMALL_READ`] at a time, and not ahead of frames that wait.
    #[inline]
    pub fn is_short_of_buffers(&self) -> bool {
        self.buffers.as_ref().is_some_and(|buffers| buffers.account.is_short_of_buffers())
    }

    /// Whether a connection that interleaves several incomplete messages must abandon some. Pausing its reads would not
    /// help, because none of the messages could then finish.
    pub fn is_overdrawn(&self) -> bool {
        self.buffers.as_ref().is_some_and(|buffers| buffers.account.is_overdrawn())
    }

    /// Whether incomplete messages fill the node's budget and this connection holds the most. It must not be blocked,
    /// or that memory would never be freed.
    #[inline]
    pub fn must_finish(&self) -> bool {
        matches!(&self.state, State::Claiming(claim) if claim.must_finish)
    }

    /// Whether the latest [`admit`](Self::admit) said no.
    pub fn is_waiting(&self) -> bool {
        match &self.state {
            State::Small => false,
            State::Claiming(claim) => claim.wait.is_some(),
            State::Paused { .. } => true,
        }
    }

    /// Completes when the connection should call [`admit`](Self::admit) again. Never completes while it holds too
    /// little to need a turn. Cancel safe.
    pub async fn retry(&self) {
        // Boxed to keep the tasks of idle connections small.
        match &self.state {
            State::Small => std::future::pending().await,
            State::Claiming(claim) => {
                let _ =
                    Box::pin(tokio::time::timeout(claim.wait.unwrap_or(STALL_TIMEOUT), claim.wake.notified())).await;
            }
            State::Paused { .. } => Box::pin(tokio::time::sleep(ROOM_POLL)).await,
        }
    }
}

#[derive(Debug)]
struct IncompleteInput {
    id: ClaimId,
    incomplete: Charge,
    wake: Arc<Notify>,
    /// How long to wait before asking again; `None` if the connection may read more.
    wait: Option<Duration>,
    must_finish: bool,
    /// Since when other connections have waited for this one without it making progress, and the size of its incomplete
    /// messages then.
    awaited: Option<(Instant, usize)>,
}

impl IncompleteInput {
    fn new(account: &Arc<IntakeAccount>) -> Box<Self> {
        let wake = Arc::new(Notify::new());
        let id = account.intake.turns.lock().add(Arc::clone(&wake), Instant::now());
        Box::new(IncompleteInput {
            id,
            incomplete: Charge::new(account, Kind::Incomplete, 0),
            wake,
            wait: None,
            must_finish: false,
            awaited: None,
        })
    }

    fn update(&mut self, bytes: usize, connection: Option<u64>) {
        self.incomplete.set(bytes.saturating_sub(LARGE));

        let account = &self.incomplete.account;
        let now = Instant::now();
        let mut turns = account.intake.turns.lock();
        let verdict =
            turns.update(&account.vhost, self.id, bytes - ALLOWANCE, now, |largest| account.has_room(largest));
        self.wait = match verdict {
            Verdict::Free => None,
            Verdict::Turn | Verdict::Awaited => account.queues_lag().then_some(QUEUES_POLL),
            Verdict::Wait => Some(ROOM_POLL),
        };
        // Never block the one connection that may still write transactions to disk while space is short. The intake may
        // be full of transactions that wait for the space which its commit will free.
        self.wait.take_if(|_| connection.is_some_and(|connection| account.disk.has_turn(connection)));
        if self.wait.is_some() {
            turns.hold(self.id, now);
        }
        self.must_finish = turns.is_overdraft(self.id);
        drop(turns);

        let is_awaited = verdict == Verdict::Awaited && self.wait.is_none();
        let stalled = self.awaited.filter(|(_, then)| bytes.abs_diff(*then) < LARGE);
        self.awaited = is_awaited.then_some(stalled.unwrap_or((now, bytes)));
    }
}

impl Drop for IncompleteInput {
    fn drop(&mut self) {
        let account = &self.incomplete.account;
        account.intake.turns.lock().remove(&account.vhost, self.id);
    }
}
