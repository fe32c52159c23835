//! Fixed stories, for timers and for races that must hit one moment. In virtual time they can use the default timeouts,
//! and check both sides of a deadline.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use serde_json::json;
use tokio::time::{sleep, timeout};
use warren_broker::operations::Actor;
use warren_broker::replicas::MemberError;
use warren_client::amqp091::{Client, Event};
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{
    BasicAck, BasicConsume, BasicDeliver, BasicGet, BasicQos, BasicReject, ConfirmSelect, Content, FieldTable, Method,
    Properties, PropertiesRef, QueueDeclare, QueueDelete, RawPublish,
};
use warren_proto::mqtt::{Packet, Qos};

use crate::absence;
use crate::careless;
use crate::clients::{Queue, connect_without_heartbeats as connect, mqtt, publisher, short};
use crate::faults::{Fault, Order};
use crate::leavers;
use crate::node::{Status, ip, name};
use crate::notices;
use crate::routes;
use crate::system::now;
use crate::trace::violation;
use crate::workloads::commits;
use crate::world::{Attempt, PROGRESS_BOUND_MS, World};

const QUEUE: &str = "held";
/// The node whose consumer is cut off.
const FAR: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Script {
    /// A consumer whose node is away for less than a minute keeps its messages, and may settle them
    ConsumerAwayBriefly,
    /// After a minute it loses them, which is no failed delivery, its acknowledgement means nothing, and it is closed
    ConsumerAwayForLong,
    /// A channel's first publish goes to a leader that has just stopped, and is soon confirmed by the next one
    FirstPublishLost,
    /// A stream's consumer starts at its offset on a former leader that does not have that offset yet
    OffsetAtFormerLeader,
    /// A suspected consumer is served when its node comes back while nobody leads its queue
    ConsumerReturnsWithoutLeader,
    /// Publishes that are under way when their leader pauses are all confirmed, and arrive in order and once
    PublishesAcrossPause,
    /// Shovels go on after the home of their classic source queues has restarted
    ShovelSourceRestarts,
    /// A shovel keeps its backlog while its definition is written again with the same value
    UnchangedImport,
    /// A message that a shovel's destination refuses waits, is named, and does not multiply those before it
    RefusedMessage,
    /// A shovel goes on in its stream after a restart and a crash, and starts anew with another offset or stream
    StreamPosition,
    /// A shovel from a stream's end skips nothing, although it is interrupted before its first message
    StreamFromNext,
    /// A shovel skips nothing of another broker's stream, although its definition names no offset
    UndeclaredStream,
    /// A shovel stops subscribing before its source drops a message at the delivery limit
    ShovelAtDeliveryLimit,
    /// A shovel retries few of the messages that another broker's exchange rejects, and forwards the others
    PacedRetries,
    /// A link drains and deletes the queue of the cluster's former name, and keeps one that its successor shares
    RenamedCluster,
    /// A link drains and deletes its queue at a former address, unless that is another address of its upstream
    MovedUpstream,
    /// A link that is removed while its upstream is unreachable still has its queue drained and deleted
    RemovedLink,
    /// A shovel from an exchange keeps its backlog through a crash, a change of its source and its removal
    RemovedShovel,
    /// A link and a shovel that move to another node wait for the consumer that they left behind
    LeftUpstreamConsumer,
    /// A link and a shovel fail while a stranger consumes from their queues, until it leaves or the cluster is renamed
    SharedUpstreamQueue,
    /// A consumer on another node is served as soon as its classic queue's home has booted
    HomeRestarts,
    /// A QoS 0 subscriber gets each dead letter once while their source changes its leader
    DeadLettersToQos0,
    /// A node that has corrected its clock over slow links delivers no delayed message early, nor does the next leader
    WrongClockBehindSlowLink,
    /// Through outages of the whole cluster, a wrong clock makes nothing early or late
    MinorityOfWrongClocks,
    /// The same with two wrong clocks among five
    TwoWrongClocksOfFive,
    /// A clock that was a little ahead measures outages again once a reboot has corrected it
    ClockLosesItsLead,
    /// Clocks that all go back and are then corrected make nothing early
    ClocksGoBack,
    /// The same on a single node
    LoneClockGoesBack,
    /// Two nodes whose clocks disagree take the earlier time, and the cluster never makes up for it
    NoMajorityOfClocks,
    /// Delivery times and replays by time hold while a leader's clock is wrong
    LeaderWithWrongClock,
    /// An MQTT session outlasts long outages, and expires although the cluster keeps restarting
    SessionsAcrossOutages,
    /// An MQTT session outlasts a power cut that one node survives, and a suspension of all nodes
    SessionsWithoutMajority,
    /// A fast publisher is paced for a consumer that acknowledges at once, and not for one that takes its time
    ConsumerComesFirst,
    /// Reading a backlog out of order, keeping a third of it and catching up cost what the guarantees allow
    SparseBacklog,
    /// A publish whose confirm is lost in a crash of its classic queue's home is rejected, and not sent again
    ConfirmLostWithHome,
    /// The ends of a chain of five nodes reach each other as soon as a stable cluster has to serve
    ChainOfRelays,
    /// A removal that was meant for a mirrored queue takes no member from the quorum queue that it has become
    LateRemovalOfMirror,
    /// After the migration from the legacy store, a classic queue waits until all nodes have room, gets its replicas, and outlasts its disk
    DefaultReplicasAfterUpgrade,
    /// A queue that is getting its replicas outlasts the disk of a new one
    ReplicaLostInConversion,
    /// Queues with common bodies are converted in both directions on small disks, and each body stays stored once
    ConvertedFanOut,
    /// Dead letters for three queues wait in their source while the disks have no room for them
    DeadLettersOnSmallDisks,
    /// A follower's small disk refuses or holds back messages, settlements pass them, and delayed messages drain
    SmallFollower,
    /// A replica that is added after a change of arguments reaches the same state as its peers
    ReplicaAfterChange,
    /// A leader that lacks the metadata does not bring back a removed argument
    LeaderWithoutMetadata,
    /// A node of the legacy store that is cut off keeps its clients, refuses changes and brings back no lifted limit
    CutOffMinority,
    /// A leader on a node that `pause_minority` has paused brings back no lifted limit
    PausedMinority,
    /// Seven nodes keep their metadata and a queue while each of three zones fails in turn
    ZonesFail,
    /// A former leader that was paused does not judge a change of arguments by its outdated backlog
    ChangeAtFormerLeader,
    /// Of two simultaneous changes of settings that together would drop messages, one is refused
    RacingChanges,
    /// A queue's limit keeps changing amid restarts, conversions and new replicas
    ChangesAmidConversions,
    /// A replica that had no room for a message catches up as soon as its disk has some
    DiskFullBriefly,
    /// A queue comes back without a leader's help if each entry is whole on only one replica
    DamageEverywhere,
    /// A consumer on a node without a replica gets the messages that were damaged at the leader
    DamageAtLeader,
    /// A replica stays itself although its peers have dropped an entry that it cannot replay
    DamageBehindSnapshots,
    /// Quorum and mirrored queues go on while their leader's disk stands still
    LeaderStalls,
    /// They keep the pace of their followers' disks
    LeaderSlow,
    /// The clients of a follower do not wait for its disk
    OwnNodeSlow,
    /// Nor do they if other queues have used up that node's room for entries that are not stored yet
    QuietQueueInStall,
    /// Disks that are slow together move no leader, and an election among them ends
    AllDisksSlow,
    /// A classic queue on a stalled disk confirms what its consumer has acknowledged, and nothing else
    ConsumedInStall,
    /// A node with a slow disk routes to queues that were just declared, and paces no declaration
    RepliesToNewQueues,
    /// On slow disks, the metadata's traffic grows in proportion to the declarations
    BusyMetadata,
    /// On slow disks, an MQTT fleet that returns at once loses nothing, and holds up no other virtual host
    Crowd,
    /// On slow disks, a node that stops retains the wills of its whole MQTT fleet
    CrowdAtStop,
    /// A connection that its device has abandoned behind a crowd does not take over from the next one
    LinkLostInLine,
    /// Devices that return while their wills wait for a paused node keep no other client from connecting
    WillsForSilentNode,
    /// The wills of a node that crashes are published once, unless their clients return
    WillsOfCrashedNode,
    /// A node that was given up ends the connections whose wills its peers have published
    WillsOfPausedNode,
    /// One damaged body is fetched for all 61 queues that share it, also for the one without other replicas
    DamagedBody,
    /// A node that catches up, and later replaces its disk, stores each body of a fan-out once
    RebuiltFanOut,
    /// A decommission needs no room for the bodies that the remaining nodes already have
    DecommissionFanOut,
    /// A scrub has damage repaired while the queue hibernates
    Scrub,
    /// A deleted classic queue passes on its dead letters after a stop or crash of its node, and then leaves the store
    DeletedSourceRestarts,
    /// A deletion waits for its channel's rejections while the queue's node is paused
    DeletionBehindRejections,
    /// A deleted queue's dead letter reaches a full target that makes room shortly before the queue would give up
    DeletedSourceAwaitsRoom,
    /// A job on a replica that is behind sees no message that has left the queue
    JobAtStaleReplica,
    /// An MQTT client that connects to a paused node is served as soon as that resumes
    MqttConnectAcrossPause,
    /// A node's consumers are neither listed nor counted while it is gone
    GoneConsumersUnlisted,
    /// A job whose node was away stops once another has taken over its queue
    JobOvertaken,
    /// A crashed node's exclusive queue fails no publish, and its transient queue gives way to a declaration
    CrashFreesQueues,
    /// Its single active consumers make way at once, except where their queue has set a timeout
    CrashFreesConsumers,
    /// Its queue gets back a consumer whose channel is at its shared prefetch limit, and so does not expire
    FullChannelReattaches,
    /// Sessions that publish to its queue and close leave nothing behind
    ClosedSessionsEnd,
    /// The successor of a consumer that dies while its publishes are held gets the messages in order
    DiesWhileHeld,
    /// So does the successor of a consumer that unsubscribes while deliveries are on their way
    UnsubscribesAmidDeliveries,
    /// A queue counts as empty once its leader has the last acknowledgement
    DeletionBehindAck,
    /// What closed channels leave for a restarting node arrives, also if their own node is restarted next
    ConnectionPerMessage,
    /// Channels that close beside a paused node keep no session, and their publishes arrive
    SensorsBesidePause,
    /// Channels that close beside a paused node take bounded memory although the disk has no room
    SensorsBesideFullDisk,
    /// Workers whose results have no room in memory or on disk keep their jobs until those results are safe
    WorkersBesideFullDisk,
    /// Channels that close while their queue has no majority keep no session, and their publishes arrive
    SensorsWithoutMajority,
    /// The first publishes of a channel wait for a queue's majority, and do not delay a close
    FirstPublishesWait,
    /// A publish without a confirm that the broker gives up ends its channel with the cause
    DropEndsChannel,
    /// Publishes that cross the broker's close arrive, and later ones are counted
    PublishesCrossClose,
    /// A client that reconnects before it has answered a close gets its queues and consumers again
    ReconnectsAtOnce,
    /// A node that is cut off confirms nothing for a queue that only the majority knows
    UnknownQueue,
    /// An election delays no confirm of a message without a route
    UnroutableInElection,
    /// Nor does the loss of one of two nodes
    UnroutableOnOneOfTwo,
    /// A node that has been cut off for a minute admits no new client
    CutOffAdmitsNobody,
    /// One of two nodes admits clients however long the other is away
    OneOfTwoAdmits,
    /// A QoS 0 subscriber on a paused node delays no publisher's close, and gets the messages afterwards
    Qos0BesidePause,
    /// A requester that reads slowly gets all its direct replies
    SlowRequester,
    /// A backlog of closed channels waits for an alarm, and its node refuses a drain
    DrainBesideBacklog,
    /// A node refuses a drain while a client is held behind its publishes for a restarting node
    DrainBesideHeldClient,
    /// A node refuses a drain while an alarm blocks one of its clients
    DrainBesideBlockedClient,
    /// A client of a slow queue does not count as held, although another client has a publish for a restarting node
    DrainBesideBusyClient,
    /// Commits, a shovel's refusals, deduplication keys and exports fill their accounts, and nothing is lost
    FullAccounts,
    /// An export that finds no room is refused after 90 s, and an abandoned one frees its room
    ExportWithoutRoom,
    /// A consumer's timeout does not run while the broker holds back its acknowledgements
    HeldWorker,
    /// A large message for a queue without a majority holds up no other, even beside a silent QoS 0 subscriber
    LargeBesideMinority,
    /// A requester that has stopped reading holds up no server, and gets its direct replies later
    StoppedRequester,
    /// Results and dead letters keep a short queue's consumer busy, and respect its limit
    FullTargets,
    /// The waiting results for one of two targets are counted when it is deleted
    DeletedTarget,
    /// Results do not wait for a stored QoS 0 subscription on a stopped node
    UnavailableQos0Target,
    /// A node that has missed the removal of its replica cannot add it again, which would cost the queue its majority
    RemovedReplicaStaysOut,
    /// Beside a node that is drained or has just died, only that node's replica can be removed
    RemovalKeepsMajority,
    /// A replica that is added while it is being removed ends up in both its group and its record, or in neither
    AdditionAmidRemoval,
    /// Nodes that return after a forced recovery stop, have no effect on the survivor, and can join as new ones
    ForcedRecovery,
    /// A rebalance and two decommissions go on through cancellations and faults, and keep all voters and messages
    FiveToThree,
    /// The same with one decommission of both nodes
    FiveToThreeAtOnce,
    /// A paused node's QoS 0 subscriber holds up no other, and loses nothing
    Qos0ToSilentNode,
    /// A message to 60 or 1,000 queues, or its dead letter, crosses each lane once and is written once on each node
    FanOut,
    /// A message of a steady trickle takes thirteen peer frames, and two syncs on each node
    OneMessage,
    /// A node whose queues are at rest syncs nothing, and wakes for little but heartbeats and its tick
    Idle,
    /// A publisher on a node whose disk stalls waits for none of the declarations meanwhile
    DeclarationsInStall,
    /// A node that was paused or suspected routes the reply to a request that it has delivered
    ReplyAfterAbsence,
    /// The metadata overtakes the messages on a narrow link, so a publisher behind that link does not wait for them
    MetadataOnNarrowLink,
    /// An answered declaration survives although both followers lose power while their disks stall
    FollowersLosePower,
    /// A node loses power after it has created and deleted queues from metadata that it had not synced
    AppliedMetadataForgotten,
    /// A replica that restarts during a prune confirms no message that the prune then deletes
    RestartAmidPrune,
    /// A queue keeps a leader that loses power just after it has removed the only other replica
    PowerLossAfterRemoval,
    /// A two-way link between classic queues follows the consumers, and loses nothing in an alarm or a crash
    TwoWayClassic,
    /// The same between quorum queues
    TwoWayQuorum,
}

