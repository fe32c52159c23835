//! The direct replies that wait for one requester.
//!
//! A reply goes straight to the requester's connection while that has room in its *window*. Further replies form a
//! *backlog*, which is in memory while its virtual host has room, and otherwise in a file. A task moves them on as the
//! requester reads. So no server waits for a requester, and a reply is dropped only when the disk refuses the backlog.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use warren_memory::intake::{SpoolOwner, SpoolQueue};
use warren_proto::ids::{Reference, SessionRef};
use warren_raft::meter::Charge;

use super::NO_QUEUE;
use crate::queue_rpc::protocol::{Body, Delivery, NO_TERM, QueueEvent, ToSession};
use crate::queue_rpc::registry::{EventSender, SessionEvent, Sessions};

/// The bytes of replies that a connection may have yet to write, for one address. While the node's account is spent,
/// the window is a single reply.
const WINDOW_BYTES: usize = 4 << 20;
/// The memory of a waiting reply besides its content.
pub(super) const REPLY_OVERHEAD: usize = 256;

/// The queue behind one [address](super::IssuedAddress).
pub(crate) struct ReplyQueue {
    sessions: Arc<Sessions>,
    session: SessionRef,
    vhost: Arc<str>,
    secret: Bytes,
    events: EventSender,
    /// No [`WaitingReply`] may be dropped while this lock is held, because its drop takes the lock.
    state: Mutex<State>,
    /// Wakes the task of the backlog.
    changed: Arc<Notify>,
}

struct State {
    /// Bytes of the replies that the connection has, and has not written.
    waiting: usize,
    /// The number of replies that the connection was given.
    sent: u64,
    /// The number of replies that the requester's credit allows, counted like `sent`.
    limit: u64,
    /// While this is set, a task runs [`ReplyQueue::move_backlog`].
    backlog: Option<Box<Backlog>>,
    is_closed: bool,
}

struct Backlog {
    replies: SpoolQueue<1>,
    /// Charges the bytes pushed since the disk last kept up.
    unwritten: Charge,
    has_logged_drop: bool,
}

/// The event that brings a reply to the consumer with this secret.
pub(super) fn event(session: SessionRef, secret: Bytes, reply: Bytes) -> ToSession {
    let messages = vec![Delivery { msg_id: 0, acquired_count: 0, delivery_count: 0, body: Body::Here(reply) }];
    let event = QueueEvent::Deliver { tag: secret, key: Reference::default(), messages, again: false };
    ToSession { session, group: NO_QUEUE, leader: session.node, term: NO_TERM, event }
}

impl ReplyQueue {
    pub(super) fn new(
        sessions: &Arc<Sessions>,
        session: SessionRef,
        events: EventSender,
        vhost: &str,
        secret: Bytes,
    ) -> Arc<Self> {
        let state = Mutex::new(State { waiting: 0, sent: 0, limit: u64::MAX, backlog: None, is_closed: false });
        let sessions = Arc::clone(sessions);
        Arc::new(ReplyQueue { sessions, session, vhost: vhost.into(), secret, events, state, changed: Arc::default() })
    }

    pub(super) fn has_secret(&self, secret: &[u8]) -> bool {
        self.secret == secret
    }

    /// Takes a reply, or counts it as dropped. A backlog's task runs on `runtime`.
    pub(super) fn push(self: &Arc<Self>, reply: Bytes, runtime: &Handle) {
        let mut state = self.state.lock();
        if state.is_closed {
            return self.sessions.count_dropped_replies(1);
        }
        if state.backlog.is_none() && self.has_room(&state) {
            // The replies of one server are pushed one after another, so they stay in order without the lock.
            let reply = self.charge(&mut state, reply);
            drop(state);
            return self.send(reply);
        }

        if state.backlog.is_none() {
            state.backlog = self.new_backlog();
            runtime.spawn(Arc::clone(self).move_backlog());
        }
        let Some(backlog) = &mut state.backlog else { return self.sessions.count_dropped_replies(1) };
        if backlog.replies.refused_bytes() > 0 {
            if !std::mem::replace(&mut backlog.has_logged_drop, true) {
                let cause = "unread replies fill their share of the disk";
                let connection = self.events.connection();
                tracing::warn!(vhost = &*self.vhost, connection, cause, "dropping direct replies");
            }
            return self.sessions.count_dropped_replies(1);
        }
        backlog.replies.push([&reply]);
        backlog.unwritten.set(backlog.unwritten.bytes() + reply.len());
        self.changed.notify_one();
    }

