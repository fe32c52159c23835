//! Drives a host's shards, writer and bulk worker from one task, in virtual time.
//!
//! Dropping the runtime is a crash: what waits for the writer is lost. Nothing watches for a stalled disk, because a
//! write is one step and no time passes within a step.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedReceiver;
use warren_env::time::Instant;
use warren_files::simulation::Disk;

use super::bulk::BulkWorker;
use super::clock;
use super::mailbox::{Inbox, Mailbox, SharedCore};
use super::shard::Next;
use super::workers::Workers;
use super::writer::{PendingWrite, Writer};
use crate::disk::TimedWrite;
use crate::machine::StateMachine;

/// How long a batch waits for its write. Messages overtake it meanwhile, as they do a real sync, and a crash loses it.
const WRITE_DELAY: Duration = Duration::from_millis(1);

/// A handle on the task. It does not keep the workers alive, whose hooks may hold the host.
pub(super) struct Task {
    steps: Weak<Mutex<dyn Stop>>,
    wake: Arc<Notify>,
}

/// Hides the type of the state machine from [`Task`].
trait Stop: Send {
    fn stop(&mut self);
}

impl Task {
    pub fn spawn<M: StateMachine>(Workers { shards, writer, to_write, bulk }: Workers<M>) -> Self {
        let wake = Arc::new(Notify::new());
        shards.iter().for_each(|(inbox, _)| inbox.notify(wake.clone()));
        let steps = Arc::new(Mutex::new(Steps {
            shards: shards.into_iter().map(|(inbox, core)| Shard { inbox, core, sleeps_until: None }).collect(),
            log: Some(Log { writer, queue: to_write, write_at: None, timed: None }),
            bulk: Some(bulk),
        }));

        let task = Task { steps: Arc::downgrade(&steps) as Weak<Mutex<Steps<M>>>, wake: wake.clone() };
        tokio::spawn(async move {
            loop {
                let Some(next) = steps.lock().step() else { return };
                if next > Instant::now() {
                    let _ = tokio::time::timeout_at(next, wake.notified()).await;
                } else {
                    tokio::task::yield_now().await;
                }
            }
        });
        task
    }

    /// Takes all remaining steps here: the caller blocks the thread that the task would run on.
    pub fn stop(&self) {
        if let Some(steps) = self.steps.upgrade() {
            steps.lock().stop();
        }
        self.wake.notify_one();
    }
}

/// The workers that have not ended.
struct Steps<M: StateMachine> {
    shards: Vec<Shard<M>>,
    log: Option<Log>,
    bulk: Option<BulkWorker<M>>,
}

impl<M: StateMachine> Steps<M> {
    /// Lets each worker take a step. Returns when the next one is due, or `None` once all have ended.
    fn step(&mut self) -> Option<Instant> {
        let now = Instant::now();
        let log = self.log.as_mut()?;
        let mut due = Vec::new();
        for mut shard in std::mem::take(&mut self.shards) {
            match shard.step(now) {
                Some(next) => {
                    due.push(next);
                    self.shards.push(shard);
                }
                None => shard.stop(),
            }
        }
        if self.shards.is_empty() {
            self.stop();
            return None;
        }

        due.extend(log.step(now));
        due.extend(self.step_bulk(now));
        due.into_iter().min()
    }

    fn step_bulk(&mut self, now: Instant) -> Option<Instant> {
        // Skip the worker while a mailbox is full, since its reply would block the only thread. The full shard has a
        // step due anyway.
        let bulk = self.bulk.as_mut().filter(|bulk| !bulk.shards.iter().any(Mailbox::is_full))?;
        let job = bulk.queue.try_recv().ok();
        if job.is_none() && now < bulk.next_maintenance {
            return Some(bulk.next_maintenance);
        }
        if !bulk.step(job) {
            self.bulk = None;
        }
        Some(now)
    }
}

impl<M: StateMachine> Stop for Steps<M> {
    fn stop(&mut self) {
        let Some(mut log) = self.log.take() else { return };
        for shard in self.shards.drain(..) {
            // Deliver the waiting mail before stopping, as a shard's real thread would.
            while shard.inbox.has_mail()
                && shard.core.lock().as_mut().is_some_and(|core| core.round(&shard.inbox, None))
            {}
            shard.stop();
        }
        log.flush();
        self.bulk = None;
    }
}

struct Shard<M: StateMachine> {
    inbox: Inbox<M>,
    core: SharedCore<M>,
    /// Set while a thread would be waiting for mail.
    sleeps_until: Option<Instant>,
}

impl<M: StateMachine> Shard<M> {
    /// Runs one iteration of [`shard::run`](super::shard::run). Instead of waiting, it returns the time of the next
    /// step, or `None` if the shard is to stop.
    fn step(&mut self, now: Instant) -> Option<Instant> {
        let mut locked = self.core.lock();
        let core = locked.as_mut()?;
        if self.sleeps_until.is_none()
            && let Next::Sleep(until) = core.plan()
        {
            self.sleeps_until = Some(until);
        }

        if self.sleeps_until.is_some_and(|until| now < until) && !self.inbox.has_mail() {
            return self.sleeps_until;
        }
        self.sleeps_until = None;
        core.round(&self.inbox, None).then_some(now)
    }

    fn stop(self) {
        let core = self.core.lock().take();
        if let Some(core) = core {
            core.stop();
        }
    }
}

impl<M: StateMachine> Drop for Shard<M> {
    fn drop(&mut self) {
        // Drop the shard's core explicitly. After a simulated crash the mailboxes would keep it alive, and senders
        // would go on running its rounds.
        let core = self.core.lock().take();
        drop(core);
        self.inbox.close();
    }
}

struct Log {
    writer: Writer,
    queue: UnboundedReceiver<PendingWrite>,
    /// When the batches that wait are written.
    write_at: Option<Instant>,
    /// The write itself takes no time, so the wait for it is what the disk is measured by.
    timed: Option<TimedWrite>,
}

impl Log {
    /// Returns when the next step is due; `None` while nothing waits.
    fn step(&mut self, now: Instant) -> Option<Instant> {
        if self.write_at.take_if(|at| *at <= now).is_some() {
            self.write();
            if let Some(timed) = self.timed.take() {
                self.writer.health().end_write(timed, clock::local_ms());
            }
            return Some(now);
        }

        if !self.queue.is_empty() {
            self.timed.get_or_insert_with(|| self.writer.health().begin_write(0, clock::local_ms()));
        }
        (!self.queue.is_empty())
            .then(|| *self.write_at.get_or_insert_with(|| now + WRITE_DELAY + Disk::current_latency()))
    }

    /// False if nothing waits.
    fn write(&mut self) -> bool {
        self.queue.try_recv().map(|first| self.writer.step(first, &mut self.queue)).is_ok()
    }

    fn flush(&mut self) {
        while self.write() {}
    }
}