impl Script {
    pub async fn run(self, world: Rc<World>) {
        let result = match self {
            Script::ConsumerAwayBriefly => consumer_away_briefly(&world).await,
            Script::ConsumerAwayForLong => consumer_away_for_long(&world).await,
            Script::FirstPublishLost => first_publish_lost(&world).await,
            Script::OffsetAtFormerLeader => offset_at_former_leader(&world).await,
            Script::ConsumerReturnsWithoutLeader => crate::pauses::consumer_returns_without_leader(&world).await,
            Script::PublishesAcrossPause => crate::pauses::publishes_across_pause(&world).await,
            Script::ShovelSourceRestarts => shovel_source_restarts(&world).await,
            Script::UnchangedImport => crate::forwarding::shovels::unchanged_import(&world).await,
            Script::RefusedMessage => crate::forwarding::shovels::refused_message(&world).await,
            Script::StreamPosition => crate::forwarding::shovels::stream_position(&world).await,
            Script::StreamFromNext => crate::forwarding::shovels::stream_from_next(&world).await,
            Script::UndeclaredStream => crate::forwarding::shovels::undeclared_stream(&world).await,
            Script::ShovelAtDeliveryLimit => crate::forwarding::shovels::delivery_limit(&world).await,
            Script::PacedRetries => crate::forwarding::shovels::paced_retries(&world).await,
            Script::RenamedCluster => crate::forwarding::links::renamed_cluster(&world).await,
            Script::MovedUpstream => crate::forwarding::links::moved_upstream(&world).await,
            Script::RemovedLink => crate::forwarding::links::removed_link(&world).await,
            Script::RemovedShovel => crate::forwarding::shovels::removed_shovel(&world).await,
            Script::LeftUpstreamConsumer => crate::forwarding::sharing::left_consumer(&world).await,
            Script::SharedUpstreamQueue => crate::forwarding::sharing::shared_upstream_queue(&world).await,
            Script::WrongClockBehindSlowLink => wrong_clock_behind_slow_link(&world).await,
            Script::MinorityOfWrongClocks => crate::clocks::minority_of_wrong_clocks(&world).await,
            Script::TwoWrongClocksOfFive => crate::clocks::minority_of_wrong_clocks(&world).await,
            Script::ClockLosesItsLead => crate::clocks::clock_loses_its_lead(&world).await,
            Script::ClocksGoBack => crate::clocks::clocks_go_back(&world).await,
            Script::LoneClockGoesBack => crate::clocks::clocks_go_back(&world).await,
            Script::NoMajorityOfClocks => crate::clocks::no_majority_of_clocks(&world).await,
            Script::LeaderWithWrongClock => crate::clocks::leader_with_wrong_clock(&world).await,
            Script::SessionsWithoutMajority => crate::clocks::sessions_without_majority(&world).await,
            Script::SessionsAcrossOutages => crate::clocks::sessions_across_outages(&world).await,
            Script::SparseBacklog => crate::costs::sparse_backlog(&world).await,
            Script::DeadLettersToQos0 => dead_letters_to_qos_0(&world).await,
            Script::HomeRestarts => home_restarts(&world).await,
            Script::ConsumerComesFirst => consumer_comes_first(&world).await,
            Script::ConfirmLostWithHome => confirm_lost_with_home(&world).await,
            Script::ChainOfRelays => chain_of_relays(&world).await,
            Script::LateRemovalOfMirror => late_removal_of_mirror(&world).await,
            Script::DefaultReplicasAfterUpgrade => crate::default_replicas::after_upgrade(&world).await,
            Script::ConvertedFanOut => crate::default_replicas::shared_backlog(&world).await,
            Script::ReplicaLostInConversion => crate::default_replicas::replica_lost(&world).await,
            Script::DeadLettersOnSmallDisks => crate::workloads::hoard::scripts::dead_letters(&world).await,
            Script::SmallFollower => crate::workloads::hoard::scripts::small_follower(&world).await,
            Script::DiskFullBriefly => disk_full_briefly(&world).await,
            Script::DamageEverywhere => crate::damage::everywhere(&world).await,
            Script::DamageAtLeader => crate::damage::at_leader(&world).await,
            Script::DamageBehindSnapshots => crate::damage::behind_snapshots(&world).await,
            Script::LeaderStalls => crate::grey::scripts::leader_stalls(&world).await,
            Script::LeaderSlow => crate::grey::scripts::leader_slow(&world).await,
            Script::OwnNodeSlow => crate::grey::scripts::own_node_slow(&world).await,
            Script::QuietQueueInStall => crate::grey::scripts::quiet_queue_in_stall(&world).await,
            Script::ConsumedInStall => crate::grey::scripts::consumed_in_stall(&world).await,
            Script::AllDisksSlow => crate::grey::scripts::all_disks_slow(&world).await,
            Script::RepliesToNewQueues => crate::grey::scripts::replies_to_new_queues(&world).await,
            Script::LinkLostInLine => crate::crowd::lose_link_in_line(&world).await,
            Script::WillsForSilentNode => crate::crowd::wills_for_silent_node(&world).await,
            Script::WillsOfCrashedNode => crate::wills::of_crashed_node(&world).await,
            Script::WillsOfPausedNode => crate::wills::of_paused_node(&world).await,
            Script::CrowdAtStop => crate::crowd::stop(&world).await,
            Script::Crowd => crate::crowd::run(&world).await,
            Script::BusyMetadata => crate::grey::scripts::busy_metadata(&world).await,
            Script::DamagedBody => crate::shared_bodies::damaged_body(&world).await,
            Script::RebuiltFanOut => crate::shared_bodies::rebuilt_node(&world).await,
            Script::DecommissionFanOut => crate::shared_bodies::decommission(&world).await,
            Script::Scrub => crate::damage::scrub(&world).await,
            Script::DeletedSourceRestarts => deleted_source_restarts(&world).await,
            Script::DeletionBehindRejections => deletion_behind_rejections(&world).await,
            Script::DeletedSourceAwaitsRoom => deleted_source_awaits_room().await,
            Script::JobAtStaleReplica => job_at_stale_replica(&world).await,
            Script::MqttConnectAcrossPause => absence::mqtt_connect_across_pause(&world).await,
            Script::GoneConsumersUnlisted => absence::gone_consumers_unlisted(&world).await,
            Script::JobOvertaken => crate::jobs::overtaken(&world).await,
            Script::CrashFreesQueues => absence::crash_frees_queues(&world).await,
            Script::CrashFreesConsumers => absence::crash_frees_consumers(&world).await,
            Script::FullChannelReattaches => absence::full_channel_reattaches(&world).await,
            Script::ClosedSessionsEnd => absence::closed_sessions_end(&world).await,
            Script::DiesWhileHeld => leavers::scripts::dies_while_held(&world).await,
            Script::UnsubscribesAmidDeliveries => leavers::scripts::unsubscribes_amid_deliveries(&world).await,
            Script::DeletionBehindAck => leavers::scripts::deletion_behind_ack(&world).await,
            Script::ConnectionPerMessage => leavers::scripts::connection_per_message(&world).await,
            Script::SensorsBesidePause => leavers::scripts::sensors_beside_pause(&world).await,
            Script::SensorsBesideFullDisk => leavers::full_disk::sensors(&world).await,
            Script::WorkersBesideFullDisk => leavers::full_disk::workers(&world).await,
            Script::SensorsWithoutMajority => leavers::scripts::sensors_without_majority(&world).await,
            Script::FirstPublishesWait => notices::outages::first_publishes_wait(&world).await,
            Script::DropEndsChannel => notices::outages::drop_ends_channel(&world).await,
            Script::PublishesCrossClose => notices::closes::publishes_cross_close(&world).await,
            Script::ReconnectsAtOnce => notices::closes::reconnects_at_once(&world).await,
            Script::UnknownQueue => notices::cut_off::unknown_queue(&world).await,
            Script::UnroutableInElection => notices::cut_off::unroutable_in_election(&world).await,
            Script::UnroutableOnOneOfTwo => notices::cut_off::unroutable_on_one_of_two(&world).await,
            Script::CutOffAdmitsNobody => crate::isolation::cut_off_admits_nobody(&world).await,
            Script::OneOfTwoAdmits => crate::isolation::one_of_two_admits(&world).await,
            Script::Qos0BesidePause => leavers::scripts::qos_0_beside_pause(&world).await,
            Script::DrainBesideBacklog => leavers::pressure::drain_beside_backlog(&world).await,
            Script::DrainBesideHeldClient => leavers::pressure::drain_beside_held_client(&world).await,
            Script::DrainBesideBlockedClient => leavers::pressure::drain_beside_blocked_client(&world).await,
            Script::DrainBesideBusyClient => leavers::pressure::drain_beside_busy_client(&world).await,
            Script::FullAccounts => crate::bounds::services::fill_accounts(&world).await,
            Script::ExportWithoutRoom => crate::bounds::exports::without_room(&world).await,
            Script::HeldWorker => leavers::pressure::held_worker(&world).await,
            Script::LargeBesideMinority => crate::bounds::loads::beside_minority(&world).await,
            Script::SlowRequester => crate::bounds::replies::slow_requester(&world).await,
            Script::StoppedRequester => crate::bounds::replies::stopped_requester(&world).await,
            Script::FullTargets => commits::targets::full(&world).await,
            Script::DeletedTarget => commits::targets::deleted(&world).await,
            Script::UnavailableQos0Target => commits::targets::unavailable_qos_0(&world).await,
            Script::RemovedReplicaStaysOut => absence::removed_replica_stays_out(&world).await,
            Script::RemovalKeepsMajority => careless::scripts::removal_keeps_majority(&world).await,
            Script::AdditionAmidRemoval => careless::scripts::addition_amid_removal(&world).await,
            Script::ForcedRecovery => careless::recovery::run(&world).await,
            Script::FiveToThree => careless::relocation::five_to_three(&world, 1).await,
            Script::FiveToThreeAtOnce => careless::relocation::five_to_three(&world, 2).await,
            Script::Qos0ToSilentNode => absence::qos_0_to_silent_node(&world).await,
            Script::OneMessage => crate::one_message::run(&world).await,
            Script::Idle => crate::idle::run(&world).await,
            Script::ReplicaAfterChange => crate::arguments::replica_after_change(&world).await,
            Script::LeaderWithoutMetadata => crate::arguments::leader_without_metadata(&world).await,
            Script::CutOffMinority => crate::legacy::scripts::cut_off_minority(&world).await,
            Script::PausedMinority => crate::legacy::scripts::paused_minority(&world).await,
            Script::ZonesFail => crate::zones::fail_in_turn(&world).await,
            Script::ChangeAtFormerLeader => crate::arguments::change_at_former_leader(&world).await,
            Script::RacingChanges => crate::racing_changes::all_pairs(&world).await,
            Script::ChangesAmidConversions => crate::arguments::changes_amid_conversions(&world).await,
            Script::FanOut => crate::costs::fan_out(&world).await,
            Script::DeclarationsInStall => routes::scripts::declarations_in_stall(&world).await,
            Script::ReplyAfterAbsence => routes::scripts::reply_after_absence(&world).await,
            Script::MetadataOnNarrowLink => routes::scripts::metadata_on_narrow_link(&world).await,
            Script::FollowersLosePower => routes::scripts::followers_lose_power(&world).await,
            Script::AppliedMetadataForgotten => routes::scripts::applied_metadata_forgotten(&world).await,
            Script::RestartAmidPrune => routes::scripts::restart_amid_prune(&world).await,
            Script::PowerLossAfterRemoval => careless::scripts::power_loss_after_removal(&world).await,
            Script::TwoWayClassic => crate::two_way::run(&world, QueueKind::Classic).await,
            Script::TwoWayQuorum => crate::two_way::run(&world, QueueKind::Quorum).await,
        };
        if let Err(error) = result {
            violation!("{self:?}: {error}");
        }
    }
}

