use super::*;
use crate::queue_rpc::protocol::Settlement;
use warren_metastore::machine::{Machine, Meta};
use warren_metastore::projections::Projections;
use warren_metastore::records::{Queue, QueueKind, Vhost};
use warren_proto::ids::MachineVersion;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);

fn target() -> Arc<QueueTarget> {
    let mut machine = Machine::new();
    let queue =
        Queue { vhost: "/".into(), name: "q".into(), kind: QueueKind::Quorum, group: GroupId(7), ..Queue::default() };
    for (index, write) in [Vhost::named("/").create(None), queue.create_or_get()].into_iter().enumerate() {
        let reference = Reference::new(index as u64 + 1, 0);
        let meta = Meta { reference, ts_ms: 0, version: MachineVersion(1) };
        machine.apply(meta, &write.to_bytes(None)).reply.unwrap();
    }
    let projections = Projections::new();
    projections.install(machine.tree(), machine.applied());
    let target = projections.load().queue("/", "q").cloned();
    target.unwrap()
}

fn pending(message: QueuedMessage, confirm: Option<u64>) -> PendingPublish {
    PendingPublish { confirm, message, addressing: Addressing::Direct, _charge: None }
}

struct Fixture {
    client: QueueClient,
    now: Instant,
    sent: Vec<(NodeId, ToQueue)>,
    resolved: Vec<(u64, bool)>,
}

impl Fixture {
    fn new() -> Self {
        let now = Instant::now();
        let client = QueueClient::new(target(), SessionRef::default(), false, now);
        Fixture { client, now, sent: Vec::new(), resolved: Vec::new() }
    }

    fn publish(&mut self, confirms: std::ops::RangeInclusive<u64>) {
        for tag in confirms {
            let message = QueuedMessage {
                head: Bytes::from_static(b"h"),
                body: Bytes::from_static(b"b"),
                ..QueuedMessage::default()
            };
            self.client.publish(pending(message, Some(tag)));
        }
    }

    fn flush(&mut self, leader: Option<NodeId>) {
        self.client.flush(self.now, &mut |_, _| leader, &mut || 1, &mut self.sent);
    }

    fn enqueued(&mut self, first: u64, last: u64, outcome: EnqueueOutcome) -> bool {
        let resolved = &mut self.resolved;
        self.client.enqueued(first, last, outcome, A, self.now, &mut |tag, taken| resolved.push((tag, taken)))
    }

    fn tick(&mut self, later: Duration) -> bool {
        self.now += later;
        let resolved = &mut self.resolved;
        self.client.tick(self.now, &mut |tag, taken| resolved.push((tag, taken)))
    }

    /// First sequence number and number of messages of each request sent since the last call.
    fn publishes(&mut self) -> Vec<(NodeId, u64, usize)> {
        let mut all = Vec::new();
        for (node, to) in self.sent.drain(..) {
            for item in to.items {
                if let QueueItem::Publishes { first_seq, messages, .. } = item {
                    all.push((node, first_seq, messages.len()));
                }
            }
        }
        all
    }
}

#[test]
fn a_queue_that_may_refuse_is_asked_before_the_first_publish_is_sent() {
    let mut f = Fixture::new();
    f.client = QueueClient::new(target(), SessionRef::default(), true, f.now);
    f.publish(1..=2);
    f.flush(Some(A));
    assert!(f.publishes().is_empty());
    // A resend asks again and sends no more than that.
    f.client.resend(B, f.now, &mut f.sent);
    assert!(f.publishes().is_empty());
    let resolved = &mut f.resolved;
    assert!(!f.client.registered(7, false, &mut |tag, taken| resolved.push((tag, taken))));
    assert!(f.client.registered(1, false, &mut |tag, taken| resolved.push((tag, taken))));
    f.client.replied(1, B, f.now);
    f.flush(None);
    assert_eq!(f.publishes(), [(B, 1, 2)]);
    assert!(f.resolved.is_empty());
}

