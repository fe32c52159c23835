//! One member, fed by hand.

use bytes::Bytes;
use parking_lot::Mutex;
use warren_cluster::metadata::Authority;
use warren_policy::QuorumSettings;
use warren_proto::batch::Batch;
use warren_proto::ids::{GroupId, Reference, SessionRef};
use warren_queues::quorum::{Command, Config, Decoder, Encoder, SUPPORTED};
use warren_queues::{Origin, SessionLoss};
use warren_raft::transport::{Suspicion, Transport, TransportConfig};

use super::leader::{CONFIGURE_MS, RECHECK_MS};
use super::requests::command;
use super::*;
use crate::dead_letter::DeadLetters;
use crate::queue_rpc::protocol::{
    DELIVERY_BYTES, QueueEvent, QueueItem, QueueRequest, QueuedMessage, Settlement, ToSession,
};
use crate::queue_rpc::queue_transport::QueueTransport;
use crate::session::registry::{EventReceiver, NoLog, SessionEvent, Sessions};

const GROUP: GroupId = GroupId(7);
const LEADER: NodeId = NodeId(99);
const VERSION: MachineVersion = warren_queues::quorum::OLDEST_SERVED;

#[derive(Default)]
struct FakeMetadata {
    config: Mutex<Option<Config>>,
    /// The revisions that the node has heard of and not applied.
    missing: Mutex<Vec<Reference>>,
    unreachable: Mutex<Vec<(GroupId, NodeId)>>,
}

impl GroupMetadata for FakeMetadata {
    fn all_nodes_support(&self, _: MachineVersion) -> bool {
        true
    }

    fn newest_version(&self) -> MachineVersion {
        *SUPPORTED.end()
    }

    fn intended_members(&self, _: GroupId) -> Vec<warren_proto::ids::MemberUid> {
        Vec::new()
    }

    fn is_deleted(&self, _: GroupId) -> bool {
        false
    }

    fn is_sealed(&self, _: GroupId) -> bool {
        false
    }

    fn has_disconnected_timeout(&self, _: GroupId) -> bool {
        false
    }

    fn settings(&self, _: GroupId) -> Option<QuorumSettings> {
        self.config.lock().clone().map(|config| QuorumSettings { config, ..QuorumSettings::default() })
    }

    fn missing_revision(&self, _: GroupId, limit: Reference) -> Option<Reference> {
        self.missing.lock().iter().copied().filter(|revision| *revision <= limit).max()
    }

    fn authority_over(&self, _: GroupId, _: Option<warren_env::time::Instant>) -> Authority {
        Authority::Decide
    }

    fn report_unreachable(&self, group: GroupId, node: NodeId) {
        self.unreachable.lock().push((group, node));
    }
}

struct Fixture {
    member: QuorumMachine,
    me: NodeId,
    role: Role,
    index: u64,
    now_ms: u64,
    session: SessionRef,
    events: EventReceiver,
    metadata: Arc<FakeMetadata>,
}

impl Fixture {
    /// A member on a node without peers, and one session there.
    async fn new(role: Role) -> Self {
        let name = "w1@localhost".to_owned();
        let me = NodeId::of_name(&name);
        let listen = ([127, 0, 0, 1], 0).into();
        let transport = Transport::start(TransportConfig {
            me,
            name,
            incarnation: 1,
            listen,
            unix_socket: None,
            secret: Bytes::from_static(b"secret"),
            previous_secret: None,
            tls: None,
            encryption: Default::default(),
            suspicion: Suspicion::default(),
            receive_window: warren_raft::transport::BASE_WINDOW,
            introduction: None,
        });
        let sessions = Arc::new(Sessions::new(me, 1));
        let queue_transport =
            QueueTransport::new(Arc::clone(&sessions), transport.unwrap(), tokio::runtime::Handle::current());
        let (sender, events) = Sessions::channel(Arc::new(NoLog));
        let session = sessions.register(sender);
        let metadata = Arc::new(FakeMetadata::default());
        let context = GroupContext {
            takeovers: Default::default(),
            poisoned: Default::default(),
            default_priority_mode: Default::default(),
            requeues_to_back: false,
            me,
            sessions,
            queue_transport: Arc::new(queue_transport),
            checkpoints: Default::default(),
            supported: SUPPORTED,
            metadata: metadata.clone(),
            dead_letters: Arc::new(DeadLetters::new(tokio::runtime::Handle::current())),
            unused: tokio::sync::mpsc::unbounded_channel().0,
            totals: Arc::default(),
            standby: Arc::default(),
        };
        let member = QuorumMachine::new(Arc::new(context), &FieldTable::new());
        let mut fixture = Fixture { member, me, role, index: 0, now_ms: 1_000_000, session, events, metadata };
        fixture.set_role(role);
        fixture
    }

