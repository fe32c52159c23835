//! Faults that a run can put into the broker on purpose. A simulation that does not find them proves nothing.

use clap::ValueEnum;
use warren_queues::{Defect as Rule, break_rule};
use warren_raft::defect::Defect as NodeDefect;
use warren_raft::failpoint;

use crate::workloads::commits;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Defect {
    /// No node relays, so one behind a cut link routes by stale bindings
    NoRelay,
    /// A publish into a deleted queue is confirmed
    ConfirmDeleted,
    /// Clients stall when a paused leader resumes
    FormerLeader,
    /// A quorum queue sends nothing more to a consumer that has once reached its prefetch limit
    CreditNotRefilled,
    /// A classic queue removes dead letters before their target has them
    ReleaseDeadLetters,
    /// The last copy of a QoS 2 message is dropped as a duplicate
    DropLastCopy,
    /// A quorum queue loses what is requeued
    ReturnLost,
    /// A quorum queue enqueues a publish again when it is resent
    Duplicates,
    /// A quorum queue puts what is requeued among the messages that were never delivered
    ReturnToLane,
    /// A quorum queue has a second active consumer
    TwoActive,
    /// A consumer that should make way for a higher priority is still served
    QuiescingServed,
    /// A redelivery does not say that it is one
    Unmarked,
    /// A publish is refused, and sent to its queue all the same
    SendRefused,
    /// At-least-once dead letters are settled as soon as they are sent
    SettleDeadLetters,
    /// A target takes a dead letter again that is resent after a failover
    UnstampedCopies,
    /// Quorum queues ignore delays, deduplication keys, groups and deferral tokens
    IgnoreHandling,
    /// A new replica starts from its queue's current arguments
    StartFromCurrentArguments,
    /// A leader that lacks the metadata brings back removed arguments
    ReviveArguments,
    /// A redrive or move deletes messages before their copies are confirmed
    DeleteUnconfirmed,
    /// A standby's copy of a queue forgets dead letters and moved messages as soon as the primary has passed them on
    ForgetPassedOn,
    /// A primary tells its standby nothing of a deleted queue's targets, or of its nodes that are down
    ForgetDeleted,
    /// A promoted standby drops the letters whose route it lacks
    DropLostRoutes,
    /// A promotion converts deadlines as if no queue's time were ahead of its cluster's
    IgnoreLeads,
    /// A job reads a replica that is behind
    StaleCursor,
    /// Publishers wait for the silent node of a QoS 0 subscriber
    WaitForSubscriber,
    /// The clients of a node that is gone keep what they own
    NoEviction,
    /// The alarms of a node that is down still count
    StaleAlarms,
    /// A node routes although it has heard that its metadata is behind
    StaleRoutes,
    /// A leader counts itself for an entry that its disk has not synced
    CountUnsynced,
    /// The metadata's leader counts a follower for an entry that the follower has not synced
    CountReceipts,
    /// Messages travel between nodes without the revisions of their routes
    NoMarks,
    /// The metadata's appends queue behind those of the queues
    NoMetadataLane,
    /// A prune counts a queue before its replicas have stored the seal
    UnsyncedSeal,
    /// A change of settings is written although another has come first
    OutdatedPlans,
    /// A leader reports a removal before it has stored the new membership
    UnsyncedMembership,
    /// The queues of transactional workers lack `atomic-commit`
    PlainCommits,
}

impl Defect {
    /// Puts it into all nodes that this thread runs.
    pub fn inject(self) {
        match self {
            Defect::NoRelay => failpoint::set("peer.relay", "return").expect("a valid action"),
            Defect::ConfirmDeleted => NodeDefect::ConfirmDeleted.inject_in_process(),
            Defect::FormerLeader => NodeDefect::FormerLeader.inject_in_process(),
            Defect::ReleaseDeadLetters => NodeDefect::ReleaseDeadLetters.inject_in_process(),
            Defect::DropLastCopy => NodeDefect::DropLastCopy.inject_in_process(),
            Defect::CreditNotRefilled => break_queue_rule(Rule::CreditNotRefilled),
            Defect::ReturnLost => break_queue_rule(Rule::ReturnLost),
            Defect::Duplicates => break_queue_rule(Rule::Duplicates),
            Defect::ReturnToLane => break_queue_rule(Rule::ReturnToLane),
            Defect::TwoActive => break_queue_rule(Rule::TwoActive),
            Defect::QuiescingServed => break_queue_rule(Rule::QuiescingServed),
            Defect::IgnoreHandling => NodeDefect::IgnoreHandling.inject_in_process(),
            Defect::StartFromCurrentArguments => NodeDefect::StartFromCurrentArguments.inject_in_process(),
            Defect::ReviveArguments => NodeDefect::ReviveArguments.inject_in_process(),
            Defect::DeleteUnconfirmed => NodeDefect::DeleteUnconfirmed.inject_in_process(),
            Defect::UnstampedCopies => NodeDefect::UnstampedCopies.inject_in_process(),
            Defect::ForgetPassedOn => NodeDefect::ForgetPassedOn.inject_in_process(),
            Defect::ForgetDeleted => NodeDefect::ForgetDeleted.inject_in_process(),
            Defect::DropLostRoutes => NodeDefect::DropLostRoutes.inject_in_process(),
            Defect::IgnoreLeads => NodeDefect::IgnoreLeads.inject_in_process(),
            Defect::StaleCursor => NodeDefect::StaleCursor.inject_in_process(),
            Defect::WaitForSubscriber => NodeDefect::WaitForSubscriber.inject_in_process(),
            Defect::NoEviction => NodeDefect::NoEviction.inject_in_process(),
            Defect::StaleAlarms => NodeDefect::StaleAlarms.inject_in_process(),
            Defect::StaleRoutes => NodeDefect::StaleRoutes.inject_in_process(),
            Defect::CountUnsynced => NodeDefect::CountUnsynced.inject_in_process(),
            Defect::CountReceipts => NodeDefect::CountReceipts.inject_in_process(),
            Defect::NoMarks => NodeDefect::NoMarks.inject_in_process(),
            Defect::NoMetadataLane => NodeDefect::NoMetadataLane.inject_in_process(),
            Defect::OutdatedPlans => NodeDefect::OutdatedPlans.inject_in_process(),
            Defect::UnsyncedSeal => NodeDefect::UnsyncedSeal.inject_in_process(),
            Defect::UnsyncedMembership => NodeDefect::UnsyncedMembership.inject_in_process(),
            Defect::PlainCommits => commits::IS_ATOMIC.set(false),
            Defect::Unmarked => NodeDefect::UnmarkedRedelivery.inject_in_process(),
            Defect::SendRefused => NodeDefect::SendRefused.inject_in_process(),
            Defect::SettleDeadLetters => NodeDefect::SettleDeadLetters.inject_in_process(),
        }
    }
}

/// The ledger must find such a defect from what clients see, so the queues do not check themselves.
fn break_queue_rule(rule: Rule) {
    std::mem::forget(break_rule(rule));
    NodeDefect::SkipQueueChecks.inject_in_process();
}