pub async fn delivery(client: &mut Client) -> Attempt<Content<BasicDeliver>> {
    loop {
        match client.events().pop_front() {
            Some(Event::Delivery(content)) => return Ok(content),
            Some(other) => return Err(format!("{other:?} in place of a delivery").into()),
            None => client.exchange().await?,
        }
    }
}

async fn ready(client: &mut Client) -> Attempt<u32> {
    client.flush()?;
    sleep(Duration::from_secs(1)).await;
    match client.call(QueueDeclare { queue: short(QUEUE), passive: true, ..Default::default() }).await? {
        Method::QueueDeclareOk(declared) => Ok(declared.message_count),
        other => Err(format!("{other:?} in reply to a declare").into()),
    }
}

async fn get(client: &mut Client) -> Attempt<Content<BasicDeliver>> {
    match client.call(BasicGet { queue: short(QUEUE), ..Default::default() }).await? {
        Method::BasicGetOk(_) => delivery(client).await,
        _ => Err("the queue is empty".into()),
    }
}

/// Returns a client of the queue's leader, and one of another node. The queue has one message.
async fn set_up() -> Attempt<(Client, Client)> {
    let mut near = connect(0).await?;
    Queue::new(QUEUE, QueueKind::Quorum, 3).declare(&mut near).await?;
    publisher::publish(&mut near, "", QUEUE, &Bytes::from("first"));
    assert_eq!(ready(&mut near).await?, 1);
    Ok((near, connect(FAR).await?))
}