    fn set_role(&mut self, role: Role) {
        self.role = role;
        let cx = self.cx();
        self.member.role_changed(&cx);
    }

    fn cx(&self) -> GroupCx<'static> {
        let leader = Some(if self.role == Role::Leader { self.me } else { LEADER });
        GroupCx { group: GROUP, role: self.role, term: 1, leader, now_ms: self.now_ms, offset_ms: 0, entries: &NoLog }
    }

    fn apply(&mut self, batch: &mut BatchBuilder) {
        self.index += 1;
        let batch = Batch::parse(batch.finish(self.now_ms)).unwrap();
        let cx = self.cx();
        self.member.apply(Applied { index: self.index, term: 1, version: VERSION, batch, live: true }, &cx);
    }

    fn attach(&mut self, session: SessionRef) {
        self.attach_with(session, 0);
    }

    fn attach_with(&mut self, session: SessionRef, prefetch: u32) {
        let mut batch = BatchBuilder::new(VERSION);
        let attach = QueueRequest::Attach {
            credited: false,
            tag: Bytes::from_static(b"t"),
            no_ack: false,
            exclusive: false,
            prefetch,
            priority: 0,
            arguments: Bytes::new(),
            user: "guest".into(),
            timeout_ms: None,
            default_timeout_ms: None,
        };
        Encoder::for_group(VERSION).encode(&command(session, attach), &mut batch).unwrap();
        self.apply(&mut batch);
    }

    fn publish(&mut self, count: u64, bytes: usize) {
        let mut batch = BatchBuilder::new(VERSION);
        let publisher = SessionRef { id: 77, ..self.session };
        let body = Bytes::from(vec![b'x'; bytes]);
        let message = QueuedMessage { head: Bytes::from_static(b"h"), body, ..QueuedMessage::default() };
        for seq in 1..=count {
            let origin = Origin { session: publisher, seq };
            Encoder::for_group(VERSION)
                .encode_publish(origin, &message.attributes, &message.head, &message.body, &mut batch)
                .unwrap();
        }
        self.apply(&mut batch);
    }

    /// The delivery events that wait.
    fn deliveries(&mut self) -> Vec<(NodeId, Vec<u64>)> {
        let mut all = Vec::new();
        while let Some(event) = self.events.try_recv() {
            all.extend(delivery(event));
        }
        all
    }

    /// What the member appends when it is ticked as leader, a second later.
    fn tick(&mut self) -> Vec<Command> {
        self.now_ms += RECHECK_MS;
        let cx = self.cx();
        self.appended(|member, out| member.tick(out, &cx))
    }

    /// What the member appends when it hears that its policies changed.
    fn told(&mut self) -> Vec<Command> {
        let cx = self.cx();
        self.appended(|member, out| member.prepare(GroupRequest::Configure, out, &cx))
    }

    fn appended(&mut self, act: impl FnOnce(&mut QuorumMachine, &mut BatchBuilder)) -> Vec<Command> {
        let mut out = BatchBuilder::new(VERSION);
        act(&mut self.member, &mut out);
        let batch = Batch::parse(out.finish(self.now_ms)).unwrap();
        let mut decoder = Decoder::new(VERSION);
        batch.iter().map(|bytes| decoder.decode(bytes).unwrap()).collect()
    }

    /// What the member appends for a request.
    fn prepare(&mut self, request: GroupRequest) -> Vec<Command> {
        let mut out = BatchBuilder::new(VERSION);
        let cx = self.cx();
        self.member.prepare(request, &mut out, &cx);
        let batch = Batch::parse(out.finish(self.now_ms)).unwrap();
        let mut decoder = Decoder::new(VERSION);
        batch.iter().map(|bytes| decoder.decode(bytes).unwrap()).collect()
    }
}

