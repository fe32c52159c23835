//! Commits a transaction [atomically](crate::session::transaction::atomic), for any protocol.
//!
//! A caller begins the commit, stages each publish, sends the commit with its settlements, and finishes it once it is
//! decided. [`Session::poll_commit`] takes these steps for a transactional session. Close the session after any error,
//! which requeues its deliveries.

use std::sync::Arc;

use warren_error::{BrokerError, CommitRefusal, Precondition};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::GroupId;

use crate::body_id;
use crate::queue_rpc::protocol::{CommitRequest, QueueReply, QueueRequest, QueuedMessage, Settlement};
use crate::route::Route;
use crate::session::transaction::BufferedPublish;
use crate::session::transaction::atomic::{AtomicCommit, SentCommit};
use crate::session::unacked::Unacked;
use crate::session::{PublishOptions, Session, unexpected};
use crate::stats::Metric;
use crate::symptoms::AtomicCommits;

impl Session {
    /// Begins an atomic commit for a transaction that has publishes and settles these deliveries. `None` if none of
    /// their queues has opted in.
    pub fn begin_atomic_commit(
        &mut self,
        delivery_tags: impl Iterator<Item = u64>,
    ) -> Result<Option<AtomicCommit>, BrokerError> {
        let queues: Option<Vec<GroupId>> = delivery_tags.map(|tag| self.consuming.queue_of(tag)).collect();
        if let Some(queues) = queues {
            return self.begin_commit_on(queues);
        }

        // A delivery was settled outside the transaction, so its queue is no longer known. The commit fails in any case,
        // and must not publish first if that queue may have opted in.
        let used = self.driver.streams.select(|_| true);
        match self.find_source(&used) {
            Some(source) => Err(self.refuse_commit(&source, CommitRefusal::NotHeld)),
            None => Ok(None),
        }
    }

    /// The first of these queues that has opted in.
    fn find_source(&mut self, queues: &[GroupId]) -> Option<Arc<QueueTarget>> {
        let driver = &self.driver;
        let committing = self.committing.get_or_insert_default();
        let mut targets = queues.iter().filter_map(|group| Some(driver.streams.get(group)?.target()));
        targets.find(|queue| committing.has_opted_in(queue, driver.router.metadata())).cloned()
    }

    pub(super) fn begin_commit_on(&mut self, mut queues: Vec<GroupId>) -> Result<Option<AtomicCommit>, BrokerError> {
        queues.sort_unstable();
        queues.dedup();

        let Some(source) = self.find_source(&queues) else { return Ok(None) };

        let router = &self.driver.router;
        if queues.len() > 1 {
            return Err(self.refuse_commit(&source, CommitRefusal::OtherQueue));
        }
        Ok(Some(AtomicCommit::new(source, &router.sessions().budget().commits)))
    }

    /// Whether the node has room to read a transaction from disk for an atomic commit. Ask only before the first
    /// publish: commits that waited with some of their publishes in memory could wait for each other.
    pub fn has_room_for_commit(&self) -> bool {
        !self.driver.router.sessions().budget().commits.is_spent()
    }

    /// Adds a client's message to a commit. Fails if the commit becomes too large.
    pub fn stage(
        &self,
        commit: &mut AtomicCommit,
        route: Route,
        mut message: QueuedMessage,
    ) -> Result<(), BrokerError> {
        route.stamp(&mut message);
        self.stage_buffered(commit, BufferedPublish { route, message, mandatory: false })
    }

    pub(super) fn stage_buffered(
        &self,
        commit: &mut AtomicCommit,
        publish: BufferedPublish,
    ) -> Result<(), BrokerError> {
        // The commit would settle its job and drop this result, although the result may have a route.
        if publish.route.in_doubt().is_some() {
            return Err(warren_error::Unavailable::NoMajority.into());
        }
        // The source stores the message first, and could never pass it on to a target with too small a disk.
        let exceeded = |queue: &Arc<QueueTarget>| self.driver.exceeded_size(queue, publish.message.len());
        if let Some(limit) = publish.route.queues.iter().chain([&commit.source]).find_map(exceeded) {
            return Err(self.refuse_commit(&commit.source, CommitRefusal::TooLarge { limit }));
        }
        commit.push(publish).map_err(|reason| self.refuse_commit(&commit.source, reason))
    }

    /// Whether the commit may be sent, which must then follow at once. It waits until its targets have all that the
    /// session published to them earlier, since the results could overtake those messages. It also waits while a backup
    /// opens the queues. No event announces the end of that, so ask again at each tick.
    pub fn may_send_commit(&self, commit: &AtomicCommit) -> bool {
        let mut targets = commit.publishes.iter().flat_map(|publish| publish.route.queues.iter());
        !targets.any(|queue| self.has_publishes_for(queue.group))
            && commit.pass_hold(self.driver.router.sessions().move_hold())
    }

