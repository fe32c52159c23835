//! Measures the round-trip time to each peer, by which the layers above size their windows.
//!
//! A listener answers every fifth heartbeat at once, but only while the dialer sends it data, so that an idle cluster
//! pays nothing. The estimate is the least of the recent samples: the rest is queueing, which a wider window would only
//! add to.

use std::sync::atomic::Ordering;
use std::time::Duration;

use warren_env::time::Instant;

use super::{Inner, Transport};

/// Heartbeats from one timed one to the next.
const BEATS_PER_SAMPLE: u64 = 5;
/// Samples in an estimate. It follows a link that has become slower after four seconds of traffic.
const SAMPLES: usize = 8;
/// The longest round trip for which the basic windows suffice. A window of 2 MiB then carries 400 MB/s.
const BASE_ROUND_TRIP: Duration = Duration::from_millis(5);
const MAX_WINDOW_SCALE: usize = 16;

/// Whether the heartbeat with this sequence number is timed.
pub(super) fn is_timed(sequence: u64) -> bool {
    sequence.is_multiple_of(BEATS_PER_SAMPLE)
}

/// The round-trip time of one control lane.
#[derive(Debug, Default)]
pub(super) struct RoundTrip {
    /// Oldest first.
    samples: [Duration; SAMPLES],
    /// The last timed heartbeat, and when it was sent.
    timed: Option<(u64, Instant)>,
}

impl RoundTrip {
    /// Starts from the time that it took to open the lane.
    pub fn new(first: Duration) -> Self {
        RoundTrip { samples: [first; SAMPLES], timed: None }
    }

    pub fn on_beat_sent(&mut self, sequence: u64) {
        if is_timed(sequence) {
            self.timed = Some((sequence, Instant::now()));
        }
    }

    pub fn on_beat_answered(&mut self, sequence: u64) {
        if let Some((_, sent_at)) = self.timed.take_if(|(timed, _)| *timed == sequence) {
            self.samples.rotate_left(1);
            self.samples[SAMPLES - 1] = sent_at.elapsed();
        }
    }

    fn window_scale(&self) -> usize {
        let estimate = self.samples.iter().min().copied().unwrap_or_default();
        (estimate.as_micros().div_ceil(BASE_ROUND_TRIP.as_micros()) as usize).clamp(1, MAX_WINDOW_SCALE)
    }
}

impl Transport {
    /// By how much windows have to grow to fill the link to the most distant connected peer: from 1 on a local network
    /// to 16.
    pub fn window_scale(&self) -> usize {
        self.inner.window_scale.load(Ordering::Relaxed)
    }
}

impl Inner {
    pub(super) fn update_window_scale(&self) {
        let remotes = self.remotes.read();
        let connected = remotes.values().filter(|remote| remote.has_control_lane());
        let scale = connected.map(|remote| remote.round_trip.lock().window_scale()).max();
        self.window_scale.store(scale.unwrap_or(1), Ordering::Relaxed);
    }
}