/// Whom a delivery event names as leader, and its message ids.
fn delivery(event: SessionEvent) -> Option<(NodeId, Vec<u64>)> {
    match event {
        SessionEvent::Queue(ToSession { leader, event: QueueEvent::Deliver { messages, .. }, .. }) => {
            Some((leader, messages.iter().map(|m| m.msg_id).collect()))
        }
        _ => None,
    }
}

#[tokio::test]
async fn a_follower_delivers_to_the_sessions_of_its_node_and_names_the_leader() {
    let mut f = Fixture::new(Role::Follower).await;
    f.attach(f.session);
    f.publish(2, 10);
    assert_eq!(f.deliveries(), [(LEADER, vec![0, 1])]);
}

#[tokio::test]
async fn a_delivery_event_carries_a_bounded_number_of_bytes_but_at_least_one_message() {
    let mut f = Fixture::new(Role::Leader).await;
    f.attach(f.session);
    f.publish(5, DELIVERY_BYTES / 2);
    let me = f.me;
    assert_eq!(f.deliveries(), [(me, vec![0, 1]), (me, vec![2, 3]), (me, vec![4])]);
    let mut f = Fixture::new(Role::Leader).await;
    f.attach(f.session);
    f.publish(2, DELIVERY_BYTES * 2);
    assert_eq!(f.deliveries(), [(f.me, vec![0]), (f.me, vec![1])]);
}

#[tokio::test]
async fn a_member_restored_from_a_snapshot_hands_out_what_it_skipped() {
    let mut f = Fixture::new(Role::Follower).await;
    f.attach(f.session);
    f.publish(2, 10);
    let state = f.member.snapshot().state;
    f.deliveries();
    let cx = f.cx();
    f.member.restore(&state.encode(), f.index, VERSION, &cx).unwrap();
    // Its bodies are in the log.
    assert_eq!(f.events.recv().await.and_then(delivery), Some((LEADER, vec![0, 1])));
}

#[tokio::test]
async fn a_leader_corrects_what_its_queue_believes_of_sessions() {
    let mut f = Fixture::new(Role::Leader).await;
    let elsewhere = SessionRef { node: NodeId(5), incarnation: 1, id: 1 };
    f.attach(f.session);
    f.attach(elsewhere);
    // Nobody told it that the other node is out of reach, which it is.
    let loss = SessionLoss::NoConnection;
    assert!(f.tick().contains(&Command::SessionDown { session: elsewhere, loss }));

    // The queue believes this node's session to be cut off: word of its return came while nobody led.
    let mut batch = BatchBuilder::new(VERSION);
    for session in [f.session, elsewhere] {
        Encoder::for_group(VERSION).encode(&Command::SessionDown { session, loss }, &mut batch).unwrap();
    }
    f.apply(&mut batch);
    assert_eq!(f.tick(), [Command::NodeUp { node: f.me }]);
    let mut batch = BatchBuilder::new(VERSION);
    Encoder::for_group(VERSION).encode(&Command::NodeUp { node: f.me }, &mut batch).unwrap();
    f.apply(&mut batch);
    assert_eq!(f.tick(), []);

    let session = f.session;
    f.member.replica.context.sessions.unregister(session);
    assert_eq!(f.tick(), [Command::SessionDown { session, loss: SessionLoss::Gone }]);
}

