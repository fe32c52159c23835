//! Reads all that this node's replicas hold, so that damage is mended while the other replicas are still whole.
//!
//! It reads the stores and asks nothing of Raft, so hibernating groups sleep on.

use std::io;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use warren_env::random;
use warren_env::time::Instant;
use warren_proto::ids::GroupId;
use warren_proto::peer::StreamCursor;
use warren_raft::log_store::StoreError;

use super::{Context, Repairs};

/// A node that has just started needs its disk to catch up.
const FIRST_DELAY: Duration = Duration::from_mins(10);
/// From the beginning of one pass to that of the next, unless the pass takes longer.
const INTERVAL: Duration = Duration::from_hours(24);
/// Bytes of the log that are read at once.
const STEP_BYTES: u64 = 1 << 20;

/// What was read of one replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// The bytes that were read.
    pub bytes: u64,
    /// The log entries and stream segments that were found damaged. Their repair has begun.
    pub damaged: u64,
}

/// Why a replica was not read to its end. Damage is no such reason.
#[derive(Debug, thiserror::Error)]
pub enum ScrubError {
    /// The log could not be read.
    #[error(transparent)]
    Log(#[from] StoreError),
    /// A stream's files could not be read.
    #[error(transparent)]
    Stream(#[from] io::Error),
}

impl Repairs {
    /// Scrubs this node's replicas of some queues now, as fast as the disk allows. Leaves out the queues that have no
    /// replica here, or no other one.
    #[warren_env::boxed]
    pub async fn scrub(&self, cx: &Context, groups: &[GroupId]) -> Vec<(GroupId, Result<Scrubbed, ScrubError>)> {
        Pass { repairs: self, cx, rate: None }.run(groups).await
    }

    /// Scrubs all replicas at `rate` bytes a second, for ever.
    #[warren_env::boxed]
    pub async fn keep_scrubbing(self: Arc<Self>, cx: Context, rate: NonZeroU64) {
        tokio::time::sleep(FIRST_DELAY).await;

        loop {
            let began = Instant::now();
            // Start at a random replica, so that a node that keeps restarting before a pass ends does not scrub the
            // same replicas each time.
            let mut groups = cx.hosts.quorum.groups();
            let first = random::id() as usize % groups.len().max(1);
            groups.rotate_left(first);

            Pass { repairs: &self, cx: &cx, rate: Some(rate) }.run(&groups).await;
            self.stats.lock().scrub_passes += 1;
            tokio::time::sleep(INTERVAL.saturating_sub(began.elapsed())).await;
        }
    }
}

struct Pass<'a> {
    repairs: &'a Repairs,
    cx: &'a Context,
    /// In bytes a second.
    rate: Option<NonZeroU64>,
}

impl Pass<'_> {
    async fn run(&self, groups: &[GroupId]) -> Vec<(GroupId, Result<Scrubbed, ScrubError>)> {
        let mut outcomes = Vec::new();
        let mut total = Scrubbed::default();
        for &group in groups {
            let status = self.cx.hosts.quorum.status(group).filter(|status| status.membership.members.len() > 1);
            let Some(status) = status else { continue };

            let mut scrubbed = Scrubbed::default();
            let read = self.read_replica(group, status.last_index, &mut scrubbed).await;
            if let Err(error) = &read {
                tracing::warn!(%group, %error, "failed to scrub replica");
            }
            total.bytes += scrubbed.bytes;
            total.damaged += scrubbed.damaged;
            outcomes.push((group, read.map(|()| scrubbed)));
        }

        let replicas = outcomes.iter().filter(|(_, outcome)| outcome.is_ok()).count();
        if !outcomes.is_empty() {
            let Scrubbed { bytes, damaged } = total;
            tracing::info!(replicas, bytes, damaged, "scrub finished");
            let fields = || json!({"replicas": replicas, "bytes": bytes, "damaged": damaged});
            self.cx.hosts.metadata.events().history.record("scrub.finished", None, fields);
        }
        outcomes
    }

    /// Stops at what the replica held when its turn came, since a busy one may grow faster than it is read.
    async fn read_replica(&self, group: GroupId, last_index: u64, scrubbed: &mut Scrubbed) -> Result<(), ScrubError> {
        let mut next = Some(0);
        while let Some(from) = next.filter(|from| *from <= last_index) {
            let verified = self.repairs.in_store(move |store| store.verify(group, from, STEP_BYTES)).await?;
            let damaged: Vec<u64> = verified.damaged.iter().map(|(index, _)| *index).collect();
            let step = Scrubbed { bytes: verified.bytes, damaged: damaged.len() as u64 };
            if !damaged.is_empty() {
                self.repairs.suspect(group, damaged, verified.cause);
            }
            next = verified.next;
            self.count(step, scrubbed).await;
        }

        let streams = &self.cx.hosts.streams;
        let Some(replica) = streams.replica(group) else { return Ok(()) };
        let end = *replica.end.borrow();
        let mut cursor = StreamCursor::default();
        // The files of a replica that has stopped may be gone.
        while cursor.offset < end && streams.replica(group).is_some_and(|open| Arc::ptr_eq(&open, &replica)) {
            let Some(step) = streams.scrub(&replica, cursor).await? else { break };
            cursor = step.next;
            self.count(Scrubbed { bytes: step.bytes, damaged: step.found_damage.into() }, scrubbed).await;
        }
        Ok(())
    }

    /// Adds a step to the counters, and waits for as long as its bytes take at the rate.
    async fn count(&self, step: Scrubbed, scrubbed: &mut Scrubbed) {
        scrubbed.bytes += step.bytes;
        scrubbed.damaged += step.damaged;
        {
            let mut stats = self.repairs.stats.lock();
            stats.scrubbed_bytes += step.bytes;
            stats.scrub_finds += step.damaged;
        }
        if let Some(rate) = self.rate {
            tokio::time::sleep(Duration::from_secs_f64(step.bytes as f64 / rate.get() as f64)).await;
        }
    }
}
