//! The time limit of a handshake. It bounds how slow a client may be, so it stands still while the node makes the
//! client wait for a password's hash or for a backend. A client that hangs up during such a wait leaves its line.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use warren_env::time::Instant;

tokio::task_local! {
    /// When this task's handshake must be over. `None` during a [`Pause`].
    static DEADLINE: Cell<Option<Instant>>;
    /// Whether the work of an [`unless_departed`] is in a [`Pause`].
    static IS_PAUSED: Cell<bool>;
}

/// A client has not finished its handshake in time.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the handshake took too long")]
pub struct HandshakeTimeout;

/// Like [`tokio::time::timeout_at`], but the deadline moves by the time that a login waits for its password's hash or
/// for a backend.
pub async fn handshake_until<T>(deadline: Instant, handshake: impl Future<Output = T>) -> Result<T, HandshakeTimeout> {
    let mut handshake = pin!(handshake);
    let mut timer = pin!(tokio::time::sleep_until(deadline));
    let limited = poll_fn(|cx| {
        if let Poll::Ready(outcome) = handshake.as_mut().poll(cx) {
            return Poll::Ready(Ok(outcome));
        }

        // A pause begins and ends only while the handshake is polled, so no change is missed.
        let Some(deadline) = DEADLINE.with(Cell::get) else { return Poll::Pending };
        if timer.deadline() != deadline {
            timer.as_mut().reset(deadline);
        }
        timer.as_mut().poll(cx).map(|()| Err(HandshakeTimeout))
    });
    DEADLINE.scope(Cell::new(Some(deadline)), limited).await
}

/// Runs `work`, but drops it if `departure` completes while it waits for a password's hash or for a backend. Otherwise
/// a backend that is slow would spend all its time on clients that have given up, while their retries wait behind them.
///
/// `work` is interrupted nowhere else, so it may write to the metadata once it has its permission.
pub async fn unless_departed<T>(departure: impl Future<Output = ()>, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    let mut departure = pin!(departure);
    let watched = poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
        Poll::Pending if IS_PAUSED.with(Cell::get) => departure.as_mut().poll(cx).map(|()| None),
        Poll::Pending => Poll::Pending,
    });
    IS_PAUSED.scope(Cell::new(false), watched).await
}

/// Marks a wait that is not the client's fault, until it is dropped. It stops the clock of this task's handshake.
pub(crate) struct Pause {
    time_left: Option<Duration>,
    was_paused: bool,
}

impl Pause {
    pub fn begin() -> Self {
        let deadline = DEADLINE.try_with(Cell::take).ok().flatten();
        Pause {
            time_left: deadline.map(|deadline| deadline.saturating_duration_since(Instant::now())),
            was_paused: IS_PAUSED.try_with(|is_paused| is_paused.replace(true)).unwrap_or(false),
        }
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        // These fail outside their scopes, as when the whole handshake is being dropped.
        let _ = IS_PAUSED.try_with(|is_paused| is_paused.set(self.was_paused));
        if let Some(time_left) = self.time_left {
            let _ = DEADLINE.try_with(|deadline| deadline.set(Some(Instant::now() + time_left)));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_time_outside_a_pause_counts() {
        for (after_pause, expected) in [(5, Ok(())), (7, Err(HandshakeTimeout))] {
            let handshake = async {
                sleep(Duration::from_secs(4)).await;
                let pause = Pause::begin();
                sleep(Duration::from_secs(100)).await;
                drop(pause);
                sleep(Duration::from_secs(after_pause)).await;
            };
            assert_eq!(handshake_until(Instant::now() + Duration::from_secs(10), handshake).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_departure_interrupts_only_a_pause() {
        let work = async |is_paused: bool| {
            let _pause = is_paused.then(Pause::begin);
            sleep(Duration::from_secs(10)).await;
        };
        assert_eq!(unless_departed(sleep(Duration::from_secs(1)), work(true)).await, None);
        assert_eq!(unless_departed(sleep(Duration::from_secs(1)), work(false)).await, Some(()));
        assert_eq!(unless_departed(sleep(Duration::from_secs(20)), work(true)).await, Some(()));
    }
}
