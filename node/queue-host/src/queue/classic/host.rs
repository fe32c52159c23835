//! Starts, finds and stops classic queues.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use rustc_hash::FxHashMap;
use warren_classic_store::{JOURNAL, Recovered, Store, StoreConfig, StoreError, StoreStats};
use warren_cluster::clock::now_ms;
use warren_env::random;
use warren_env::time::Instant;
use warren_metastore::records::Queue;
use warren_proto::ids::{GroupId, NodeId};
use warren_proto::table::FieldTable;
use warren_queues::classic::{Assigned, Config, Machine};
use warren_queues::{ConsumerKey, ConsumerRef, PauseEpoch};
use warren_raft::meter::Meter;

use super::context::Context;
use super::journal::{Journal, Replay};
use super::queue::{ClassicQueue, State};
use crate::queue::inspect::PEEK_BYTES;
use crate::queue::unattended::UnattendedWatch;
use crate::queue_rpc::protocol::{BatchRoom, Delivery, QueueEvent, QueueStats, ToQueue};

/// The queues that were recovered from the store.
#[derive(Default)]
pub struct Machines {
    by_group: FxHashMap<GroupId, Machine>,
    journals: FxHashMap<GroupId, Journal>,
    /// The position of the journal's next record.
    journal_end: u64,
}

/// Opens the store and rebuilds its queues. Blocks.
pub fn recover(
    path: &Path,
    config: StoreConfig,
    on_failure: impl FnOnce(StoreError) + Send + 'static,
) -> Result<(Store, Machines), StoreError> {
    let mut machines = Machines::default();
    let mut records: Vec<u64> = Vec::new();
    let restore = |Recovered { queue, entries, next_position }: Recovered<'_>| {
        if queue == JOURNAL {
            records.extend(entries.map(|entry| entry.position));
            machines.journal_end = next_position;
        } else {
            machines.by_group.entry(queue).or_insert_with(new_machine).restore(entries, next_position);
        }
    };
    let store = Store::open(path, config, restore, on_failure)?;

    for (group, replay) in Replay::read(&store, &records)? {
        let journal = replay.apply(&store, machines.by_group.entry(group).or_insert_with(new_machine));
        machines.journals.extend(journal.map(|journal| (group, journal)));
    }
    Ok((store, machines))
}

fn new_machine() -> Machine {
    // Consumer keys count up from a random start. Clearing the top bit leaves them room to grow without overflow.
    Machine::new(now_ms(), random::id() >> 1)
}

#[derive(Default)]
pub(super) struct Queues {
    /// True from the end of boot until shutdown. At other times no queue runs, and sessions are told to retry.
    serving: bool,
    pub running: FxHashMap<GroupId, Arc<ClassicQueue>>,
    /// Queues from the store that have not started, since the metadata has yet to say what they are.
    pub recovered: FxHashMap<GroupId, Machine>,
    /// The journals of the recovered queues that have dead letters.
    pub journals: FxHashMap<GroupId, Journal>,
    /// The recent purges of recovered queues that a Raft group is handing over.
    pub purges: FxHashMap<GroupId, warren_queues::RecentPurges>,
}

/// The classic queues of this node.
#[derive(warren_env::SendSync)]
pub struct ClassicHost {
    pub(super) cx: Arc<Context>,
    pub(super) queues: RwLock<Queues>,
    /// Peers that are gone, and whose sessions the queues may still know.
    gone: Mutex<BTreeSet<NodeId>>,
    /// Counts the deleted queues that still have dead letters.
    draining: Meter,
    /// The messages that the store has recovered arrived before this.
    pub(super) started: Instant,
}

impl ClassicHost {
    /// Takes over the queues that the store has recovered.
    pub fn new(cx: Context, machines: Machines) -> Self {
        let Machines { by_group: recovered, journals, journal_end } = machines;
        *cx.journal.next_position.lock() = journal_end;
        let queues = RwLock::new(Queues { recovered, journals, ..Queues::default() });
        let draining = Meter::new(usize::MAX);
        ClassicHost { cx: Arc::new(cx), queues, gone: Mutex::default(), draining, started: Instant::now() }
    }

    /// Lets queues start. The metadata has to be current: queues act on their policies at once. `retired`: transient
    /// queues of the last process whose records could not be deleted yet.
    pub fn serve(&self, retired: impl Iterator<Item = GroupId>) {
        self.queues.write().serving = true;
        for group in retired {
            self.start(group);
            self.retire(group);
        }
    }

