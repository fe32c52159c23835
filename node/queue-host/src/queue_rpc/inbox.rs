//! The channel that brings events to one connection. It bounds the deliveries that wait, and reads their bodies.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashSet;
use tokio::sync::mpsc;
use warren_memory::budget::{self, Budget};
use warren_proto::ids::{GroupId, NodeId, SessionRef};
use warren_raft::machine::EntryReader;
use warren_raft::meter::Charge;

use super::input_holds::InputHolds;
use super::pacing::{Pacing, ReadWaits};
use super::protocol::{QueueEvent, QueueReply, ToSession};
use super::read_ahead::{self, Loaded, READ_AHEAD_BYTES, READ_AHEAD_EVENTS, ReadAhead};
use crate::direct_reply::NO_QUEUE;

/// Something that a connection has to hand to one of its sessions, or to all.
#[derive(Debug)]
pub enum SessionEvent {
    /// An event from a queue for one session.
    Queue(ToSession),
    /// Deliveries from a queue were dropped because the inbox had no room. The session has to request them again.
    Missed {
        /// The session.
        session: SessionRef,
        /// The queue.
        group: GroupId,
    },
    /// A node is reachable again: what was sent to it before may be lost.
    NodeUp(NodeId),
    /// The broker wants the connection closed.
    Close(CloseReason),
}

impl SessionEvent {
    fn of_queue(&self) -> Option<&ToSession> {
        if let SessionEvent::Queue(to) = self { Some(to) } else { None }
    }

    /// The bytes that count in the inbox. Direct replies have an account of their own.
    fn body_bytes(&self) -> usize {
        self.of_queue().filter(|to| to.group != NO_QUEUE).map_or(0, |to| to.event.body_bytes())
    }

    /// Whether it is a delivery, or has to stay behind earlier deliveries.
    fn follows_deliveries(&self) -> bool {
        match self {
            SessionEvent::Queue(to) => {
                matches!(to.event, QueueEvent::Deliver { .. } | QueueEvent::Released { .. } | QueueEvent::Eol)
                    || matches!(to.event, QueueEvent::Replied { reply: QueueReply::Credited(_), .. })
            }
            SessionEvent::Missed { .. } => true,
            SessionEvent::NodeUp(_) | SessionEvent::Close(_) => false,
        }
    }
}

/// Why the broker ends a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CloseReason {
    /// The node stops.
    Shutdown,
    /// The node is being drained.
    Maintenance,
    /// An operator closed the connection, with this reason.
    Operator(String),
    /// The connection's vhost was deleted.
    VhostDeleted(String),
}

impl CloseReason {
    /// How long a drain or a stop lets a connection finish the commits that it has begun.
    pub const COMMIT_GRACE: Duration = Duration::from_secs(5);
    /// How long a connection takes publishes after it has announced its close, unless the client answers sooner.
    pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
    /// How long a drain or a stop waits for a connection: for its commits, for the client's answer, and a moment for
    /// its sessions to end.
    pub const TIMEOUT: Duration =
        Self::COMMIT_GRACE.saturating_add(Self::ANSWER_TIMEOUT).saturating_add(Duration::from_secs(1));

    /// Whether the publishes that cross the close still have somewhere to go.
    pub fn takes_publishes(&self) -> bool {
        !matches!(self, CloseReason::VhostDeleted(_))
    }

    /// Whether the close is part of planned maintenance, and so can wait for a commit that has begun.
    pub fn is_planned(&self) -> bool {
        matches!(self, CloseReason::Shutdown | CloseReason::Maintenance)
    }
}

/// Body bytes of deliveries that may wait for one connection. Further ones are dropped, and requested again once half
/// have been taken. So a client that does not read costs no more than this, whatever its prefetch.
const INBOX_BYTES: usize = 8 << 20;
/// Body bytes below which an inbox has room for what is read ahead.
const READ_AHEAD_BELOW: usize = INBOX_BYTES - 2 * READ_AHEAD_BYTES;
/// Body bytes that may wait for one connection although the node's budget is spent.
const INBOX_RESERVE: usize = 256 << 10;

/// Unsent output at which deliveries pause while the node's budget is spent.
const OUTPUT_RESERVE: usize = 64 << 10;

/// The sending end of a connection's event channel. The channel has no limit of its own, but each kind of event is
/// bounded: delivery bodies by `INBOX_BYTES`, the number of deliveries by consumers' credit, the queues' replies by
/// the sessions' limits on pending operations, and direct replies by their window. A node's return and a close add one
/// event each.
#[derive(Clone, Debug)]
pub struct EventSender {
    /// Events are boxed because even an empty channel allocates 32 slots.
    events: mpsc::UnboundedSender<Box<SessionEvent>>,
    inbox: Arc<Mutex<Inbox>>,
    input_holds: Arc<InputHolds>,
}

