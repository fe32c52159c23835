//! The cluster on which each fixed story runs. It has the shipped defaults, unless the story needs something else.

use fastrand::Rng;
use warren_broker::legacy_store::PartitionHandling;

use crate::controls::{self, Control};
use crate::disks::DiskSizes;
use crate::node::HOSTS;
use crate::plan::Plan;
use crate::scripts::Script;
use crate::upgrade::Upgrade;
use crate::workloads::hoard;
use crate::{costs, idle, one_message, shared_bodies, zones};

impl Script {
    pub fn plan(self, rng: &mut Rng) -> Plan {
        let plan = Plan { classic_replicas: self.needs_local_store().then_some(1), ..Plan::quiet(self.nodes(), rng) };
        match self {
            Script::OneMessage => Plan { step_ms: one_message::STEP_MS, ..plan },
            Script::Idle => Plan { step_ms: idle::STEP_MS, ..plan },
            Script::FanOut => Plan { shards: Some(costs::fan_out::SHARDS), ..plan },
            Script::SparseBacklog => Plan { segment_bytes: Some(costs::SEGMENT_BYTES), ..plan },
            Script::SlowRequester
            | Script::StoppedRequester
            | Script::LargeBesideMinority
            | Script::FullAccounts
            | Script::ExportWithoutRoom
            | Script::DrainBesideBusyClient
            | Script::SensorsBesideFullDisk
            | Script::WorkersBesideFullDisk
            | Script::SensorsWithoutMajority => Plan { small_bounds: true, ..plan },
            Script::CutOffMinority => plan.on_legacy_store(PartitionHandling::Ignore),
            Script::PausedMinority => plan.on_legacy_store(PartitionHandling::PauseMinority),
            Script::ZonesFail => Plan { zones: zones::LAYOUT, ..plan },
            Script::ConvertedFanOut => Plan { disk_sizes: DiskSizes([64; HOSTS.len()]), ..plan },
            Script::DefaultReplicasAfterUpgrade => Plan { upgrade: Some(Upgrade::Khepri), ..plan },
            Script::DeadLettersOnSmallDisks => Plan { disk_sizes: DiskSizes([64; HOSTS.len()]), ..plan },
            Script::SmallFollower => {
                let mut disk_sizes = DiskSizes::default();
                disk_sizes.0[hoard::scripts::SMALL_NODE] = hoard::scripts::SMALL_DISK_MIB;
                Plan { disk_sizes, ..plan }
            }
            Script::DecommissionFanOut => {
                Plan { disk_sizes: DiskSizes([shared_bodies::SMALL_DISK_MIB; HOSTS.len()]), ..plan }
            }
            _ => plan,
        }
    }

    fn nodes(self) -> usize {
        match self {
            Script::ChainOfRelays | Script::FiveToThree | Script::FiveToThreeAtOnce | Script::TwoWrongClocksOfFive => 5,
            Script::LeaderWithoutMetadata => 5,
            Script::DecommissionFanOut => 4,
            Script::ZonesFail => zones::LAYOUT.len(),
            Script::UnroutableOnOneOfTwo | Script::OneOfTwoAdmits => 2,
            Script::LoneClockGoesBack => 1,
            _ => 3,
        }
    }

    /// Whether the story's classic queues must have one copy.
    fn needs_local_store(self) -> bool {
        match self {
            // The subject is a queue that restarts with its node, confirms from its store, or moves to another node.
            Script::ShovelSourceRestarts
            | Script::HomeRestarts
            | Script::ConfirmLostWithHome
            | Script::DeletedSourceRestarts
            | Script::FullChannelReattaches
            | Script::ConsumedInStall
            | Script::DropEndsChannel
            | Script::SmallFollower
            | Script::FiveToThree
            | Script::FiveToThreeAtOnce => true,
            // Requests must wait for an absent node, where a replicated queue would elect another leader.
            Script::DeletionBehindRejections
            | Script::ClosedSessionsEnd
            | Script::WillsForSilentNode
            | Script::DiesWhileHeld
            | Script::ConnectionPerMessage
            | Script::SensorsBesidePause
            | Script::SensorsBesideFullDisk
            | Script::WorkersBesideFullDisk
            | Script::DrainBesideBacklog
            | Script::DrainBesideHeldClient
            | Script::DrainBesideBusyClient => true,
            // A queue must work without the other nodes.
            Script::LargeBesideMinority | Script::MetadataOnNarrowLink => true,
            _ => false,
        }
    }
}

impl Control {
    pub fn plan(self, rng: &mut Rng) -> Plan {
        // That control shows a defect of the local store.
        let classic_replicas = matches!(self, Control::ClassicDeadLetters).then_some(1);
        Plan { classic_replicas, ..Plan::quiet(controls::NODES, rng) }
    }
}