#[tokio::test]
async fn a_leader_that_steps_down_invites_a_retry_of_its_commands() {
    let mut f = Fixture::new(Role::Leader).await;
    let items = vec![QueueItem::Command { correlation: 2, request: QueueRequest::Register }];
    f.prepare(GroupRequest::Session(ToQueue::new(GROUP, f.session, items)));
    let cx = f.cx();
    f.member.proposed(Ok((1, 1)), &cx);

    f.set_role(Role::Follower);
    let Some(SessionEvent::Queue(ToSession { event, .. })) = f.events.try_recv() else { panic!("no refusal") };
    assert!(matches!(event, QueueEvent::NotLeader { leader: Some(LEADER), correlations, .. } if correlations == [2]));
    assert!(f.events.try_recv().is_none());
    assert!(f.member.leader.is_none());
}

#[tokio::test]
async fn time_without_a_leader_does_not_expire_a_queue() {
    const EXPIRES_MS: u64 = 600_000;
    let mut f = Fixture::new(Role::Leader).await;
    let config = Config { expires_ms: Some(EXPIRES_MS), ..Config::default() };
    *f.metadata.config.lock() = Some(config.clone());
    let mut batch = BatchBuilder::new(VERSION);
    Encoder::for_group(VERSION).encode(&Command::UpdateConfig(config), &mut batch).unwrap();
    f.apply(&mut batch);

    f.now_ms += 2 * EXPIRES_MS;
    let elected = f.cx();
    f.member.role_changed(&elected);
    assert_eq!(f.tick(), []);
    assert_eq!(f.member.wake_at(), Some(elected.now_ms + EXPIRES_MS));
}

#[tokio::test]
async fn a_new_leader_changes_no_setting_before_it_has_the_metadata_that_it_had_heard_of() {
    let mut f = Fixture::new(Role::Follower).await;
    let limit = |limit| Config { max_length: Some(limit), ..Config::default() };
    f.publish(5, 1);
    *f.metadata.config.lock() = Some(limit(1));
    *f.metadata.missing.lock() = vec![Reference(7)];
    f.set_role(Role::Leader);
    assert_eq!(f.told(), []);

    *f.metadata.config.lock() = Some(limit(9));
    *f.metadata.missing.lock() = vec![Reference(8)];
    assert_eq!(f.told(), [Command::UpdateConfig(limit(9))], "later revisions do not prolong the wait");
}

#[tokio::test]
async fn the_first_request_after_a_wait_for_the_metadata_meets_the_new_settings() {
    let mut f = Fixture::new(Role::Follower).await;
    let config = Config { max_length: Some(9), ..Config::default() };
    f.publish(5, 1);
    *f.metadata.config.lock() = Some(config.clone());
    *f.metadata.missing.lock() = vec![Reference(7)];
    f.set_role(Role::Leader);
    assert_eq!(f.told(), []);

    f.metadata.missing.lock().clear();
    let (cx, session) = (f.cx(), f.session);
    let purge = QueueItem::Command { correlation: 1, request: QueueRequest::PurgeOnce { id: 1 } };
    let asked = f.appended(|member, out| {
        let to = ToQueue::new(GROUP, session, vec![purge]);
        member.prepare(GroupRequest::Session(to), out, &cx);
    });
    assert_eq!(asked.first(), Some(&Command::UpdateConfig(config)));
}

