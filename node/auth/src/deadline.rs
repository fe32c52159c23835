//! The time limit of a handshake. It bounds how slow a client may be, so it stands still while the node makes the
//! client wait for a password's hash or for a backend's check of a permission.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use warren_env::time::Instant;

tokio::task_local! {
    /// When this task's handshake must be over. `None` during a [`Pause`].
    static DEADLINE: Cell<Option<Instant>>;
}

/// A client has not finished its handshake in time.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the handshake took too long")]
pub struct HandshakeTimeout;

/// Like [`tokio::time::timeout_at`], but the deadline moves by the time that a login waits for its password's hash or
/// for a check of a permission.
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

/// Stops the clock of this task's handshake, if it has one, until it is dropped.
pub(crate) struct Pause {
    time_left: Option<Duration>,
}

impl Pause {
    pub fn begin() -> Self {
        let deadline = DEADLINE.try_with(Cell::take).ok().flatten();
        Pause { time_left: deadline.map(|deadline| deadline.saturating_duration_since(Instant::now())) }
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        if let Some(time_left) = self.time_left {
            // This fails only if the whole handshake is being dropped.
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
}