#[test]
fn a_refusal_whose_end_was_not_heard_is_asked_about_however_the_publisher_became_known() {
    let mut f = Fixture::new();
    f.publish(1..=1);
    f.flush(Some(A));
    f.enqueued(1, 1, EnqueueOutcome::Enqueued);
    f.client.set_rejecting(true);
    let later = f.now + RESEND_AFTER;
    assert!(f.client.doubts_refusal(later));
    f.client.recheck(5, later);
    assert!(!f.client.doubts_refusal(later) && !f.client.is_idle());
    let resolved = &mut f.resolved;
    assert!(f.client.registered(5, false, &mut |tag, taken| resolved.push((tag, taken))));
    assert!(f.client.takes_publishes());
}

#[test]
fn a_queue_that_refuses_gets_nothing() {
    let mut f = Fixture::new();
    f.client = QueueClient::new(target(), SessionRef::default(), true, f.now);
    f.publish(1..=2);
    f.flush(Some(A));
    let resolved = &mut f.resolved;
    assert!(f.client.registered(1, true, &mut |tag, taken| resolved.push((tag, taken))));
    f.client.replied(1, A, f.now);
    assert_eq!(f.resolved, [(1, false), (2, false)]);
    assert!(f.client.is_idle() && !f.client.takes_publishes());
    f.client.set_rejecting(false);
    f.publish(3..=3);
    f.flush(Some(A));
    assert_eq!(f.publishes(), [(A, 1, 1)]);
}

#[test]
fn publishes_are_sent_once_in_order_and_confirmed_when_applied() {
    let mut f = Fixture::new();
    f.publish(1..=3);
    f.flush(Some(A));
    f.publish(4..=4);
    f.flush(Some(A));
    assert_eq!(f.publishes(), [(A, 1, 3), (A, 4, 1)]);
    assert!(!f.enqueued(1, 4, EnqueueOutcome::Enqueued));
    assert_eq!(f.resolved, [(1, true), (2, true), (3, true), (4, true)]);
    assert!(f.client.is_idle());
    assert!(!f.tick(RESEND_AFTER * 2));
}

#[test]
fn a_new_leader_gets_everything_that_is_pending_and_a_second_reply_confirms_nothing() {
    let mut f = Fixture::new();
    f.publish(1..=5);
    f.flush(Some(A));
    assert!(!f.enqueued(1, 2, EnqueueOutcome::Enqueued));
    f.sent.clear();
    f.client.resend(B, f.now, &mut f.sent);
    assert_eq!(f.publishes(), [(B, 3, 3)]);
    assert!(!f.enqueued(1, 2, EnqueueOutcome::Enqueued));
    f.enqueued(3, 5, EnqueueOutcome::Enqueued);
    f.enqueued(3, 5, EnqueueOutcome::Enqueued);
    assert_eq!(f.resolved.len(), 5);
}

#[test]
fn a_reply_to_later_publishes_only_makes_the_earlier_ones_be_asked_for() {
    let mut f = Fixture::new();
    f.publish(1..=4);
    f.flush(Some(A));
    assert!(f.enqueued(3, 4, EnqueueOutcome::Enqueued));
    assert!(f.resolved.is_empty());
}

#[test]
fn of_several_refusals_that_name_the_leader_the_first_moves_everything() {
    let mut f = Fixture::new();
    f.publish(1..=2);
    f.flush(Some(A));
    assert!(f.client.refused(Some(B), A, false, Some(1), f.now));
    assert!(!f.client.refused(Some(B), A, false, Some(2), f.now));
}

#[test]
fn retries_without_a_leader_slow_down_by_the_bytes_that_they_carry() {
    let pauses = |f: &mut Fixture, busy| -> [u128; 5] {
        std::array::from_fn(|_| {
            f.client.resend(A, f.now, &mut f.sent);
            // Each request of the attempt is refused.
            (0..3).for_each(|_| assert!(!f.client.refused(None, A, busy, Some(2), f.now)));
            (f.client.retry_at.unwrap() - f.now).as_millis()
        })
    };
    let mut f = Fixture::new();
    f.publish(1..=1);
    assert_eq!(pauses(&mut f, false), [100; 5]);
    let large = QueuedMessage { body: vec![0; BYTES_SOFT_LIMIT].into(), ..QueuedMessage::default() };
    f.client.publish(pending(large, None));
    assert_eq!(pauses(&mut f, true), [100; 5], "a leader that is busy is soon ready");
    assert_eq!(pauses(&mut f, false), [100, 200, 400, 500, 500]);
    f.enqueued(1, 1, EnqueueOutcome::Enqueued);
    assert_eq!(pauses(&mut f, false)[0], 100);
}