async fn consumer_away_briefly(world: &World) -> Attempt {
    let (mut near, mut far) = set_up().await?;
    far.call(BasicConsume { queue: short(QUEUE), ..Default::default() }).await?;
    let first = delivery(&mut far).await?;
    world.order.set(Some(Order { fault: Fault::Pause, node: FAR, lasts_ms: 55_000 }));
    sleep(Duration::from_secs(50)).await;
    publisher::publish(&mut near, "", QUEUE, &Bytes::from("second"));
    assert_eq!(ready(&mut near).await?, 1, "it keeps what it holds, and gets no more");

    let second = delivery(&mut far).await?;
    assert_eq!((&second.body[..], second.method.redelivered), (&b"second"[..], false));
    for held in [first, second] {
        far.send(BasicAck { delivery_tag: held.method.delivery_tag, multiple: false });
    }
    far.close().await;
    assert_eq!(ready(&mut near).await?, 0, "both were settled, so the close requeues nothing");
    Ok(())
}

async fn consumer_away_for_long(world: &World) -> Attempt {
    let (mut near, mut far) = set_up().await?;
    let held = get(&mut far).await?;
    world.order.set(Some(Order { fault: Fault::Pause, node: FAR, lasts_ms: 70_000 }));
    let paused_at = now();
    while ready(&mut near).await? == 0 {}
    assert!((60_000..65_000).contains(&(now() - paused_at)), "requeued after {} ms", now() - paused_at);

    let again = get(&mut near).await?;
    let headers = PropertiesRef::parse(&again.properties).ok().and_then(|properties| properties.headers());
    let count = |name| headers.and_then(|headers| headers.get(name)?.as_int());
    assert_eq!((again.method.redelivered, count("x-acquired-count"), count("x-delivery-count")), (true, Some(1), None));

    far.send(BasicAck { delivery_tag: held.method.delivery_tag, multiple: false });
    far.flush()?;
    // Until the node has resumed.
    sleep(Duration::from_secs(15)).await;
    assert!(ready(&mut far).await.is_err(), "its node has learnt that it was gone");
    near.send(BasicReject { delivery_tag: again.method.delivery_tag, requeue: true });
    assert_eq!(ready(&mut near).await?, 1, "the late acknowledgement removed nothing");
    Ok(())
}