/// The memory accounting for the events that wait for one connection.
#[derive(Debug, Default)]
struct Inbox {
    /// The connection, unless the broker itself is the client.
    connection: Option<u64>,
    /// Body bytes of deliveries.
    bytes: usize,
    /// Charges `bytes` to the node's budget, once a session is registered.
    charge: Option<Charge>,
    /// The node's pacing, to which waits for reads are reported. It is set when a session is registered.
    pacing: Option<Arc<Pacing>>,
    /// The connection's unsent output, which counts in the budget too.
    output: usize,
    /// The sessions and queues whose deliveries were dropped since the last `Missed` event.
    missed: FxHashSet<(SessionRef, GroupId)>,
}

impl EventSender {
    /// Adds an event. False if the receiver is gone.
    pub fn send(&self, event: SessionEvent) -> bool {
        if let (Some(to), bytes @ 1..) = (event.of_queue(), event.body_bytes())
            && !self.inbox.lock().admit(bytes, to.session, to.group)
        {
            return true;
        }
        self.events.send(Box::new(event)).is_ok()
    }

    /// Counts the channel in a node's budget, and reports its waits for reads to that node's pacing. Repeatable.
    pub(super) fn join_node(&self, budget: &Budget, pacing: &Arc<Pacing>) {
        let mut inbox = self.inbox.lock();
        inbox.charge.get_or_insert_with(|| budget.deliveries.charge(0));
        inbox.pacing = Some(Arc::clone(pacing));
    }

    /// The time for which the connection's input was held back.
    pub fn input_holds(&self) -> &Arc<InputHolds> {
        &self.input_holds
    }

    pub(crate) fn connection(&self) -> Option<u64> {
        self.inbox.lock().connection
    }

    pub(super) fn set_connection(&self, connection: u64) {
        self.inbox.lock().connection = Some(connection);
    }

    pub(super) fn is_crowded(&self) -> bool {
        self.inbox.lock().is_crowded()
    }

    /// Equal for the clones of one sender, and different for all other live ones.
    pub(super) fn channel_id(&self) -> usize {
        Arc::as_ptr(&self.inbox).addr()
    }
}

impl Inbox {
    fn set_bytes(&mut self, bytes: usize) {
        self.bytes = bytes;
        if let Some(charge) = &mut self.charge {
            charge.set(bytes + self.output);
        }
    }

    /// Whether queues should leave bodies on disk. That begins well before the inbox is full, since a dropped delivery
    /// costs a round trip, and so does each one behind it.
    fn is_crowded(&self) -> bool {
        self.bytes >= INBOX_BYTES / 2 || self.bytes + self.output >= INBOX_RESERVE && self.is_budget_spent()
    }

    fn is_budget_spent(&self) -> bool {
        self.charge.as_ref().is_some_and(Charge::is_spent)
    }

    /// Counts a delivery if there is room, and otherwise notes who has missed it.
    fn admit(&mut self, bytes: usize, session: SessionRef, group: GroupId) -> bool {
        // Once a delivery is dropped, later ones from that queue are dropped too, since the session needs them in
        // order.
        if self.bytes >= INBOX_BYTES || self.missed.contains(&(session, group)) {
            self.missed.insert((session, group));
            return false;
        }
        self.set_bytes(self.bytes + bytes);
        true
    }

    /// Frees body bytes. Once there is room again, returns the sessions and queues whose deliveries were dropped.
    fn release(&mut self, bytes: usize) -> FxHashSet<(SessionRef, GroupId)> {
        self.set_bytes(self.bytes.saturating_sub(bytes));
        if self.bytes > INBOX_BYTES / 2 { FxHashSet::default() } else { std::mem::take(&mut self.missed) }
    }
}

/// A connection's events, with message bodies already read.
#[derive(Debug)]
pub struct EventReceiver {
    events: mpsc::UnboundedReceiver<Box<SessionEvent>>,
    sender: mpsc::WeakUnboundedSender<Box<SessionEvent>>,
    inbox: Arc<Mutex<Inbox>>,
    entries: EntriesHandle,
    /// The running read of bodies, and the bytes that the inbox has reserved for it. No event is returned until the
    /// read ends.
    loading: Option<(tokio::task::JoinHandle<Loaded>, usize)>,
    /// Events that were taken from the channel to be read ahead. They come after the deferred ones.
    ahead: VecDeque<SessionEvent>,
    /// Measures how long deliveries wait for reads. It is created by the first read.
    waits: Option<Box<ReadWaits>>,
    deliveries_paused: bool,
    /// Events that were skipped during a pause. They still count against the inbox.
    deferred: VecDeque<SessionEvent>,
    /// The body bytes of the `deferred` events.
    deferred_bytes: usize,
    /// The size of the unsent output that was last reported to the inbox.
    output: usize,
}

