//! Limits the requests that one server works on at a time. Further requests wait, without a thread.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use warren_env::time::Instant;

use crate::AuthError;
use crate::deadline::Pause;

/// The limit on concurrent logins. The HTTP backend and the OAuth 2 backend each have this many.
pub const CONCURRENT_LOGINS: usize = 32;

/// Permission to send one request. Dropping it lets the next request go ahead.
pub type Turn = OwnedSemaphorePermit;

/// Hands out turns for one server.
pub struct Turns {
    free: Arc<Semaphore>,
    /// How long a request waits while the server answers nobody.
    timeout: Duration,
    answered_at: Mutex<Instant>,
    /// A lock for each virtual host that has waiting requests. The oldest request holds the lock, and only the holder
    /// asks for a turn. So virtual hosts alternate, and a burst in one of them does not lengthen the wait in another.
    heads: Mutex<HashMap<Box<str>, Weak<tokio::sync::Mutex<()>>>>,
}

impl Turns {
    pub fn new(count: usize, timeout: Duration) -> Self {
        Turns {
            free: Arc::new(Semaphore::new(count)),
            timeout,
            answered_at: Mutex::new(Instant::now()),
            heads: Mutex::default(),
        }
    }

    /// Waits for a turn for as long as the server makes progress. If the server is silent, all waiting requests fail
    /// after one timeout, instead of timing out one after another.
    pub async fn take(&self, vhost: &str) -> Result<Turn, Silent> {
        if let Ok(turn) = Arc::clone(&self.free).try_acquire_owned() {
            return Ok(turn);
        }

        let _pause = Pause::begin();
        let arrived_at = Instant::now();
        let head = self.head_of(vhost);
        let mut turn = pin!(async {
            let _first = head.lock().await;
            Arc::clone(&self.free).acquire_owned().await
        });
        loop {
            let silence = arrived_at.max(*self.answered_at.lock()).elapsed();
            if silence >= self.timeout {
                return Err(Silent(self.timeout));
            }
            if let Ok(turn) = tokio::time::timeout(self.timeout - silence, &mut turn).await {
                return turn.map_err(|_| Silent(self.timeout));
            }
        }
    }

    /// Notes that the server has answered a request, whatever it decided.
    pub fn note_answer(&self) {
        *self.answered_at.lock() = Instant::now();
    }

    /// Runs a blocking request on the blocking pool, in its turn.
    pub async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        vhost: &str,
        request: impl FnOnce() -> Result<T, AuthError> + Send + 'static,
    ) -> Result<T, AuthError> {
        let _pause = Pause::begin();
        let turn = self.take(vhost).await?;
        let turns = Arc::clone(self);
        // The thread holds the turn, because the request keeps running even if the client disconnects.
        let task = warren_env::blocking::spawn(move || {
            let _turn = turn;
            let outcome = request();
            if !matches!(outcome, Err(AuthError::Unavailable { .. })) {
                turns.note_answer();
            }
            outcome
        });
        task.await.unwrap_or(Err(AuthError::Credentials))
    }

    fn head_of(&self, vhost: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut heads = self.heads.lock();
        if let Some(head) = heads.get(vhost).and_then(Weak::upgrade) {
            return head;
        }

        heads.retain(|_, head| head.strong_count() > 0);
        let head = Arc::default();
        heads.insert(vhost.into(), Arc::downgrade(&head));
        head
    }
}

/// A request got no turn, because the server answered nobody for this long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the server has answered no request for {0:?}")]
pub struct Silent(Duration);

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;
    use tokio::time::sleep;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    /// Sends one request for each of `vhosts` to a server that handles one request at a time, and takes `delay` for
    /// each. Returns the indexes of the requests that got a turn, in the order of their turns.
    async fn serve(vhosts: Vec<&'static str>, delay: Duration, answers: bool) -> Vec<usize> {
        let turns = Arc::new(Turns::new(1, TIMEOUT));
        let mut requests = JoinSet::new();
        for (index, vhost) in vhosts.into_iter().enumerate() {
            let turns = Arc::clone(&turns);
            requests.spawn(async move {
                let _turn = turns.take(vhost).await.ok()?;
                sleep(delay).await;
                if answers {
                    turns.note_answer();
                }
                Some(index)
            });
        }
        requests.join_all().await.into_iter().flatten().collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_crowd_waits_beyond_the_timeout_while_the_server_answers() {
        assert_eq!(serve(vec!["/"; 100], TIMEOUT / 2, true).await, Vec::from_iter(0..100));
    }

    #[tokio::test(start_paused = true)]
    async fn a_crowd_gives_up_together_on_a_silent_server() {
        assert_eq!(serve(vec!["/"; 100], TIMEOUT * 2 / 3, false).await, [0, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn another_virtual_host_does_not_wait_behind_a_crowd() {
        let vhosts = [vec!["fleet"; 100], vec!["shop"]].concat();
        assert_eq!(serve(vhosts, TIMEOUT / 2, true).await[..4], [0, 1, 100, 2]);
    }
}
