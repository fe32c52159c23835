//! The two places where a consumer that has credit waits for the broker: for its messages to be read from disk, and for its
//! acknowledgements to pass the log behind publishes.
//!
//! Each is judged by its share of the time. A slow consumer waits there too, but only briefly between its own long pauses.

use std::sync::Arc;
use std::time::Duration;

use warren_env::time::Instant;
use warren_proto::ids::{GroupId, NodeId};
use warren_queues::Depth;

use super::{Pacing, has_backlog};
use crate::queue_rpc::protocol::ToSession;

/// Waits are added up for at least this long.
pub(super) const WINDOW: Duration = Duration::from_millis(50);
/// Waits that take up one part in this many of a window are reported.
const PARTS: u32 = 4;
/// Acknowledgements behind fewer small publishes wait for the disk and the network, which pacing cannot spare them.
const MIN_LOAD: u64 = 256;
/// So many bytes cost about as much as another small message.
const BYTES_PER_MESSAGE: usize = 4096;

#[derive(Debug)]
struct Window {
    since: Instant,
    waited: Duration,
}

impl Window {
    fn new(now: Instant) -> Self {
        Window { since: now, waited: Duration::ZERO }
    }

    /// Adds a wait that has just ended. If that closes the window, returns whether much of it was spent waiting.
    fn add(&mut self, wait: Duration, now: Instant) -> Option<bool> {
        self.waited += wait;
        let elapsed = now.duration_since(self.since);
        (elapsed >= WINDOW).then(|| std::mem::replace(self, Window::new(now)).waited * PARTS >= elapsed)
    }
}

/// The time for which one connection, or the link to one peer, has had deliveries waiting for reads.
#[derive(Debug)]
pub(in crate::queue_rpc) struct ReadWaits {
    pacing: Arc<Pacing>,
    window: Window,
    waiting_since: Option<Instant>,
    /// Those that were read in this window, with their leaders.
    queues: Vec<(NodeId, GroupId)>,
}

impl ReadWaits {
    pub fn new(pacing: Arc<Pacing>) -> Self {
        ReadWaits { pacing, window: Window::new(Instant::now()), waiting_since: None, queues: Vec::new() }
    }

    /// A read begins. The wait goes on while what was read is handed over, until [`end`](Self::end).
    pub fn begin(&mut self, to: &ToSession) {
        let now = Instant::now();
        if let Some(since) = self.waiting_since.replace(now) {
            self.add(since, now);
        }
        if !self.queues.contains(&(to.leader, to.group)) {
            self.queues.push((to.leader, to.group));
        }
    }

    pub fn is_waiting(&self) -> bool {
        self.waiting_since.is_some()
    }

    /// No delivery is left, or the receiver takes no more.
    pub fn end(&mut self) {
        if let Some(since) = self.waiting_since.take() {
            self.add(since, Instant::now());
        }
    }

    fn add(&mut self, since: Instant, now: Instant) {
        match self.window.add(now.duration_since(since), now) {
            Some(true) => self.queues.drain(..).for_each(|(leader, group)| self.pacing.report(leader, group)),
            Some(false) => self.queues.clear(),
            None => {}
        }
    }
}

/// The time that the credit of a replicated queue's consumers spends behind publishes in its leader's log.
#[derive(Debug, Default)]
pub(crate) struct AckWaits {
    /// The work of all publishes that were applied, in small messages.
    load: u64,
    window: Option<Window>,
}

/// The acknowledgements of one entry, from when it was proposed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Acks {
    count: u64,
    since: Instant,
    load: u64,
}

impl AckWaits {
    /// An entry that settles `count` messages was proposed.
    pub fn proposed(&self, count: u64) -> Option<Acks> {
        (count > 0).then(|| Acks { count, since: Instant::now(), load: self.load })
    }

    /// An entry was applied. `depth` is the queue's before it. Returns whether to report the queue.
    pub fn applied(&mut self, publishes: u64, bytes: usize, acks: Option<Acks>, depth: Depth) -> bool {
        self.load += publishes + (bytes / BYTES_PER_MESSAGE) as u64;
        let Some(acks) = acks.filter(|acks| self.load - acks.load >= MIN_LOAD && has_backlog(depth)) else {
            return false;
        };
        // Consumers work on meanwhile with the rest of their credit.
        let (now, share) = (Instant::now(), acks.count.min(depth.held) as f64 / depth.held as f64);
        let wait = now.duration_since(acks.since).mul_f64(share);
        self.window.get_or_insert_with(|| Window::new(acks.since)).add(wait, now) == Some(true)
    }
}
