//! When a write gives up.
//!
//! Waiting behind other writes is flow control, so the default timeout counts from the last write that this node has
//! completed. Without a majority none completes, and the timeout runs out as a fixed one would.

use tokio::time::{Instant, sleep_until};

use super::{Metadata, WriteError};

#[derive(Clone, Copy)]
pub(super) enum Deadline {
    /// The caller's own.
    At(Instant),
    /// That of the [limits](super::WriteLimits), for a write that began to wait at this time.
    Since(Instant),
}

impl Metadata {
    /// Awaits `work`, which is part of a write that has waited `since` then, for as long as that write may wait.
    pub async fn within_timeout<T>(&self, since: Instant, work: impl Future<Output = T>) -> Result<T, WriteError> {
        if self.fails_fast() {
            return Err(WriteError::NoQuorum);
        }
        tokio::select! {
            biased;
            done = work => Ok(done),
            () = self.passes(Deadline::Since(since)) => Err(self.timeout_error()),
        }
    }

    /// When this node last completed a write, or `since` if that is later.
    pub fn last_progress(&self, since: Instant) -> Instant {
        self.shared.completed_at.lock().unwrap_or(since).max(since)
    }

    /// The time of `deadline` if no further write completes.
    pub(super) fn time_of(&self, deadline: Deadline) -> Instant {
        match deadline {
            Deadline::At(time) => time,
            Deadline::Since(since) if self.limits.is_timeout_set => since + self.limits.timeout,
            Deadline::Since(since) => self.last_progress(since) + self.limits.timeout,
        }
    }

    pub(super) async fn passes(&self, deadline: Deadline) {
        while Instant::now() < self.time_of(deadline) {
            sleep_until(self.time_of(deadline)).await;
        }
    }

    /// The error for a write that was given up. It blames a lost majority only if this node sees none.
    pub fn timeout_error(&self) -> WriteError {
        if !self.is_legacy() && self.reaches_leader() { WriteError::Slow } else { WriteError::Timeout }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use warren_proto::ids::NodeId;

    use super::*;
    use crate::metadata::WriteLimits;

    #[tokio::test(start_paused = true)]
    async fn only_the_default_timeout_is_put_off_while_other_writes_complete() {
        for (is_timeout_set, busy_s, fails_after_s) in [(false, 100, 130), (false, 0, 30), (true, 100, 30)] {
            let limits = WriteLimits { timeout: Duration::from_secs(30), is_timeout_set, fail_fast_after: None };
            let metadata = Metadata::new(NodeId(1), 7, limits, Default::default());
            let others = async {
                for _ in 0..busy_s {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    *metadata.shared.completed_at.lock() = Some(Instant::now());
                }
                pending::<()>().await;
            };

            let since = Instant::now();
            assert!(matches!(metadata.within_timeout(since, others).await, Err(WriteError::Timeout)));
            assert_eq!(since.elapsed().as_secs(), fails_after_s);
        }
    }
}
