//! Follows the primary in rounds. Each reads its metadata and its queues at once, so that it takes one round trip.
//!
//! The link carries only changes. After a failed request, an election on the primary or the deletion of a replicated
//! queue, the standby asks once about every queue.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use warren_broker::alarms::{Resource, Work};
use warren_broker::events::Attributed;
use warren_broker::{Broker, clock};
use warren_metastore::records::{Claim, QueueBehind, Standby};
use warren_metastore::tree::Op;
use warren_proto::ids::{GroupId, Reference};
use warren_queue_host::standby::{Copier, CopyState, Progress};

use crate::checkpoint::{Checkpoint, CheckpointState, Deleted};
use crate::error::{Error, Result};
use crate::follow::has_own_data;
use crate::link::{Remote, Urls};
use crate::link_names::LinkNames;
use crate::metadata::{Image, Plan};
use crate::origin::Shared;
use crate::protocol::{Call, ReadMetadata, Reading, Scope};
use crate::state::{self, POLL_INTERVAL};

/// The author of copied changes in the log and the history.
const COPYING_USER: &str = "warren-standby";
/// Interval at which the progress is stored. Status, metrics and a promotion go by what is stored.
const STORE_INTERVAL_MS: u64 = 500;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between rounds while nothing changes. The headers of their calls are then all that the link carries.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Rounds without a change after which that interval applies.
const ROUNDS_UNTIL_IDLE: u32 = 20;
/// Queues and virtual hosts that the record names. It is written often, so it must stay small.
const MAX_NAMED: usize = 20;
/// Clocks that differ by less count as equal. Each new offset rewrites the records that hold times.
const CLOCK_TOLERANCE_MS: i64 = 1000;
/// A deletion can take records along that are still wanted, so a reading may need several passes.
const MAX_PASSES: usize = 4;
/// Interval between warnings while a deleted queue holds the complete time back.
const DRAIN_WARNING_INTERVAL_MS: u64 = 60_000;
/// How long the first copy stays incomplete while the primary converts queues for it. One queue that cannot be converted
/// must not keep the others from being promoted. Health names it afterwards.
const CONVERSION_WAIT_MS: u64 = 600_000;

struct Follower<'a> {
    broker: &'a Broker,
    began: &'a Standby,
    /// It has a connection of its own, so that a reading does not wait behind messages.
    metadata_link: Remote,
    queue_link: Remote,
    copier: Copier,
    image: Image,
    primary_vhosts: Vec<String>,
    /// The primary's own virtual hosts, which are followed only by name.
    withheld_vhosts: Vec<String>,
    link_names: Option<LinkNames>,
    /// What the primary has sent for those two lists and the link names.
    vhosts_digest: Option<u64>,
    checkpoint: Option<Checkpoint>,
    /// The time of the last checkpoint that was reached. It may not be stored yet.
    complete_ms: u64,
    /// A local revision that had all records of that time. `None` until the next reading is applied.
    complete_revision: Option<Reference>,
    /// The copies of queues that the primary has deleted.
    obsolete: BTreeSet<GroupId>,
    progress: Option<Progress>,
    /// When all of the progress was last stored.
    stored_ms: u64,
    /// When the next warning of a drain is due. `None` while the primary has no drain.
    drain_warning_ms: Option<u64>,
    /// Rounds since the last one that brought a change.
    quiet_rounds: u32,
}

/// Runs until it is cancelled or superseded.
pub async fn run(broker: &Arc<Broker>, began: &Standby) -> Result {
    let mut follower = Follower {
        broker,
        began,
        metadata_link: Remote::of(broker, began)?,
        queue_link: Remote::of(broker, began)?,
        copier: Copier::new(Arc::clone(broker.queue_hosts()), began.epoch),
        image: Image::new(began.clock_offset_ms),
        primary_vhosts: began.other_vhosts.clone(),
        withheld_vhosts: Vec::new(),
        link_names: None,
        vhosts_digest: None,
        checkpoint: None,
        complete_ms: 0,
        complete_revision: Some(Reference(0)),
        obsolete: BTreeSet::new(),
        progress: None,
        stored_ms: 0,
        drain_warning_ms: None,
        quiet_rounds: 0,
    };

    loop {
        let is_idle = follower.quiet_rounds >= ROUNDS_UNTIL_IDLE;
        let next_round = tokio::time::sleep(if is_idle { IDLE_POLL_INTERVAL } else { POLL_INTERVAL });
        let error = follower.round().await.err();
        if warren_env::is_simulated() {
            follower.check_invariants();
        }
        if matches!(error, Some(Error::Superseded)) {
            return Err(Error::Superseded);
        }
        follower.store(error.as_ref()).await?;

        if error.is_some() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        } else if !follower.progress.as_ref().is_some_and(|progress| progress.has_more) {
            next_round.await;
        }
    }
}