    /// Starts a queue with its messages from the store. If the queue is already running, applies its current policies
    /// instead.
    pub fn start(&self, group: GroupId) {
        // Do not start a queue that has Raft members. Only their log tells whether the group or the classic store has
        // its messages.
        self.start_if(group, |queue| queue.location().is_local());
    }

    pub(super) fn start_if(&self, group: GroupId, is_ours: impl Fn(&Queue) -> bool) {
        // The metadata is read under the lock, so that neither a deletion nor a new policy is missed.
        let mut queues = self.queues.write();
        if !queues.serving || queues.running.contains_key(&group) {
            drop(queues);
            return self.reconfigure(group);
        }
        let Some(record) =
            self.cx.metadata.queue_of_group(group).filter(|record| record.home == self.cx.me && is_ours(record))
        else {
            return;
        };

        let mut machine = queues.recovered.remove(&group).unwrap_or_else(new_machine);
        // Restart the queue's expiry, because a recovered queue was loaded while the node's clock was still
        // provisional.
        machine.renew(now_ms());
        machine.configure(now_ms(), self.config_of(&record));
        machine.set_pause(PauseEpoch(record.pause().epoch));

        let queue = ClassicQueue::new(Arc::clone(&self.cx), record, machine);
        if let Some(journal) = queues.journals.remove(&group) {
            queue.state.lock().restore_outbox(journal);
        }
        queue.state.lock().purges = queues.purges.remove(&group).unwrap_or_default();
        queue.configure_deduplication(&mut queue.state.lock(), &queue.record);
        queues.running.insert(group, Arc::clone(&queue));
        drop(queues);

        // An empty update expires overdue messages and sets the timer.
        queue.update(|_, _| {});
    }

    /// Applies the queue's current arguments and policies.
    pub(crate) fn reconfigure(&self, group: GroupId) {
        if let Some(queue) = self.get(group) {
            queue.update(|state, now_ms| {
                let current = self.cx.metadata.queue_of_group(group);
                state.machine.set_pause(PauseEpoch(current.as_ref().unwrap_or(&queue.record).pause().epoch));
                state.machine.configure(now_ms, self.config_of(current.as_ref().unwrap_or(&queue.record)));
                queue.configure_deduplication(state, current.as_ref().unwrap_or(&queue.record));
            });
        }
    }

    /// Evicts all but `keep` of a queue's deduplication keys, if it runs here.
    pub(crate) fn evict_keys(&self, group: GroupId, keep: u64) {
        let Some(queue) = self.get(group) else { return };
        queue.update(|state, _| {
            let before = state.machine.gate_counts();
            state.machine.evict_keys(keep);
            self.cx.totals.add(&before, &state.machine.gate_counts());
        });
    }

    /// The configuration that results from a queue's current arguments and policies. If the queue has been deleted, the
    /// arguments in `queue` are used.
    pub fn config_of(&self, queue: &Queue) -> Config {
        let (arguments, policies) = match self.cx.metadata.queue_with_policies(queue.group) {
            Some((current, policies)) => (Arc::clone(&current.arguments), policies),
            None => {
                (Arc::clone(&queue.arguments), self.cx.metadata.queue_policies(&queue.vhost, &queue.name, queue.kind))
            }
        };
        warren_policy::classic_config(
            &FieldTable::decode_bare(&arguments).unwrap_or_default(),
            &warren_policy::merged(&policies),
        )
    }

    /// The queue was deleted: tells its sessions and deletes its messages. Its dead letters are still passed on.
    pub(crate) fn stop(&self, group: GroupId) {
        let mut queues = self.queues.write();
        // During boot, delete only the ready messages. Routing the dead letters needs current metadata, so
        // `quarantine_unknown` starts that later.
        if !queues.serving
            && queues.journals.contains_key(&group)
            && let Some(machine) = queues.recovered.get_mut(&group)
        {
            machine.purge();
            return self.cx.store.remove(group, &machine.take_removed());
        }

        // Count the queue as draining before releasing the lock, so that `has_draining_queues` sees either its journal
        // or this count.
        let draining = self.draining.charge(1);
        let running = queues.running.remove(&group);
        let recovered = queues.recovered.remove(&group);
        let journal = queues.journals.remove(&group);
        drop(queues);

        match (running, recovered, journal) {
            (Some(queue), ..) => queue.delete(draining),
            (None, Some(machine), Some(journal)) => self.drain_deleted(group, machine, journal, draining),
            (None, Some(_), None) => self.cx.store.delete_queue(group),
            (None, None, _) => {}
        }
    }

