//! A stream against the replicated queue's machine, through links that lose and delay, and under changing leaders.
//!
//! A second machine gets each operation directly. Both have a small length limit and prefetch, so that operations that
//! change places soon drop or reject another message. In the end their consumers must have seen the same.

use std::collections::{BTreeSet, VecDeque};

use proptest::prelude::*;
use warren_queues::quorum::{
    self, Attach, ClassicRules, Command, Config, Effect, Effects, Enqueue, Mirroring, Mode, Operation, Overflow, Reply,
};
use warren_queues::{ConsumerId, ConsumerKey, ConsumerMeta, MsgIds, Origin, StoredMessage};

use super::*;
use crate::queue::group::command;
use crate::queue_rpc::sequencer::Sequencer;

const NODES: [NodeId; 2] = [A, B];

/// A queue with one consumer. A message is known by its size.
struct Subject {
    queue: quorum::Queue,
    key: ConsumerKey,
    deliveries: Vec<u32>,
}

impl Subject {
    fn new(max_length: Option<u64>, overflow: Overflow) -> Self {
        let queue = quorum::Queue::new(Config { max_length, overflow, delivery_limit: None, ..Config::default() });
        let mut subject = Subject { queue, key: ConsumerKey(0), deliveries: Vec::new() };
        if overflow == Overflow::RejectPublish {
            // By these rules it rejects single publishes, which it has to remember for their resends.
            subject.apply(Operation::Mirroring(Mirroring::SetRules(Some(ClassicRules::default()))));
        }

        let attach = Command::Attach(Box::new(Attach {
            consumer: ConsumerId { session: SESSION, tag: Bytes::new() },
            mode: Mode::SimplePrefetch(2),
            priority: 0,
            timeout_ms: None,
            default_timeout_ms: None,
            meta: ConsumerMeta { ack: true, args: Bytes::new(), username: Bytes::new() },
        }));
        let Reply::Attached { key, .. } = subject.apply(Operation::Command(attach)) else { unreachable!() };
        Subject { key, ..subject }
    }

    fn apply(&mut self, operation: Operation) -> Reply {
        let reference = Reference::new(self.queue.applied().index() + 1, 0);
        let meta = quorum::Meta { reference, term: 1, ts_ms: 1, version: quorum::LATEST };
        let mut effects = Effects::new();
        let reply = self.queue.apply_operation(&meta, operation, &mut effects);
        for effect in effects.iter() {
            if let Effect::Deliver(deliver) = effect {
                self.deliveries.extend(deliver.messages.iter().map(|message| message.size));
            }
        }
        reply
    }

    fn publish(&mut self, origin: Option<Origin>, size: usize) -> EnqueueOutcome {
        let message = StoredMessage::new(3, Bytes::from(vec![0; 3 + size])).unwrap();
        let enqueue = Enqueue { origin, delivery_count: 0, priority: None, ttl_ms: None, message };
        EnqueueOutcome::from(&self.apply(Operation::Command(Command::Enqueue(enqueue))))
    }

    fn settle(&mut self, settlement: Settlement, msg_id: u64) {
        let request = QueueRequest::Settle { key: Reference(self.key.0), settlement, ids: MsgIds::from_iter([msg_id]) };
        self.apply(Operation::Command(command(SESSION, request)));
    }

    fn held(&self) -> BTreeSet<u64> {
        self.queue.held(&self.key.into(), 0).map(|message| message.msg_id).collect()
    }

    /// Consumes what is left. Returns the first delivery of each message, and the number of all deliveries.
    fn drain(mut self) -> (Vec<u32>, usize) {
        while let Some(msg_id) = self.held().pop_first() {
            self.settle(Settlement::Ack, msg_id);
        }
        let mut seen = BTreeSet::new();
        (self.deliveries.iter().copied().filter(|size| seen.insert(*size)).collect(), self.deliveries.len())
    }
}