impl Follower<'_> {
    async fn round(&mut self) -> Result {
        // Stop copying during an alarm. The primary's publishers know nothing of this cluster's alarms, and would fill
        // its disks or its memory.
        match self.broker.alarms().pressure(Work::Publish) {
            Some(Resource::Disk) => return Err(Error::DiskAlarm),
            Some(Resource::Memory) => return Err(Error::MemoryAlarm),
            None => {}
        }

        let standby = state::read(self.broker)?;
        // Both calls carry the revision and the heartbeat, so that a primary that was restored to an older state is
        // detected before it changes anything here.
        let revision = standby.revision.max(self.image.revision().unwrap_or_default());
        self.metadata_link.revision = revision;
        self.queue_link.revision = revision;
        self.queue_link.raise_heartbeat(self.metadata_link.heartbeat_ms().max(standby.heartbeat_ms));
        self.metadata_link.raise_heartbeat(self.queue_link.heartbeat_ms());

        // Adopt the stored complete time if an earlier metadata leader got further than this follower.
        if standby.complete_ms > self.complete_ms {
            self.set_complete(standby.complete_ms);
        }

        let groups = state::groups(self.broker);
        let awaited = self.awaited_deletions();
        let scope = if standby.all_vhosts {
            Scope { vhosts: Vec::new(), all: true }
        } else {
            state::scope(self.broker, &standby)
        };
        let request = ReadMetadata {
            scope,
            since: self.image.revision(),
            earlier: self.image.earlier_revisions(),
            vhosts_digest: self.vhosts_digest,
            deleted: awaited.clone(),
            awaits_conversions: self.complete_ms == 0 && clock::now_ms() < self.began.epoch + CONVERSION_WAIT_MS,
        };
        let requested_ms = clock::now_ms();
        let (reading, progress) = futures_util::future::join(
            read_metadata(&self.metadata_link, request),
            self.copier.round(&self.queue_link, &groups, self.complete_ms, standby.complete_ms),
        )
        .await;
        // No round counts as quiet during a planned promotion. Polling must not slow down while the primary's clients
        // wait for it to end.
        let is_quiet = standby.switchover.is_none()
            && progress.as_ref().is_ok_and(|progress| progress.copied_bytes == 0)
            && reading.as_ref().is_ok_and(|(reading, _)| reading.rows.is_empty());
        self.quiet_rounds = if is_quiet { self.quiet_rounds.saturating_add(1) } else { 0 };
        let copied = progress.map(|progress| self.progress = Some(progress));

        let (reading, received_ms) = reading?;
        let offset_ms = clock_offset(self.image.clock_offset_ms(), requested_ms, received_ms, reading.now_ms);
        self.image.set_clock_offset(offset_ms);
        self.image.load(&reading)?;
        self.image.set_shared(Shared::with(&self.broker.metadata().tree(), standby.cluster, reading.copied_revision)?);
        if reading.vhosts_digest.is_none() || reading.vhosts_digest != self.vhosts_digest {
            self.primary_vhosts = reading.vhosts;
            self.withheld_vhosts = reading.own_vhosts;
            self.link_names = reading.link_names;
            self.vhosts_digest = reading.vhosts_digest;
        }
        copied?;

        let outflows = awaited.iter().map(|group| (GroupId(*group), reading.outflows.get(group).cloned())).collect();
        let deleted = Deleted { outflows, received_ms };
        self.claim_new_vhosts(&standby).await?;
        if let Some(names) = &self.link_names {
            names.inherit(self.broker, self.began).by(COPYING_USER).await?;
        }
        self.advance_checkpoint(&deleted).by(COPYING_USER).await?;
        let Plan { deferred, obsolete, .. } = self.apply().by(COPYING_USER).await?;
        let revision = self.broker.metadata().projections().load().applied();
        self.complete_revision.get_or_insert(revision);

        if self.checkpoint.is_none() && !reading.is_draining && !reading.is_converting {
            let groups = state::groups(self.broker).into_iter().filter(|group| !obsolete.contains(group));
            let due_ms = groups.map(|group| (group, received_ms)).collect();
            self.checkpoint = Some(Checkpoint { requested_ms, due_ms, revision, deferred });
        }
        self.obsolete = obsolete;
        self.warn_of_long_drain(reading.is_draining, received_ms);
        Ok(())
    }

    /// Panics if a pending checkpoint protects fewer records than the complete time needs, since [`Self::apply`] goes
    /// by the checkpoint alone. That holds after a failed round too.
    fn check_invariants(&self) {
        let Some(checkpoint) = &self.checkpoint else { return };
        let is_later = self.complete_revision.is_some_and(|revision| revision <= checkpoint.revision);
        assert!(is_later, "a checkpoint is older than the complete time");
    }

    /// The lag grows during a drain although every copy is current, so no queue in the status explains it.
    fn warn_of_long_drain(&mut self, is_draining: bool, now_ms: u64) {
        if self.drain_warning_ms.take_if(|due_ms| is_draining && *due_ms <= now_ms).is_some() {
            tracing::warn!(
                "standby waits for the outbox of a deleted queue; start or forget the primary's stopped nodes, and \
                 check its dead-letter targets"
            );
        }
        self.drain_warning_ms =
            is_draining.then(|| self.drain_warning_ms.unwrap_or(now_ms + DRAIN_WARNING_INTERVAL_MS));
    }

    /// The groups of the checkpoint's queues that the primary has deleted since.
    fn awaited_deletions(&self) -> Vec<u64> {
        let Some(checkpoint) = &self.checkpoint else { return Vec::new() };
        self.obsolete.iter().filter(|group| checkpoint.due_ms.contains_key(group)).map(|group| group.0).collect()
    }

    /// A planned promotion has agreed on its virtual hosts, so none is added during one.
    async fn claim_new_vhosts(&mut self, standby: &Standby) -> Result {
        let broker = self.broker;
        for vhost in &self.primary_vhosts {
            let is_due = |standby: &Standby| {
                standby.all_vhosts
                    && standby.switchover.is_none()
                    && !broker.metadata().is_standby_vhost(vhost)
                    && !has_own_data(&broker.metadata().projections().load(), vhost)
            };
            if is_due(standby) {
                let claim = vec![Claim::require_no_queues(vhost), Claim::Vhost(vhost).put()];
                state::advance(broker, self.began, &|standby| {
                    Ok(if is_due(standby) { claim.clone() } else { Vec::new() })
                })
                .await?;
            }
        }
        Ok(())
    }

    /// Once the copies have reached the checkpoint, takes its time and applies its deferred commands.
    async fn advance_checkpoint(&mut self, deleted: &Deleted) -> Result {
        let Some(progress) = &self.progress else { return Ok(()) };
        let Some(mut checkpoint) = self.checkpoint.take() else { return Ok(()) };

        match checkpoint.advance(&progress.queues, deleted) {
            CheckpointState::Pending => self.checkpoint = Some(checkpoint),
            CheckpointState::Missed => {}
            CheckpointState::Reached => {
                self.set_complete(checkpoint.requested_ms);
                self.write(checkpoint.deferred).await?;
            }
        }
        Ok(())
    }

    fn set_complete(&mut self, time_ms: u64) {
        self.complete_ms = self.complete_ms.max(time_ms);
        self.complete_revision = None;
        self.checkpoint = None;
    }

    /// Makes the local metadata equal to the image, except for what the returned plan defers.
    async fn apply(&mut self) -> Result<Plan> {
        // Defer only the deletion of objects that existed at this revision. Newer ones are deleted at once, so that
        // they do not pile up while the complete time stands still.
        let revision = self.checkpoint.as_ref().map(|checkpoint| checkpoint.revision).or(self.complete_revision);
        let needed_until = revision.unwrap_or(Reference(u64::MAX));

        for _ in 0..MAX_PASSES {
            let plan = self.image.plan(self.broker, needed_until).await?;
            if plan.commands.is_empty() {
                return Ok(plan);
            }
            self.write(plan.commands).await?;
        }
        Err(Error::NotConverged)
    }

    async fn write(&mut self, commands: Vec<Vec<Op>>) -> Result {
        let revision = self.image.revision().unwrap_or_default();
        let complete_ms = self.complete_ms;
        for ops in commands {
            state::advance(self.broker, self.began, &|standby| {
                // Another node has led meanwhile, and has written a later reading.
                if standby.revision > revision || standby.complete_ms > complete_ms {
                    return Err(Error::Superseded);
                }
                standby.revision = revision;
                // Store the complete time in the same write, because deferred commands rely on it. Update `measured_ms`
                // too, since the lag is the difference between the two.
                standby.complete_ms = complete_ms;
                standby.measured_ms = clock::now_ms();
                Ok(ops.clone())
            })
            .await?;
        }
        Ok(())
    }

    /// Stores the progress if that is due, and calls off a planned promotion whose command has died.
    async fn store(&mut self, error: Option<&Error>) -> Result {
        let broker = self.broker;
        let now_ms = clock::now_ms();
        let stored = state::read(broker)?;
        let text = error.map(Error::to_string);
        if text != stored.error {
            match &text {
                Some(error) => tracing::warn!(error, "failed to follow the primary"),
                None => tracing::info!("following the primary again"),
            }
        } else if stored.switchover.is_none() && now_ms.abs_diff(self.stored_ms) < STORE_INTERVAL_MS {
            return Ok(());
        }
        self.stored_ms = now_ms;

        let other_vhosts: Vec<String> = self
            .primary_vhosts
            .iter()
            .chain(&self.withheld_vhosts)
            .filter(|vhost| !broker.metadata().is_standby_vhost(vhost))
            .take(MAX_NAMED)
            .cloned()
            .collect();
        let progress = &self.progress;
        let obsolete = &self.obsolete;
        let complete_ms = self.complete_ms;
        let image = &self.image;
        let heartbeat_ms = self.queue_link.heartbeat_ms();
        state::advance(broker, self.began, &|standby| {
            if let Some(progress) = progress {
                standby.lag_bytes = progress.lag_bytes;
                standby.behind = behind(progress, obsolete);
            }
            standby.complete_ms = standby.complete_ms.max(complete_ms);
            standby.measured_ms = now_ms;
            standby.revision = standby.revision.max(image.revision().unwrap_or_default());
            standby.heartbeat_ms = standby.heartbeat_ms.max(heartbeat_ms);
            standby.clock_offset_ms = image.clock_offset_ms();
            standby.other_vhosts.clone_from(&other_vhosts);
            standby.error.clone_from(&text);
            standby.is_halted |= matches!(error, Some(Error::PrimaryLostData));

            let is_halted = standby.is_halted;
            standby.switchover.take_if(|switchover| is_halted || switchover.deadline_ms < now_ms);
            Urls::reseal(broker, standby)?;
            Ok(Vec::new())
        })
        .await?;
        Ok(())
    }
}