async fn publish_confirmed(client: &mut Client, body: &[u8]) -> Attempt {
    publisher::publish(client, "", QUEUE, &Bytes::copy_from_slice(body));
    confirmed(client).await
}

pub async fn confirmed(client: &mut Client) -> Attempt {
    while client.events().is_empty() {
        client.exchange().await?;
    }
    match client.events().pop_front() {
        Some(Event::Confirm { accepted: true, .. }) => Ok(()),
        other => Err(format!("{other:?} in place of a confirm").into()),
    }
}

async fn first_publish_lost(world: &World) -> Attempt {
    let (_near, mut far) = set_up().await?;
    far.call(ConfirmSelect::default()).await?;
    world.order.set(Some(Order { fault: Fault::Pause, node: 0, lasts_ms: 10_000 }));
    let paused_at = now();
    publish_confirmed(&mut far, b"second").await?;
    assert!(now() - paused_at < 3_000, "confirmed after {} ms", now() - paused_at);
    assert_eq!(ready(&mut far).await?, 2);
    Ok(())
}

async fn offset_at_former_leader(world: &World) -> Attempt {
    let mut near = connect(0).await?;
    let mut far = connect(FAR).await?;
    Queue::new(QUEUE, QueueKind::Stream, 3).declare(&mut near).await?;
    near.call(BasicQos { prefetch_count: 10, ..Default::default() }).await?;
    far.call(ConfirmSelect::default()).await?;
    publish_confirmed(&mut far, &[0]).await?;
    // Cut off, the former leader cannot catch up before it is asked.
    world.order.set(Some(Order { fault: Fault::Isolate, node: 0, lasts_ms: 10_000 }));
    for offset in 1..5 {
        publish_confirmed(&mut far, &[offset]).await?;
    }
    let arguments = FieldTable::new().with("x-stream-offset", 3_i64);
    near.call(BasicConsume { queue: short(QUEUE), arguments, ..Default::default() }).await?;
    assert_eq!(delivery(&mut near).await?.body[..], [3]);
    Ok(())
}

