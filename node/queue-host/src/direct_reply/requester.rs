//! Counts the direct replies that wait for one connection, and decides what happens when they are too many.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_env::time::Instant;
use warren_raft::meter::{Charge, Meter};

use super::flow::Waiters;

/// A requester counts as stopped once it has read nothing for this long, so its servers wait no longer than this. A
/// shorter time would drop replies for programs that read a whole socket buffer at once and then work through it.
pub const STOPPED_AFTER: Duration = Duration::from_secs(5);
/// A gap of this length between two checks of a requester may mean that this process was paused. The connection then
/// gets at least this much more time to find out whether its client has read meanwhile.
const RECHECK: Duration = Duration::from_secs(1);
/// No reply is dropped for a connection that has fewer bytes waiting, so a program may send a batch of requests and
/// read the replies later. The connection's servers wait only if the account is overdrawn by half. A larger overdraft
/// would leave too little of a small watermark for the rest of the node.
const ALLOWANCE_BYTES: usize = 8 << 20;
/// The bytes of replies that may always wait for a connection.
const RESERVE_BYTES: usize = 256 << 10;
/// The memory of a waiting reply besides its content.
pub(super) const REPLY_OVERHEAD: usize = 256;

/// Whether a connection has room for another reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Room {
    Available,
    /// The connection has its share of the account, and still reads or is within its allowance. Its servers have to wait.
    Full,
    /// The connection has its share of the account, and has stopped reading. Further replies are dropped.
    Stopped,
}

/// A connection as the receiver of direct replies.
#[derive(Debug, Default)]
pub(crate) struct Requester(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Bytes of the replies that have not been written to the socket.
    waiting: usize,
    client: Client,
    /// Whether servers may be waiting for this requester, and have to be woken.
    is_awaited: bool,
    /// Whether the latest reply was dropped.
    is_dropping: bool,
}

/// Whether the client takes its output.
#[derive(Debug, Default)]
enum Client {
    /// No output waits.
    #[default]
    UpToDate,
    /// Output waits, and the client counts as stopped unless it takes some before the deadline.
    Behind {
        deadline: Instant,
        checked_at: Instant,
    },
    Stopped,
}

impl Client {
    fn has_stopped(&mut self) -> bool {
        if let Client::Behind { deadline, checked_at } = self {
            let now = Instant::now();
            if now >= std::mem::replace(checked_at, now) + RECHECK {
                *deadline = (*deadline).max(now + RECHECK);
            }
            if now >= *deadline {
                *self = Client::Stopped;
            }
        }
        matches!(self, Client::Stopped)
    }
}

impl State {
    fn is_within_allowance(&self, account: &Meter) -> bool {
        self.waiting < ALLOWANCE_BYTES.min(account.limit() / 4)
    }

    /// A requester may hold twice as many bytes as are free in the account. A lone requester thus gets two thirds, and
    /// requesters that have stopped reading always leave room for another one.
    fn room(&mut self, account: &Meter) -> Room {
        let has_stopped = self.client.has_stopped();
        let free = account.limit().saturating_sub(account.used());
        let is_overdrawn = account.used().saturating_sub(account.limit()) >= account.limit() / 2;
        let is_modest = self.is_within_allowance(account);

        if self.waiting / 2 < free
            || (is_modest && !is_overdrawn)
            || self.waiting < RESERVE_BYTES.min(account.limit() / 16)
        {
            Room::Available
        } else if has_stopped && !is_modest {
            Room::Stopped
        } else {
            Room::Full
        }
    }
}

impl Requester {
    /// Whether the connection has room for another reply. After [`Room::Full`], the waiting servers are woken as soon
    /// as the release of a reply makes room.
    pub fn room(&self, account: &Meter) -> Room {
        let mut state = self.0.lock();
        let room = state.room(account);
        state.is_awaited |= room == Room::Full;
        room
    }

    /// Notes that the client has taken some output, or that output has begun to wait for it.
    pub fn note_progress(&self, has_backlog: bool) {
        let behind = |now| Client::Behind { deadline: now + STOPPED_AFTER, checked_at: now };
        self.0.lock().client = has_backlog.then(Instant::now).map_or(Client::UpToDate, behind);
    }

    /// Notes that a reply is dropped. Returns true for the first drop since a reply was last accepted.
    pub fn begin_dropping(&self) -> bool {
        !std::mem::replace(&mut self.0.lock().is_dropping, true)
    }

