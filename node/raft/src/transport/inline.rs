//! Lets the thread that has a small frame write it to the socket, instead of waking a peer thread for that.
//!
//! gRPC moves a frame through two tasks: one encodes it, and one owns the socket. Both belong to a peer thread, which
//! polls them for every other reason. Only when they are woken inside [`run_woken`] does the waking thread poll them
//! itself.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::coop::unconstrained;

/// Polls in one [`run_woken`]. A frame needs two; what keeps waking itself is left to its peer thread.
const MAX_POLLS: usize = 6;

type BoxFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

thread_local! {
    /// `Some` inside [`run_woken`].
    static WOKEN: RefCell<Option<VecDeque<Arc<Task>>>> = const { RefCell::new(None) };
}

/// Spawns the tasks of a dialled connection on the current runtime.
#[derive(Clone, Copy)]
pub(super) struct Executor;

impl hyper::rt::Executor<BoxFuture> for Executor {
    fn execute(&self, future: BoxFuture) {
        let task = Task { future: Mutex::new(Some(future)), runtime: Handle::current(), owner: AtomicWaker::new() };
        let owner = Owner(Arc::new(task));
        tokio::spawn(poll_fn(move |cx| owner.poll(cx)));
    }
}

struct Task {
    /// `None` once it has ended.
    future: Mutex<Option<BoxFuture>>,
    runtime: Handle,
    owner: AtomicWaker,
}

impl Task {
    fn poll(self: &Arc<Self>, slot: &mut Option<BoxFuture>) -> Poll<()> {
        let Some(mut future) = slot.take() else { return Poll::Ready(()) };
        let outcome = future.as_mut().poll(&mut Context::from_waker(&Waker::from(self.clone())));
        *slot = outcome.is_pending().then_some(future);
        outcome
    }

    /// Polls on this thread. False if the owner has to look at the task all the same.
    fn poll_inline(self: &Arc<Self>) -> bool {
        let Some(mut slot) = self.future.try_lock() else { return false };
        // Poll inside the connection's own runtime, which owns its timers, and without the cooperative budget of the
        // calling task.
        let _entered = self.runtime.enter();
        let mut once = unconstrained(poll_fn(|_| self.poll(&mut slot)));
        let poll = || Pin::new(&mut once).poll(&mut Context::from_waker(Waker::noop()));
        // As in a runtime, a panic ends the connection and not the thread.
        catch_unwind(AssertUnwindSafe(poll)).is_ok_and(|outcome| outcome.is_pending())
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        // The task is only queued here, not polled: the caller may hold a lock that the task needs.
        let queued = WOKEN.try_with(|woken| woken.borrow_mut().as_mut().map(|woken| woken.push_back(self.clone())));
        if !matches!(queued, Ok(Some(()))) {
            self.owner.wake();
        }
    }
}

/// The runtime's hold on a task.
struct Owner(Arc<Task>);

impl Owner {
    fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        self.0.owner.register(cx.waker());
        // Waiting for the lock is fine here: another thread holds it only for one non-blocking poll.
        self.0.poll(&mut self.0.future.lock())
    }
}

impl Drop for Owner {
    /// The future holds wakers of its own task, so it would outlive a runtime that shuts down.
    fn drop(&mut self) {
        let future = self.0.future.lock().take();
        drop(future);
    }
}

/// Leaves the tasks that were not polled to their owners, also after a panic.
struct Scope;

impl Drop for Scope {
    fn drop(&mut self) {
        WOKEN.take().into_iter().flatten().for_each(|task| task.owner.wake());
    }
}

/// Calls `wake`, and then polls the tasks of the [`Executor`] that it woke, and those that they wake.
pub(super) fn run_woken<T>(wake: impl FnOnce() -> T) -> T {
    WOKEN.with_borrow_mut(|woken| *woken = Some(woken.take().unwrap_or_default()));
    let _scope = Scope;
    let outcome = wake();
    for task in std::iter::from_fn(|| WOKEN.with_borrow_mut(|woken| woken.as_mut()?.pop_front())).take(MAX_POLLS) {
        if !task.poll_inline() {
            task.owner.wake();
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use hyper::rt::Executor as _;
    use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

    use super::*;

    /// The ends of a chain of idle tasks that each pass a number on.
    async fn chain(tasks: usize) -> (UnboundedSender<u8>, UnboundedReceiver<u8>) {
        let (first, mut last) = unbounded_channel();
        for _ in 0..tasks {
            let (to, next) = unbounded_channel();
            let mut from = std::mem::replace(&mut last, next);
            Executor.execute(Box::pin(async move {
                while let Some(number) = from.recv().await {
                    to.send(number).unwrap();
                }
            }));
        }
        first.send(0).unwrap();
        assert_eq!(last.recv().await, Some(0));
        (first, last)
    }

    #[tokio::test]
    async fn woken_tasks_run_before_the_call_returns() {
        let (first, mut last) = chain(2).await;
        run_woken(|| first.send(1)).unwrap();
        assert_eq!(last.try_recv(), Ok(1));
    }

    #[tokio::test]
    async fn the_runtime_finishes_what_takes_too_many_polls() {
        let (first, mut last) = chain(MAX_POLLS + 1).await;
        run_woken(|| first.send(1)).unwrap();
        assert!(last.try_recv().is_err());
        assert_eq!(last.recv().await, Some(1));
    }
}