async fn shovel_source_restarts(world: &World) -> Attempt {
    let (mut near, mut far) = set_up().await?;
    // Each node runs one of them.
    let sources = ["a", "b", "c"];
    for source in sources {
        Queue::new(source, QueueKind::Classic, 1).declare(&mut near).await?;
        let definition = json!({"src-uri": "amqp://", "src-queue": source, "dest-uri": "amqp://", "dest-queue": QUEUE});
        let set = world.operate(FAR, |broker| async move {
            broker.parameters().set_parameter(&Actor::Operator, "/", "shovel", source, definition).await
        });
        set.await?;
    }
    sleep(Duration::from_secs(3)).await;
    world.order.set(Some(Order { fault: Fault::Kill, node: 0, lasts_ms: 500 }));
    sleep(Duration::from_secs(10)).await;
    sources.iter().for_each(|source| publisher::publish(&mut far, "", source, &Bytes::from("later")));
    assert_eq!(ready(&mut far).await?, 4);
    Ok(())
}

async fn home_restarts(world: &World) -> Attempt {
    let mut near = connect(0).await?;
    let mut far = connect(FAR).await?;
    Queue::new(QUEUE, QueueKind::Classic, 1).declare(&mut near).await?;
    near.call(ConfirmSelect::default()).await?;
    publish_confirmed(&mut near, b"held").await?;
    far.call(BasicConsume { queue: short(QUEUE), ..Default::default() }).await?;
    delivery(&mut far).await?;
    // The consumer's node asks for its deliveries when it hears the home again, which is before that serves its queues.
    world.order.set(Some(Order { fault: Fault::Kill, node: 0, lasts_ms: 500 }));
    let killed_at = now();
    assert!(delivery(&mut far).await?.method.redelivered);
    assert!(now() - killed_at < 3_000, "served again after {} ms", now() - killed_at);
    Ok(())
}

async fn dead_letters_to_qos_0(world: &World) -> Attempt {
    const MESSAGES: u8 = 100;
    let source = Queue::new(QUEUE, QueueKind::Quorum, 3).with("x-dead-letter-exchange", "amq.topic");
    source.with("x-message-ttl", 0_i64).declare_at(0).await?;
    let mut subscriber = mqtt::Connection::open(FAR, "subscriber", false, None).await?;
    subscriber.subscribe(QUEUE, Qos::Zero).await?;
    let mut far = connect(FAR).await?;

    // In a steady flow the leader always has letters that it has sent and not yet settled.
    for number in 0..MESSAGES {
        if number == MESSAGES / 2 {
            world.order.set(Some(Order { fault: Fault::Isolate, node: 0, lasts_ms: 4_000 }));
        }
        publisher::publish(&mut far, "", QUEUE, &Bytes::from(vec![number]));
        far.flush()?;
        sleep(Duration::from_millis(world.plan.step_ms)).await;
    }

    let mut received = Vec::new();
    let until = now() + 10_000;
    while now() < until {
        let Some(frame) = subscriber.next(Duration::from_millis(250)).await? else { continue };
        let Packet::Publish(publish) = frame.packet(mqtt::VERSION)? else { return Err("no publish".into()) };
        received.extend_from_slice(publish.payload);
    }
    received.sort_unstable();
    assert_eq!(received, Vec::from_iter(0..MESSAGES));
    Ok(())
}

fn source() -> Queue {
    Queue::new("source", QueueKind::Classic, 1)
        .with("x-dead-letter-exchange", "")
        .with("x-dead-letter-routing-key", QUEUE)
}

/// Returns a client of node 1 that holds five of the six messages of [`source`]. Each body is its delivery tag.
async fn hold_messages_of_source() -> Attempt<Client> {
    source().declare_at(0).await?;
    let mut client = connect(1).await?;
    (1..=6_u8).for_each(|tag| publisher::publish(&mut client, "", "source", &Bytes::from(vec![tag])));
    for _ in 0..5 {
        client.call(BasicGet { queue: short("source"), ..Default::default() }).await?;
        delivery(&mut client).await?;
    }
    Ok(client)
}

async fn replace_source(client: &mut Client) -> Attempt {
    client.call(QueueDelete { queue: short("source"), ..Default::default() }).await?;
    source().declare(client).await
}