/// Also returns when the reading arrived.
async fn read_metadata(link: &Remote, request: ReadMetadata) -> Result<(Reading, u64)> {
    let reply = link.call(Call::ReadMetadata(request)).await?;
    Ok((Reading::decode(reply)?, clock::now_ms()))
}

/// The known offset, unless the primary's time, read between `sent_ms` and `received_ms`, rules it out.
fn clock_offset(known_ms: i64, sent_ms: u64, received_ms: u64, primary_ms: u64) -> i64 {
    let least = sent_ms.wrapping_sub(primary_ms) as i64;
    let most = received_ms.wrapping_sub(primary_ms) as i64;
    let possible = least.saturating_sub(CLOCK_TOLERANCE_MS)..=most.saturating_add(CLOCK_TOLERANCE_MS);
    if possible.contains(&known_ms) { known_ms } else { least.midpoint(most) }
}

fn behind(progress: &Progress, obsolete: &BTreeSet<GroupId>) -> Vec<QueueBehind> {
    // Deleted queues come last, since they mostly wait for the others.
    let mut queues: Vec<_> = progress.queues.iter().collect();
    queues.sort_by_key(|queue| obsolete.contains(&queue.group));

    let queues = queues.into_iter().filter_map(|queue| {
        let state = match queue.state {
            _ if obsolete.contains(&queue.group) => "deleted_on_primary",
            CopyState::Following => return None,
            CopyState::CatchingUp => "catching_up",
            CopyState::NoLocalLeader => "no_leader",
            CopyState::NoPrimaryLeader => "no_leader_on_primary",
            CopyState::NeedsUpgrade => "needs_upgrade",
        };
        Some(QueueBehind { group: queue.group.0, state: state.to_owned(), lag_bytes: queue.lag_bytes })
    });
    queues.take(MAX_NAMED).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_offset_changes_only_when_a_reading_rules_it_out() {
        assert_eq!(clock_offset(0, 100_000, 100_100, 100_900), 0);
        assert_eq!(clock_offset(0, 100_000, 160_000, 100_050), 0, "a slow reply proves nothing");
        assert_eq!(clock_offset(0, 100_000, 100_100, 400_050), -300_000);
        assert_eq!(clock_offset(-300_000, 200_000, 200_100, 500_400), -300_000);
    }
}
