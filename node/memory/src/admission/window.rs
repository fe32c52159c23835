//! How many bytes of publishes one virtual host may have in flight from this node, and whose turn it is.
//!
//! The limit follows Little's law: `rate × TARGET_DELAY + headroom`, where the rate is that of the replies. While
//! publishes take less than the target, the limit grows faster than the rate and holds up nobody. Once the cluster is
//! busy, each flooding virtual host has just its headroom in flight beyond what the target allows. They all see the
//! same delay, so equal headroom gives them equal rates, as in FAST TCP, however many connections and queues each has.
//!
//! A publish counts only for the [`INTERVAL`] in which it was sent and for the next. A publish that takes longer is
//! held up by its own queue, which has no majority or paces its publishers. It must not use up the window that other
//! sessions share. Its stream's window still bounds it.

use std::collections::VecDeque;
use std::time::Duration;

use rustc_hash::FxHashMap;
use warren_env::time::Instant;
use warren_proto::ids::{GroupId, SessionRef};

/// The delay up to which a window grows. It covers a commit on a local network, so that disks and links stay busy.
const TARGET_DELAY: Duration = Duration::from_millis(20);
/// The bytes that a virtual host may always have in flight, however low its rate.
const BASE_BYTES: usize = 1 << 20;
/// The headroom is this many publishes, up to [`BASE_BYTES`]. Each flooding virtual host delays all others by the time
/// that its headroom takes to process. For small publishes, that time depends on their number rather than their size.
const HEADROOM_PUBLISHES: usize = 128;
/// The time over which the rate is measured.
const INTERVAL: Duration = Duration::from_millis(100);

/// Bytes of the last two intervals.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Recent {
    current: usize,
    previous: usize,
}

impl Recent {
    fn total(self) -> usize {
        self.current + self.previous
    }

    fn after(self, intervals: u64) -> Self {
        match intervals {
            0 => self,
            1 => Recent { current: 0, previous: self.current },
            _ => Recent::default(),
        }
    }

    /// Keeps at most `bytes`, taking them from the current interval first.
    fn newest(self, bytes: usize) -> Self {
        let current = self.current.min(bytes);
        Recent { current, previous: self.previous.min(bytes - current) }
    }

    fn combine(self, other: Self, operation: impl Fn(usize, usize) -> usize) -> Self {
        Recent { current: operation(self.current, other.current), previous: operation(self.previous, other.previous) }
    }
}

/// A session that waits for its turn: the window's permission to send publishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Waiter {
    /// The session to wake when its turn comes.
    pub session: SessionRef,
    /// One of the queues that it has publishes for.
    pub queue: GroupId,
    /// The bytes that the session will send in its turn.
    pub bytes: usize,
    /// The average size of its publishes.
    pub publish_bytes: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum TurnState {
    #[default]
    None,
    /// The session is in [`TenantWindow::line`].
    Awaited,
    Granted,
}

/// One session's part in the window.
#[derive(Debug, Default)]
struct Flow {
    turn: TurnState,
    /// The bytes of its publishes without a reply, however old.
    in_flight: usize,
    /// The interval that is the current one in `sent` and `reserved`.
    interval: u64,
    /// The part of `in_flight` that was sent in the last two intervals, and so counts against the window.
    sent: Recent,
    /// The bytes reserved for the session's granted turn. They expire after two intervals, like `sent`, because a busy
    /// session may not use its turn.
    reserved: Recent,
}

impl Flow {
    fn charge(&self) -> Recent {
        self.sent.combine(self.reserved, |a, b| a + b)
    }
}

/// The window of one virtual host on this node. It does no I/O and reads no clock.
#[derive(Debug)]
pub struct TenantWindow {
    interval: u64,
    interval_start: Instant,
    /// Multiplies all times and sizes where peers are far away.
    scale: u32,
    /// Multiplies only the headroom if the disk's syncs are slow, so that each sync has more to write.
    disk_scale: usize,
    /// The bytes that count against the window: `sent` plus `reserved`, summed over `flows`.
    charged: Recent,
    /// The bytes of publishes that have recently ceased to be in flight. They give the rate.
    completed: Recent,
    flows: FxHashMap<SessionRef, Flow>,
    line: VecDeque<Waiter>,
}

impl TenantWindow {
    /// A window with nothing in flight, whose first interval begins at `now`.
    pub fn new(now: Instant) -> Self {
        TenantWindow {
            interval: 0,
            interval_start: now,
            scale: 1,
            disk_scale: 1,
            charged: Recent::default(),
            completed: Recent::default(),
            flows: FxHashMap::default(),
            line: VecDeque::new(),
        }
    }

