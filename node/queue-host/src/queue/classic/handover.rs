//! The classic host's side of a [handover](warren_queues::handover).

use std::collections::BTreeSet;

use warren_classic_store::{Store, StoreError};
use warren_cluster::clock::now_ms;
use warren_proto::ids::{GroupId, NodeId};
use warren_queues::classic::{Machine, Overview};
use warren_queues::handover::{Backlog, Copies, NotCopied};
use warren_queues::{RecentPurges, quorum};

use super::ClassicHost;
use super::queue::Phase;
use crate::queue_rpc::protocol::QueueEvent;

impl ClassicHost {
    /// Holds the content of the messages.
    pub fn store(&self) -> &Store {
        &self.cx.store
    }

    /// A running queue's counts.
    pub fn overview(&self, group: GroupId) -> Option<Overview> {
        Some(self.get(group)?.state.lock().machine.overview())
    }

    /// How many deduplication keys a running queue knows.
    pub fn key_count(&self, group: GroupId) -> Option<u64> {
        Some(self.get(group)?.state.lock().machine.gate_counts().keys)
    }

    /// See [`Machine::ready_up_to_last_marked`].
    pub fn ready_up_to_last_marked(&self, group: GroupId) -> Option<u64> {
        Some(self.get(group)?.state.lock().machine.ready_up_to_last_marked())
    }

    /// A running queue's messages from a position on. Takes time for each message of the queue.
    pub fn backlog(&self, group: GroupId, from: u64) -> Option<Backlog> {
        let queue = self.get(group)?;
        let state = queue.state.lock();
        Some(match &state.outbound {
            Some(outbound) => state.machine.backlog_with_letters(&outbound.outbox, from),
            None => state.machine.backlog(from),
        })
    }

    /// Until it is [resumed](Self::resume), the queue refuses requests, and delivers and expires nothing. Returns
    /// whether dead letters are still on their way to their targets, or `None` if the queue has ended. Once none are, the
    /// others stay in the outbox, and the handover carries them over.
    pub fn freeze(&self, group: GroupId) -> Option<bool> {
        let queue = self.get(group)?;
        let mut state = queue.state.lock();
        state.phase = state.phase.max(Phase::Frozen);
        if state.phase != Phase::Frozen {
            return None;
        }

        let Some(outbound) = &mut state.outbound else { return Some(false) };
        outbound.is_sealed = outbound.outbox.routed_len() == 0;
        Some(!outbound.is_sealed)
    }

    /// Whether a queue runs here, or has messages in the store.
    pub fn has(&self, group: GroupId) -> bool {
        let queues = self.queues.read();
        queues.running.contains_key(&group)
            || queues.journals.contains_key(&group)
            || queues.recovered.get(&group).is_some_and(|machine| machine.overview().messages > 0)
    }

    /// Drops a message that cannot be read, as its delivery would.
    pub fn drop_corrupt(&self, group: GroupId, position: u64, error: &StoreError) {
        let Some(queue) = self.get(group) else { return };
        tracing::error!(queue = %queue.record.name, vhost = %queue.record.vhost, %error, "dropped corrupt message");
        queue.update(|state, _| {
            state.machine.forget(&[position], &mut state.events);
            state.machine.delete(&[position].into_iter().collect());
        });
    }

    /// Converts a frozen queue's state into the state of a mirrored queue. `None` if the queue is not frozen.
    pub fn export(&self, group: GroupId, copies: &mut Copies) -> Option<Result<quorum::Queue, NotCopied>> {
        let queue = self.get(group)?;
        let state = Some(queue.state.lock()).filter(|state| state.phase == Phase::Frozen)?;
        let mirrored =
            quorum::Queue::from_classic(&state.machine, queue.record.auto_delete, state.purges.clone(), copies);
        let drops = state.machine.drops();
        let started_ms = now_ms().saturating_sub(self.started.elapsed().as_millis() as u64);
        Some(mirrored.and_then(|mut mirrored| {
            if let Some(outbound) = &state.outbound {
                mirrored.inherit_letters(&outbound.outbox, &state.machine, copies)?;
            }
            mirrored.inherit_arrivals(&state.machine, started_ms, copies);
            Ok(mirrored.with_drops(drops))
        }))
    }

    /// Keeps the unreplicated queue that is to replace a mirrored one, as if the store had recovered it, until it is
    /// resumed or discarded.
    pub fn stage(&self, group: GroupId, machine: Machine, purges: RecentPurges) {
        let mut queues = self.queues.write();
        queues.recovered.insert(group, machine);
        queues.purges.insert(group, purges);
    }

    /// Serves a queue that was frozen, staged or recovered. The caller must know that no Raft group serves it.
    pub fn resume(&self, group: GroupId) {
        self.start_if(group, |_| true);
        let Some(queue) = self.get(group) else { return };
        queue.update(|state, now_ms| {
            if state.phase == Phase::Frozen {
                state.phase = Phase::Running;
            }
            if let Some(outbound) = &mut state.outbound {
                outbound.is_sealed = false;
            }

            state.sessions = state.machine.sessions().collect();
            // Check each session again. During the handover, the end of a session, or the loss or return of its node, may
            // have been refused, or reported only to the Raft group.
            let nodes: BTreeSet<NodeId> = state.sessions.iter().map(|session| session.node).collect();
            nodes.into_iter().for_each(|node| state.machine.node_up(node));
            for session in &state.sessions {
                if self.cx.queue_transport.is_gone(session.node) {
                    state.machine.node_down(now_ms, session.node, &mut state.events);
                } else if session.node == self.cx.me && !self.cx.sessions.contains(*session) {
                    state.machine.session_down(now_ms, *session, &mut state.events);
                } else {
                    queue.send(*session, QueueEvent::LeaderChanged);
                }
            }
        });
    }

    /// Deletes the classic host's state and stored messages for a queue that a Raft group has taken over. Its sessions
    /// are not told.
    pub fn discard(&self, group: GroupId) {
        let mut queues = self.queues.write();
        let running = queues.running.remove(&group);
        let _staged = queues.recovered.remove(&group);
        queues.purges.remove(&group);
        if let Some(mut journal) = queues.journals.remove(&group) {
            journal.clear(&self.cx.store);
        }
        drop(queues);

        if let Some(queue) = running {
            let mut state = queue.state.lock();
            state.phase = Phase::Closed;
            queue.close_outbox(&mut state);
            state.drop_outbox(&self.cx.store);
        }
        self.cx.store.delete_queue(group);
    }
}