#[tokio::test]
async fn a_leader_appends_the_configuration_that_the_metadata_says_until_the_queue_has_it() {
    let mut f = Fixture::new(Role::Leader).await;
    let limit = |limit| Config { delivery_limit: Some(limit), ..Config::default() };
    // Nothing is known of the queue yet.
    assert_eq!(f.tick(), []);
    assert!(f.told().is_empty());
    assert_eq!(f.member.wake_at(), Some(f.now_ms + RECHECK_MS), "a sleeping queue's leader looks again");
    *f.metadata.config.lock() = Some(Config::default());
    assert!(f.told().is_empty());
    assert_eq!(f.member.wake_at(), None);
    *f.metadata.config.lock() = Some(limit(3));
    assert_eq!(f.told(), [Command::UpdateConfig(limit(3))]);
    assert!(f.told().is_empty(), "it is on its way");
    *f.metadata.config.lock() = Some(limit(4));
    assert_eq!(f.told(), [Command::UpdateConfig(limit(4))]);
    let cx = f.cx();
    f.member.proposed(Err(Refusal::Busy), &cx);
    assert_eq!(f.told(), [Command::UpdateConfig(limit(4))]);

    // A leader whose queue sleeps has to look for itself what it was not told while another one led.
    f.member.role_changed(&cx);
    assert_eq!(f.member.wake_at(), Some(0));
    let session = f.session;
    let purge = QueueItem::Command { correlation: 1, request: QueueRequest::PurgeOnce { id: 1 } };
    let asked = f.appended(|member, out| {
        let to = ToQueue::new(GROUP, session, vec![purge]);
        member.prepare(GroupRequest::Session(to), out, &cx);
    });
    assert_eq!(asked, [Command::UpdateConfig(limit(4)), Command::PurgeOnce { id: 1 }]);
    f.member.proposed(Ok((2, 1)), &cx);
    f.member.role_changed(&cx);
    assert_eq!(f.tick(), [Command::UpdateConfig(limit(4))]);
    let mut batch = BatchBuilder::new(VERSION);
    Encoder::for_group(VERSION).encode(&Command::UpdateConfig(limit(4)), &mut batch).unwrap();
    f.apply(&mut batch);
    assert_eq!(f.member.replica.queue.config(), &limit(4));
    assert_eq!(f.member.wake_at(), None);
    *f.metadata.config.lock() = Some(limit(5));
    let appended: Vec<Command> = (0..=CONFIGURE_MS / RECHECK_MS).flat_map(|_| f.tick()).collect();
    assert_eq!(appended, [Command::UpdateConfig(limit(5))]);
}

#[tokio::test]
async fn a_leader_has_sessions_of_nodes_that_left_the_cluster_purged() {
    let mut f = Fixture::new(Role::Leader).await;
    let left = NodeId(5);
    let stays = NodeId(6);
    f.attach(f.session);
    for id in [1, 2] {
        f.attach(SessionRef { node: left, incarnation: 1, id });
    }
    assert!(f.metadata.unreachable.lock().is_empty());
    let mut batch = BatchBuilder::new(VERSION);
    for command in f.tick() {
        Encoder::for_group(VERSION).encode(&command, &mut batch).unwrap();
    }
    assert!(f.metadata.unreachable.lock().is_empty(), "the queue has to know first that they are cut off");
    f.apply(&mut batch);
    // Whoever knows the cluster is asked again and again, once for all sessions of a node.
    for looks in 1..3 {
        assert_eq!(f.tick(), []);
        assert_eq!(*f.metadata.unreachable.lock(), vec![(GROUP, left); looks]);
    }

    let me = f.me;
    assert_eq!(f.prepare(GroupRequest::NodesLeft(vec![stays, me])), [], "it has no sessions of one, and is the other");
    let purge = Command::PurgeNodes { nodes: vec![left] };
    assert_eq!(f.prepare(GroupRequest::NodesLeft(vec![left, stays])), std::slice::from_ref(&purge));
    let mut batch = BatchBuilder::new(VERSION);
    Encoder::for_group(VERSION).encode(&purge, &mut batch).unwrap();
    f.apply(&mut batch);
    assert_eq!(f.prepare(GroupRequest::NodesLeft(vec![left])), []);
    assert_eq!(f.member.replica.queue.sessions().map(|(session, _)| session).collect::<Vec<_>>(), [f.session]);
}

