//! Applies log entries, and carries out the effects that concern followers as well as the leader.

use warren_proto::batch::Batch;
use warren_proto::ids::Reference;
use warren_queues::quorum::{Command, Decoder, Effect, Enqueue, Meta, Operation, Reply, Via};
use warren_queues::{ConsumerRef, Origin, SessionLoss};
use warren_raft::machine::{Applied, GroupCx};

use super::QuorumMachine;
use super::delivery::Bodies;
use super::leader::Leader;
use super::replica::Replica;

impl QuorumMachine {
    pub(super) fn apply_entry(&mut self, entry: Applied, cx: &GroupCx<'_>) {
        // Every member applies the entry. Only the leader replies, and not while it replays its log.
        let (replica, leader) = self.parts(cx);
        let mut replies = leader.filter(|_| entry.live).map(|leader| leader.begin_replies(replica, &entry, cx));

        let mut decoder = Decoder::new(entry.version);
        for (position, bytes) in entry.batch.iter().enumerate() {
            let meta = Meta {
                reference: Reference::new(entry.index, position as u16),
                term: entry.term,
                ts_ms: entry.batch.ts_ms(),
                version: entry.version,
            };
            let mut origin = None;
            let reply = match decoder.decode_operation(bytes) {
                Ok(Operation::Command(command)) => {
                    match &command {
                        Command::Enqueue(enqueue) => origin = self.replica.note_publish(enqueue),
                        Command::Purge | Command::PurgeOnce { .. } => self.outbox_purged(),
                        Command::Timeout(timer) if entry.live => self.replica.note_timeout(*timer),
                        Command::SessionDown { session, loss: SessionLoss::NoConnection } if entry.live => {
                            self.replica.note_cut_off(&meta, session.node)
                        }
                        Command::Remove { consumer: ConsumerRef::Key(key) } if entry.live => {
                            self.replica.note_eviction(*key)
                        }
                        Command::Modify(modify) => self.replica.headers.add_annotations(modify),
                        Command::UpdateConfig(_) => self.wake_workers(),
                        _ => {}
                    }
                    self.replica.queue.apply(&meta, command, &mut self.replica.fx)
                }
                Ok(operation) => {
                    origin = match &operation {
                        Operation::Enqueue(enqueue, _) | Operation::Put(enqueue, ..) => {
                            self.replica.note_publish(enqueue)
                        }
                        Operation::Stage(stage) => {
                            self.replica.headers.add(&stage.message);
                            None
                        }
                        Operation::Defer(modify, _) => {
                            self.replica.headers.add_annotations(modify);
                            None
                        }
                        Operation::Stamped(publish) => self.replica.note_publish(&publish.enqueue),
                        Operation::Scheduled(publish) => self.replica.note_publish(&publish.enqueue),
                        _ => None,
                    };

                    let outbox = origin.filter(|_| is_envelope(&operation));
                    let reply = self.replica.queue.apply_operation(&meta, operation, &mut self.replica.fx);
                    if let (Some(outbox), Reply::NotFound, Some(leader)) = (outbox, &reply, &mut self.leader) {
                        leader.refused_envelope(&self.replica, outbox.session);
                    }
                    reply
                }
                Err(error) => {
                    tracing::error!(group = %cx.group, reference = ?meta.reference, %error, "skipping undecodable command");
                    Reply::Unsupported
                }
            };

            if let Some(replies) = &mut replies {
                replies.add(&self.replica, position, origin, reply, cx);
            }
        }

        let (replica, leader) = self.parts(cx);
        let stored = replica.stored_messages();
        replica.headers.settle(stored);
        match leader.zip(replies) {
            Some((leader, replies)) => leader.applied(replica, &entry, replies, cx),
            None if entry.live => replica.perform(None, Some((entry.index, &entry.batch)), cx),
            None => replica.fx.clear(),
        }
    }
}

/// Whether an operation is a publish from another queue's outbox.
fn is_envelope(operation: &Operation) -> bool {
    match operation {
        Operation::Stamped(_) => true,
        Operation::Scheduled(publish) => matches!(publish.via, Via::Outbox(_)),
        _ => false,
    }
}

impl Replica {
    /// Counts a publish that is about to be applied, and returns the session and sequence number to confirm.
    #[inline]
    fn note_publish(&mut self, enqueue: &Enqueue) -> Option<Origin> {
        self.headers.add(&enqueue.message);
        enqueue.origin
    }

    /// Carries out the machine's effects. Each member delivers to the sessions of its own node. The leader handles all
    /// other effects, including deliveries to nodes that have no up-to-date member.
    pub(super) fn perform(&mut self, mut leader: Option<&mut Leader>, batch: Option<(u64, &Batch)>, cx: &GroupCx<'_>) {
        let mut fx = std::mem::take(&mut self.fx);
        let mut bodies = Bodies::new(cx, batch);
        let mut spent = Vec::new();

        for effect in fx.drain() {
            match effect {
                Effect::Deliver(deliver) => {
                    let node = deliver.session.node;
                    if node == self.context.me || leader.as_ref().is_some_and(|leader| leader.delivers_to(node)) {
                        self.deliver(&deliver, &mut bodies, cx);
                    }
                    if leader.is_some() && node != self.context.me && !self.urgent.contains(&node) {
                        self.urgent.push(node);
                    }
                    self.context.sessions.pacing.delivered(cx.group, deliver.messages.len(), || self.queue.depth());
                    spent.push(deliver.messages);
                }
                Effect::ForceSnapshot => self.snapshots.force(),
                // `Replies::finish` has already sent these events, ahead of the entry's confirms.
                Effect::LeaderChange(_) | Effect::QueueStatus { .. } if batch.is_some() => {}
                effect => {
                    if let Some(leader) = &mut leader {
                        leader.perform(self, effect, cx);
                    }
                }
            }
        }

        for messages in spent {
            fx.recycle(messages);
        }
        self.fx = fx;
    }
}
