//! Moves a running queue between this node's classic store and a Raft group whose only member is here.
//!
//! 1. The queue's record is marked with the handover. From now on, a restarted node asks the Raft group whether the
//!    group or the classic store has the queue.
//! 2. The backlog is copied while the queue serves, in rounds, until little is left.
//! 3. The queue is frozen, the rest is copied, and its successor is built with all its sessions.
//! 4. **The commit point** is one entry in the group's log: an import, or a release.
//! 5. The side that has the queue serves, the other is deleted, and the record says so.
//!
//! The handover's [memory](super::memory) is reserved before step 1, and the reservation follows the queue's growth.
//!
//! A failure or a crash anywhere leads to step 5. Steps 2 to 4 need no other node, so no partition prolongs the freeze.

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use tokio::time::sleep;
use warren_env::time::Instant;
use warren_memory::reservations::Reservation;
use warren_metastore::records::{Conversion, Handover, Member, Queue, Stored};
use warren_proto::ids::{GroupId, Incarnation, MemberUid};
use warren_queue_host::queue::group::HandoverStep;
use warren_queues::quorum::OLDEST_SERVED;

use super::copy::{Copier, blocking, sync_store};
use super::member::SoleMember;
use super::{Mirroring, StepError};

/// The copy has caught up when at most this many chunks are left. They are copied in the last freeze.
const FINAL_CHUNKS: u64 = 2;
/// How long publishers are held back at a time once they outrun the copy. It doubles with each round that gains too
/// little.
const MIN_THROTTLE: Duration = Duration::from_millis(20);
const MAX_THROTTLE: Duration = Duration::from_millis(1280);
/// The longest time between two such freezes. A session that the queue does not know yet retries within it.
const MAX_FREEZE_GAP: Duration = Duration::from_millis(200);
/// How long a frozen queue waits for its dead letters. They may be routed back to it, and then cannot leave.
const DEAD_LETTER_TIMEOUT: Duration = Duration::from_millis(250);
/// How often that wait may time out before the copy is given up.
const DEAD_LETTER_ATTEMPTS: u32 = 20;
const DEAD_LETTER_RETRY_DELAY: Duration = Duration::from_secs(1);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(2);
const RETRY: Duration = Duration::from_millis(100);
/// Each report is a write to the metadata.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

impl Mirroring {
    pub(super) async fn hand_over(
        &self,
        stored: &Stored<Queue>,
        direction: Handover,
        mut memory: Reservation<'_>,
    ) -> Result<(), StepError> {
        self.check_wanted(stored.group, direction)?;

        // The handover is noted in the queue's record before anything is copied.
        let mut queue =
            stored.with_conversion(Conversion { handover: Some(direction), percent: 0, ..stored.conversion() });
        queue.home = self.me;
        queue.leader = Some(self.me);
        if direction == Handover::ToLog {
            queue = queue.with_new_log();
            let uid = MemberUid(warren_env::random::id());
            let node_incarnation = Incarnation(self.incarnation);
            queue.members = vec![Member { uid, node: self.me, node_incarnation, joined: false }];
            queue.machine_version = OLDEST_SERVED.0;
        }
        self.metadata.write(queue.update(stored.mod_revision)).await?;

        let percent = AtomicU8::new(0);
        let started = Instant::now();
        let prepared = tokio::select! { prepared = self.prepare(&queue, direction, &percent, &mut memory) => prepared,
            never = self.report_progress(queue.group, &percent) => match never {},
        };

        // If preparing failed, no import was proposed. The classic store then still has the queue, and the member need
        // not be asked.
        let unchanged = (prepared.is_err() && direction == Handover::ToLog).then_some(false);
        let outcome = async { self.commit(&queue, prepared?, started, memory.bytes()).await }.await;
        let in_log = outcome.as_ref().ok().copied().or(unchanged);

        // If the outcome is unknown, the reservation is released now: asking the member has no time limit, and must not
        // keep other conversions waiting.
        let _memory = in_log.map(|_| memory);
        self.conclude_handover(queue.group, in_log).await?;
        if outcome? == (direction == Handover::ToLog) { Ok(()) } else { Err(StepError::Stopped) }
    }

    pub(super) fn check_wanted(&self, group: GroupId, direction: Handover) -> Result<(), StepError> {
        let queue = self.metadata.queue_of_group(group).ok_or(StepError::Stopped)?;
        if self.placer.wanted_mirrors(&queue).is_some() != (direction == Handover::ToLog) {
            return Err(StepError::Superseded);
        }
        self.check_headroom(&queue)
    }

