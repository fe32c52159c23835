//! The state of a session that has ended but whose queues have not yet applied all its operations.

use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashSet;
use tokio::sync::oneshot;
use warren_env::time::Instant;
use warren_proto::ids::{GroupId, SessionRef};

use super::ordered::OrderedStream;
use crate::queue_rpc::protocol::QueueRequest;

/// How long an ended session goes on resending to queues that apply nothing.
pub(super) const LINGER: Duration = Duration::from_secs(60);

/// The caller of `close`. Its wait ends when the last reference to this value is dropped.
pub(super) struct Caller(Option<oneshot::Sender<()>>);

impl Caller {
    /// False once the caller has timed out, or if it never waited.
    pub fn is_waiting(&self) -> bool {
        self.0.as_ref().is_some_and(|done| !done.is_closed())
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            let _ = done.send(());
        }
    }
}

/// The state of an ended session. It lives in the task that runs it, so an open session does not pay for it.
///
/// Invariant: a queue is sent `SessionGone` only when it has replied to all operations. The command makes it forget the
/// session's sequence numbers, so a publish that was resent afterwards would be enqueued twice.
pub(super) struct Linger {
    deadline: Instant,
    /// `None` once the caller of `close` need not wait for this session any longer.
    caller: Option<Arc<Caller>>,
    /// The queues that the session has consumed from. They hold its deliveries until they learn of its end.
    consumed: FxHashSet<GroupId>,
    /// The queues that were sent `SessionGone`.
    leaving: FxHashSet<GroupId>,
    /// Whether the node's [`ClosedChannels`](super::ClosedChannels) list the session as keeping publishes.
    pub keeps_publishes: bool,
}

impl Linger {
    pub fn new(now: Instant, done: oneshot::Sender<()>, consumed: FxHashSet<GroupId>) -> Self {
        let caller = Some(Arc::new(Caller(Some(done))));
        Linger { deadline: now + LINGER, caller, consumed, leaving: FxHashSet::default(), keeps_publishes: false }
    }

    /// Whether a queue keeps something for this session, so that it is worth staying to send `SessionGone`.
    pub fn is_known_at(&self, stream: &OrderedStream) -> bool {
        stream.was_accepted() || self.consumed.contains(&stream.target().group)
    }

    /// When the session gives up what is still pending.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Moves the deadline to [`LINGER`] after `start`, unless it is already later.
    pub fn extend(&mut self, start: Instant) {
        self.deadline = self.deadline.max(start + LINGER);
    }

    /// The caller of `close`, if it still waits for this session.
    pub fn caller(&self) -> Option<&Arc<Caller>> {
        self.caller.as_ref().filter(|caller| caller.is_waiting())
    }

    /// Ends the wait of the caller of `close`, unless it also waits for a backlog. Safe to call again.
    pub fn release_caller(&mut self) {
        self.caller = None;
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
    use super::*;
    use crate::session::driver::table::StreamTable;
    use crate::session::fixtures::{SESSION, stream};

    #[test]
    fn the_caller_waits_for_the_session_and_for_its_backlog() {
        let (done, mut closed) = oneshot::channel();
        let mut linger = Linger::new(Instant::now(), done, FxHashSet::default());
        let in_backlog = linger.caller().cloned();

        linger.release_caller();
        assert!(closed.try_recv().is_err());
        drop(in_backlog);
        assert!(closed.try_recv().is_ok());
    }

    #[test]
    fn a_queue_hears_of_the_end_of_both_identities() {
        let mut linger = Linger::new(Instant::now(), oneshot::channel().0, FxHashSet::default());
        let mut streams = StreamTable::default();
        stream(&mut streams).renew(SessionRef { id: 2, ..SESSION });
        assert!(!linger.leave(stream(&mut streams), SESSION));
        assert_eq!(stream(&mut streams).pending().commands.len(), 2);
    }

    #[test]
    fn a_deleted_queue_is_left_at_once() {
        let mut linger = Linger::new(Instant::now(), oneshot::channel().0, FxHashSet::default());
        let mut streams = StreamTable::default();
        stream(&mut streams).close();
        assert!(linger.leave(stream(&mut streams), SESSION));
    }
}
