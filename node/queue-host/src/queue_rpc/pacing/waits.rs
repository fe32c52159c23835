//! The two places where a consumer that has credit waits for the broker: for its messages to be read from disk, and for
//! its acknowledgements to be committed behind publishes in the Raft log.
//!
//! A queue is reported to [`Pacing`], which slows its publishers, if either wait takes a quarter of the time. A slow
//! consumer waits there too, but only briefly between its own long pauses.

use std::sync::Arc;
use std::time::Duration;

use warren_env::time::Instant;
use warren_proto::ids::{GroupId, NodeId};
use warren_queues::Depth;

use super::{Pacing, has_backlog};
use crate::queue_rpc::protocol::ToSession;
use crate::queue_rpc::read_ahead::ReadAhead;

/// Waits are added up for at least this long.
pub(super) const WINDOW: Duration = Duration::from_millis(50);
/// Waits are reported if they add up to `1 / PARTS` of a window.
const PARTS: u32 = 4;
/// An acknowledgement's wait counts only if this many small publishes were ahead of it. With fewer, the wait is the
/// latency of disk and network, which pacing cannot shorten.
const MIN_LOAD: u64 = 256;
/// A publish counts as one more small message for each multiple of this size.
const BYTES_PER_MESSAGE: usize = 4096;

/// The waits since the beginning of the current [`WINDOW`].
#[derive(Debug)]
struct WaitInterval {
    since: Instant,
    waited: Duration,
}

impl WaitInterval {
    fn new(now: Instant) -> Self {
        WaitInterval { since: now, waited: Duration::ZERO }
    }

    /// Adds a wait that has just ended, which may close the window and open the next.
    fn add(&mut self, wait: Duration, now: Instant) -> Option<Closed> {
        self.waited += wait;
        let length = now.duration_since(self.since);
        (length >= WINDOW).then(|| Closed { length, waited: std::mem::replace(self, WaitInterval::new(now)).waited })
    }
}

/// A window that has ended.
struct Closed {
    length: Duration,
    waited: Duration,
}

impl Closed {
    fn is_significant(&self, wait: Duration) -> bool {
        wait * PARTS >= self.length
    }
}

/// The time for which one connection, or the link to one peer, has had deliveries waiting for reads.
#[derive(Debug)]
pub(in crate::queue_rpc) struct ReadWaits {
    pacing: Arc<Pacing>,
    window: WaitInterval,
    /// The queue that is being read, and since when.
    current: Option<(Read, Instant)>,
    /// The queues that were read in this window.
    queues: Vec<Read>,
}

#[derive(Debug, Clone, Copy)]
struct Read {
    leader: NodeId,
    group: GroupId,
    waited: Duration,
    /// Whether more deliveries to the same consumer were already waiting to be read. That is not so for a slow
    /// consumer, which frees credit for only one event at a time.
    is_behind: bool,
}

impl ReadWaits {
    pub fn new(pacing: Arc<Pacing>) -> Self {
        ReadWaits { pacing, window: WaitInterval::new(Instant::now()), current: None, queues: Vec::new() }
    }

    /// A read begins. The wait goes on while what was read is handed over, until [`end`](Self::end).
    pub fn begin(&mut self, read: &ReadAhead) {
        self.end();
        let ToSession { leader, group, .. } = *read.first();
        self.current =
            Some((Read { leader, group, waited: Duration::ZERO, is_behind: read.has_later() }, Instant::now()));
    }

    pub fn is_waiting(&self) -> bool {
        self.current.is_some()
    }

    /// Ends the current wait, because no delivery is left or the receiver takes no more.
    pub fn end(&mut self) {
        let Some((read, since)) = self.current.take() else { return };
        let now = Instant::now();
        let waited = now.duration_since(since);
        match self.queues.iter_mut().find(|known| known.group == read.group) {
            Some(known) => {
                *known = Read { waited: known.waited + waited, is_behind: known.is_behind || read.is_behind, ..read }
            }
            None => self.queues.push(Read { waited, ..read }),
        }

        let Some(closed) = self.window.add(waited, now) else { return };
        // Count the time spent reading other queues only if this queue's reads lag behind its consumer. Otherwise a
        // slow consumer's queue would be reported just for sharing a connection with a fast one.
        for read in self.queues.drain(..) {
            if closed.is_significant(if read.is_behind { closed.waited } else { read.waited }) {
                self.pacing.report(read.leader, read.group);
            }
        }
    }
}

/// Measures how long the acknowledgements of a replicated queue's consumers wait behind publishes in the leader's log.
#[derive(Debug, Default)]
pub(crate) struct AckWaits {
    /// A running total of the cost of applied entries: one for each publish, plus one for each `BYTES_PER_MESSAGE`
    /// bytes.
    load: u64,
    window: Option<WaitInterval>,
}

/// The number of acknowledgements in one log entry, with the time and the value of `load` when it was proposed.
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

    /// Records an applied entry. `depth` is the queue's depth before the entry. Returns whether to report the queue for
    /// pacing.
    pub fn applied(&mut self, publishes: u64, bytes: usize, acks: Option<Acks>, depth: Depth) -> bool {
        self.load += publishes + (bytes / BYTES_PER_MESSAGE) as u64;
        let Some(acks) = acks.filter(|acks| self.load - acks.load >= MIN_LOAD && has_backlog(depth)) else {
            return false;
        };

        // The wait is weighted by the share of the credit that it held up: consumers go on working with the rest.
        let now = Instant::now();
        let share = acks.count.min(depth.held) as f64 / depth.held as f64;
        let wait = now.duration_since(acks.since).mul_f64(share);
        let closed = self.window.get_or_insert_with(|| WaitInterval::new(acks.since)).add(wait, now);
        closed.is_some_and(|closed| closed.is_significant(closed.waited))
    }
}