#[test]
fn a_first_publish_that_finds_no_leader_is_refused_after_five_seconds() {
    let mut f = Fixture::new();
    f.publish(1..=2);
    f.flush(None);
    assert!(f.tick(Duration::from_secs(4)));
    assert!(f.resolved.is_empty());
    f.tick(Duration::from_secs(2));
    assert_eq!(f.resolved, [(1, false), (2, false)]);
    assert!(f.client.is_idle());
}

#[test]
fn a_first_publish_of_a_session_that_waits_for_leaders_is_never_refused() {
    let mut f = Fixture::new();
    f.client.waits_for_leader = true;
    f.publish(1..=2);
    f.flush(None);
    assert!(f.tick(FIRST_LEADER_TIMEOUT * 100));
    f.client.resend(A, f.now, &mut f.sent);
    assert_eq!((f.publishes(), f.resolved), (vec![(A, 1, 2)], Vec::new()));
}

#[test]
fn a_first_publish_that_a_pending_attempt_may_have_proposed_is_not_refused() {
    let mut f = Fixture::new();
    f.publish(1..=1);
    f.flush(Some(A));
    // The leader was cut off with it. Asked again, it knows that it leads no more.
    assert!(f.tick(RESEND_AFTER));
    f.client.resend(A, f.now, &mut f.sent);
    f.client.refused(None, A, false, Some(1), f.now);
    f.tick(FIRST_LEADER_TIMEOUT * 2);
    assert!(f.resolved.is_empty());
    assert!(!f.enqueued(1, 1, EnqueueOutcome::Enqueued));
    assert_eq!(f.resolved, [(1, true)]);
}

#[test]
fn a_publisher_that_the_queue_knows_waits_for_a_leader_instead() {
    let mut f = Fixture::new();
    f.publish(1..=1);
    f.flush(Some(A));
    f.enqueued(1, 1, EnqueueOutcome::Enqueued);
    f.resolved.clear();
    f.publish(2..=2);
    f.flush(Some(A));
    assert!(!f.client.refused(None, A, false, Some(2), f.now));
    assert!(f.tick(Duration::from_secs(60)));
    assert!(f.resolved.is_empty());
    f.client.resend(B, f.now, &mut f.sent);
    assert_eq!(f.publishes().last(), Some(&(B, 2, 1)));
}

#[test]
fn publishes_that_a_deleted_queue_has_not_confirmed_are_handed_back() {
    let mut f = Fixture::new();
    f.publish(11..=13);
    f.flush(Some(A));
    f.enqueued(1, 1, EnqueueOutcome::Enqueued);
    let taken: Vec<_> = f.client.take_pending().map(|(seq, publish)| (seq, publish.confirm)).collect();
    f.client.end();
    assert_eq!(taken, [(2, Some(12)), (3, Some(13))]);
    assert!(f.client.is_idle() && f.client.gone);
}

#[test]
fn acknowledgements_of_one_consumer_become_one_command_and_requeues_keep_their_order() {
    let mut f = Fixture::new();
    let one = ConsumerHandle { tag: Bytes::from_static(b"1"), key: Reference(1) };
    let two = ConsumerHandle { tag: Bytes::from_static(b"2"), key: Reference(2) };
    for id in 0..4 {
        f.client.settle(&one, Settlement::Ack, id);
        f.client.settle(&two, Settlement::Ack, id);
    }
    f.client.settle(&one, Settlement::Requeue { failed: false }, 9);
    f.client.settle(&two, Settlement::Requeue { failed: false }, 9);
    f.client.settle(&one, Settlement::Requeue { failed: false }, 8);
    f.flush(Some(A));
    let keys: Vec<_> = f
        .sent
        .iter()
        .flat_map(|(_, to)| &to.items)
        .filter_map(|item| match item {
            QueueItem::Command { request: QueueRequest::Settle { key, ids, .. }, .. } => {
                Some((key.0, ids.runs().iter().map(|r| (r.start, r.count)).collect::<Vec<_>>()))
            }
            _ => None,
        })
        .collect();
    let expected = [(1, vec![(0, 4)]), (2, vec![(0, 4)]), (1, vec![(9, 1)]), (2, vec![(9, 1)]), (1, vec![(8, 1)])];
    assert_eq!(keys, expected);
}

