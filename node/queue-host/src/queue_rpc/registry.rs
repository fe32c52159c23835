//! The sessions of this node, and the dispatch of queues' events to them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rustc_hash::{FxHashMap, FxHashSet};
use tokio::sync::oneshot;
use warren_memory::admission::TenantWindows;
use warren_memory::budget::{self, Budget};
use warren_memory::intake::SpoolDirectory;
use warren_proto::ids::{GroupId, NodeId, SessionRef};
use warren_raft::machine::EntryReader;

use super::closing::ClosingConnections;
use super::inbox;
use super::pacing::Pacing;
use crate::dead_letter::QueueDrops;
use crate::direct_reply::NO_QUEUE;
use crate::direct_reply::flow::ReplyFlow;
use crate::move_hold::MoveHold;
use crate::queue_rpc::protocol::{QueueEvent, ToSession};
use crate::session::confirms::Cause;

pub use super::inbox::{CloseReason, EventReceiver, EventSender, SessionEvent};
pub use super::input_holds::InputHolds;

/// Correlations at or above this belong to [`Sessions::call`]s, those below to a session's own pipelined commands.
const CALL: u64 = 1 << 63;
const SHARDS: usize = 16;

/// All sessions of this process.
#[derive(warren_env::SendSync)]
pub struct Sessions {
    me: NodeId,
    incarnation: u64,
    budget: Budget,
    pub(crate) pacing: Arc<Pacing>,
    pub(crate) windows: TenantWindows,
    pub(crate) reply_flow: ReplyFlow,
    move_hold: Arc<MoveHold>,
    spools: OnceLock<Arc<SpoolDirectory>>,
    next_session: AtomicU64,
    next_call: AtomicU64,
    dropped_replies: AtomicU64,
    dropped_publishes: AtomicU64,
    queue_drops: QueueDrops,
    shards: [Mutex<FxHashMap<u64, EventSender>>; SHARDS],
    connections: Mutex<HashMap<u64, EventSender>>,
    closing: ClosingConnections,
    /// The ids of the sessions that hold publishes for a queue that cannot be reached.
    holding: Mutex<FxHashSet<u64>>,
    is_stopping: AtomicBool,
    calls: Mutex<FxHashMap<u64, oneshot::Sender<ToSession>>>,
}

impl Sessions {
    /// An empty registry for this process.
    pub fn new(me: NodeId, incarnation: u64) -> Self {
        Sessions {
            me,
            incarnation,
            budget: Budget::new(budget::MIN_BYTES),
            pacing: Arc::new(Pacing::new(me)),
            windows: TenantWindows::default(),
            reply_flow: ReplyFlow::default(),
            move_hold: Arc::default(),
            spools: OnceLock::new(),
            next_session: AtomicU64::new(1),
            next_call: AtomicU64::new(CALL),
            dropped_replies: AtomicU64::new(0),
            dropped_publishes: AtomicU64::new(0),
            queue_drops: QueueDrops::default(),
            shards: std::array::from_fn(|_| Mutex::default()),
            connections: Mutex::default(),
            closing: ClosingConnections::default(),
            holding: Mutex::default(),
            is_stopping: AtomicBool::new(false),
            calls: Mutex::default(),
        }
    }

    /// Sets the budget, which is otherwise the smallest.
    pub fn with_budget(self, budget: Budget) -> Self {
        Sessions { budget, ..self }
    }

    /// The node's memory budget.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// The hold with which backups suspend this node's moves between queues.
    pub fn move_hold(&self) -> &Arc<MoveHold> {
        &self.move_hold
    }

    /// Sets the place for the files of backlogs. Until then, closed sessions keep their publishes.
    pub fn set_spools(&self, directory: Arc<SpoolDirectory>) {
        let _ = self.spools.set(directory);
    }

    pub(crate) fn spools(&self) -> Option<&Arc<SpoolDirectory>> {
        self.spools.get()
    }

    /// The total number of publishes whose confirms were delayed by pacing on this node.
    pub fn paced_publishes(&self) -> u64 {
        self.pacing.paced()
    }

    /// Publishes so far that a queue did not take and whose publisher could not be told, counted once for each queue.
    pub fn dropped_publishes(&self) -> u64 {
        self.dropped_publishes.load(Ordering::Relaxed)
    }

    /// Counts publishes that are lost without their publishers being told.
    pub fn count_dropped_publishes(&self, count: u64) {
        self.dropped_publishes.fetch_add(count, Ordering::Relaxed);
    }