struct EntriesHandle(Arc<dyn EntryReader>);

impl std::fmt::Debug for EntriesHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EntryReader")
    }
}

impl EventReceiver {
    /// Pauses or resumes deliveries, for a client that does not read. Confirms and control events overtake them
    /// meanwhile.
    pub fn pause_deliveries(&mut self, paused: bool) {
        self.deliveries_paused = paused;
        if paused {
            self.waits.iter_mut().for_each(|waits| waits.end());
        }
    }

    /// Counts a connection's `unsent` output in the budget, and pauses deliveries while that is at `high_water`. The
    /// mark is lower while the budget is spent, so that many clients that do not read cost little each.
    pub fn pause_for_output(&mut self, unsent: usize, high_water: usize) {
        // Count a small output as zero, so that a client that keeps up never needs the inbox's lock.
        let counted = if unsent < OUTPUT_RESERVE { 0 } else { unsent };
        if counted == 0 && self.output == 0 {
            return self.pause_deliveries(false);
        }

        let mut inbox = self.inbox.lock();
        let bytes = inbox.bytes;
        inbox.output = counted;
        self.output = counted;
        inbox.set_bytes(bytes);
        let paused = counted >= high_water || (counted > 0 && inbox.is_budget_spent());
        drop(inbox);
        self.pause_deliveries(paused);
    }

    /// The next event; `None` once every sender is gone. Cancel safe.
    pub async fn recv(&mut self) -> Option<SessionEvent> {
        loop {
            if let Some((loading, reserved)) = self.loading.as_mut() {
                let loaded = loading.await;
                let reserved = *reserved;
                self.loading = None;
                self.release_bytes(reserved);
                match loaded {
                    Ok(loaded) => return Some(self.finish_read(loaded)),
                    // A panic while reading: the session's gap detection asks for the deliveries again.
                    Err(_) => continue,
                }
            }

            let event = match self.next_waiting() {
                Some(event) => event,
                None => *self.events.recv().await?,
            };
            match self.prepare(event) {
                Some(event) => return Some(event),
                None => continue,
            }
        }
    }

    /// The next event if one waits and needs no disk read.
    pub fn try_recv(&mut self) -> Option<SessionEvent> {
        if self.loading.is_some() {
            return None;
        }
        let event = self.next_waiting().or_else(|| self.events.try_recv().ok().map(|event| *event))?;
        self.prepare(event)
    }

    /// The next event that has left the channel already.
    fn next_waiting(&mut self) -> Option<SessionEvent> {
        let event = self.next_deferred().or_else(|| self.ahead.pop_front());
        let was_reading = self.ahead.capacity() > 0 || self.waits.as_ref().is_some_and(|waits| waits.is_waiting());
        if event.is_none() && was_reading && self.events.is_empty() {
            self.ahead = VecDeque::new();
            self.waits.iter_mut().for_each(|waits| waits.end());
        }
        event
    }

    fn next_deferred(&mut self) -> Option<SessionEvent> {
        let event = if self.deliveries_paused { None } else { self.deferred.pop_front() }?;
        self.deferred_bytes -= event.body_bytes();
        budget::shrink(&mut self.deferred);
        Some(event)
    }

    /// Keeps an event until deliveries resume. While the budget is spent, deliveries beyond a reserve are dropped,
    /// since bodies from other nodes cannot be left on disk. Their sessions are told to ask again when the connection
    /// takes the deliveries that were kept.
    fn defer(&mut self, event: SessionEvent) {
        let bytes = event.body_bytes();
        if let SessionEvent::Queue(to) = &event
            && bytes > 0
            && self.deferred_bytes >= INBOX_RESERVE
            && let mut inbox = self.inbox.lock()
            && inbox.is_budget_spent()
        {
            let left = inbox.bytes.saturating_sub(bytes);
            inbox.set_bytes(left);
            inbox.missed.insert((to.session, to.group));
            return;
        }
        self.deferred_bytes += bytes;
        self.deferred.push_back(event);
    }

