//! The task of one job: page by page it selects, copies, and deletes.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use warren_broker::Broker;
use warren_broker::alarms::Work;
use warren_broker::defect::Defect;
use warren_broker::moves::{Moved, Mover, Put, QueueRoom};
use warren_broker::operations::admin::check_unprotected;
use warren_broker::queue::cursor::Cursor;
use warren_management::history::Operation;
use warren_metastore::projections::QueueTarget;
use warren_proto::message::Message;

use crate::claim::JobOwnership;
use crate::error::{JobError, Skip};
use crate::job::{Job, State};
use crate::message::Candidate;
use crate::owner::Owner;
use crate::registry::{Registry, Running};
use crate::sender::{self, Outgoing, Sender};
use crate::spec::{Action, Spec};

/// A page is also the most that a crash leaves in both queues.
const PAGE_MESSAGES: usize = 1000;
const PAGE_BYTES: usize = 1 << 20;
/// A rate is spread over so many batches a second.
const BATCHES_PER_SECOND: u32 = 10;
/// While it waits for an alarm to end, or for room in a target.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long it waits for the consumers of a full target.
const ROOM_TIMEOUT: Duration = Duration::from_secs(30);
/// How long it waits for the queue's count of unacknowledged messages.
const STATS_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a job on a queue of this node. The caller has authorised it.
#[warren_env::boxed]
pub async fn spawn(broker: &Arc<Broker>, queue: Arc<QueueTarget>, owner: Owner, spec: Spec) -> Result<Job, JobError> {
    let cursor = broker.cursor(Arc::clone(&queue)).await?;
    let job = Job {
        id: format!("{:016x}", warren_env::random::id()),
        vhost: queue.vhost.to_string(),
        queue: queue.name.to_string(),
        node: broker.name().to_owned(),
        user: owner.name.clone(),
        spec: spec.clone(),
        state: State::Running,
        blocked: false,
        error: None,
        started_at: warren_env::time::wall_ms(),
        finished_at: None,
        total: cursor.total(),
        scanned: 0,
        processed: 0,
        possible_duplicates: 0,
        skipped: 0,
        skip_reasons: Default::default(),
        messages_unacknowledged: None,
    };
    let running = broker.service::<Registry>().add(job.clone(), owner.is_administrator)?;
    // Take ownership only after the registry has admitted the job, so that a refused job does not stop a running one.
    let claim = JobOwnership::take(broker, &queue, &job).await?;

    let mut worker = Worker {
        claim,
        broker: Arc::clone(broker),
        queue,
        spec,
        cursor,
        sender: Sender::open(broker),
        owner,
        stalled_since: None,
        running,
    };
    tokio::spawn(async move {
        let outcome = worker.run().await;
        let outcome = worker.conclude(outcome).await;
        worker.record_deletion(outcome.as_ref().err());
        worker.sender.close();
        worker.running.end(outcome);
    });
    Ok(job)
}

/// What was selected from a page.
#[derive(Default)]
struct Batch {
    scanned: usize,
    ids: Vec<u64>,
    /// One for each id, unless they are to be deleted.
    copies: Vec<Outgoing>,
    /// What the copies leave in their targets.
    rooms: BTreeMap<Arc<str>, QueueRoom>,
}

/// What the cursor does at a message.
enum Step {
    Pass,
    Wait,
}

struct Worker {
    broker: Arc<Broker>,
    queue: Arc<QueueTarget>,
    spec: Spec,
    cursor: Cursor,
    sender: Sender,
    running: Running,
    claim: Option<JobOwnership>,
    owner: Owner,
    /// Set while the next message waits for room in its target.
    stalled_since: Option<Instant>,
}

impl Worker {
    /// Lists a job that deleted messages among the history's deletions, since it can empty a queue as a purge does.
    fn record_deletion(&self, error: Option<&JobError>) {
        if self.spec.action != Action::Delete || self.spec.dry_run {
            return;
        }
        Operation::event("queue.messages.deleted", &self.owner.name)
            .with("vhost", &*self.queue.vhost)
            .with("name", &*self.queue.name)
            .with("messages", self.running.processed())
            .with("error", error.map(JobError::to_string))
            .with_requester(self.owner.requester.as_ref())
            .record(&self.broker);
    }

