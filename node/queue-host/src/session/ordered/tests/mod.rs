//! A stream with a hand-driven clock, in place of its session.

mod lossy_link;
mod order;
mod recovery;
mod restart;
mod room;

use std::time::Duration;

use warren_metastore::records::QueueKind;

use super::*;
use crate::queue_rpc::protocol::{
    EnqueueOutcome, NO_TERM, QueueEvent, QueueItem, QueueReply, QueuedMessage, ToSession,
};
use crate::session::fixtures::{A, GROUP, SESSION, target};
use crate::session::publish::reroute::Addressing;

const B: NodeId = NodeId(2);
/// The interval of a session's ticks.
const TICK: Duration = Duration::from_millis(100);

struct View {
    leader: Option<NodeId>,
    suspected: Option<NodeId>,
    restarts: u64,
    is_about_to_restart: bool,
}

impl ClusterView for View {
    fn is_up(&self, node: NodeId) -> bool {
        self.suspected != Some(node)
    }

    fn start_of(&self, _: NodeId) -> Option<u64> {
        Some(self.restarts)
    }

    fn known_leader(&self, _: &QueueTarget) -> Option<NodeId> {
        self.leader
    }

    fn find_leader(&self, _: &QueueTarget, _: &mut usize) -> Option<NodeId> {
        self.leader
    }

    fn is_paused(&self, _: &QueueTarget) -> bool {
        self.suspected.is_some()
    }

    fn lacks_majority(&self, _: &QueueTarget) -> bool {
        false
    }

    fn publish_permit(&self, _: NodeId) -> Option<PublishPermit> {
        (!self.is_about_to_restart).then(PublishPermit::default)
    }
}

struct Client {
    stream: OrderedStream,
    view: View,
    now: Instant,
    published: u64,
    awaits_restart: bool,
    requests: Vec<(NodeId, ToQueue)>,
    /// The outcome of each publish that has one. They come in order.
    outcomes: Vec<Result<(), Cause>>,
}

impl Client {
    fn new(kind: QueueKind, limit: Limit) -> Self {
        Client {
            stream: OrderedStream::new(target(kind, GROUP), SESSION, limit),
            view: View { leader: Some(A), suspected: None, restarts: 0, is_about_to_restart: false },
            now: Instant::now(),
            published: 0,
            awaits_restart: false,
            requests: Vec::new(),
            outcomes: Vec::new(),
        }
    }

    fn quorum() -> Self {
        Client::new(QueueKind::Quorum, Limit::Absent)
    }

    fn publish(&mut self, bytes: usize) {
        let message = QueuedMessage { body: vec![0; bytes].into(), ..QueuedMessage::default() };
        let confirm = Some(self.published);
        self.published += 1;
        self.stream.publish(PendingPublish {
            confirm,
            message,
            addressing: Addressing::Direct,
            awaits_restart: self.awaits_restart,
            needs_sync: true,
            charge: None,
        });
    }

    /// Publishes small messages and flushes.
    fn send(&mut self, count: usize) {
        (0..count).for_each(|_| self.publish(1));
        self.flush();
    }

    fn ack(&mut self, msg_id: u64) {
        self.stream.settle(Reference(1), Settlement::Ack, msg_id);
    }

    fn flush(&mut self) {
        let mut events = Events::new();
        while let Some(request) = self.stream.poll_transmit(self.now, &self.view, &mut events) {
            self.requests.push(request);
        }
        if events.contains(&Event::SequenceBroken) {
            self.act_on(events);
        }
        let is_stuck = !self.stream.pending().is_empty() && self.stream.poll_timeout().is_none();
        assert!(!is_stuck || self.stream.is_home_lost(), "{:?}", self.stream);
    }

    fn drive(&mut self, call: impl FnOnce(&mut OrderedStream, Instant, &View, &mut Events)) {
        let mut events = Events::new();
        call(&mut self.stream, self.now, &self.view, &mut events);
        self.act_on(events);
    }

    fn act_on(&mut self, events: Events) {
        for event in events.clone() {
            match event {
                Event::Confirmed(numbers) => numbers.for_each(|number| self.resolve(number, Ok(()))),
                Event::Refused { confirm, cause } => self.resolve(confirm.unwrap(), Err(cause)),
                Event::SequenceBroken => self.stream.renew(SessionRef { id: self.stream.enqueuer().id + 1, ..SESSION }),
                Event::Resync(_) | Event::Unblocked => {}
            }
        }
        if events.contains(&Event::Unblocked) {
            self.flush();
        }
    }

    fn resolve(&mut self, number: u64, outcome: Result<(), Cause>) {
        assert_eq!(number, self.outcomes.len() as u64);
        self.outcomes.push(outcome);
    }

    fn receive(&mut self, to: ToSession) {
        self.drive(|stream, now, view, events| drop(stream.handle_event(to, now, view, events)));
    }

    fn hear(&mut self, leader: NodeId, event: QueueEvent) {
        self.receive(ToSession { session: self.stream.enqueuer(), group: GROUP, leader, term: NO_TERM, event });
    }

    fn enqueued(&mut self, first_seq: u64, last_seq: u64, outcome: EnqueueOutcome) {
        self.hear(A, QueueEvent::Enqueued { first_seq, last_seq, outcome });
    }

    fn replied(&mut self, correlation: u64, reply: QueueReply) {
        self.hear(A, QueueEvent::Replied { correlation, reply });
    }

    fn wait(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.now += TICK;
            self.drive(|stream, now, view, events| stream.handle_timeout(now, view, events));
        }
    }

    /// Ends the suspicion of a node.
    fn resume(&mut self) {
        if let Some(node) = self.view.suspected.take() {
            self.drive(|stream, now, _, events| stream.handle_node_up(node, now, events));
        }
    }

    /// The requests since the last call, such as `A: ack 0, publish 1-2; B: register`.
    fn sent(&mut self) -> String {
        let requests = self.requests.drain(..).map(|(node, to)| {
            let items: Vec<_> = to.items.iter().map(describe).collect();
            format!("{}: {}", if node == A { "A" } else { "B" }, items.join(", "))
        });
        requests.collect::<Vec<_>>().join("; ")
    }
}

fn describe(item: &QueueItem) -> String {
    let span =
        |first: u64, count: u64| if count == 1 { first.to_string() } else { format!("{first}-{}", first + count - 1) };
    match item {
        QueueItem::Publishes { first_seq, messages, may_repeat, .. } => {
            format!("{} {}", if *may_repeat { "repeat" } else { "publish" }, span(*first_seq, messages.len() as u64))
        }
        QueueItem::Command { request: QueueRequest::Settle { settlement, ids, .. }, .. } => {
            let runs: Vec<_> = ids.runs().iter().map(|run| span(run.start, run.count)).collect();
            format!("{} {}", if *settlement == Settlement::Ack { "ack" } else { "nack" }, runs.join(" "))
        }
        QueueItem::Command { request: QueueRequest::Register, .. } => "register".to_owned(),
        other => format!("{other:?}"),
    }
}