    /// Applies a requester's credit. `limit` is the total number of replies that may be delivered since the start.
    pub(super) fn set_limit(&self, limit: u64) {
        self.state.lock().limit = limit;
        self.changed.notify_one();
    }

    /// Takes back the remaining credit if no reply is left beyond the `delivered` ones. Returns whether it did.
    pub(super) fn drain(&self, delivered: u64) -> bool {
        let mut state = self.state.lock();
        let is_idle =
            state.sent == delivered && state.backlog.as_ref().is_none_or(|backlog| backlog.replies.is_empty());
        if is_idle {
            state.limit = delivered;
        }
        is_idle
    }

    /// Drops and counts the backlog, and all later replies.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        let unread = state.backlog.take().map_or(0, |backlog| backlog.replies.len());
        self.sessions.count_dropped_replies(unread as u64);
        self.changed.notify_one();
    }

    fn has_room(&self, state: &State) -> bool {
        let has_memory = || state.waiting < WINDOW_BYTES && !self.sessions.budget().direct_replies.is_spent();
        state.sent < state.limit && (state.waiting == 0 || has_memory())
    }

    /// `None` only before the node has a place for files, which it has before it serves clients.
    fn new_backlog(&self) -> Option<Box<Backlog>> {
        let changed = Arc::clone(&self.changed);
        let owner = SpoolOwner {
            directory: Arc::clone(self.sessions.spools()?),
            account: self.sessions.budget().reply_backlogs.account(&self.vhost),
            connection: self.session.id,
            disk_margin: SpoolOwner::BACKLOG_MARGIN,
            content: "backlog of direct replies",
            wake: Box::new(move || changed.notify_one()),
        };
        let unwritten = self.sessions.reply_flow.unwritten.charge(0);
        Some(Box::new(Backlog { replies: SpoolQueue::new(Arc::new(owner)), unwritten, has_logged_drop: false }))
    }

    /// Writes the backlog to disk and hands it to the connection, until it is empty.
    async fn move_backlog(self: Arc<Self>) {
        loop {
            let replies = self.take_due();
            let is_idle = replies.is_empty();
            replies.into_iter().for_each(|reply| self.send(reply));
            self.sessions.reply_flow.waiters.wake_all();

            // End the backlog only now, or a new reply could overtake those that were just taken.
            if self.end_if_empty() {
                return;
            }
            if is_idle { self.changed.notified().await } else { tokio::task::yield_now().await }
        }
    }

    /// Takes the replies for which the connection has room, and starts to write the others.
    fn take_due(self: &Arc<Self>) -> Vec<Bytes> {
        let mut due = Vec::new();
        let mut state = self.state.lock();
        while self.has_room(&state)
            && let Some(backlog) = &mut state.backlog
        {
            match backlog.replies.pop() {
                Ok(Some([reply])) => due.push(self.charge(&mut state, reply)),
                Ok(None) => break,
                Err(lost) => self.sessions.count_dropped_replies(lost as u64),
            }
        }

        if let Some(backlog) = &mut state.backlog {
            backlog.replies.flush();
            // Servers wait for a disk that is slow, but not for one that refuses: that could last as long as the
            // requester hangs.
            if !backlog.replies.is_blocked() || backlog.replies.refused_bytes() > 0 {
                backlog.unwritten.set(0);
            }
        }
        due
    }

    fn end_if_empty(&self) -> bool {
        let mut state = self.state.lock();
        state.backlog.take_if(|backlog| backlog.replies.is_empty());
        state.backlog.is_none()
    }

    /// Counts a reply until the last slice of the returned bytes is dropped. That covers every place in which a
    /// frontend may keep the reply, up to the socket.
    fn charge(self: &Arc<Self>, state: &mut State, reply: Bytes) -> Bytes {
        let charge = self.sessions.budget().direct_replies.charge(reply.len() + REPLY_OVERHEAD);
        state.waiting += charge.bytes();
        state.sent += 1;
        Bytes::from_owner(WaitingReply { reply, charge, queue: Arc::clone(self) })
    }

    fn send(&self, reply: Bytes) {
        if !self.events.send(SessionEvent::Queue(event(self.session, self.secret.clone(), reply))) {
            self.sessions.count_dropped_replies(1);
        }
    }
}