    /// Lets time pass. `scale` is the transport's measure of the distance between the nodes.
    pub fn advance(&mut self, now: Instant, scale: u32) {
        debug_assert!(scale > 0);
        self.scale = scale;
        let length = INTERVAL * scale;
        let (passed, start) = match now.saturating_duration_since(self.interval_start) {
            elapsed if elapsed < length => return,
            elapsed if elapsed < 2 * length => (1, self.interval_start + length),
            _ => (2, now),
        };

        self.interval += passed;
        self.interval_start = start;
        self.charged = self.charged.after(passed);
        self.completed = self.completed.after(passed);
    }

    /// Divides the disk's `scale` among the node's `tenants` (virtual hosts), and takes one share. Their bytes together
    /// keep the disk busy, and each tenant has to wait behind the bytes of all.
    pub fn share_disk(&mut self, scale: usize, tenants: usize) {
        self.disk_scale = (scale / tenants.max(1)).max(1);
    }

    /// Whether `waiter` may have a turn. The limit is soft: a session that finds any room sends all the publishes that
    /// it has.
    fn has_room(&self, waiter: &Waiter) -> bool {
        // Take the rate from the unfinished interval once that exceeds the previous one, so that the window grows
        // within the first interval of a burst.
        let per_interval = self.completed.current.max(self.completed.previous);
        let within_target = per_interval / INTERVAL.as_millis() as usize * TARGET_DELAY.as_millis() as usize;
        let headroom = BASE_BYTES.min(waiter.publish_bytes * HEADROOM_PUBLISHES);
        let scale = self.scale as usize;
        self.charged.total() < (within_target + headroom * scale.max(self.disk_scale)).max(BASE_BYTES * scale)
    }

    /// Takes the bytes that a session has in flight now. Replies are assumed to come for its oldest publishes.
    pub fn set_in_flight(&mut self, session: SessionRef, bytes: usize) {
        self.completed.current += self.update(session, |flow| {
            let before = std::mem::replace(&mut flow.in_flight, bytes);
            flow.sent.current += bytes.saturating_sub(before);
            flow.sent = flow.sent.newest(bytes);
            before.saturating_sub(bytes)
        });
    }

    /// Puts a session at the end of the line. One that waits already keeps its place, and one that has a turn keeps it.
    pub fn request_turn(&mut self, waiter: Waiter) {
        let flow = self.flows.entry(waiter.session).or_default();
        if flow.turn == TurnState::None {
            flow.turn = TurnState::Awaited;
            self.line.push_back(waiter);
        }
    }

    /// Gives the next session its turn if there is room. Call it after any change, until it returns `None`.
    pub fn grant_turn(&mut self) -> Option<Waiter> {
        let has_room = self.has_room(self.line.front()?);
        let waiter = self.line.pop_front_if(|_| has_room)?;
        self.update(waiter.session, |flow| {
            debug_assert_eq!(flow.turn, TurnState::Awaited);
            flow.turn = TurnState::Granted;
            flow.reserved.current = waiter.bytes;
        });
        Some(waiter)
    }

    /// Whether the session was granted a turn that it has not ended.
    pub fn has_turn(&self, session: SessionRef) -> bool {
        self.flows.get(&session).is_some_and(|flow| flow.turn == TurnState::Granted)
    }

    /// Ends a session's turn, or its wait for one.
    pub fn end_turn(&mut self, session: SessionRef) {
        let turn = self.update(session, |flow| {
            flow.reserved = Recent::default();
            std::mem::take(&mut flow.turn)
        });
        if turn == TurnState::Awaited {
            self.line.retain(|waiter| waiter.session != session);
        }
    }

    /// Forgets a session, and frees its room.
    pub fn remove(&mut self, session: SessionRef) {
        self.end_turn(session);
        self.update(session, |flow| flow.sent = Recent::default());
        self.flows.remove(&session);
        debug_assert!(!self.flows.is_empty() || (self.charged.total() == 0 && self.line.is_empty()));
    }

    /// Changes a session's flow, and updates `charged`. A flow's counts are moved to the current interval only here, so
    /// that the end of an interval needs no pass over all flows.
    fn update<T>(&mut self, session: SessionRef, change: impl FnOnce(&mut Flow) -> T) -> T {
        let flow = self.flows.entry(session).or_default();
        let passed = self.interval - std::mem::replace(&mut flow.interval, self.interval);
        flow.sent = flow.sent.after(passed);
        flow.reserved = flow.reserved.after(passed);

        let others = self.charged.combine(flow.charge(), |sum, part| sum - part);
        let result = change(flow);
        self.charged = others.combine(flow.charge(), |a, b| a + b);
        debug_assert!(flow.sent.total() <= flow.in_flight);
        result
    }
}

#[cfg(test)]
mod tests;
