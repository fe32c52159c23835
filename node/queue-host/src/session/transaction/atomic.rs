//! The state of an atomic commit: a transaction that becomes one log entry of the queue whose deliveries it settles.
//!
//! That queue is the *source*. The session hands it the routed publishes as *results*, and sends nothing to their
//! targets itself.
//!
//! A backup that had opened a target before a commit, and opens the source after it, would have neither the settled
//! message nor its results. So a commit waits for the end of a backup's [hold](MoveHold), and the backup for the commits
//! that were sent before.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use warren_cluster::metadata::Metadata;
use warren_env::time::Instant;
use warren_error::CommitRefusal;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_policy::QuorumSettings;
use warren_proto::ids::GroupId;
use warren_queues::quorum::Config;
use warren_raft::meter::{Charge, Meter};

use super::BufferedPublish;
use crate::move_hold::{ATOMIC_COMMITS, MoveHold, Mover};
use crate::queue::put::is_put;
use crate::queue_rpc::protocol::{CommitResult, QueueReply};

/// The most publishes in a commit. Together with [`MAX_BYTES`] it bounds the log entry, which every member of the source
/// applies in one step.
const MAX_PUBLISHES: usize = 1000;
/// The most bytes of heads, bodies and targets in a commit. A single message may have any size.
const MAX_BYTES: usize = 4 << 20;
/// A commit waits this long for a backup at most, and the backup then warns. It is half of the time after which a commit
/// fails, so that a slow backup disconnects no worker.
const MAX_BACKUP_WAIT: Duration = Duration::from_secs(30);

/// The publishes of an atomic commit. Dropping it before it is sent leaves no trace in any queue.
pub struct AtomicCommit {
    pub(in crate::session) source: Arc<QueueTarget>,
    pub(in crate::session) publishes: Vec<BufferedPublish>,
    /// Counts the publishes, which have left their transaction's spool, until the source has replied.
    memory: Charge,
    began: Instant,
    /// Set once the commit has passed the hold. Backups then wait for it until it has [ended](Self::end).
    mover: OnceLock<Mover>,
}

impl AtomicCommit {
    pub(in crate::session) fn new(source: Arc<QueueTarget>, meter: &Meter) -> Self {
        let memory = meter.charge(0);
        AtomicCommit { source, publishes: Vec::new(), memory, began: Instant::now(), mover: OnceLock::new() }
    }

    /// Returns whether backups let the commit be sent. Once they have, the answer stays true.
    pub(in crate::session) fn pass_hold(&self, hold: &Arc<MoveHold>) -> bool {
        if self.mover.get().is_some() {
            return true;
        }

        let mut mover = Mover::new(Arc::clone(hold), ATOMIC_COMMITS);
        if !mover.try_release(1) {
            if self.began.elapsed() < MAX_BACKUP_WAIT {
                return false;
            }
            mover.force_release();
        }
        self.mover.get_or_init(|| mover);
        true
    }

    /// Tells backups that the commit has been applied, or never will be. If it is dropped without this call, its outcome
    /// is unknown, and a backup that waits for it warns.
    pub(in crate::session) fn end(&mut self) {
        if let Some(mover) = self.mover.get_mut() {
            mover.arrived(1);
        }
    }

    pub(in crate::session) fn push(&mut self, publish: BufferedPublish) -> Result<(), CommitRefusal> {
        let bytes = self.memory.bytes() + publish.message.len() + publish.route.queues.len() * size_of::<GroupId>();
        if self.publishes.len() == MAX_PUBLISHES {
            return Err(CommitRefusal::TooLong { limit: MAX_PUBLISHES });
        }
        if !self.publishes.is_empty() && bytes > MAX_BYTES {
            return Err(CommitRefusal::TooLarge { limit: MAX_BYTES });
        }
        // An outbox stamps what it sends, and a message cannot have both a stamp and the mark of a put.
        if is_put(&publish.message.head) {
            return Err(CommitRefusal::Put);
        }

        self.memory.set(bytes);
        self.publishes.push(publish);
        Ok(())
    }

    /// Replaces the queues that were deleted since the publishes were routed by the queues that have their names now.
    pub(in crate::session) fn follow_deletions(&mut self, metadata: &Metadata) {
        for BufferedPublish { route, mandatory, .. } in &mut self.publishes {
            if route.queues.iter().all(|queue| metadata.has_queue(queue.group)) {
                continue;
            }

            // Without a successor the target stays, so that the source routes the message again. A mandatory message
            // loses the target instead, because only the session can return it.
            let current = route.queues.iter().filter_map(|queue| {
                metadata.queue_target(&queue.vhost, &queue.name).or_else(|| (!*mandatory).then(|| Arc::clone(queue)))
            });
            route.queues = current.collect();
        }
    }