#[test]
fn too_much_without_a_reply_blocks_and_the_reply_unblocks() {
    let mut f = Fixture::new();
    for tag in 1..=REQUESTS_SOFT_LIMIT as u64 {
        f.publish(tag..=tag);
        f.flush(Some(A));
    }
    assert!(f.client.is_blocked());
    f.enqueued(1, REQUESTS_SOFT_LIMIT as u64, EnqueueOutcome::Enqueued);
    assert!(!f.client.is_blocked());
}

#[test]
fn publishes_count_against_the_budget_from_sending_until_their_outcome() {
    let (mut f, meter) = (Fixture::new(), Meter::new(100));
    f.publish(1..=3);
    f.flush(None);
    f.client.charge(&meter);
    assert_eq!(meter.used(), 0, "a queue without a leader takes no room");
    f.client.resend(A, f.now, &mut f.sent);
    f.client.charge(&meter);
    f.publish(4..=4);
    f.enqueued(1, 1, EnqueueOutcome::Enqueued);
    assert_eq!(meter.used(), 4 + 2 * PUBLISH_OVERHEAD, "the second and the third are under way");
    f.client.refused(None, A, false, Some(2), f.now);
    assert_eq!(meter.used(), 0);
}

#[test]
fn requests_are_bounded_in_bytes() {
    let mut f = Fixture::new();
    let message = QueuedMessage { body: vec![0; CHUNK_BYTES / 2].into(), ..QueuedMessage::default() };
    (0..3).for_each(|_| f.client.publish(pending(message.clone(), None)));
    f.flush(Some(A));
    f.client.resend(B, f.now, &mut f.sent);
    assert_eq!(f.publishes(), [(A, 1, 2), (A, 3, 1), (B, 1, 2), (B, 3, 1)]);
}

#[test]
fn a_lost_first_request_is_resent_under_the_same_identity() {
    let mut f = Fixture::new();
    f.publish(1..=3);
    f.flush(Some(A));
    assert!(!f.enqueued(2, 3, EnqueueOutcome::UnknownEnqueuer));
    assert!(f.tick(RETRY_AFTER));
    f.enqueued(1, 1, EnqueueOutcome::Enqueued);
    assert!(f.enqueued(2, 3, EnqueueOutcome::UnknownEnqueuer));
}

#[test]
fn only_what_a_queue_may_have_taken_before_it_forgot_the_enqueuer_may_repeat() {
    for (is_resent, expected) in [(false, vec![(2, true), (1, false)]), (true, vec![(3, true)])] {
        let mut f = Fixture::new();
        for confirms in [1..=1, 2..=3, 4..=4] {
            f.publish(confirms);
            f.flush(Some(A));
        }
        f.enqueued(1, 1, EnqueueOutcome::Enqueued);
        if is_resent {
            f.client.resend(A, f.now, &mut f.sent);
        }
        assert!(f.enqueued(4, 4, EnqueueOutcome::UnknownEnqueuer));
        f.sent.clear();
        f.client.renew(SessionRef::default());
        f.client.resend(A, f.now, &mut f.sent);
        let requests = f.sent.iter().flat_map(|(_, to)| &to.items).map(|item| match item {
            QueueItem::Publishes { messages, may_repeat, .. } => (messages.len(), *may_repeat),
            other => panic!("{other:?}"),
        });
        assert_eq!(requests.collect::<Vec<_>>(), expected);
    }
}
