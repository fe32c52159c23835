//! The state of a session that has ended but whose queues have not yet applied all its operations.

use std::time::Duration;

use rustc_hash::FxHashSet;
use tokio::sync::oneshot;
use warren_env::time::Instant;
use warren_proto::ids::{GroupId, SessionRef};
use warren_raft::meter::{Charge, Meter};

use super::driver::table::StreamTable;
use super::ordered::OrderedStream;
use crate::queue_rpc::protocol::QueueRequest;

/// How long an ended session goes on resending what its queues have not applied.
const LINGER: Duration = Duration::from_secs(60);
/// The memory of an ended session with its task and its channel of events, rounded up.
const SESSION_BYTES: usize = 16 << 10;

/// The state of an ended session. It lives in the task that runs it, so an open session does not pay for it.
///
/// Invariant: a queue is sent `SessionGone` only when it has replied to all operations. The command makes it forget the
/// session's sequence numbers, so a publish that was resent afterwards would be enqueued twice.
pub(super) struct Linger {
    deadline: Instant,
    /// `None` once the caller of `close` was told not to wait any longer.
    done: Option<oneshot::Sender<()>>,
    /// The queues that were sent `SessionGone`.
    leaving: FxHashSet<GroupId>,
    /// The memory that stays in use for absent nodes.
    parked: Charge,
}

impl Linger {
    pub fn new(now: Instant, done: oneshot::Sender<()>, account: &Meter) -> Self {
        Linger { deadline: now + LINGER, done: Some(done), leaving: FxHashSet::default(), parked: account.charge(0) }
    }

    /// Charges the node's account for the parked streams as they are now.
    pub fn recount(&mut self, streams: &StreamTable) {
        let parked = streams.values().filter(|stream| stream.is_parked());
        let bytes: usize = parked.map(|stream| stream.pending().memory()).sum();
        self.parked.set(if bytes > 0 { bytes + SESSION_BYTES } else { 0 });
    }

    /// Lets a stream's publishes wait for an absent node. Returns false if the node's account has no room for them.
    pub fn park(&mut self, stream: &mut OrderedStream) -> bool {
        // Nothing slows the publishers of a QoS 0 queue, so their copies would take the room of all others.
        if self.parked.is_spent() || (stream.is_decoupled() && self.is_half_spent()) {
            return false;
        }
        stream.park();
        self.parked.set(self.parked.bytes().max(SESSION_BYTES) + stream.pending().memory());
        true
    }

    /// Whether the node's ended sessions together have used half of their account.
    pub fn is_half_spent(&self) -> bool {
        let account = self.parked.meter();
        account.used() >= account.limit() / 2
    }

    /// When the session gives up what is still pending.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Moves the deadline to [`LINGER`] after `start`, unless it is already later.
    pub fn extend(&mut self, start: Instant) {
        self.deadline = self.deadline.max(start + LINGER);
    }

    /// Whether the caller of `close` still waits.
    pub fn has_caller(&self) -> bool {
        self.done.as_ref().is_some_and(|done| !done.is_closed())
    }

    /// Lets the caller of `close` go on. Repeatable.
    pub fn release_caller(&mut self) {
        if let Some(done) = self.done.take() {
            let _ = done.send(());
        }
    }

    /// Sends `SessionGone` to a queue that has replied to all operations. Returns true if the stream can be dropped
    /// instead, because that command was answered or is not needed.
    pub fn leave(&mut self, stream: &mut OrderedStream, session: SessionRef) -> bool {
        debug_assert!(stream.pending().is_empty(), "a session leaves a queue that owes it replies");
        let group = stream.target().group;

        // Skip `SessionGone` if the queue's node is gone and the queue never heard of this session. Otherwise clients
        // that connect for each publish would pile up lingering sessions while that node is down.
        let is_unknown_there = stream.is_home_lost() && !stream.has_reached_queue();
        if self.leaving.remove(&group) || is_unknown_there || stream.is_closed() {
            self.leaving.shrink_to(2 * self.leaving.len());
            return true;
        }

        self.leaving.insert(group);
        stream.command(QueueRequest::SessionGone { session });
        if stream.enqueuer() != session {
            stream.command(QueueRequest::SessionGone { session: stream.enqueuer() });
        }
        false
    }
}

#[cfg(test)]
mod tests {

    use warren_metastore::records::QueueKind;

    use super::*;
    use crate::session::fixtures::{GROUP, SESSION, named_target, stream};
    use crate::session::ordered::Limit;

    #[test]
    fn copies_for_a_qos0_queue_leave_half_of_the_account_to_others() {
        let account = Meter::new(4 * SESSION_BYTES);
        let mut sessions = Vec::new();
        let mut park = |queue: &str| {
            let mut stream = OrderedStream::new(named_target(queue, QueueKind::Classic, GROUP), SESSION, Limit::Absent);
            stream.decouple(&mut Default::default());
            let mut linger = Linger::new(Instant::now(), oneshot::channel().0, &account);
            let is_parked = linger.park(&mut stream);
            sessions.push(linger);
            is_parked
        };

        assert_eq!(["mqtt-subscription-aqos0"; 3].map(&mut park), [true, true, false]);
        assert_eq!(["orders"; 3].map(&mut park), [true, true, false]);
    }

    #[test]
    fn a_queue_hears_of_the_end_of_both_identities() {
        let mut linger = Linger::new(Instant::now(), oneshot::channel().0, &Meter::new(0));
        let mut streams = StreamTable::default();
        stream(&mut streams).renew(SessionRef { id: 2, ..SESSION });
        assert!(!linger.leave(stream(&mut streams), SESSION));
        assert_eq!(stream(&mut streams).pending().commands.len(), 2);
    }

    #[test]
    fn a_deleted_queue_is_left_at_once() {
        let mut linger = Linger::new(Instant::now(), oneshot::channel().0, &Meter::new(0));
        let mut streams = StreamTable::default();
        stream(&mut streams).close();
        assert!(linger.leave(stream(&mut streams), SESSION));
    }
}