    /// Returns an event that is ready for its session. Otherwise defers it, or starts reading its bodies.
    fn prepare(&mut self, event: SessionEvent) -> Option<SessionEvent> {
        if self.deliveries_paused && event.follows_deliveries() {
            self.defer(event);
            return None;
        }
        if let bytes @ 1.. = event.body_bytes() {
            self.release_bytes(bytes);
        }
        match event {
            SessionEvent::Queue(to) if to.event.needs_bodies() => {
                self.start_read(to);
                None
            }
            event => Some(event),
        }
    }

    /// Reads the bodies of `first` in the background, together with those of the same consumer's next deliveries.
    fn start_read(&mut self, first: ToSession) {
        while self.deferred.len() + self.ahead.len() < READ_AHEAD_EVENTS
            && let Ok(event) = self.events.try_recv()
        {
            self.ahead.push_back(*event);
        }

        if self.waits.is_none() {
            self.waits = self.inbox.lock().pacing.clone().map(|pacing| Box::new(ReadWaits::new(pacing)));
        }
        let read = ReadAhead::new(first, self.deferred.iter().chain(&self.ahead).map(SessionEvent::of_queue));
        if !self.deliveries_paused {
            self.waits.iter_mut().for_each(|waits| waits.begin(&read));
        }

        let mut reserved = 0;
        if read.has_later() {
            let mut inbox = self.inbox.lock();
            // Reserve the bytes before the read. Otherwise many connections that start reading together would all see
            // the same free room.
            reserved = if inbox.is_budget_spent() || inbox.bytes >= READ_AHEAD_BELOW { 0 } else { READ_AHEAD_BYTES };
            let bytes = inbox.bytes + reserved;
            inbox.set_bytes(bytes);
        }
        self.loading = Some((read.start(Arc::clone(&self.entries.0), reserved), reserved));
    }

    /// Fills in the events that were read ahead, and returns the first.
    fn finish_read(&mut self, Loaded { first, later }: Loaded) -> SessionEvent {
        for (place, messages) in later {
            let Some(SessionEvent::Queue(to)) = self.deferred.iter_mut().chain(&mut self.ahead).nth(place) else {
                continue;
            };
            let grown = read_ahead::fill(to, messages);
            if place < self.deferred.len() {
                self.deferred_bytes += grown;
            }
            let inbox = &mut *self.inbox.lock();
            inbox.set_bytes(inbox.bytes + grown);
        }
        SessionEvent::Queue(first)
    }

    /// Frees room in the inbox. Sessions that missed deliveries get a `Missed` event after the events that already
    /// wait.
    fn release_bytes(&self, bytes: usize) {
        let missed = self.inbox.lock().release(bytes);
        if missed.is_empty() {
            return;
        }
        let Some(sender) = self.sender.upgrade() else { return };
        for (session, group) in missed {
            let _ = sender.send(Box::new(SessionEvent::Missed { session, group }));
        }
    }
}

