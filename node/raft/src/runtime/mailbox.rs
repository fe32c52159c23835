//! A shard's mailbox.
//!
//! If a shard [works in place](super::HostConfig::in_place), brief mail bypasses its thread by flat combining: the
//! sender adds the mail to a list and tries the shard's lock, and whoever holds that lock runs a round for the whole
//! list. The shard's thread is left with longer work and the ticks.

#![allow(clippy::result_large_err, reason = "giving the mail back is the point")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::time::Duration;

use crossbeam_channel::{Receiver, Select, SelectTimeoutError, SendTimeoutError, Sender, TrySendError};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::runtime::Handle;
use warren_env::time::Instant;

use super::shard::{Core, Mail};
use crate::machine::StateMachine;

/// Mails that may wait for a shard's thread; what does not fit is given back to its sender.
const MAILS: usize = 16 * 1024;
/// The most mails in a [`Combiner`].
const MAX_PENDING: usize = 1024;
/// Mails taken in before the driver is polled.
const MAILS_PER_ROUND: usize = 4096;
/// Rounds that a sender runs before it leaves the rest to the shard's thread.
const ROUNDS_IN_PLACE: usize = 8;

/// Wakes a shard whose mailbox may be empty.
pub(super) trait Waker: Send + Sync {
    fn wake(&self);
}

/// A shard's state. It is `None` once the shard has stopped.
pub(super) type SharedCore<M> = Arc<Mutex<Option<Core<M>>>>;

/// Creates both ends of a shard's mailbox. With `in_place`, senders may run its rounds.
pub(super) fn mailbox<M: StateMachine>(core: &SharedCore<M>, in_place: bool) -> (Inbox<M>, Mailbox<M>) {
    let (sender, receiver) = crossbeam_channel::bounded(MAILS);
    let shared = Arc::new(Shared {
        is_woken: AtomicBool::new(false),
        queued: AtomicUsize::new(0),
        combiner: in_place.then(|| Combiner {
            pending: Mutex::default(),
            deferred: AtomicBool::new(false),
            core: core.clone(),
        }),
        #[cfg(feature = "simulation")]
        task: std::sync::OnceLock::new(),
    });
    (Inbox { mails: receiver, shared: shared.clone() }, Mailbox { mails: sender, shared })
}

/// See [`mailbox`].
pub(super) struct Mailbox<M: StateMachine> {
    mails: Sender<Mail<M>>,
    shared: Arc<Shared<M>>,
}

/// The thread's end of a [`mailbox`].
pub(super) struct Inbox<M: StateMachine> {
    mails: Receiver<Mail<M>>,
    shared: Arc<Shared<M>>,
}

struct Shared<M: StateMachine> {
    /// A [`Mail::Wake`] is on its way to the thread, so another is not needed.
    is_woken: AtomicBool,
    /// Mails that the thread has not delivered yet. While there are any, no mail is handled in place, or it would
    /// overtake them.
    queued: AtomicUsize,
    combiner: Option<Combiner<M>>,
    /// Wakes the task that takes the threads' place on a simulated host.
    #[cfg(feature = "simulation")]
    task: std::sync::OnceLock<Arc<tokio::sync::Notify>>,
}

impl<M: StateMachine> Shared<M> {
    /// Threads are woken by their channels; a simulated host's task needs this call.
    fn wake_task(&self) {
        #[cfg(feature = "simulation")]
        if let Some(task) = self.task.get() {
            task.notify_one();
        }
    }
}

/// The mail that is handled in place.
struct Combiner<M: StateMachine> {
    /// Every thread that unlocks the core checks this list afterwards.
    pending: Mutex<Vec<Mail<M>>>,
    /// Whether a task has been spawned to handle the pending mail.
    deferred: AtomicBool,
    core: SharedCore<M>,
}

/// Handles the pending mail when it is dropped, so that requests are not stranded by a runtime that shuts down.
struct DeferredWork<M: StateMachine>(Mailbox<M>);

impl<M: StateMachine> Drop for DeferredWork<M> {
    fn drop(&mut self) {
        if let Some(combiner) = &self.0.shared.combiner {
            combiner.deferred.store(false, Ordering::SeqCst);
            self.0.work(combiner);
        }
    }
}

impl<M: StateMachine> Clone for Mailbox<M> {
    fn clone(&self) -> Self {
        Mailbox { mails: self.mails.clone(), shared: self.shared.clone() }
    }
}

/// Sends mail to a shard.
///
/// A sender may do the shard's work itself, so the whole driver lies behind these methods. The host's handle calls them
/// through `dyn`, and only the crate that starts a host compiles its driver.
pub(super) trait MailSender<M: StateMachine>: Send + Sync {
    /// Hands a mail over, or gives it back. Never blocks.
    fn try_send(&self, mail: Mail<M>) -> Result<(), TrySendError<Mail<M>>>;

