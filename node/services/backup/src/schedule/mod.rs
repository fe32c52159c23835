//! Makes, verifies and prunes backups at fixed intervals.
//!
//! Every node watches one metadata record. When a run is due, the node whose conditional write comes first
//! has the claim, and does the work on a thread. If the claim is no longer renewed, another node starts again under
//! a new name. Two runs therefore never share an object, even if the former owner has not noticed yet.

mod claim;
mod history;
mod prune;
mod settings;
mod timetable;
mod work;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use warren_broker::Broker;
use warren_management::Actor;
use warren_management::backup_schedule::{Plan, Status};

use self::claim::Claim;
pub use self::history::history;
pub use self::settings::Settings;
use self::work::{Outcome, Work};
use crate::window::WINDOW_BYTES;
use crate::{Address, Error, Node, Progress};

/// Interval between looks at the record, and during a run at the nodes' disks.
const TICK: Duration = Duration::from_secs(1);
/// A run fails if it makes no progress for this long, since a call to a network file system can block for ever. The
/// largest message takes almost nine minutes at the lowest `backup.rate`.
const STALL_MINUTES: u64 = 10;
/// How long a node waits for a cancelled run to close its scans. The run may be stuck in a request to its store.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long it waits in all. A claim that is not released by then expires.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);

/// This node's part in the schedule.
pub struct Service {
    stop: watch::Sender<bool>,
    task: Option<JoinHandle<()>>,
}

impl Service {
    /// Does nothing without a destination.
    pub fn start(broker: &Arc<Broker>, settings: &Settings) -> Self {
        let (stop, stopping) = watch::channel(false);
        let task = settings.destination.clone().map(|destination| {
            Plan { destination: destination.to_path().display().to_string(), interval: settings.interval }
                .announce(broker);
            history::announce(broker, &destination, &settings.s3);
            tokio::spawn(
                Scheduler { broker: Arc::clone(broker), settings: settings.clone(), destination, stopping }.run(),
            )
        });
        Service { stop, task }
    }

    /// Cancels this node's run, and leaves it to another node.
    #[warren_env::boxed]
    pub async fn stop(&mut self) {
        self.stop.send_replace(true);
        if let Some(mut task) = self.task.take() {
            let _ = tokio::time::timeout(STOP_TIMEOUT, &mut task).await;
            task.abort();
        }
    }
}

struct Scheduler {
    broker: Arc<Broker>,
    settings: Settings,
    destination: Address,
    stopping: watch::Receiver<bool>,
}

impl Scheduler {
    async fn run(self) {
        while tokio::time::timeout(TICK, self.stopped()).await.is_err() {
            if Status::read(&self.broker).is_some()
                && !self.broker.maintenance().is_in_maintenance()
                && let Some(claim) = Claim::take_if_due(&self.broker, &self.settings, &self.destination).await
            {
                self.back_up(claim).await;
            }
        }
    }

    async fn stopped(&self) {
        let _ = self.stopping.clone().wait_for(|is_stopping| *is_stopping).await;
    }

    async fn back_up(&self, claim: Claim<'_>) {
        // One page may exceed this charge. The watermark leaves room beside the budget for the largest message.
        let _pages = self.broker.sessions().budget().forwarding.charge(WINDOW_BYTES);
        let progress = Arc::new(Progress::default());
        let work = Work {
            settings: self.settings.clone(),
            destination: self.destination.clone(),
            schedule: claim.schedule.clone(),
            last_clean: claim.last_clean.clone(),
            progress: Arc::clone(&progress),
        };
        let mut work = std::pin::pin!(work.run(&self.broker));

        let guarded = async {
            tokio::select! {
                outcome = &mut work => outcome,
                error = self.await_full_disk(&progress) => {
                    progress.cancel();
                    let outcome = (&mut work).await;
                    Outcome { backup: outcome.backup.map_err(|_| error), ..outcome }
                }
            }
        };
        let ended = tokio::select! {
            outcome = guarded => Some(outcome),
            error = await_stall(&progress) => {
                // The thread is left behind. It closes its scans now, and ends if its call ever returns.
                progress.cancel();
                Some(Outcome { backup: Err(error), pruning: Ok(()) })
            }
            () = claim.renew_until_lost() => None,
            () = self.stopped() => None,
        };

        match ended {
            Some(outcome) => claim.finish(outcome).await,
            None => {
                progress.cancel();
                let _ = tokio::time::timeout(CANCEL_TIMEOUT, work).await;
                claim.release().await;
            }
        }
    }

    /// Open scans keep consumed messages on disk, and a backup must not cause the alarm that blocks publishers.
    async fn await_full_disk(&self, progress: &Progress) -> Error {
        let node = operator(Arc::clone(&self.broker));
        loop {
            tokio::time::sleep(TICK).await;
            if progress.status().phase == "copying"
                && let Some(node) = node.find_full_disk().await
            {
                return Error::NearDiskAlarm { node };
            }
        }
    }
}

async fn await_stall(progress: &Progress) -> Error {
    // Minutes are counted in place of time, which also passes while the process is paused.
    let mut idle_minutes = 0;
    while idle_minutes < STALL_MINUTES {
        let steps = progress.steps();
        tokio::time::sleep(Duration::from_secs(60)).await;
        idle_minutes = if progress.steps() == steps { idle_minutes + 1 } else { 0 };
    }
    Error::Stalled { minutes: STALL_MINUTES }
}

/// The node as the schedule uses it. It imports no messages, so their size does not matter.
fn operator(broker: Arc<Broker>) -> Node {
    Node { broker, actor: Actor::Internal, max_message_size: 0 }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_run_goes_on_and_a_stuck_one_fails() {
        let progress = Progress::default();
        let mut stall = std::pin::pin!(await_stall(&progress));
        let minutes = |count: u64| Duration::from_secs(60 * count);
        for _ in 0..3 {
            assert!(timeout(minutes(STALL_MINUTES - 1), &mut stall).await.is_err());
            progress.step().unwrap();
        }

        assert!(matches!(timeout(minutes(STALL_MINUTES + 2), stall).await, Ok(Error::Stalled { .. })));
    }
}
