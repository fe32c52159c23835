//! Keeps shovels, jobs and atomic commits from taking messages out of queues that a backup has not opened yet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use warren_env::time::Instant;

/// The name of the [`Mover`] of every atomic commit.
pub const ATOMIC_COMMITS: &str = "atomic commits";

/// The end of each backup's lease on this node. While one lasts, a [`Mover`] may publish copies but keeps their
/// originals.
#[derive(Default)]
pub struct MoveHold(Mutex<State>);

/// Under one lock, so that a move which a lease has not stopped is counted before that lease begins.
#[derive(Default)]
struct State {
    leases: BTreeMap<u64, Instant>,
    moves: u64,
    latest_mover: Option<Arc<str>>,
    /// By the name of the mover. No count is zero.
    in_transit: BTreeMap<Arc<str>, usize>,
}

impl State {
    fn count_move(&mut self, mover: &Arc<str>) {
        self.moves += 1;
        self.latest_mover = Some(Arc::clone(mover));
    }

    fn end_transit(&mut self, mover: &str, count: usize) {
        let Some(left) = self.in_transit.get_mut(mover) else { return };
        *left -= count;
        if *left == 0 {
            self.in_transit.remove(mover);
        }
    }
}

impl MoveHold {
    /// Takes or renews a lease, or ends it with a `ttl` of zero.
    pub fn lease(&self, id: u64, ttl: Duration) {
        self.0.lock().leases.insert(id, Instant::now() + ttl);
    }

    /// How often movers have let go of messages. A backup that sees no change knows that none has, lease or not.
    pub fn moves(&self) -> u64 {
        self.0.lock().moves
    }

    /// The name of the mover that has made the last of those moves.
    pub fn latest_mover(&self) -> Option<Arc<str>> {
        self.0.lock().latest_mover.clone()
    }

    /// The messages that may be in no queue, by the name of their mover: their originals are gone, and their copies
    /// unconfirmed. No number grows during a lease.
    pub fn in_transit(&self) -> BTreeMap<Arc<str>, usize> {
        self.0.lock().in_transit.clone()
    }
}

/// One shovel, link, job or atomic commit, as the hold sees it.
pub struct Mover {
    hold: Arc<MoveHold>,
    name: Arc<str>,
    in_transit: usize,
}

impl Mover {
    /// One with nothing in transit. A backup's warnings call it by this name.
    pub fn new(hold: Arc<MoveHold>, name: &str) -> Self {
        Mover { hold, name: name.into(), in_transit: 0 }
    }

    /// Returns whether it may let go of a batch of originals now. If so, `unconfirmed` of them are in transit until
    /// they have [arrived](Self::arrived).
    pub fn try_release(&mut self, unconfirmed: usize) -> bool {
        let mut state = self.hold.0.lock();
        if cfg!(test) || warren_env::is_simulated() {
            self.check_invariants(&state);
        }

        state.leases.retain(|_, until| *until > Instant::now());
        if !state.leases.is_empty() {
            return false;
        }

        state.count_move(&self.name);
        if unconfirmed > 0 {
            *state.in_transit.entry(Arc::clone(&self.name)).or_default() += unconfirmed;
            self.in_transit += unconfirmed;
        }
        true
    }

    /// It lets go of confirmed originals in spite of any lease, whose backup then warns.
    pub fn force_release(&self) {
        self.hold.0.lock().count_move(&self.name);
    }

    /// The destination has confirmed `count` messages that were in transit.
    pub fn arrived(&mut self, count: usize) {
        // Cap the count, which can be too high if a remote source has repeated a delivery tag.
        let count = count.min(self.in_transit);
        if count > 0 {
            self.in_transit -= count;
            self.hold.0.lock().end_transit(&self.name, count);
        }
    }

    /// Panics unless a backup would wait for this mover's messages, and for no mover without any.
    fn check_invariants(&self, state: &State) {
        // Movers may share a name.
        let counted = state.in_transit.get(&self.name).copied().unwrap_or(0);
        assert!(self.in_transit <= counted, "{} has uncounted messages in transit", self.name);
        assert!(state.in_transit.values().all(|count| *count > 0), "a mover is listed with nothing in transit");
    }
}

impl Drop for Mover {
    fn drop(&mut self) {
        // Count the unconfirmed messages as a move. They may still reach their destination, which a backup that waits
        // for them must know.
        if self.in_transit > 0 {
            let mut state = self.hold.0.lock();
            state.count_move(&self.name);
            state.end_transit(&self.name, self.in_transit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn during_a_lease_only_abandoned_messages_count_as_a_move() {
        let hold = Arc::new(MoveHold::default());
        let mut mover = Mover::new(Arc::clone(&hold), "a");
        assert!(mover.try_release(3));

        hold.lease(1, Duration::from_secs(3600));
        assert!(!mover.try_release(5));
        mover.arrived(2);
        assert_eq!((hold.moves(), hold.in_transit()), (1, BTreeMap::from([("a".into(), 1)])));

        drop(mover);
        assert_eq!((hold.moves(), hold.in_transit()), (2, BTreeMap::new()));

        hold.lease(1, Duration::ZERO);
        assert!(Mover::new(Arc::clone(&hold), "b").try_release(0));
        assert_eq!(hold.latest_mover().as_deref(), Some("b"));
    }
}
