//! Ensures that only one job works on a replicated queue, also while a job's node is paused or cut off.
//!
//! Such a node looks like a lost one, whose job the operator has to start again. So a new job does not wait for it, but
//! writes its own id into the metadata. Each job reads that id consistently before a batch and at its end. The only
//! batch that two jobs can share is then the one that the older had begun.

use std::sync::Arc;
use std::time::Duration;

use warren_broker::Broker;
use warren_broker::metadata::{Metadata, WriteError};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::LatestJob;

use crate::error::JobError;
use crate::job::Job;

const FENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// Several short attempts in place of a long one, which a pause of this node would use up.
const FENCE_ATTEMPTS: usize = 6;

/// A job's right to take the messages of its queue.
pub struct JobOwnership {
    metadata: Metadata,
    queue: Arc<QueueTarget>,
    id: String,
    /// Copies that the job has sent since the claim was last confirmed. A successor may have sent them too.
    exposed: usize,
}

fn timeout_of(error: &WriteError) -> JobError {
    if matches!(error, WriteError::Slow) { JobError::SlowMetadata } else { JobError::NoMajority }
}

impl JobOwnership {
    /// Takes the queue from any earlier job. `None` for a dry run, which takes nothing, and for a queue without
    /// replicas, whose jobs are all in one node's registry.
    pub async fn take(broker: &Broker, queue: &Arc<QueueTarget>, job: &Job) -> Result<Option<Self>, JobError> {
        if job.spec.dry_run || !queue.location().is_group() {
            return Ok(None);
        }

        let metadata = broker.metadata().clone();
        metadata.fence(FENCE_TIMEOUT).await.map_err(|error| timeout_of(&error))?;
        let write = LatestJob::replace(&metadata.tree(), &job.vhost, &job.queue, &job.id);
        match metadata.write(write).await {
            Ok(_) => Ok(Some(JobOwnership { metadata, queue: Arc::clone(queue), id: job.id.clone(), exposed: 0 })),
            Err(WriteError::Refused(_) | WriteError::Standby) => Err(JobError::ClaimRefused),
            Err(error) => Err(timeout_of(&error)),
        }
    }

    /// Fails if this node has heard of a later job.
    pub fn check(&self) -> Result<(), JobError> {
        match LatestJob::get(&self.metadata.tree(), &self.queue.vhost, &self.queue.name)? {
            Some(latest) if latest.id != self.id => Err(JobError::Overtaken { by: latest.id, copies: self.exposed }),
            // A missing record means that the queue was deleted, which the job's cursor reports.
            _ => Ok(()),
        }
    }

    /// Fails unless a majority confirms that there is no later job. The caller may then send so many `copies`.
    pub async fn confirm(&mut self, copies: usize) -> Result<(), JobError> {
        for _ in 0..FENCE_ATTEMPTS {
            if self.metadata.fence(FENCE_TIMEOUT).await.is_ok() {
                self.check()?;
                self.exposed = copies;
                return Ok(());
            }
        }
        Err(JobError::CutOff { copies: self.exposed })
    }
}