/// Where a step has a number, that is the index of a node.
#[derive(Debug, Clone, Copy)]
enum Step {
    Publish,
    Settle(Settlement),
    Flush,
    Request(usize),
    LoseRequest(usize),
    RefuseRequest(usize),
    Commit,
    Reply(usize),
    LoseReply(usize),
    /// The new leader commits so many of its predecessor's entries, and the rest are lost.
    Elect {
        node: usize,
        kept: usize,
    },
    LearnLeader,
    Suspect(usize),
    Resume,
    Wait {
        ticks: u32,
    },
}

struct World {
    client: Client,
    subject: Subject,
    oracle: Subject,
    expected: Vec<Result<(), Cause>>,
    leader: usize,
    term: u64,
    /// `None` in the negative control.
    sequencer: Option<Sequencer>,
    uncommitted: VecDeque<ToQueue>,
    replies: [VecDeque<ToSession>; 2],
}

impl World {
    fn new(max_length: Option<u64>, overflow: Overflow, sequencer: Option<Sequencer>) -> Self {
        World {
            client: Client::quorum(),
            subject: Subject::new(max_length, overflow),
            oracle: Subject::new(max_length, overflow),
            expected: Vec::new(),
            leader: 0,
            term: 1,
            sequencer,
            uncommitted: VecDeque::new(),
            replies: Default::default(),
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Publish => {
                let size = self.expected.len() + 1;
                let is_taken = self.oracle.publish(None, size) == EnqueueOutcome::Enqueued;
                self.expected.push(if is_taken { Ok(()) } else { Err(Cause::Full) });
                self.client.publish(size);
            }
            Step::Settle(settlement) => {
                // One that was delivered, and that the client has not settled yet.
                if let Some(msg_id) = (&self.subject.held() & &self.oracle.held()).pop_first() {
                    self.oracle.settle(settlement, msg_id);
                    self.client.stream.settle(Reference(self.subject.key.0), settlement, msg_id);
                }
            }
            Step::Flush => self.client.flush(),
            Step::Request(node) => self.serve(node, false),
            Step::RefuseRequest(node) => self.serve(node, true),
            Step::LoseRequest(node) => drop(self.next_request(node)),
            Step::Commit => self.commit(),
            Step::Reply(node) => self.replies[node].pop_front().into_iter().for_each(|to| self.client.receive(to)),
            Step::LoseReply(node) => drop(self.replies[node].pop_front()),
            Step::Elect { node, kept } => {
                self.leader = node;
                self.term += 1;
                self.uncommitted.truncate(kept);
                self.sequencer.iter_mut().for_each(Sequencer::reset);
                self.say(node, SESSION, QueueEvent::LeaderChanged);
            }
            Step::LearnLeader => self.client.view.leader = Some(NODES[self.leader]),
            Step::Suspect(node) => self.client.view.suspected = Some(NODES[node]),
            Step::Resume => self.client.resume(),
            Step::Wait { ticks } => self.client.wait(ticks * TICK),
        }
    }

    fn next_request(&mut self, node: usize) -> Option<ToQueue> {
        let at = self.client.requests.iter().position(|(to, _)| *to == NODES[node])?;
        Some(self.client.requests.remove(at).1)
    }

    fn serve(&mut self, node: usize, is_busy: bool) {
        let Some(to) = self.next_request(node) else { return };
        let leads = node == self.leader;
        if leads && !is_busy && self.sequencer.as_mut().is_none_or(|sequencer| sequencer.admit(&to, 0)) {
            return self.uncommitted.push_back(to);
        }

        let first_seq = to.items.iter().find_map(|item| match item {
            QueueItem::Publishes { first_seq, .. } => Some(*first_seq),
            _ => None,
        });
        let leader = (!is_busy).then_some(NODES[self.leader]);
        self.say(node, to.from, QueueEvent::NotLeader { leader, correlations: Vec::new(), first_seq, busy: leads });
    }