    /// Like [`Self::count_dropped_publishes`], and also counts the publishes for the queue that did not get them.
    pub fn count_dropped_for(&self, queue: GroupId, cause: Cause, count: u64) {
        self.count_dropped_publishes(count);
        match cause {
            _ if queue == NO_QUEUE => {}
            Cause::Full | Cause::TooLarge => self.queue_drops.add(queue, "full", count),
            Cause::Unavailable => self.queue_drops.add(queue, "unavailable", count),
            Cause::Deleted => {}
        }
    }

    /// The messages that this node has dropped, by queue and reason.
    pub fn queue_drops(&self) -> &QueueDrops {
        &self.queue_drops
    }

    /// The number of direct replies dropped so far, because the requester or its node was gone, or because a bound
    /// on waiting replies was reached.
    pub fn dropped_replies(&self) -> u64 {
        self.dropped_replies.load(Ordering::Relaxed)
    }

    pub(crate) fn count_dropped_replies(&self, count: u64) {
        self.dropped_replies.fetch_add(count, Ordering::Relaxed);
    }

    /// Whether deliveries to a session of this node should leave their bodies in the log. They should if its
    /// connection's inbox is half full, or if the budget for deliveries is spent and the connection holds more than its
    /// reserve.
    pub fn is_crowded(&self, session: SessionRef) -> bool {
        session.node == self.me && self.shard(session.id).lock().get(&session.id).is_some_and(EventSender::is_crowded)
    }