    /// Counts a reply until the last slice of the returned bytes is dropped. That covers every place in which a
    /// frontend may keep the reply, up to the socket.
    pub fn charge(self: &Arc<Self>, reply: Bytes, account: &Meter, waiters: &Arc<Waiters>) -> Bytes {
        let charge = account.charge(reply.len() + REPLY_OVERHEAD);

        let mut state = self.0.lock();
        state.waiting += charge.bytes();
        state.is_dropping = false;
        drop(state);
        Bytes::from_owner(WaitingReply { reply, charge, requester: Arc::clone(self), waiters: Arc::clone(waiters) })
    }
}

struct WaitingReply {
    reply: Bytes,
    charge: Charge,
    requester: Arc<Requester>,
    waiters: Arc<Waiters>,
}

impl AsRef<[u8]> for WaitingReply {
    fn as_ref(&self) -> &[u8] {
        &self.reply
    }
}

impl Drop for WaitingReply {
    fn drop(&mut self) {
        let mut state = self.requester.0.lock();
        state.waiting -= self.charge.bytes();
        self.charge.set(0);

        if state.is_awaited && state.room(self.charge.meter()) == Room::Available {
            state.is_awaited = false;
            drop(state);
            self.waiters.wake_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    const REPLY_BYTES: usize = 1 << 10;
    const ACCOUNT_BYTES: usize = 90 * REPLY_BYTES;

    fn fill(requester: &Arc<Requester>, account: &Meter, waiters: &Arc<Waiters>) -> Vec<Bytes> {
        let reply = || Bytes::from(vec![0; REPLY_BYTES - REPLY_OVERHEAD]);
        let take = || (requester.room(account) == Room::Available).then(|| requester.charge(reply(), account, waiters));
        std::iter::from_fn(take).collect()
    }

    #[test]
    fn each_requester_has_its_allowance_until_the_account_is_overdrawn_and_then_a_reserve() {
        let account = Meter::new(ACCOUNT_BYTES);
        let replies = [(); 8].map(|()| fill(&Arc::default(), &account, &Arc::default()));
        assert_eq!(replies.each_ref().map(Vec::len), [60, 23, 23, 23, 6, 6, 6, 6]);

        drop(replies);
        assert_eq!(account.used(), 0);
    }

    #[test]
    fn the_reply_that_makes_room_wakes_the_servers() {
        let account = Meter::new(ACCOUNT_BYTES);
        let waiters: Arc<Waiters> = Arc::default();
        let mut replies = fill(&Arc::default(), &account, &waiters);
        let woken = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&woken);
        waiters.add(1, move || _ = count.fetch_add(1, Ordering::Relaxed));

        let unwritten_tail = replies.remove(0).slice(10..);
        assert_eq!(woken.load(Ordering::Relaxed), 0);
        drop(unwritten_tail);
        assert_eq!(woken.load(Ordering::Relaxed), 1);
    }

    /// Polls the requester as often as a waiting server does, and returns how long it takes to count as stopped.
    async fn time_until_stopped(requester: &Requester, account: &Meter) -> Duration {
        let began = Instant::now();
        while requester.room(account) == Room::Full && began.elapsed() < 2 * STOPPED_AFTER {
            tokio::time::advance(Duration::from_millis(100)).await;
        }
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_requester_has_stopped_only_while_its_client_takes_nothing() {
        let account = Meter::new(ACCOUNT_BYTES);
        let requester: Arc<Requester> = Arc::default();
        let _replies = fill(&requester, &account, &Arc::default());
        assert_eq!(time_until_stopped(&requester, &account).await, 2 * STOPPED_AFTER, "no output waits");

        for _ in 0..2 {
            requester.note_progress(true);
            assert_eq!(time_until_stopped(&requester, &account).await, STOPPED_AFTER);
        }
        tokio::time::advance(STOPPED_AFTER).await;
        assert_eq!(requester.room(&account), Room::Stopped);
    }

    #[tokio::test(start_paused = true)]
    async fn a_requester_within_its_allowance_loses_nothing_however_long_it_is_busy() {
        let account = Meter::new(ACCOUNT_BYTES);
        let _others = account.charge(2 * ACCOUNT_BYTES);
        let requester: Arc<Requester> = Arc::default();
        let _replies = fill(&requester, &account, &Arc::default());
        requester.note_progress(true);
        assert_eq!(time_until_stopped(&requester, &account).await, 2 * STOPPED_AFTER);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_the_node_does_not_stop_a_requester() {
        let account = Meter::new(ACCOUNT_BYTES);
        let requester: Arc<Requester> = Arc::default();
        let _replies = fill(&requester, &account, &Arc::default());
        requester.note_progress(true);

        tokio::time::advance(2 * STOPPED_AFTER).await;
        assert_eq!(time_until_stopped(&requester, &account).await, RECHECK);
    }
}