/// The two ends of a channel whose receiver reads bodies from `entries`.
pub(super) fn channel(entries: Arc<dyn EntryReader>) -> (EventSender, EventReceiver) {
    let (sender, events) = mpsc::unbounded_channel();
    let inbox = Arc::<Mutex<Inbox>>::default();
    let receiver = EventReceiver {
        events,
        sender: sender.downgrade(),
        inbox: Arc::clone(&inbox),
        entries: EntriesHandle(entries),
        loading: None,
        ahead: VecDeque::new(),
        waits: None,
        deliveries_paused: false,
        deferred: VecDeque::new(),
        deferred_bytes: 0,
        output: 0,
    };
    (EventSender { events: sender, inbox, input_holds: Arc::default() }, receiver)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use warren_proto::ids::Reference;

    use super::*;
    use crate::queue_rpc::protocol::{Body, Delivery};
    use crate::queue_rpc::registry::{NoLog, Sessions};

    const SESSION: SessionRef = SessionRef { node: NodeId(1), incarnation: 1, id: 1 };
    const GROUP: GroupId = GroupId(7);

    fn delivery(msg_id: u64, bytes: usize) -> SessionEvent {
        let body = Body::Here(Bytes::from(vec![0; bytes]));
        let messages = vec![Delivery { msg_id, acquired_count: 0, delivery_count: 0, body }];
        let event = QueueEvent::Deliver { tag: Bytes::new(), key: Reference(1), messages, again: false };
        SessionEvent::Queue(ToSession { session: SESSION, group: GROUP, leader: NodeId(1), term: 1, event })
    }

    fn id_of(event: SessionEvent) -> Option<u64> {
        match event {
            SessionEvent::Queue(ToSession { event: QueueEvent::Deliver { messages, .. }, .. }) => {
                messages.first().map(|m| m.msg_id)
            }
            _ => None,
        }
    }

    #[test]
    fn deliveries_that_nobody_takes_are_dropped_and_reported_behind_those_that_wait() {
        let (sender, mut receiver) = Sessions::channel(Arc::new(NoLog));
        let quarter = INBOX_BYTES / 4;
        for msg_id in 0..10 {
            assert!(sender.send(delivery(msg_id, quarter)));
        }
        assert_eq!((0..2).map(|_| receiver.try_recv().and_then(id_of)).collect::<Vec<_>>(), [Some(0), Some(1)]);
        assert_eq!((0..2).map(|_| receiver.try_recv().and_then(id_of)).collect::<Vec<_>>(), [Some(2), Some(3)]);
        let told: Vec<SessionEvent> = std::iter::from_fn(|| receiver.try_recv()).collect();
        let missed = |event: &SessionEvent| matches!(event, SessionEvent::Missed { session, group } if (*session, *group) == (SESSION, GROUP));
        assert_eq!(told.iter().filter(|event| missed(event)).count(), 1);
        assert!(sender.send(delivery(4, quarter)));
        assert_eq!(receiver.try_recv().and_then(id_of), Some(4));
    }

    #[tokio::test]
    async fn control_events_overtake_paused_deliveries_which_keep_their_order() {
        let (sender, mut receiver) = Sessions::channel(Arc::new(NoLog));
        for event in [delivery(0, 1), delivery(1, 1), SessionEvent::Close(CloseReason::Shutdown), delivery(2, 1)] {
            sender.send(event);
        }
        receiver.pause_deliveries(true);
        assert!(matches!(receiver.recv().await, Some(SessionEvent::Close(_))));
        receiver.pause_deliveries(false);
        assert_eq!(std::iter::from_fn(|| receiver.try_recv()).filter_map(id_of).collect::<Vec<_>>(), [0, 1, 2]);
    }

    #[test]
    fn a_paused_connection_keeps_a_reserve_of_a_spent_budget_and_all_its_direct_replies() {
        let sessions = Sessions::new(NodeId(1), 1);
        let (sender, mut receiver) = Sessions::channel(Arc::new(NoLog));
        let budget = &sessions.budget().deliveries;
        sessions.register(sender.clone());
        receiver.pause_for_output(OUTPUT_RESERVE, usize::MAX);
        assert!(!receiver.deliveries_paused);
        let others = budget.charge(budget.limit());
        receiver.pause_for_output(OUTPUT_RESERVE, usize::MAX);

        let SessionEvent::Queue(reply) = delivery(9, 1) else { unreachable!() };
        (0..4).for_each(|msg_id| assert!(sender.send(delivery(msg_id, INBOX_RESERVE))));
        sender.send(SessionEvent::Queue(ToSession { group: NO_QUEUE, ..reply }));
        (0..5).for_each(|_| assert!(receiver.try_recv().is_none()));
        assert_eq!(budget.used() - others.bytes(), OUTPUT_RESERVE + INBOX_RESERVE);

        receiver.pause_for_output(0, usize::MAX);
        assert_eq!([(); 2].map(|()| receiver.try_recv().and_then(id_of)), [Some(0), Some(9)]);
        assert!(matches!(receiver.try_recv(), Some(SessionEvent::Missed { group: GROUP, .. })));
        assert_eq!(budget.used(), others.bytes());
    }

    #[test]
    fn a_full_inbox_takes_a_direct_reply() {
        let (sender, mut receiver) = Sessions::channel(Arc::new(NoLog));
        let SessionEvent::Queue(reply) = delivery(9, 2) else { unreachable!() };
        sender.send(delivery(0, INBOX_BYTES));
        sender.send(SessionEvent::Queue(ToSession { group: NO_QUEUE, ..reply }));
        assert_eq!([(); 2].map(|()| receiver.try_recv().and_then(id_of)), [Some(0), Some(9)]);
    }

    #[test]
    fn one_message_of_any_size_is_let_through() {
        let (sender, mut receiver) = Sessions::channel(Arc::new(NoLog));
        assert!(sender.send(delivery(0, INBOX_BYTES * 3)));
        assert_eq!(receiver.try_recv().and_then(id_of), Some(0));
        assert!(sender.send(delivery(1, 1)));
        assert_eq!(receiver.try_recv().and_then(id_of), Some(1));
    }
}