    /// The publishes that have a queue to go to.
    pub(in crate::session) fn results(&self) -> Vec<CommitResult> {
        let routed = self.publishes.iter().filter(|publish| !publish.route.queues.is_empty());
        routed
            .map(|BufferedPublish { route, message, .. }| CommitResult {
                targets: route.queues.iter().map(|queue| queue.group).collect(),
                head: message.head.clone(),
                body: message.body.clone(),
            })
            .collect()
    }
}

/// A commit that was handed to its source's stream.
pub(in crate::session) struct SentCommit {
    pub commit: AtomicCommit,
    pub correlation: u64,
    /// How many deliveries it acknowledges, for the statistics.
    pub acks: u64,
    pub reply: Option<QueueReply>,
}

/// What a session keeps from one commit to the next.
#[derive(Default)]
pub(in crate::session) struct Committing {
    /// The number of the last commit that was sent.
    pub last_number: u64,
    pub sent: Option<SentCommit>,
    /// The last answer of [`has_opted_in`](Self::has_opted_in), by queue and metadata generation. A worker commits to one
    /// queue again and again, and matching its policies each time would be slow.
    opted_in: Option<((GroupId, u64), bool)>,
}

impl Committing {
    /// Whether the queue's arguments or policies ask for atomic commits. A deleted queue is judged by its last record.
    pub fn has_opted_in(&mut self, queue: &QueueTarget, metadata: &Metadata) -> bool {
        let key = (queue.group, metadata.projections().generation());
        if let Some((_, answer)) = self.opted_in.filter(|(known, _)| *known == key) {
            return answer;
        }

        let record = metadata.queue_of_group(queue.group).unwrap_or_else(|| queue.record());
        let answer = record.kind == QueueKind::Quorum && {
            let policies = metadata.queue_policies(&record.vhost, &record.name, record.kind);
            QuorumSettings::new(&record, &policies, &Config::default()).options.atomic_commit
        };
        self.opted_in = Some((key, answer));
        answer
    }

    /// Keeps a queue's reply if it is the first to the commit that is under way.
    pub fn handle_reply(&mut self, group: GroupId, correlation: u64, reply: &QueueReply) {
        if let Some(sent) = &mut self.sent
            && (sent.commit.source.group, sent.correlation) == (group, correlation)
        {
            sent.reply.get_or_insert_with(|| reply.clone());
            sent.commit.end();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::Route;
    use crate::session::fixtures::{GROUP, message, target};

    fn collect(sizes: &[usize]) -> Result<(), CommitRefusal> {
        let mut commit = AtomicCommit::new(target(QueueKind::Quorum, GROUP), &Meter::new(0));
        sizes.iter().try_for_each(|size| {
            commit.push(BufferedPublish { route: Route::default(), message: message(*size), mandatory: false })
        })
    }

    #[test]
    fn only_a_single_message_may_exceed_the_size_limit() {
        assert_eq!(collect(&[MAX_BYTES + 1]), Ok(()));
        assert_eq!(collect(&[MAX_BYTES, 1]), Err(CommitRefusal::TooLarge { limit: MAX_BYTES }));
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_and_a_backup_wait_for_whichever_came_first() {
        let hold = Arc::new(MoveHold::default());
        let begin = || AtomicCommit::new(target(QueueKind::Quorum, GROUP), &Meter::new(0));
        let mut earlier = begin();
        assert!(earlier.pass_hold(&hold));

        hold.lease(1, 2 * MAX_BACKUP_WAIT);
        let later = begin();
        assert!(earlier.pass_hold(&hold) && !later.pass_hold(&hold));
        assert_eq!(hold.in_transit().len(), 1);
        earlier.end();
        drop(earlier);
        assert_eq!((hold.moves(), hold.in_transit().len()), (1, 0));

        // A commit that waits no longer counts as a move, which makes the backup warn.
        tokio::time::advance(MAX_BACKUP_WAIT).await;
        assert!(later.pass_hold(&hold));
        assert_eq!(hold.moves(), 2);
    }

    #[test]
    fn the_number_of_publishes_is_limited() {
        assert_eq!(collect(&[1; MAX_PUBLISHES]), Ok(()));
        assert_eq!(collect(&[1; MAX_PUBLISHES + 1]), Err(CommitRefusal::TooLong { limit: MAX_PUBLISHES }));
    }
}