#[tokio::test]
async fn only_an_acknowledgement_that_frees_no_waiting_message_is_deferrable() {
    let mut f = Fixture::new(Role::Leader).await;
    f.attach_with(f.session, 1);
    let subscription = Reference::new(f.index, 0);
    let is_deferrable = |f: &Fixture, key, settlement| {
        let request = QueueRequest::Settle { key, settlement, ids: Default::default() };
        let items = vec![QueueItem::Command { correlation: 1, request }];
        f.member.is_deferrable(&GroupRequest::Session(ToQueue::new(GROUP, f.session, items)))
    };
    assert!(is_deferrable(&f, subscription, Settlement::Ack));
    assert!(!is_deferrable(&f, subscription, Settlement::Requeue { failed: false }));

    f.publish(3, 1);
    assert!(!is_deferrable(&f, subscription, Settlement::Ack));
    let mut batch = BatchBuilder::new(VERSION);
    let get = QueueRequest::Dequeue { tag: Bytes::from_static(b"get"), default_timeout_ms: None };
    Encoder::for_group(VERSION).encode(&command(f.session, get), &mut batch).unwrap();
    f.apply(&mut batch);
    assert!(is_deferrable(&f, Reference::new(f.index, 0), Settlement::Ack));
}

#[tokio::test]
async fn entries_that_a_scan_has_pinned_stay_whole() {
    let mut f = Fixture::new(Role::Follower).await;
    f.publish(3, 10);
    let scan = f.member.scan();
    assert!(f.member.live_commands().positions(1).is_empty());
    drop(scan);
    assert_eq!(f.member.live_commands().positions(1), [0, 1, 2]);
}

#[tokio::test]
async fn what_a_snapshot_kept_for_a_pin_is_reclaimable_once_that_is_gone() {
    let mut f = Fixture::new(Role::Leader).await;
    f.publish(3, 10_000);
    let scan = f.member.scan();
    let mut batch = BatchBuilder::new(VERSION);
    Encoder::for_group(VERSION).encode(&Command::Purge, &mut batch).unwrap();
    f.apply(&mut batch);
    assert_eq!(f.member.snapshot().live, [1..=1]);
    assert!(!f.tick().contains(&Command::Continue));
    assert_eq!(f.member.reclaimable_bytes(), 0);

    drop(scan);
    assert!(f.tick().contains(&Command::Continue));
    assert!(f.member.reclaimable_bytes() >= 30_000);
    assert!(f.member.snapshot().live.is_empty());
    assert_eq!(f.member.reclaimable_bytes(), 0);
}

#[tokio::test]
async fn a_long_queues_snapshot_reads_only_the_blocks_that_are_new() {
    const ENTRIES: u64 = 300;
    let mut f = Fixture::new(Role::Follower).await;
    let publish_entry = |f: &mut Fixture| {
        // A publisher of its own, whose numbers begin at 1 again.
        f.session.incarnation += 1;
        f.publish(200, 1);
    };
    let entries_read = |f: &mut Fixture| {
        let count = std::cell::Cell::new(0);
        let encoded = f.member.replica.freeze_long_queue().unwrap().encode(|index| {
            count.set(count.get() + 1);
            Some(index)
        });

        assert!(encoded.state.to_bytes() == f.member.replica.queue.encode_state());
        assert_eq!(crate::queue::pins::union(encoded.entries, &[]), f.member.replica.queue.live());
        let commands = LiveCommands::of_lists(encoded.commands, Vec::new());
        assert!((1..=f.index).all(|index| commands.positions(index).into_iter().eq(0..200)));
        count.get()
    };

    (0..ENTRIES).for_each(|_| publish_entry(&mut f));
    assert!(entries_read(&mut f) >= ENTRIES);
    publish_entry(&mut f);
    assert!(entries_read(&mut f) < ENTRIES / 3);
}
