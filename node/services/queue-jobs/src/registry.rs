//! The jobs of this node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;
use warren_management::messages::{Conditions, Reason};

use crate::error::JobError;
use crate::job::{Job, State};
use crate::spec::Spec;

/// Each holds one page of messages.
const MAX_RUNNING: usize = 8;
/// Further places for administrators, so that the slow jobs of other users cannot keep them out.
const RESERVED: usize = 8;
/// With those that have ended.
const MAX_KEPT: usize = 100;

/// What a job's task shares with those who watch it.
struct Shared {
    job: watch::Sender<Job>,
    is_cancelled: AtomicBool,
}

/// Oldest first.
#[derive(Default)]
pub struct Registry(Mutex<Vec<Arc<Shared>>>);

/// Fails if one of `jobs` is running on this queue: two would copy the same messages.
pub fn check_idle(jobs: &[Job], vhost: &str, queue: &str) -> Result<(), JobError> {
    let running = jobs.iter().find(|job| job.state == State::Running && job.vhost == vhost && job.queue == queue);
    running.map_or(Ok(()), |job| Err(JobError::Busy { id: job.id.clone() }))
}

impl Registry {
    pub fn add(&self, job: Job, is_administrator: bool) -> Result<Running, JobError> {
        let limit = MAX_RUNNING + if is_administrator { RESERVED } else { 0 };
        let mut all = self.0.lock();
        let jobs: Vec<Job> = all.iter().map(|shared| shared.job.borrow().clone()).collect();
        check_idle(&jobs, &job.vhost, &job.queue)?;
        if jobs.iter().filter(|job| job.state == State::Running).count() >= limit {
            return Err(JobError::TooMany { limit });
        }
        if jobs.len() >= MAX_KEPT
            && let Some(oldest) = jobs.iter().position(|job| job.state != State::Running)
        {
            all.remove(oldest);
        }
        let Job { id, vhost, queue, user, spec, total, .. } = &job;
        let Spec { action, to, count, rate, conditions, dry_run } = spec;
        let Conditions { reason, origin, headers, message_id, correlation_id } = conditions;
        let reason = reason.map(Reason::name);
        let headers = headers.as_ref().map(tracing::field::debug);
        tracing::info!(
            id,
            queue,
            vhost,
            user,
            total,
            ?action,
            to,
            count,
            rate,
            reason,
            origin,
            headers,
            message_id,
            correlation_id,
            dry_run,
            "queue job started"
        );
        let shared = Arc::new(Shared { job: watch::Sender::new(job), is_cancelled: AtomicBool::new(false) });
        all.push(Arc::clone(&shared));
        Ok(Running(shared))
    }

    pub fn list(&self, vhost: &str) -> Vec<Job> {
        self.0.lock().iter().map(|shared| shared.job.borrow().clone()).filter(|job| job.vhost == vhost).collect()
    }

    /// Returns once the job has ended. It finishes its batch first, so that no message is left in two queues.
    #[warren_env::boxed]
    pub async fn cancel(&self, id: &str) -> Result<Job, JobError> {
        let shared =
            self.0.lock().iter().find(|shared| shared.job.borrow().id == id).cloned().ok_or(JobError::Unknown)?;
        shared.is_cancelled.store(true, Ordering::Relaxed);
        let mut changes = shared.job.subscribe();
        changes.wait_for(|job| job.state != State::Running).await.map(|job| job.clone()).map_err(|_| JobError::Unknown)
    }
}

/// A job's place in the registry. Dropping it ends the job, so a task that is aborted does not block its queue.
pub struct Running(Arc<Shared>);

impl Running {
    pub fn update(&self, change: impl FnOnce(&mut Job)) {
        self.0.job.send_modify(change);
    }

    /// The number of messages that the job has moved or deleted so far.
    pub fn processed(&self) -> u64 {
        self.0.job.borrow().processed
    }

    pub fn is_cancelled(&self) -> bool {
        self.0.is_cancelled.load(Ordering::Relaxed)
    }

    pub fn end(&self, outcome: Result<State, JobError>) {
        self.update(|job| {
            job.error = outcome.as_ref().err().map(JobError::to_string);
            job.state = outcome.unwrap_or(State::Failed);
            (job.blocked, job.finished_at) = (false, Some(warren_env::time::wall_ms()));
            let Job { id, vhost, queue, user, state, processed, skipped, error, .. } = &*job;
            match error {
                Some(error) => tracing::warn!(id, queue, vhost, user, processed, skipped, error, "queue job failed"),
                None => tracing::info!(id, queue, vhost, user, processed, skipped, ?state, "queue job ended"),
            }
        });
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.0.job.borrow().state == State::Running {
            self.end(Err(JobError::Interrupted));
        }
    }
}