    /// Hands a mail over, and waits while the mailbox is full. Without effect where the shard has stopped.
    fn send(&self, mail: Mail<M>);

    /// Like `send`, but waits for at most `timeout`.
    fn send_timeout(&self, mail: Mail<M>, timeout: Duration) -> Result<(), SendTimeoutError<Mail<M>>>;

    /// Mails that wait for the thread.
    fn len(&self) -> usize;
}

impl<M: StateMachine> MailSender<M> for Mailbox<M> {
    fn try_send(&self, mail: Mail<M>) -> Result<(), TrySendError<Mail<M>>> {
        match self.in_place(mail) {
            Some(mail) => self.post(|| self.mails.try_send(mail)),
            None => Ok(()),
        }
    }

    fn send(&self, mail: Mail<M>) {
        let _ = self.post(|| self.mails.send(mail));
    }

    fn send_timeout(&self, mail: Mail<M>, timeout: Duration) -> Result<(), SendTimeoutError<Mail<M>>> {
        self.post(|| self.mails.send_timeout(mail, timeout))
    }

    fn len(&self) -> usize {
        self.mails.len()
    }
}

impl<M: StateMachine> Mailbox<M> {
    /// Whether [`send`](Self::send) would wait.
    #[cfg(feature = "simulation")]
    pub fn is_full(&self) -> bool {
        self.mails.is_full()
    }

    fn post<E>(&self, send: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        self.shared.queued.fetch_add(1, Ordering::SeqCst);
        self.shared.wake_task();
        send().inspect_err(|_| {
            self.shared.queued.fetch_sub(1, Ordering::SeqCst);
        })
    }

    /// Takes a mail to be handled in place, or returns it if it is for the shard's thread.
    fn in_place(&self, mail: Mail<M>) -> Option<Mail<M>> {
        let Some(combiner) = self.shared.combiner.as_ref().filter(|_| mail.is_brief()) else { return Some(mail) };
        // This mail must not overtake mail that is queued for the thread.
        if self.shared.queued.load(Ordering::SeqCst) > 0 {
            return Some(mail);
        }

        let is_request = matches!(mail, Mail::Request(..));
        if let Err(mail) = combiner.push(mail) {
            return Some(mail);
        }
        match Handle::try_current() {
            Ok(runtime) if is_request => self.defer_work(combiner, &runtime),
            _ => self.work(combiner),
        }
        None
    }

    /// Handles the pending mail once the runtime has run its other ready tasks and polled its sockets. Requests that
    /// arrive together then share an entry and a sync. Their clients get replies together, so their next requests tend
    /// to be batched too.
    fn defer_work(&self, combiner: &Combiner<M>, runtime: &Handle) {
        if !combiner.deferred.swap(true, Ordering::SeqCst) {
            let work = DeferredWork(self.clone());
            runtime.spawn(async move {
                tokio::task::yield_now().await;
                drop(work);
            });
        }
    }

    /// Runs rounds for the pending mail, unless another thread holds the core.
    fn work(&self, combiner: &Combiner<M>) {
        for _ in 0..ROUNDS_IN_PLACE {
            if combiner.is_empty() {
                return;
            }

            // Pairs with the fence after each unlock: either the holder sees this mail, or the lock is free here.
            fence(Ordering::SeqCst);
            let Some(mut locked) = combiner.core.try_lock() else { return };
            let Some(core) = locked.as_mut() else {
                combiner.clear();
                return;
            };
            let Some(mails) = combiner.take_if(|mails| core.is_brief(mails)) else { break };

            core.begin();
            for mail in mails {
                core.deliver(mail);
            }
            core.work(false);
            // Wake the simulation's task, because this round may have queued work for the writer or the bulk worker.
            self.shared.wake_task();

            let needs_thread = core.needs_thread();
            drop(locked);
            fence(Ordering::SeqCst);
            if needs_thread {
                break;
            }
        }
        self.wake_thread();
    }

    /// Locks the shard for a brief round of another shard's thread. Never waits, so shards may borrow each other.
    pub fn try_borrow(&self) -> Option<Borrowed<'_, M>> {
        let locked = self.shared.combiner.as_ref()?.core.try_lock()?;
        let release = Release { mailbox: self, needs_thread: false };
        let borrowed = Borrowed { core: MutexGuard::try_map(locked, Option::as_mut).ok()?, release };
        borrowed.core.is_brief(&[]).then_some(borrowed)
    }

    fn wake_thread(&self) {
        // If the mailbox is full, the thread has a round ahead of it anyway and needs no wake-up.
        if !self.shared.is_woken.swap(true, Ordering::AcqRel) && self.post(|| self.mails.try_send(Mail::Wake)).is_err()
        {
            self.shared.is_woken.store(false, Ordering::Release);
        }
    }
}

