//! Slows the heartbeats of a cluster down while no traffic passes between its nodes.
//!
//! Each heartbeat has a [`BeatPace`], which tells when the next one is due. The first frame or call of an idle node makes
//! it *active*. It sends a heartbeat at once, which *alerts* its peers, and they do the same. Both kinds of heartbeat are
//! *probes*: an idle peer that answers none is suspected as soon as one that had just missed a regular heartbeat. So a
//! request waits no longer for a failover than in a busy cluster.
//!
//! An alerted node alerts nobody, or the nodes would keep each other awake for ever.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use warren_env::time::Instant;
use warren_proto::peer::BeatPace;

use super::Inner;
use super::liveness::{BEAT_INTERVAL, IDLE_BEAT_INTERVAL};

/// How long a node stays active after its last traffic. It outlasts the suspicion of a peer that froze with a request.
const ACTIVE_TIME: Duration = Duration::from_millis(1200);

/// What other threads share with the task that sends heartbeats.
#[derive(Default)]
pub(super) struct Activity {
    /// There was traffic since the last heartbeat.
    has_traffic: AtomicBool,
}

/// Chooses the pace of each heartbeat.
pub(super) struct Pacer {
    active_until: Instant,
}

impl Pacer {
    pub fn new(now: Instant) -> Self {
        Pacer { active_until: now + ACTIVE_TIME }
    }

    /// The pace from `now` on. `of_peers` is the most demanding pace of a reachable peer.
    pub fn choose(&mut self, activity: &Activity, of_peers: BeatPace, now: Instant) -> BeatPace {
        if activity.has_traffic.swap(false, Ordering::Relaxed) {
            self.active_until = now + ACTIVE_TIME;
        }
        match of_peers {
            _ if now < self.active_until => BeatPace::BeatActive,
            BeatPace::BeatActive => BeatPace::BeatAlerted,
            BeatPace::BeatAlerted => BeatPace::BeatRegular,
            BeatPace::BeatRegular | BeatPace::BeatIdle => BeatPace::BeatIdle,
        }
    }
}

pub(super) fn interval(pace: BeatPace) -> Duration {
    if pace == BeatPace::BeatIdle { IDLE_BEAT_INTERVAL } else { BEAT_INTERVAL }
}

pub(super) fn is_probe(pace: BeatPace) -> bool {
    matches!(pace, BeatPace::BeatActive | BeatPace::BeatAlerted)
}

impl Inner {
    /// Restores the regular heartbeats of all nodes, because someone may now be waiting for a peer.
    pub(super) fn note_traffic(&self) {
        // Read first, so that a flood writes to the shared flag only once for each heartbeat.
        let has_traffic = &self.activity.has_traffic;
        if !has_traffic.load(Ordering::Relaxed) && !has_traffic.swap(true, Ordering::Relaxed) {
            self.beat_wanted.notify_one();
        }
    }

    /// Whether an idle node has to send its next heartbeat at once.
    pub(super) fn must_wake(&self) -> bool {
        self.activity.has_traffic.load(Ordering::Relaxed) || is_probe(self.pace_of_peers())
    }

    pub(super) fn pace_of_peers(&self) -> BeatPace {
        let detectors = self.detectors.lock().clone();
        detectors.values().filter_map(|detector| detector.lock().pace()).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use BeatPace::{BeatActive, BeatAlerted, BeatIdle, BeatRegular};

    use super::*;

    #[test]
    fn a_node_without_traffic_asks_less_of_its_peers_than_they_ask_of_it() {
        let start = Instant::now();
        let (mut pacer, activity) = (Pacer::new(start), Activity::default());
        let later = start + ACTIVE_TIME;
        let paces = [BeatActive, BeatAlerted, BeatRegular].map(|peers| pacer.choose(&activity, peers, later));
        assert_eq!(paces, [BeatAlerted, BeatRegular, BeatIdle]);

        activity.has_traffic.store(true, Ordering::Relaxed);
        let paces = [later, later + BEAT_INTERVAL, later + ACTIVE_TIME].map(|at| pacer.choose(&activity, BeatIdle, at));
        assert_eq!(paces, [BeatActive, BeatActive, BeatIdle]);
    }
}