    /// Whether a deleted queue still has dead letters here. `None` while the node boots or stops.
    pub(crate) fn has_draining_queues(&self) -> Option<bool> {
        let queues = self.queues.read();
        let is_deleted = |group: &GroupId| !self.cx.metadata.has_queue(*group);
        queues.serving.then(|| self.draining.used() > 0 || queues.journals.keys().any(is_deleted))
    }

    /// Stops the queues that the metadata lacks. Their messages are quarantined, unless only dead letters are left.
    pub fn quarantine_unknown(&self) {
        let is_unknown = |group: &GroupId| !self.cx.metadata.has_queue(*group);
        let unknown: Vec<GroupId> = {
            let queues = self.queues.read();
            queues.running.keys().chain(queues.recovered.keys()).copied().filter(is_unknown).collect()
        };

        for group in unknown {
            if !self.only_drains(group) {
                let Some(segments) = self.cx.store.quarantine_queue(group) else { continue };
                if segments > 0 {
                    tracing::warn!(%group, segments, "quarantined the messages of a classic queue that no longer exists");
                }
            }
            self.stop(group);
        }
    }

    /// Whether a recovered queue has only dead letters left, and their virtual host still exists.
    fn only_drains(&self, group: GroupId) -> bool {
        let queues = self.queues.read();
        queues.journals.get(&group).and_then(Journal::header).is_some_and(|header| self.has_vhost(header))
            && queues.recovered.get(&group).is_some_and(|machine| machine.overview().messages == 0)
    }

    /// Where the store keeps files that it could not read.
    pub fn quarantine_path(&self) -> std::path::PathBuf {
        self.cx.store.quarantine_path()
    }

    /// Marks a queue whose metadata record is about to be deleted. It takes no new consumers, and drops its messages if
    /// it is transient. Publishes are still confirmed, because no new queue of that name, which should get them
    /// instead, can be declared while the record exists.
    pub fn retire(&self, group: GroupId) {
        if let Some(queue) = self.get(group) {
            queue.update(|state, _| state.retire());
        }
    }

    /// Carries out a session's request, or returns it if no such queue runs here.
    pub(crate) fn accept(&self, to: ToQueue) -> Result<(), ToQueue> {
        match self.get(to.group) {
            Some(queue) => queue.accept(to),
            None => Err(to),
        }
    }

    /// The stats of the running queues: all, or those among `only`.
    pub fn stats(&self, only: Option<&[GroupId]>) -> Vec<(GroupId, QueueStats)> {
        let queues: Vec<_> = match only {
            Some(groups) => groups.iter().filter_map(|group| self.get(*group)).collect(),
            None => self.queues.read().running.values().cloned().collect(),
        };
        let read = |queue: Arc<ClassicQueue>| {
            let mut stats =
                super::stats::stats(&queue.state.lock(), queue.is_durable(), self.cx.queue_transport.evictions());
            if stats.messages() > 0 {
                (stats.in_memory, stats.memory_bytes) = self.cx.store.in_memory(queue.record.group);
            }
            (queue.record.group, stats)
        };
        queues.into_iter().map(read).collect()
    }

    /// The backlog of a queue, if it runs here.
    pub(crate) fn backlog_counts(&self, group: GroupId) -> Option<warren_policy::Backlog> {
        let queue = self.get(group)?;
        let state = queue.state.lock();
        Some(warren_policy::Backlog::of_classic(&state.machine, state.dead_letters().0))
    }

    /// Up to `count` ready messages from `offset` on, which stay in the queue.
    pub fn peek(&self, group: GroupId, offset: usize, count: usize) -> Option<Vec<Delivery>> {
        let queue = self.get(group)?;
        let state = queue.state.lock();
        let mut bodies = queue.bodies();
        let mut room = BatchRoom::new(PEEK_BYTES);
        let entries = state.machine.peek().skip(offset).take(count).take_while(|entry| room.take(entry.size()));
        Some(entries.map(|entry| bodies.delivery(Assigned { msg_id: 0, entry })).collect())
    }

    /// The oldest unacknowledged message of each consumer that has one, for at most `count` consumers.
    pub fn peek_held(&self, group: GroupId, count: usize) -> Option<Vec<(ConsumerKey, Delivery)>> {
        let queue = self.get(group)?;
        let state = queue.state.lock();
        let mut bodies = queue.bodies();
        let mut room = BatchRoom::new(PEEK_BYTES);
        let oldest = |key: ConsumerKey| Some((key, state.machine.held(&ConsumerRef::Key(key), 0).next()?));
        let held = state.machine.consumers().filter_map(|consumer| oldest(consumer.key)).take(count);
        let held = held.take_while(|(_, message)| room.take(message.entry.size()));
        Some(held.map(|(key, message)| (key, bodies.delivery(message))).collect())
    }

