//! Deliberate defects: rules that a test breaks, to show that its checks notice.
//!
//! This is the list for all crates of a node. The code that keeps a rule asks [`Defect::is_injected`]. Without the
//! feature `fault-injection` that is the constant `false`, and nothing can inject a defect.
//!
//! A [failpoint](mod@crate::failpoint) is for what a correct node must survive, such as a failed write.

/// A rule to break.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    // The Raft driver.
    /// Vote requests and votes are sent before the term and the vote are durable.
    VoteBeforeSync,
    /// Entries are acknowledged before they are durable.
    AckBeforeSync,
    /// A member counts its own entries as persisted when they are only handed to the writer.
    CountUnsynced,
    /// A follower's receipt for an unsynced entry counts towards the majority.
    CountReceipts,
    /// A leader reports a change of members before it has stored the new membership.
    UnsyncedMembership,
    /// Changes of peer status do not wake hibernating groups.
    IgnorePeerStatus,
    /// A member accepts any commit index, even beyond the end of its log.
    TrustCommitIndex,
    /// A member that lost acknowledged writes still votes and campaigns.
    VoteAfterLostWrites,
    /// A leader ignores a member's request to verify its log.
    SkipLogVerification,
    /// Lost snapshot chunks are never sent again.
    NoSnapshotRetry,
    /// Terms and votes are not persisted.
    SkipHardState,

    // The node and its peers.
    /// Logs are written but not synced.
    NoFsync,
    /// Linearizable register reads are served from local state.
    LocalReads,
    /// The legacy metadata store commits without a majority.
    LegacyMinorityWrites,
    /// A node that is gone is never evicted.
    NoEviction,
    /// The last notice of a suspected peer, and so its alarms, still count.
    StaleAlarms,
    /// A node routes although it has heard that its metadata is behind.
    StaleRoutes,
    /// Messages travel between nodes without the revisions of their routes.
    NoMarks,
    /// The metadata's appends share the lane of the queues' appends.
    NoMetadataLane,
    /// A prune counts a queue before its replicas have stored the seal.
    UnsyncedSeal,
    /// A change of settings is written although another has come first.
    OutdatedPlans,

    // Feature flags.
    /// A node takes a lease while another one is in force.
    FlagLeasesOverlap,
    /// A node obeys a controller that does not hold the lease.
    FlagLeaseNotChecked,
    /// A flag that is still changing is saved as enabled.
    FlagSavedEarly,
    /// A change that failed half-way is left as it is.
    NoFlagRollback,
    /// Nobody resolves the change that a dead controller left.
    NoFlagResolver,
    /// Flags are marked without their callbacks.
    SkipFlagCallback,
    /// A flag's dependencies are not enabled first.
    SkipFlagDependency,
    /// A node that returns does not adopt the flags of the others.
    NoFlagSync,

    // Queues and sessions.
    /// A queue's leader confirms messages before a majority has them.
    ConfirmOnAppend,
    /// A publish whose queue was deleted is confirmed.
    ConfirmDeleted,
    /// A publish is refused, and sent to its queue all the same.
    SendRefused,
    /// A session believes a former leader, which ignores its request for missed deliveries.
    FormerLeader,
    /// A redelivery does not say that it is one.
    UnmarkedRedelivery,
    /// Quorum queues ignore delays, deduplication keys and groups.
    IgnoreHandling,
    /// A new member starts from its queue's current arguments.
    StartFromCurrentArguments,
    /// A leader without metadata switches on what its queue's founding arguments had, at any point of the log.
    ReviveArguments,
    /// Hosts do not check their queues' invariants. It goes with a defect of `warren-queues`, which would otherwise stop
    /// the queue before a client could notice it.
    SkipQueueChecks,

    // MQTT.
    /// A publisher waits for the suspected node of a QoS 0 subscriber.
    WaitForSubscriber,
    /// A redelivered QoS 2 message is acknowledged as a duplicate before its PUBREC.
    DropLastCopy,

    // Outboxes and jobs.
    /// A classic queue removes dead letters before their targets have them.
    ReleaseDeadLetters,
    /// A replicated outbox settles envelopes as soon as they are sent.
    SettleDeadLetters,
    /// Envelopes are sent without stamps, so targets take repeats.
    UnstampedCopies,
    /// A redrive or move deletes messages before their copies are confirmed.
    DeleteUnconfirmed,
    /// A job reads a replica that is behind.
    StaleCursor,

    // The standby.
    /// A copy forgets dead letters and moved messages as soon as the primary has passed them on.
    ForgetPassedOn,
    /// A primary tells its standby nothing of a deleted queue's targets, or of its nodes that are down.
    ForgetDeleted,
    /// A promoted standby drops the letters whose route it lacks.
    DropLostRoutes,
    /// A promotion converts deadlines as if no queue's time were ahead of its cluster's.
    IgnoreLeads,
}

impl Defect {
    /// Whether the caller is to break this rule.
    #[inline(always)]
    pub fn is_injected(self) -> bool {
        #[cfg(any(test, feature = "fault-injection"))]
        return injection::contains(self);
        #[cfg(not(any(test, feature = "fault-injection")))]
        false
    }
}

#[cfg(any(test, feature = "fault-injection"))]
mod injection {
    use std::cell::Cell;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::Defect;

    // Both sets have one bit for each defect.
    static IN_PROCESS: AtomicU64 = AtomicU64::new(0);
    thread_local! {
        static IN_THREAD: Cell<u64> = const { Cell::new(0) };
    }

    fn bit(defect: Defect) -> u64 {
        1u64.checked_shl(defect as u32).expect("there are at most 64 defects")
    }

    pub fn contains(defect: Defect) -> bool {
        (IN_PROCESS.load(Ordering::Relaxed) | IN_THREAD.get()) & bit(defect) != 0
    }

    impl Defect {
        /// Breaks the rule on all threads, for good. Call it before the node starts, which reads some defects once.
        pub fn inject_in_process(self) {
            IN_PROCESS.fetch_or(bit(self), Ordering::Relaxed);
        }

        /// Breaks the rule on this thread until the guard is dropped, so that other tests can run beside it.
        #[must_use = "the defect ends with the guard"]
        pub fn inject_in_thread(self) -> impl Drop {
            Guard { previous: IN_THREAD.replace(IN_THREAD.get() | bit(self)) }
        }
    }

    struct Guard {
        previous: u64,
    }

    impl Drop for Guard {
        fn drop(&mut self) {
            IN_THREAD.set(self.previous);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Defect;

    #[test]
    fn a_threads_defect_reaches_no_other_thread_and_ends_with_its_guard() {
        let guard = Defect::NoFsync.inject_in_thread();
        assert!(Defect::NoFsync.is_injected());
        assert!(!Defect::LocalReads.is_injected());
        std::thread::scope(|scope| {
            scope.spawn(|| assert!(!Defect::NoFsync.is_injected()));
        });

        drop(guard);
        assert!(!Defect::NoFsync.is_injected());
    }
}