    async fn run(&mut self) -> Result<State, JobError> {
        // Catch up, because an earlier job may have moved messages after the cursor was opened and before this job took
        // ownership.
        if self.claim.is_some() {
            self.cursor.catch_up().await?;
        }

        let rate = self.spec.rate.filter(|_| !self.spec.dry_run);
        let per_batch = rate.map_or(PAGE_MESSAGES as u64, |rate| rate.div_ceil(BATCHES_PER_SECOND).into());
        let mut left = self.spec.count.unwrap_or(u64::MAX);
        let mut scanned = 0;
        while left > 0 {
            if self.running.is_cancelled() {
                return Ok(State::Cancelled);
            }
            self.claim.as_ref().map_or(Ok(()), JobOwnership::check)?;
            self.owner.check(&self.broker, &self.queue, self.spec.action).await?;
            let is_blocked = self.spec.action != Action::Delete
                && !self.spec.dry_run
                && self.broker.alarms().pressure(Work::Publish).is_some();
            self.running.update(|job| job.blocked = is_blocked);
            if is_blocked {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            let began = Instant::now();
            let quota = per_batch.min(left) as usize;
            // Size the page by what the previous batch scanned, because the unused rest of a page has to be read again.
            let limit = if self.stalled_since.is_some() { 1 } else { quota }.max(2 * scanned).min(PAGE_MESSAGES);
            let mut charge = self.broker.sessions().budget().forwarding.charge(0);
            let page = self.cursor.page(limit, if charge.is_spent() { 0 } else { PAGE_BYTES }).await?;
            if page.is_empty() {
                break;
            }
            charge.set(page.iter().map(|(_, container)| container.len()).sum());
            let batch = self.select(page, quota).await;
            let selected = batch.ids.len() as u64;
            (left, scanned) = (left - selected, batch.scanned);
            if let Some(claim) = self.claim.as_mut().filter(|_| selected > 0) {
                claim.confirm(batch.copies.len()).await?;
            }
            self.carry_out(batch).await?;
            drop(charge);
            if let Some(to) = &self.spec.to {
                self.target(to)?;
            }
            if scanned == 0 {
                tokio::time::sleep(POLL_INTERVAL).await;
            } else if let Some(rate) = rate {
                tokio::time::sleep_until(began + Duration::from_secs(selected) / rate).await;
            }
        }

        if self.spec.conditions.has_id() && self.running.processed() == 0 {
            let stats = self.broker.queue_stats(&self.queue, STATS_TIMEOUT).await;
            self.running.update(|job| job.messages_unacknowledged = stats.ok().map(|stats| stats.unacknowledged));
        }
        Ok(State::Completed)
    }

    /// A job that was overtaken during its last batch ends as interrupted, whatever else has ended it.
    async fn conclude(&mut self, outcome: Result<State, JobError>) -> Result<State, JobError> {
        let Some(claim) = &mut self.claim else { return outcome };
        if !matches!(outcome, Err(JobError::Overtaken { .. } | JobError::CutOff { .. })) {
            claim.confirm(0).await?;
        }
        outcome
    }

    /// Moves the cursor over a page, until `quota` messages are selected or one has to wait.
    async fn select(&mut self, page: Vec<(u64, Bytes)>, quota: usize) -> Batch {
        let mut batch = Batch::default();
        for (id, container) in page {
            if batch.ids.len() == quota {
                break;
            }
            match self.consider(id, container, &mut batch).await {
                Ok(Step::Pass) => {}
                Ok(Step::Wait) => break,
                Err(skip) => self.running.update(|job| job.skip(&skip)),
            }
            self.cursor.pass(id);
            self.stalled_since = None;
            batch.scanned += 1;
        }
        self.running.update(|job| {
            job.scanned += batch.scanned as u64;
            // Raise the total if needed: consumers may have requeued messages that they held when the job started.
            job.total = job.total.max(job.scanned);
        });
        batch
    }

    async fn consider(&mut self, id: u64, container: Bytes, batch: &mut Batch) -> Result<Step, Skip> {
        let message = Message::parse(container).map_err(|_| Skip::Malformed)?;
        if !self.spec.conditions.matches(&message) {
            return Ok(Step::Pass);
        }
        if self.spec.action != Action::Delete {
            let candidate = Candidate::new(message);
            let target = self.target(self.spec.to.as_deref().or(candidate.origin()).ok_or(Skip::NeverDied)?)?;
            let message = candidate.copy(self.spec.action).ok_or(Skip::Malformed)?;
            if !self.spec.dry_run && !self.reserve(&target, message.body_size(), batch).await? {
                return Ok(Step::Wait);
            }
            let now_ms = warren_broker::clock::median_wall_ms();
            let moved = Moved::ready(message).with_asked_delay(&target, now_ms);
            // A target that refuses one copy gets no later one in this job.
            let message = moved.into_put(target.kind, Put::AfterPrevious, now_ms);
            batch.copies.push(Outgoing { id, target, message });
        }
        batch.ids.push(id);
        Ok(Step::Pass)
    }

    /// Whether a target has room for a message now. Fails if waiting for that is of no use.
    async fn reserve(&mut self, target: &QueueTarget, bytes: usize, batch: &mut Batch) -> Result<bool, Skip> {
        let queue = || target.name.to_string();
        let room = match batch.rooms.entry(Arc::clone(&target.name)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => match QueueRoom::of(&self.broker, target).await {
                Ok(room) => place.insert(room),
                Err(_) => return Err(self.sender.give_up(target, Skip::Unavailable { queue: queue() })),
            },
        };
        if room.take(bytes) {
            return Ok(true);
        }
        let waits = room.may_grow && self.stalled_since.get_or_insert_with(Instant::now).elapsed() < ROOM_TIMEOUT;
        if waits { Ok(false) } else { Err(self.sender.give_up(target, Skip::Full { queue: queue() })) }
    }

    fn target(&self, name: &str) -> Result<Arc<QueueTarget>, Skip> {
        self.sender.refusal(name).map_or_else(|| sender::target(&self.broker, &self.queue, name), Err)
    }

    async fn carry_out(&mut self, Batch { ids, copies, .. }: Batch) -> Result<(), JobError> {
        let selected = ids.len() as u64;
        if self.spec.dry_run || ids.is_empty() {
            self.count(selected, &[]);
        } else if self.spec.action == Action::Delete {
            // Check before each batch, so that a protecting policy that is set during the job saves the remaining
            // messages.
            check_unprotected(self.broker.metadata(), &self.queue.record())?;
            let deleted = self.cursor.delete(ids.into_iter().collect()).await?;
            self.count(deleted, &vec![Skip::Taken; (selected - deleted) as usize]);
        } else {
            if Defect::DeleteUnconfirmed.is_injected() {
                self.cursor.delete(ids.into_iter().collect()).await?;
            }
            let (confirmed, skips) = self.sender.send(copies).await;
            let copied = confirmed.len() as u64;
            self.count(copied, &skips);

            // Wait for a backup's hold to end before deleting the originals. The backup may have opened the targets
            // before the copies arrived, and would then miss these messages.
            let name = format!("Job on queue {:?} in vhost {:?}", self.queue.name, self.queue.vhost);
            let mut mover = Mover::new(Arc::clone(self.broker.sessions().move_hold()), &name);
            while !mover.try_release(0) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            let deleted = self.cursor.delete(confirmed.into_iter().collect()).await?;
            self.running.update(|job| job.possible_duplicates += copied - deleted);
        }
        Ok(())
    }

    fn count(&self, processed: u64, skips: &[Skip]) {
        self.running.update(|job| {
            job.processed += processed;
            skips.iter().for_each(|skip| job.skip(skip));
        });
    }
}