/// A shard that another one has [locked](Mailbox::try_borrow).
pub(super) struct Borrowed<'a, M: StateMachine> {
    pub core: MappedMutexGuard<'a, Core<M>>,
    /// Declared last, so that it is dropped after the lock.
    release: Release<'a, M>,
}

impl<M: StateMachine> Drop for Borrowed<'_, M> {
    fn drop(&mut self) {
        self.release.needs_thread = self.core.needs_thread();
    }
}

/// Leaves to a shard's thread what came up while the shard was borrowed.
struct Release<'a, M: StateMachine> {
    mailbox: &'a Mailbox<M>,
    needs_thread: bool,
}

impl<M: StateMachine> Drop for Release<'_, M> {
    fn drop(&mut self) {
        fence(Ordering::SeqCst);
        if self.needs_thread || self.mailbox.shared.combiner.as_ref().is_some_and(|combiner| !combiner.is_empty()) {
            self.mailbox.wake_thread();
        }
    }
}

impl<M: StateMachine> Waker for Mailbox<M> {
    fn wake(&self) {
        if self.in_place(Mail::Wake).is_some() {
            self.wake_thread();
        }
    }
}

impl<M: StateMachine> Inbox<M> {
    /// The next mail, without waiting.
    pub fn next(&self) -> Option<Mail<M>> {
        self.mails.try_recv().ok()
    }

    /// Waits for work or the deadline, and returns the mail that ended the wait, if any. The outer `None` means that
    /// all senders are gone. The core must be unlocked.
    pub fn wait(&self, until: Instant) -> Option<Option<Mail<M>>> {
        fence(Ordering::SeqCst);
        if self.shared.combiner.as_ref().is_some_and(|combiner| !combiner.is_empty()) {
            return Some(None);
        }

        // Unlike `recv_deadline`, a `Select` parks at once. Spinning first costs four system calls for each round.
        let mut arrival = Select::new();
        arrival.recv(&self.mails);
        match arrival.select_deadline(until.into_std()) {
            Ok(ready) => ready.recv(&self.mails).ok().map(Some),
            Err(SelectTimeoutError) => Some(None),
        }
    }

    /// Delivers `first` and the mail that waits. Returns false if the shard is to stop.
    pub fn deliver_all(&self, first: Option<Mail<M>>, core: &mut Core<M>) -> bool {
        let mut taken = 0;
        let mut mails = first.into_iter().chain(std::iter::from_fn(|| self.next())).take(MAILS_PER_ROUND);
        let goes_on = mails.all(|mail| {
            taken += 1;
            if matches!(mail, Mail::Wake) {
                self.shared.is_woken.store(false, Ordering::Release);
            }
            // Deliver the combiner's mail first. It is older, because nothing is added to the combiner while mail is
            // queued for the thread.
            self.deliver_pending(core);
            core.deliver(mail)
        });
        self.deliver_pending(core);
        self.shared.queued.fetch_sub(taken, Ordering::SeqCst);
        goes_on
    }

    fn deliver_pending(&self, core: &mut Core<M>) {
        if let Some(combiner) = &self.shared.combiner {
            combiner.deliver_all(core);
        }
    }

    /// Drops the pending mail of a shard that has stopped, which tells those who wait for a reply.
    pub fn close(&self) {
        if let Some(combiner) = &self.shared.combiner {
            combiner.clear();
        }
    }
}

#[cfg(feature = "simulation")]
impl<M: StateMachine> Inbox<M> {
    /// Has `task` notified of all mail, and of all work that is done in place.
    pub fn notify(&self, task: Arc<tokio::sync::Notify>) {
        let _ = self.shared.task.set(task);
    }

    /// Whether [`wait`](Self::wait) would return at once.
    pub fn has_mail(&self) -> bool {
        !self.mails.is_empty() || self.shared.combiner.as_ref().is_some_and(|combiner| !combiner.is_empty())
    }
}

impl<M: StateMachine> Combiner<M> {
    fn push(&self, mail: Mail<M>) -> Result<(), Mail<M>> {
        let mut pending = self.pending.lock();
        if pending.len() >= MAX_PENDING {
            return Err(mail);
        }
        pending.push(mail);
        Ok(())
    }

    fn is_empty(&self) -> bool {
        self.pending.lock().is_empty()
    }

    fn take_if(&self, is_wanted: impl FnOnce(&[Mail<M>]) -> bool) -> Option<Vec<Mail<M>>> {
        let mut pending = self.pending.lock();
        is_wanted(&pending).then(|| std::mem::take(&mut *pending))
    }

    fn deliver_all(&self, core: &mut Core<M>) {
        let pending = std::mem::take(&mut *self.pending.lock());
        for mail in pending {
            core.deliver(mail);
        }
    }

    fn clear(&self) {
        let pending = std::mem::take(&mut *self.pending.lock());
        drop(pending);
    }
}