    /// Sends a commit that settles the deliveries with these tags.
    pub fn send_atomic_commit(
        &mut self,
        mut commit: AtomicCommit,
        settlements: &[(u64, Settlement)],
    ) -> Result<(), BrokerError> {
        match self.consuming.take_all(settlements) {
            Some(taken) => self.send_commit(commit, taken),
            None => {
                commit.end();
                Err(self.refuse_commit(&commit.source, CommitRefusal::NotHeld))
            }
        }
    }

    pub(super) fn send_commit(
        &mut self,
        mut commit: AtomicCommit,
        settlements: Vec<(u64, Unacked, Settlement)>,
    ) -> Result<(), BrokerError> {
        commit.follow_deletions(self.driver.router.metadata());
        for BufferedPublish { route, message, .. } in &mut commit.publishes {
            body_id::assign(message, &route.queues, &self.driver.router.flags);
        }

        let correlation = match self.request_commit(&commit, &settlements) {
            Ok(correlation) => correlation,
            Err(reason) => {
                commit.end();
                self.consuming.restore(settlements.into_iter().map(|(tag, delivery, _)| (tag, delivery)));
                return Err(self.refuse_commit(&commit.source, reason));
            }
        };

        // Forget the deliveries now, because a follower may deliver the next messages before the leader has replied.
        self.consuming.forget_committed(&mut self.driver, &mut self.reporting, &settlements);
        let acks = settlements.iter().filter(|(.., settlement)| *settlement == Settlement::Ack).count() as u64;
        self.committing.get_or_insert_default().sent = Some(SentCommit { commit, correlation, acks, reply: None });
        self.flush();
        Ok(())
    }

    /// Appends the commit to its source's stream, and returns the correlation of the reply.
    fn request_commit(
        &mut self,
        commit: &AtomicCommit,
        settlements: &[(u64, Unacked, Settlement)],
    ) -> Result<u64, CommitRefusal> {
        let source = commit.source.group;
        if !self.driver.router.metadata().has_queue(source) {
            return Err(CommitRefusal::Deleted);
        }

        let committing = self.committing.get_or_insert_default();
        debug_assert!(committing.sent.is_none(), "two commits are under way");
        committing.last_number += 1;

        let mut request =
            CommitRequest { number: committing.last_number, results: commit.results(), settlements: Vec::new() };
        for (_, delivery, settlement) in settlements {
            if delivery.group != source {
                return Err(CommitRefusal::OtherQueue);
            }
            let key = self.consuming.key_of(*delivery).ok_or(CommitRefusal::NotHeld)?;
            request.settle(key, *settlement, delivery.msg_id);
        }
        self.driver.command(source, QueueRequest::Commit(Arc::new(request))).ok_or(CommitRefusal::Deleted)
    }

    /// Whether the source of the commit that was sent has replied or is deleted. Until then, keep calling
    /// [`handle`](Self::handle) and [`tick`](Self::tick).
    pub fn is_commit_decided(&self) -> bool {
        let Some(sent) = self.committing.as_ref().and_then(|committing| committing.sent.as_ref()) else { return true };
        sent.reply.is_some()
            || self.driver.streams.get(&sent.commit.source.group).is_none_or(|stream| stream.is_closed())
    }

    /// Returns the outcome of a [decided](Self::is_commit_decided) commit. After a success, it does for the publishes
    /// what no queue does: it counts and traces them, returns the unroutable ones, and sends direct replies.
    pub fn finish_atomic_commit(&mut self) -> Result<(), BrokerError> {
        debug_assert!(self.is_commit_decided());
        let sent = self.committing.as_mut().and_then(|committing| committing.sent.take());
        let SentCommit { mut commit, acks, reply, .. } = sent.ok_or(Precondition::NotTransactional)?;
        // A source that was deleted has not replied.
        commit.end();

        let source = &commit.source;
        match reply {
            Some(QueueReply::Done) => {}
            Some(QueueReply::NotFound) => return Err(self.refuse_commit(source, CommitRefusal::NotHeld)),
            Some(QueueReply::Empty) | None => {
                let queue = source.name.to_string();
                return Err(Precondition::DeletedDuringCommit { queue, vhost: source.vhost.to_string() }.into());
            }
            Some(other) => return Err(unexpected(&other)),
        }

        self.driver.router.stats.totals::<AtomicCommits>().add_commit();
        self.reporting.count(source, Metric::Ack, acks);
        for BufferedPublish { route, message, mandatory } in &commit.publishes {
            // A transaction reports no tokens, but its publishes count as ones whose outcome the client has asked for.
            let options = PublishOptions { token: Some(0), mandatory: *mandatory };
            self.publishing.announce(&self.driver, &mut self.reporting, route, message, options);
        }
        self.flush();
        Ok(())
    }

    /// Records a refusal for the health checks, and returns the client's error.
    fn refuse_commit(&self, source: &QueueTarget, reason: CommitRefusal) -> BrokerError {
        self.driver.router.stats.totals::<AtomicCommits>().add_refusal(source.group, reason);
        Precondition::CommitRefused { queue: source.name.to_string(), vhost: source.vhost.to_string(), reason }.into()
    }
}