struct WaitingReply {
    reply: Bytes,
    charge: Charge,
    queue: Arc<ReplyQueue>,
}

impl AsRef<[u8]> for WaitingReply {
    fn as_ref(&self) -> &[u8] {
        &self.reply
    }
}

impl Drop for WaitingReply {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        state.waiting -= self.charge.bytes();
        self.charge.set(0);
        // Refill the window in large steps.
        if state.backlog.is_some() && state.waiting <= WINDOW_BYTES / 2 {
            self.queue.changed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use warren_proto::ids::NodeId;

    use super::*;
    use crate::queue_rpc::registry::{EventReceiver, NoLog};
    use warren_memory::intake::SpoolDirectory;

    const REPLY_BYTES: usize = 1 << 20;

    struct Requester {
        queue: Arc<ReplyQueue>,
        events: EventReceiver,
        _directory: tempfile::TempDir,
    }

    impl Requester {
        fn with_spare_disk(bytes: u64) -> Self {
            let directory = tempfile::tempdir().unwrap();
            let sessions = Arc::new(Sessions::new(NodeId(1), 1));
            sessions.set_spools(Arc::new(SpoolDirectory::new(directory.path(), move || Ok(bytes))));
            let (sender, events) = Sessions::channel(Arc::new(NoLog));
            let queue = ReplyQueue::new(&sessions, sessions.register(sender.clone()), sender, "/", Bytes::new());
            Requester { queue, events, _directory: directory }
        }

        fn reply(&self, number: u8) {
            self.queue.push(vec![number; REPLY_BYTES].into(), &Handle::current());
        }

        async fn read(&mut self) -> u8 {
            let Some(SessionEvent::Queue(to)) = self.events.recv().await else { panic!("no reply") };
            let QueueEvent::Deliver { messages, .. } = to.event else { panic!("no delivery") };
            let Body::Here(reply) = &messages[0].body else { panic!("no body") };
            reply[0]
        }
    }

    #[tokio::test]
    async fn unread_replies_wait_on_disk_and_keep_their_order() {
        let mut requester = Requester::with_spare_disk(u64::MAX);
        let sessions = Arc::clone(&requester.queue.sessions);
        (0..40).for_each(|number| requester.reply(number));
        while sessions.budget().reply_backlogs.on_disk() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(sessions.budget().direct_replies.used() <= WINDOW_BYTES + REPLY_BYTES);

        for number in 0..50 {
            assert_eq!(requester.read().await, number);
            if number < 10 {
                requester.reply(40 + number);
            }
        }
        assert_eq!((sessions.dropped_replies(), sessions.budget().direct_replies.used()), (0, 0));
    }

    #[tokio::test]
    async fn replies_beyond_the_share_of_the_disk_are_counted_and_hold_up_no_server() {
        let mut requester = Requester::with_spare_disk(0);
        let sessions = Arc::clone(&requester.queue.sessions);
        let mut kept = 0;
        while sessions.dropped_replies() == 0 {
            requester.reply(kept);
            kept += u8::from(sessions.dropped_replies() == 0);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        while sessions.reply_flow.unwritten.used() > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }

        for number in 0..kept {
            assert_eq!(requester.read().await, number);
        }
        requester.reply(kept);
        assert_eq!((requester.read().await, sessions.dropped_replies()), (kept, 1));
    }

    #[tokio::test]
    async fn replies_wait_for_credit_and_those_left_at_the_end_are_counted() {
        let mut requester = Requester::with_spare_disk(u64::MAX);
        requester.queue.set_limit(0);
        assert!(requester.queue.drain(0));
        (0..3).for_each(|number| requester.reply(number));
        assert!(requester.events.try_recv().is_none() && !requester.queue.drain(0));

        requester.queue.set_limit(1);
        assert_eq!(requester.read().await, 0);
        requester.queue.close();
        assert_eq!(requester.queue.sessions.dropped_replies(), 2);
    }
}