async fn deleted_source_restarts(world: &World) -> Attempt {
    const REJECTED: [u8; 3] = [4, 1, 2];
    Queue::new(QUEUE, QueueKind::Quorum, 1).declare_at(FAR).await?;
    let becomes = |node: usize, status: Status| async move {
        while world.nodes[node].borrow().status() != status {
            sleep(Duration::from_millis(100)).await;
        }
    };

    for (fault, is_deleted_first) in [(Fault::Stop, true), (Fault::Kill, true), (Fault::Kill, false)] {
        let mut client = hold_messages_of_source().await?;
        world.order.set(Some(Order { fault: Fault::Kill, node: FAR, lasts_ms: 15_000 }));
        becomes(FAR, Status::Down).await;
        REJECTED.iter().for_each(|tag| client.send(BasicReject { delivery_tag: u64::from(*tag), requeue: false }));
        source().declare(&mut client).await?;
        if is_deleted_first {
            replace_source(&mut client).await?;
        }

        world.order.set(Some(Order { fault, node: 0, lasts_ms: 22_000 }));
        becomes(FAR, Status::Ready).await;
        assert_eq!(ready(&mut client).await?, 0, "the source has the only copies");
        if !is_deleted_first {
            replace_source(&mut client).await?;
        }
        becomes(0, Status::Ready).await;
        sleep(Duration::from_millis(PROGRESS_BOUND_MS)).await;

        for tag in REJECTED {
            let letter = get(&mut client).await?;
            let headers = PropertiesRef::parse(&letter.properties).ok().and_then(|properties| properties.headers());
            let header = |name| headers.and_then(|headers| headers.get(name)?.as_long_str());
            assert_eq!(letter.body[..], [tag]);
            assert_eq!(header("x-first-death-queue"), Some(&b"source"[..]));
            assert_eq!(header("x-first-death-reason"), Some(&b"rejected"[..]));
            client.send(BasicAck { delivery_tag: letter.method.delivery_tag, multiple: false });
        }
        assert_eq!(ready(&mut client).await?, 0, "the other messages went with their queue");

        let (home, _) = world.nodes[0].borrow().broker().ok_or("the home is down")?;
        assert_eq!(home.classic().store_stats().live_bytes, 0);
        client.call(QueueDelete { queue: short("source"), if_empty: true, ..Default::default() }).await?;
    }
    Ok(())
}

async fn deletion_behind_rejections(world: &World) -> Attempt {
    Queue::new(QUEUE, QueueKind::Quorum, 3).declare_at(FAR).await?;
    let mut client = hold_messages_of_source().await?;
    world.order.set(Some(Order { fault: Fault::Pause, node: 0, lasts_ms: 20_000 }));
    // Until the home is suspected, so that the rejection waits on the client's node.
    sleep(Duration::from_secs(2)).await;

    client.send(BasicReject { delivery_tag: 1, requeue: false });
    replace_source(&mut client).await?;
    sleep(Duration::from_millis(PROGRESS_BOUND_MS)).await;
    assert_eq!(ready(&mut client).await?, 1);
    Ok(())
}

async fn deleted_source_awaits_room() -> Attempt {
    let target = Queue::new(QUEUE, QueueKind::Classic, 1).with("x-max-length", 1_i64);
    target.with("x-overflow", "reject-publish").declare_at(FAR).await?;
    let source = Queue::new("source", QueueKind::Quorum, 3)
        .with("x-dead-letter-exchange", "")
        .with("x-dead-letter-routing-key", QUEUE)
        .with("x-dead-letter-strategy", "at-least-once")
        .with("x-overflow", "reject-publish")
        .with("x-message-ttl", 0_i64);
    source.declare_at(0).await?;

    let mut client = connect(1).await?;
    for body in ["fits", "waits"] {
        publisher::publish(&mut client, "", "source", &Bytes::from(body));
        assert_eq!(ready(&mut client).await?, 1);
    }
    client.call(QueueDelete { queue: short("source"), ..Default::default() }).await?;

    // A pause that doubled would by now last beyond the minute that a deleted queue has.
    sleep(Duration::from_secs(45)).await;
    assert_eq!(get(&mut client).await?.body[..], *b"fits");
    sleep(Duration::from_secs(5)).await;
    assert_eq!(get(&mut client).await?.body[..], *b"waits");
    Ok(())
}

async fn confirm_lost_with_home(world: &World) -> Attempt {
    let mut far = connect(FAR).await?;
    Queue::new(QUEUE, QueueKind::Classic, 1).declare_at(0).await?;
    far.call(ConfirmSelect::default()).await?;
    // A queue that has restarted takes a channel's first publish as it is, and refuses a later one at first.
    for body in ["first", "later"] {
        world.network.cut(ip(0), ip(FAR));
        publisher::publish(&mut far, "", QUEUE, &Bytes::from(body));
        far.flush()?;
        sleep(Duration::from_millis(200)).await;
        world.network.reset(ip(0), ip(FAR));
        world.order.set(Some(Order { fault: Fault::Kill, node: 0, lasts_ms: 100 }));
        assert!(confirmed(&mut far).await.is_err(), "only a second copy could be confirmed");
        sleep(Duration::from_millis(PROGRESS_BOUND_MS)).await;
        publish_confirmed(&mut far, b"new").await?;
        for (body, redelivered) in [(body, true), ("new", false)] {
            let got = get(&mut far).await?;
            assert_eq!((&got.body[..], got.method.redelivered), (body.as_bytes(), redelivered));
            far.send(BasicAck { delivery_tag: got.method.delivery_tag, multiple: false });
        }
        assert_eq!(ready(&mut far).await?, 0);
    }
    Ok(())
}

async fn chain_of_relays(world: &World) -> Attempt {
    let nodes = world.plan.nodes;
    let (first, _) = world.nodes[0].borrow().broker().ok_or("the node is down")?;
    let last = warren_proto::ids::NodeId::of_name(&name(nodes - 1));
    let links = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
    let cuts: Vec<_> = links.filter(|(from, to)| from.abs_diff(*to) > 1).collect();
    // Each round meets the nodes' redials in another phase.
    for _ in 0..8 {
        cuts.iter().for_each(|(from, to)| world.network.cut(ip(*from), ip(*to)));
        sleep(Duration::from_millis(PROGRESS_BOUND_MS)).await;
        assert_eq!(first.transport().relays_to(last).len(), nodes - 2);
        cuts.iter().for_each(|(from, to)| world.network.heal(ip(*from), ip(*to)));
        sleep(Duration::from_secs(8)).await;
        assert!(first.transport().relays_to(last).is_empty());
    }
    Ok(())
}