    /// The queue's only Raft member. `None` if it has none, or the member was lost with this node's data directory.
    pub(super) fn sole_member(&self, queue: &Queue) -> Option<SoleMember<'_>> {
        let member = queue.members.first().filter(|member| member.node_incarnation.0 == self.incarnation)?;
        Some(SoleMember { hosts: &self.hosts, group: queue.group, uid: member.uid })
    }

    /// This node's member of a queue that is in its log, whether or not there are others.
    pub(super) fn own_member(&self, queue: &Queue) -> Option<SoleMember<'_>> {
        let member = queue.members.iter().find(|member| member.node == self.me && queue.location().is_group())?;
        Some(SoleMember { hosts: &self.hosts, group: queue.group, uid: member.uid })
    }

    /// Steps 2 and 3. Returns the commit point, and since when the queue is frozen.
    async fn prepare(
        &self,
        queue: &Queue,
        direction: Handover,
        percent: &AtomicU8,
        memory: &mut Reservation<'_>,
    ) -> Result<(HandoverStep, Instant), StepError> {
        let started = Instant::now();
        let member = self.sole_member(queue).ok_or(StepError::Stopped)?;
        let group = queue.group;
        while !member.leads() && started.elapsed() < ELECTION_TIMEOUT && self.metadata.has_queue(group) {
            // Many handovers may be waiting, so each polls less often the longer it takes.
            sleep((started.elapsed() / 4).clamp(POLL, RETRY)).await;
        }

        if direction == Handover::ToStore {
            blocking(&self.classic, move |host| host.discard(group)).await?;
        }
        let gives_ids = direction == Handover::ToLog && self.logs_share_bodies();
        let mut copier = Copier::new(queue, direction, &self.classic, member, gives_ids);
        for _ in 0..DEAD_LETTER_ATTEMPTS {
            catch_up(&mut copier, memory, percent, || self.check_wanted(group, direction)).await?;

            let frozen_at = Instant::now();
            if freeze_and_drain(&copier).await? {
                copier.scan(memory).await?;
                while copier.chunks_left() > 0 {
                    copier.copy_chunk().await?;
                }
                return Ok((copier.prepare().await?, frozen_at));
            }

            // Resume the queue before the next attempt, since its pending dead letters may be routed to this very
            // queue.
            copier.resume().await?;
            sleep(DEAD_LETTER_RETRY_DELAY).await;
        }
        Err(StepError::DeadLetters)
    }

    /// Step 4. Returns whether the group has the queue.
    async fn commit(
        &self,
        queue: &Queue,
        (commit, frozen_at): (HandoverStep, Instant),
        started: Instant,
        memory: usize,
    ) -> Result<bool, StepError> {
        let member = self.sole_member(queue).ok_or(StepError::Stopped)?;
        tracing::debug!(queue = %queue.name, vhost = %queue.vhost, frozen_for = ?frozen_at.elapsed(), "conversion prepared");
        warren_raft::failpoint!("handover.prepared", Err(StepError::Stopped));
        let in_log = member.custody_after(commit).await?;

        let took = started.elapsed();
        let paused = frozen_at.elapsed();
        tracing::info!(queue = %queue.name, vhost = %queue.vhost, mirrored = in_log, ?took, ?paused, memory, "queue converted");
        warren_raft::failpoint!("handover.committed", Err(StepError::Stopped));
        Ok(in_log)
    }

    async fn report_progress(&self, group: GroupId, percent: &AtomicU8) -> ! {
        loop {
            sleep(PROGRESS_INTERVAL).await;
            let percent = percent.load(Ordering::Relaxed);
            if let Some(stored) =
                self.metadata.queue_of_group(group).filter(|queue| queue.conversion().percent < percent)
            {
                let queue = stored.with_conversion(Conversion { percent, ..stored.conversion() });
                let _ = self.metadata.write(queue.update(stored.mod_revision)).await;
            }
        }
    }

    /// Step 5, which can be repeated. `in_log`: whether the group has the queue, if that is known.
    pub(super) async fn conclude_handover(&self, group: GroupId, in_log: Option<bool>) -> Result<(), StepError> {
        let in_log = if in_log.is_some() { in_log } else { self.ask_for_custody(group).await };
        if in_log == Some(true) || !self.metadata.has_queue(group) {
            blocking(&self.classic, move |host| host.discard(group)).await?;
            sync_store(&self.classic, Default::default()).await?;
        } else if in_log == Some(false) {
            self.classic.resume(group);
            if self.quarantine.is_corrupted(group) {
                self.quarantine.note_foreign(group);
            }
        }
        let (Some(stored), Some(in_log)) = (self.unconcluded(group), in_log) else { return Ok(()) };
        let mut queue = stored.with_conversion(Conversion { handover: None, percent: 0, ..stored.conversion() });
        if !in_log {
            queue.members = Vec::new();
            queue.founders = Vec::new();
            queue.leader = None;
        }
        match self.metadata.write(queue.update(stored.mod_revision)).await {
            // A refusal means that another write, such as a progress report, has changed the record. The next step then
            // concludes the handover again.
            Ok(_) | Err(warren_cluster::metadata::WriteError::Refused(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn unconcluded(&self, group: GroupId) -> Option<std::sync::Arc<Stored<Queue>>> {
        self.metadata.queue_of_group(group).filter(|queue| queue.conversion().handover.is_some())
    }

    /// Asks the member whether the group has the queue, without a time limit, since a guess could lose messages. `None`
    /// if the queue was deleted, or its record shows that the handover has been concluded meanwhile.
    async fn ask_for_custody(&self, group: GroupId) -> Option<bool> {
        let mut warn_at = Instant::now() + ELECTION_TIMEOUT;
        loop {
            let queue = self.unconcluded(group)?;
            let Some(member) = self.sole_member(&queue) else { return Some(false) };
            if let Ok(in_log) = member.custody_after(HandoverStep::Resume).await {
                return Some(in_log);
            }
            // The log cannot be read, so the classic store is the best copy. It lacks at most what followed the import.
            if self.quarantine.is_corrupted(group)
                && queue.conversion().handover == Some(Handover::ToLog)
                && self.classic.has(group)
            {
                tracing::error!(queue = %queue.name, vhost = %queue.vhost, "new replica is corrupt: the queue continues from the classic store");
                return Some(false);
            }
            if Instant::now() >= warn_at {
                warn_at = Instant::now() + ELECTION_TIMEOUT;
                tracing::error!(queue = %queue.name, vhost = %queue.vhost, "conversion waits for the queue's local replica");
            }
            sleep(RETRY).await;
        }
    }
}

/// Step 2. `check` fails if the copy is to be given up.
async fn catch_up(
    copier: &mut Copier<'_>,
    memory: &mut Reservation<'_>,
    percent: &AtomicU8,
    check: impl Fn() -> Result<(), StepError>,
) -> Result<(), StepError> {
    let mut before = u64::MAX;
    let mut throttle = Duration::ZERO;
    let mut copied = 0;

    loop {
        copier.sync().await?;
        copier.scan(memory).await?;
        let chunks = copier.chunks_left();
        let total = copied + copier.backlog.messages();

        // A round that shrank the backlog by less than a quarter means that publishers outrun the copy.
        if chunks > before - before / 4 {
            throttle = (throttle * 2).clamp(MIN_THROTTLE, MAX_THROTTLE);
        }
        if chunks <= FINAL_CHUNKS {
            return Ok(());
        }

        while copier.chunks_left() > 0 {
            check()?;
            if throttle.is_zero() {
                copier.copy_chunk().await?;
            } else if copy_frozen(copier, memory, throttle).await? {
                return Ok(());
            }
            percent.fetch_max(((total - copier.backlog.messages()) * 99 / total) as u8, Ordering::Relaxed);
        }
        before = chunks - 1;
        copied = total;
    }
}

/// Freezes the queue and copies for about `time`. If the copy has caught up, returns true and leaves the queue frozen.
async fn copy_frozen(copier: &mut Copier<'_>, memory: &mut Reservation<'_>, time: Duration) -> Result<bool, StepError> {
    let until = Instant::now() + time;
    copier.freeze().await?;
    while copier.chunks_left() > 0 && Instant::now() < until {
        copier.copy_chunk().await?;
    }

    // The remaining time goes to messages that have arrived since the last scan. If too many are left after that, the
    // queue resumes, and the next round copies them.
    if copier.chunks_left() == 0 {
        copier.scan(memory).await?;
        while copier.chunks_left() > 0 && Instant::now() < until {
            copier.copy_chunk().await?;
        }
        if copier.chunks_left() <= FINAL_CHUNKS {
            return Ok(true);
        }
        copier.backlog = Default::default();
    }

    copier.resume().await?;
    sleep((time / 4).min(MAX_FREEZE_GAP)).await;
    Ok(false)
}

/// Returns whether the dead letters of the frozen queue have left it in time.
async fn freeze_and_drain(copier: &Copier<'_>) -> Result<bool, StepError> {
    copier.freeze().await?;
    let deadline = Instant::now() + DEAD_LETTER_TIMEOUT;
    while copier.has_dead_letters().await? {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        sleep(POLL).await;
    }
    Ok(true)
}
