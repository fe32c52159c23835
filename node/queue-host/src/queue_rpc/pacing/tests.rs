//! Pacing and read-ahead, as a connection's event channel drives them. Time is virtual.

use bytes::Bytes;
use tokio::sync::mpsc;
use warren_proto::ids::{NodeId, Reference, SessionRef};

use super::*;
use crate::queue_rpc::protocol::{Body, BodySource, Delivery};
use crate::queue_rpc::read_ahead::READ_AHEAD_BYTES;
use crate::queue_rpc::registry::{EventReceiver, NoLog, SessionEvent, Sessions};

const QUEUE: GroupId = GroupId(7);
const QUARTER: usize = READ_AHEAD_BYTES / 4;

/// A store in which a message's position is its size.
#[derive(Debug)]
struct Zeros;

impl BodySource for Zeros {
    fn load(self: Arc<Self>, bodies: &mut [&mut Body]) {
        for body in bodies {
            if let Body::InStore(_, size) = **body {
                **body = Body::Here(vec![0; size as usize].into());
            }
        }
    }
}

struct Fixture {
    sessions: Sessions,
    session: SessionRef,
    consumer: EventReceiver,
    next_msg_id: u64,
    released: mpsc::UnboundedReceiver<ToSession>,
}

impl Fixture {
    /// A consumer that was assigned stored messages of these sizes, and has taken the first.
    async fn new(sizes: &[usize]) -> Self {
        let (sessions, (sender, consumer)) = (Sessions::new(NodeId(1), 1), Sessions::channel(Arc::new(NoLog)));
        let (session, (release, released)) = (sessions.register(sender), mpsc::unbounded_channel());
        sessions.pacing.connect(Handle::current(), move |to| drop(release.send(to)));
        let mut f = Fixture { sessions, session, consumer, next_msg_id: 0, released };
        for (msg_id, size) in (0..).zip(sizes) {
            let body = Body::InStore(Arc::new(Zeros), *size as u64);
            let messages = vec![Delivery { msg_id, acquired_count: 0, delivery_count: 0, body }];
            let event = QueueEvent::Deliver { tag: Bytes::new(), key: Reference(1), messages, again: false };
            f.sessions.dispatch(f.event(QUEUE, event));
        }
        f.consume(1).await;
        f
    }

    fn event(&self, group: GroupId, event: QueueEvent) -> ToSession {
        ToSession { session: self.session, group, leader: NodeId(1), term: 1, event }
    }

    async fn consume(&mut self, count: usize) {
        for _ in 0..count {
            let Some(SessionEvent::Queue(to)) = self.consumer.recv().await else { panic!("no event of a queue") };
            let QueueEvent::Deliver { messages, .. } = to.event else { panic!("no delivery") };
            assert_eq!((messages[0].msg_id, messages[0].body.needs_read()), (self.next_msg_id, false));
            self.next_msg_id += 1;
        }
    }

    /// Confirms four publishes one by one, and returns how many were not paced.
    fn confirm_four(&self, group: GroupId) -> usize {
        let confirm = |seq| QueueEvent::Enqueued { first_seq: seq, last_seq: seq, outcome: EnqueueOutcome::Enqueued };
        (1..=4).filter_map(|seq| self.sessions.pacing.admit(self.event(group, confirm(seq)))).count()
    }

    fn released(&mut self) -> Vec<u64> {
        let seq = |to: ToSession| if let QueueEvent::Enqueued { last_seq, .. } = to.event { last_seq } else { 0 };
        std::iter::from_fn(|| self.released.try_recv().ok()).map(seq).collect()
    }

    fn charged(&self) -> usize {
        self.sessions.budget().deliveries.used()
    }
}

#[tokio::test(start_paused = true)]
async fn confirms_follow_deliveries_until_the_consumer_has_all_it_can_take() {
    let mut f = Fixture::new(&[1; 5]).await;
    assert_eq!((f.confirm_four(QUEUE), f.confirm_four(GroupId(8))), (0, 4));
    for seq in 1..=2 {
        assert_eq!(f.released(), [seq]);
        f.consume(2).await;
    }
    assert!(f.consumer.try_recv().is_none());
    assert_eq!((f.released(), f.confirm_four(QUEUE)), (vec![3, 4], 4));
}

#[tokio::test(start_paused = true)]
async fn a_consumer_without_credit_or_that_does_not_read_holds_no_confirm() {
    assert_eq!(Fixture::new(&[1]).await.confirm_four(QUEUE), 4);
    let mut f = Fixture::new(&[1; 5]).await;
    f.confirm_four(QUEUE);
    f.consumer.pause_for_output(1 << 20, 1 << 20);
    assert_eq!((f.released(), f.confirm_four(QUEUE)), (vec![1, 2, 3, 4], 4));
}

#[tokio::test(start_paused = true)]
async fn a_consumer_that_is_stuck_holds_confirms_only_once() {
    let mut f = Fixture::new(&[1; 5]).await;
    assert_eq!(f.confirm_four(QUEUE), 0);
    tokio::time::sleep(2 * STALL).await;
    assert_eq!((f.released(), f.confirm_four(QUEUE)), (vec![1, 2, 3, 4], 4));
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_queue_does_not_overtake_its_confirms() {
    let mut f = Fixture::new(&[1; 5]).await;
    f.confirm_four(QUEUE);
    assert!(f.sessions.pacing.admit(f.event(QUEUE, QueueEvent::Eol)).is_some());
    assert_eq!(f.released(), [1, 2, 3, 4]);
}

#[tokio::test]
async fn what_is_read_ahead_is_bounded_and_charged_and_keeps_its_order_through_a_pause() {
    let mut f = Fixture::new(&[QUARTER; 50]).await;
    assert_eq!(f.charged(), 3 * QUARTER);
    f.consumer.pause_deliveries(true);
    (0..5).for_each(|_| assert!(f.consumer.try_recv().is_none()));
    f.consumer.pause_deliveries(false);
    f.consume(49).await;
    assert_eq!(f.charged(), 0);

    let mut f = Fixture::new(&[1, 1, 8 * READ_AHEAD_BYTES, 1]).await;
    assert_eq!(f.charged(), 1);
    f.consume(3).await;
}