async fn late_removal_of_mirror(world: &World) -> Attempt {
    Queue::new(QUEUE, QueueKind::Classic, 1).declare_at(0).await?;
    let (broker, _) = world.nodes[0].borrow().broker().ok_or("the home is down")?;
    let classic = broker.metadata().queue_target("/", QUEUE).ok_or("the queue is missing")?;
    let group = classic.group;
    let convert = world
        .operate(0, |broker| async move { broker.mirroring().convert_to_quorum(group, Duration::from_secs(30)).await });
    convert.await?;
    let remove = world.operate(0, |broker| async move {
        broker.replicas().delete_member(&classic, &name(FAR), Default::default()).await
    });
    assert!(remove.await.is_err());
    assert_eq!(broker.metadata().queue("/", QUEUE).map(|queue| queue.members.len()), Some(3));
    Ok(())
}

async fn disk_full_briefly(world: &World) -> Attempt {
    let (mut near, _far) = set_up().await?;
    near.call(ConfirmSelect::default()).await?;
    let group = world.group_at(0, QUEUE).ok_or("the queue is missing")?;
    let applied = |node: usize| {
        let (broker, _) = world.nodes[node].borrow().broker()?;
        broker.queues().status(group).map(|status| status.applied)
    };

    world.order.set(Some(Order { fault: Fault::FullDisk, node: FAR, lasts_ms: 1_500 }));
    publish_confirmed(&mut near, &vec![0; 32 << 10]).await?;
    sleep(Duration::from_secs(1)).await;
    let published = applied(0);
    assert!(applied(FAR).is_some() && applied(FAR) < published, "the replica runs, and stays behind");

    sleep(Duration::from_secs(2)).await;
    assert!(applied(FAR) >= published, "the replica has caught up");
    Ok(())
}

async fn job_at_stale_replica(world: &World) -> Attempt {
    const LARGE: usize = 32 << 10;
    let (mut near, _far) = set_up().await?;
    near.call(ConfirmSelect::default()).await?;

    // The replica has no room for the second message, and so does not learn that the first has been consumed.
    world.order.set(Some(Order { fault: Fault::FullDisk, node: FAR, lasts_ms: 3_000 }));
    publish_confirmed(&mut near, &vec![0; LARGE]).await?;
    let first = get(&mut near).await?;
    near.send(BasicAck { delivery_tag: first.method.delivery_tag, multiple: false });
    assert_eq!(ready(&mut near).await?, 1);

    let page = world.operate(FAR, |broker| async move {
        let target = broker.metadata().queue_target("/", QUEUE).expect("the queue is declared");
        broker.cursor(target).await?.page(10, usize::MAX).await
    });
    match &page.await?[..] {
        [(_, message)] if message.len() > LARGE => Ok(()),
        _ => Err("the job sees a consumed message".into()),
    }
}

async fn wrong_clock_behind_slow_link(world: &World) -> Attempt {
    const DELAY_MS: u64 = 3_000;
    let (mut near, _far) = set_up().await?;
    near.call(BasicConsume { queue: short(QUEUE), ..Default::default() }).await?;
    delivery(&mut near).await?;
    world.order.set(Some(Order { fault: Fault::PowerLoss, node: FAR, lasts_ms: 2_000 }));
    sleep(Duration::from_secs(1)).await;
    world.nodes[FAR].borrow_mut().step_clock(3_600_000);
    let set_delay = |ms| {
        let links = (0..FAR).flat_map(|peer| [(peer, FAR), (FAR, peer)]);
        links.for_each(|(from, to)| world.network.set_delay(ip(from), ip(to), Duration::from_millis(ms)));
    };
    // Each change of a node's status restores the links.
    while world.nodes[FAR].borrow().broker().is_none() {
        set_delay(180);
        sleep(Duration::from_millis(1)).await;
    }
    set_delay(world.plan.step_ms);
    sleep(Duration::from_secs(2)).await;
    for next_leader in [FAR, 0] {
        let headers = Some(FieldTable::new().with("x-opt-delivery-delay", DELAY_MS as i64));
        let properties = Properties { headers, ..Properties::persistent() };
        let sent_at = now();
        let publish = RawPublish { exchange: "", routing_key: QUEUE.as_bytes(), mandatory: false, immediate: false };
        near.publish(publish, |out| properties.encode(out), &Bytes::from("delayed"));
        assert_eq!(ready(&mut near).await?, 0);
        let moved = world.operate(0, |broker| async move {
            let target = broker.metadata().queue_target("/", QUEUE).ok_or(MemberError::NotFound)?;
            broker.replicas().transfer_leadership(&target, &name(next_leader)).await
        });
        moved.await?;
        delivery(&mut near).await?;
        assert!(now() >= sent_at + DELAY_MS, "delivered after {} ms", now() - sent_at);
    }
    Ok(())
}

async fn consumer_comes_first(world: &World) -> Attempt {
    let (mut near, _far) = set_up().await?;
    let mut consumer = connect(0).await?;
    consumer.call(BasicQos { prefetch_count: 100, ..Default::default() }).await?;
    consumer.call(BasicConsume { queue: short(QUEUE), ..Default::default() }).await?;
    for (rounds_per_ack, is_paced) in [(40, false), (1, true)] {
        for round in 0..100 {
            (0..200).for_each(|_| publisher::publish(&mut near, "", QUEUE, &Bytes::from("more")));
            near.flush()?;
            sleep(Duration::from_millis(world.plan.step_ms)).await;
            while timeout(Duration::ZERO, consumer.exchange()).await.is_ok_and(|result| result.is_ok()) {}
            if round % rounds_per_ack == 0
                && let Some(Event::Delivery(last)) = std::mem::take(consumer.events()).pop_back()
            {
                consumer.send(BasicAck { delivery_tag: last.method.delivery_tag, multiple: true });
                consumer.flush()?;
            }
        }
        let (leader, _) = world.nodes[0].borrow().broker().ok_or("the leader is down")?;
        assert_eq!(leader.sessions().paced_publishes() > 0, is_paced, "acknowledging every {rounds_per_ack} rounds");
    }
    Ok(())
}