    /// The number that identifies this run of the node's process. It is part of every session's identity.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.me
    }

    /// The two ends of a connection's event channel.
    pub fn channel(entries: Arc<dyn EntryReader>) -> (EventSender, EventReceiver) {
        inbox::channel(entries)
    }

    /// Makes a session that gets its events through `sender`.
    pub fn register(&self, sender: EventSender) -> SessionRef {
        sender.join_node(&self.budget, &self.pacing);
        let id = self.next_session.fetch_add(1, Ordering::Relaxed);
        self.shard(id).lock().insert(id, sender);
        SessionRef { node: self.me, incarnation: self.incarnation, id }
    }

    /// Makes a session that belongs to a connection, but has an event channel of its own.
    pub fn register_for(&self, connection: u64, sender: EventSender) -> SessionRef {
        sender.set_connection(connection);
        self.register(sender)
    }

    /// Sends a session's events elsewhere from now on.
    pub fn reroute(&self, session: SessionRef, sender: EventSender) {
        self.shard(session.id).lock().insert(session.id, sender);
    }

    /// Forgets a session; events for it are dropped from now on.
    pub fn unregister(&self, session: SessionRef) {
        self.shard(session.id).lock().remove(&session.id);
    }

    /// Whether a session of this process is still there. Session 0 stands for the node itself and always is.
    pub fn contains(&self, session: SessionRef) -> bool {
        session.node == self.me
            && session.incarnation == self.incarnation
            && (session.id == 0 || self.shard(session.id).lock().contains_key(&session.id))
    }

    /// Adds a connection to those that hear node and close events.
    pub fn connect(&self, connection: u64, sender: EventSender) {
        sender.set_connection(connection);
        self.connections.lock().insert(connection, sender);
    }

    /// The connection that has the session with this id.
    pub fn connection_of(&self, session: u64) -> Option<u64> {
        self.shard(session).lock().get(&session)?.connection()
    }

    /// Records whether a session holds publishes for a queue that cannot be reached.
    pub(crate) fn set_holding(&self, session: SessionRef, is_holding: bool) {
        let mut holding = self.holding.lock();
        if is_holding {
            holding.insert(session.id);
        } else {
            holding.remove(&session.id);
        }
    }

    /// The connections whose sessions hold publishes for a queue that cannot be reached. Copies for QoS 0 subscribers
    /// do not count, because they hold up no publisher.
    pub fn holding_connections(&self) -> FxHashSet<u64> {
        let sessions = self.holding.lock().clone();
        sessions.into_iter().filter_map(|session| self.connection_of(session)).collect()
    }

    /// The connection ended.
    pub fn disconnect(&self, connection: u64) {
        self.connections.lock().remove(&connection);
        self.closing.remove(connection);
    }

    /// The connections whose close the broker has announced.
    pub fn closing(&self) -> &ClosingConnections {
        &self.closing
    }

    /// Asks one connection to close. False if there is none of that id.
    pub fn close_connection(&self, connection: u64, reason: CloseReason) -> bool {
        self.connections.lock().get(&connection).is_some_and(|c| c.send(SessionEvent::Close(reason)))
    }

    /// Asks the connection of a session to close. False if the session has ended.
    pub fn close_session(&self, session: SessionRef, reason: CloseReason) -> bool {
        self.contains(session)
            && self.shard(session.id).lock().get(&session.id).is_some_and(|s| s.send(SessionEvent::Close(reason)))
    }

    /// Asks every connection to close, because the node stops.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.close_all(&CloseReason::Shutdown);
    }

    /// Whether [`stop`](Self::stop) was called. A connection that is added from then on is not asked to close.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Asks every connection to close.
    pub fn close_all(&self, reason: &CloseReason) {
        for connection in self.connections.lock().values() {
            connection.send(SessionEvent::Close(reason.clone()));
        }
    }

    /// Number of sessions, including those that have closed and still wait for a queue.
    pub fn session_count(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().len()).sum()
    }

    /// Number of connections that have not ended.
    pub fn connection_count(&self) -> usize {
        self.connections.lock().len()
    }

    /// Tells every session that a node is back, also those without a connection, such as a shovel's. Sessions that
    /// share an event channel get one event together.
    pub fn node_up(&self, node: NodeId) {
        let mut senders: Vec<EventSender> = self.connections.lock().values().cloned().collect();
        self.shards.iter().for_each(|shard| senders.extend(shard.lock().values().cloned()));
        let mut told = FxHashSet::default();
        for sender in senders.iter().filter(|sender| told.insert(sender.channel_id())) {
            sender.send(SessionEvent::NodeUp(node));
        }
    }

    /// Registers a call. Returns the correlation to send with the request, and the receiver for the reply.
    pub fn call(&self) -> (u64, oneshot::Receiver<ToSession>) {
        let correlation = self.next_call.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        let mut calls = self.calls.lock();
        // Now and then, remove the senders that calls have left behind after a timeout.
        if calls.len() > 64 && calls.len().is_power_of_two() {
            calls.retain(|_, sender| !sender.is_closed());
        }
        calls.insert(correlation, sender);
        (correlation, receiver)
    }

    /// Hands an event to its session on this node. Unknown sessions are ignored: they ended.
    pub fn dispatch(&self, to: ToSession) {
        if to.session.incarnation != self.incarnation {
            return;
        }

        match &to.event {
            QueueEvent::Replied { correlation, .. } | QueueEvent::Stats { correlation, .. } if *correlation >= CALL => {
                let correlation = *correlation;
                // A reply whose caller has given up goes to the session, since it may carry a message to requeue.
                if let Some(to) = self.finish(correlation, to) {
                    self.forward(to);
                }
            }
            QueueEvent::NotLeader { correlations, leader, busy, .. } if correlations.iter().any(|c| *c >= CALL) => {
                for correlation in correlations.iter().filter(|c| **c >= CALL) {
                    let event = QueueEvent::NotLeader {
                        leader: *leader,
                        correlations: vec![*correlation],
                        first_seq: None,
                        busy: *busy,
                    };
                    self.finish(*correlation, ToSession { event, ..to });
                }
                self.forward(to);
            }
            _ => self.forward(to),
        }
    }

    /// Completes a call. Returns the reply if nobody waits for it.
    fn finish(&self, correlation: u64, to: ToSession) -> Option<ToSession> {
        match self.calls.lock().remove(&correlation) {
            Some(waiting) => waiting.send(to).err(),
            None => Some(to),
        }
    }

    fn forward(&self, to: ToSession) {
        if let Some(sender) = self.shard(to.session.id).lock().get(&to.session.id) {
            sender.send(SessionEvent::Queue(to));
        }
    }

    /// Where the events of the session with this id go.
    pub(crate) fn sender_of(&self, session: u64) -> Option<EventSender> {
        self.shard(session).lock().get(&session).cloned()
    }

    fn shard(&self, id: u64) -> &Mutex<FxHashMap<u64, EventSender>> {
        &self.shards[id as usize % SHARDS]
    }
}

/// A log that holds nothing.
#[cfg(test)]
pub(crate) struct NoLog;

#[cfg(test)]
impl EntryReader for NoLog {
    fn cached(&self, _: warren_proto::ids::GroupId, _: u64) -> Option<warren_proto::batch::Batch> {
        None
    }

    fn read(
        &self,
        _: warren_proto::ids::GroupId,
        _: &[u64],
    ) -> Result<Vec<Option<warren_proto::batch::Batch>>, warren_raft::machine::ReadError> {
        Ok(Vec::new())
    }

    fn read_commands(
        &self,
        _: warren_proto::ids::GroupId,
        references: &[warren_proto::ids::Reference],
    ) -> Result<Vec<Option<bytes::Bytes>>, warren_raft::machine::ReadError> {
        Ok(vec![None; references.len()])
    }
}