    /// `None` unless the queue runs here.
    pub(crate) fn watch_unattended(&self, group: GroupId) -> Option<UnattendedWatch> {
        Some(self.get(group)?.state.lock().unattended.watch())
    }

    /// The messages that a queue has moved to and from the disk. With `None`, the total for all classic queues.
    pub fn disk_traffic(&self, queue: Option<GroupId>) -> warren_classic_store::DiskTraffic {
        self.cx.store.traffic(queue)
    }

    /// For how long the store's current write has been under way.
    pub fn writing_for(&self) -> Option<std::time::Duration> {
        self.cx.store.writing_for()
    }

    /// Disk and memory that the messages of all classic queues take.
    pub fn store_stats(&self) -> StoreStats {
        self.cx.store.stats()
    }

    /// A peer is gone: what its sessions hold is requeued, and they get nothing until it is back.
    pub(crate) fn node_gone(&self, node: NodeId) {
        self.gone.lock().insert(node);
        self.update_queues_of(node, |_, state, now_ms| {
            state.machine.holders_on(node).for_each(|session| self.cx.queue_transport.evictions().note_loss(session));
            state.machine.node_down(now_ms, node, &mut state.events);
        });
    }

    /// Removes the consumers of evicted nodes from auto-delete and expiring queues, which those consumers would
    /// otherwise keep alive. Other queues keep such consumers, which resume if their node returns. Call this
    /// repeatedly, as a policy may give a queue an expiry later.
    pub fn drop_evicted_consumers(&self) {
        let transport = &self.cx.queue_transport;
        let gone = self.gone.lock().clone();
        for node in gone.into_iter().filter(|node| transport.is_evicted(*node)) {
            self.update_queues_of(node, |queue, state, now_ms| {
                if queue.record.auto_delete || state.machine.config().expires_ms.is_some() {
                    for consumer in state.machine.consumers().filter(|consumer| consumer.id.session.node == node) {
                        transport.evictions().note_loss(consumer.id.session);
                    }
                    state.machine.drop_consumers_on(now_ms, node, &mut state.events);
                }
            });
        }
    }

    /// A peer is reachable again, or traffic to it may be lost. Its sessions ask for what they missed, and the peer
    /// reports those that have ended.
    pub fn node_up(&self, node: NodeId) {
        self.gone.lock().remove(&node);
        self.update_queues_of(node, |queue, state, _| {
            for session in state.sessions.iter().filter(|session| session.node == node) {
                queue.send(*session, QueueEvent::LeaderChanged);
            }
            state.machine.node_up(node);
        });
    }

    /// Ends the sessions of peers that are gone and have left the cluster.
    pub fn end_those_that(&self, have_left: impl Fn(NodeId) -> bool) {
        let gone: Vec<_> = self.gone.lock().extract_if(.., |node| have_left(*node)).collect();
        for node in gone {
            self.update_queues_of(node, |_, state, now_ms| state.machine.node_gone(now_ms, node, &mut state.events));
        }
    }

    /// Stops all queues and closes the store. Blocks.
    pub fn shutdown(&self) {
        let Queues { running, recovered, .. } = std::mem::take(&mut *self.queues.write());
        let mut delivered: Vec<_> = running.iter().map(|(group, queue)| (*group, queue.close())).collect();
        delivered.extend(recovered.iter().map(|(group, machine)| (*group, machine.delivered_positions().collect())));
        if let Err(error) = self.cx.store.close(delivered) {
            tracing::error!(%error, "failed to close the classic queue store");
        }
    }

    pub(super) fn get(&self, group: GroupId) -> Option<Arc<ClassicQueue>> {
        self.queues.read().running.get(&group).cloned()
    }

    /// Changes each running queue that has a session on `node`.
    fn update_queues_of(&self, node: NodeId, change: impl Fn(&ClassicQueue, &mut State, u64)) {
        let all: Vec<_> = self.queues.read().running.values().cloned().collect();
        for queue in all {
            queue.update(|state, now_ms| {
                if state.sessions.iter().any(|session| session.node == node) {
                    change(&queue, state, now_ms);
                }
            });
        }
    }
}