    fn commit(&mut self) {
        let Some(ToQueue { from: session, items, .. }) = self.uncommitted.pop_front() else { return };
        for item in items {
            match item {
                QueueItem::Publishes { first_seq, messages, .. } => {
                    for (seq, message) in (first_seq..).zip(messages) {
                        let outcome = self.subject.publish(Some(Origin { session, seq }), message.len());
                        self.say(self.leader, session, QueueEvent::Enqueued { first_seq: seq, last_seq: seq, outcome });
                    }
                }
                QueueItem::Command { correlation, request } => {
                    self.subject.apply(Operation::Command(command(session, request)));
                    self.say(self.leader, session, QueueEvent::Replied { correlation, reply: QueueReply::Done });
                }
                other => unreachable!("{other:?}"),
            }
        }
    }

    fn say(&mut self, node: usize, session: SessionRef, event: QueueEvent) {
        self.replies[node].push_back(ToSession { session, group: GROUP, leader: NODES[node], term: self.term, event });
    }

    /// Ends the faults, and runs until the stream and the links are empty.
    fn heal(&mut self) {
        [Step::Resume, Step::LearnLeader, Step::Flush].into_iter().for_each(|step| self.step(step));
        for _ in 0..100_000 {
            let in_transit =
                self.client.requests.len() + self.uncommitted.len() + self.replies.iter().flatten().count();
            if in_transit > 0 {
                let round = [Step::Request(0), Step::Request(1), Step::Commit, Step::Reply(0), Step::Reply(1)];
                round.into_iter().for_each(|step| self.step(step));
            } else if self.client.stream.pending().is_empty() {
                return assert_eq!(self.client.stream.poll_timeout(), None);
            } else {
                self.client.wait(TICK);
            }
        }
        panic!("no end: {:?}", self.client.stream);
    }

    fn check(mut self, steps: &[Step]) -> Result<(), TestCaseError> {
        steps.iter().for_each(|step| self.step(*step));
        self.heal();
        prop_assert_eq!(self.client.outcomes, self.expected);
        prop_assert_eq!(self.subject.drain(), self.oracle.drain());
        Ok(())
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let weighted = |node| {
        [
            (8, Step::Publish),
            (5, Step::Settle(Settlement::Ack)),
            (1, Step::Settle(Settlement::Requeue { failed: true })),
            (1, Step::Settle(Settlement::Discard { failed: true })),
            (12, Step::Flush),
            (16, Step::Request(node)),
            (2, Step::LoseRequest(node)),
            (1, Step::RefuseRequest(node)),
            (10, Step::Commit),
            (30, Step::Reply(node)),
            (2, Step::LoseReply(node)),
            (1, Step::Elect { node, kept: 0 }),
            (1, Step::Elect { node, kept: 1 }),
            (2, Step::LearnLeader),
            (1, Step::Suspect(node)),
            (3, Step::Resume),
            (5, Step::Wait { ticks: 1 }),
            (1, Step::Wait { ticks: 60 }),
        ]
    };
    let all = (0..NODES.len()).flat_map(weighted).flat_map(|(weight, step)| std::iter::repeat_n(step, weight));
    prop::collection::vec(prop::sample::select(all.collect::<Vec<_>>()), 0..600)
}

proptest! {
    #[test]
    fn operations_take_effect_once_and_in_order(steps in steps(), rejects in any::<bool>()) {
        let overflow = if rejects { Overflow::RejectPublish } else { Overflow::DropHead };
        World::new(Some(1), overflow, Some(Sequencer::default())).check(&steps)?;
    }
}

#[test]
fn only_the_sequencer_keeps_a_publish_behind_a_lost_ack() {
    use Step::{Commit, Flush, LoseRequest, Publish, Reply, Request, Settle};
    let fill = [Publish, Publish, Publish, Flush, Request(0), Commit, Reply(0)];
    let overtake = [Settle(Settlement::Ack), Flush, LoseRequest(0), Publish, Flush, Request(0), Commit];
    let run = |sequencer| World::new(Some(1), Overflow::DropHead, sequencer).check(&[fill, overtake].concat());
    assert!(run(None).is_err());
    run(Some(Sequencer::default())).unwrap();
}
