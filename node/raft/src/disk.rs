//! Measures the write latency of a node's disk and compares it with the peers'. The result moves leaders off slow
//! disks, and feeds the health checks.
//!
//! The *latency* is the time of the last synced write, or of one that is still under way if that is longer. It leaves
//! out the wait for the writer and a generous time for the write's bytes, so load on a healthy disk does not raise it.
//! A long write is also excused if the device transfers many bytes meanwhile, as when the kernel writes its cache back.
//! Each node takes a [sample](DiskHealth::sample) for each of its heartbeats, which carries the result to its peers.
//! Verdicts count samples instead of reading a clock, so that a pause of the process is not blamed on the disk.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use warren_proto::ids::NodeId;

/// A latency below this is never slow.
const SLOW_MS: u64 = 100;
/// An outlier's latency is at least this many times that of most peers.
const OUTLIER_FACTOR: u64 = 10;
/// Any working disk writes at least this many bytes in a millisecond.
const MIN_BYTES_PER_MS: u64 = 16_000;
/// The longest that bytes which the device has moved excuse its latency.
const MAX_BUSY_MS: u64 = 1_000;
/// For how long a finished write tells of its disk. It outlasts the time that a peer needs for its verdict.
const FRESH_MS: u64 = 5_000;

/// The samples with a slow write under way that make an outlier, and a slow disk. There are ten in a second.
const OUTLIER_SAMPLES: u32 = 20;
const SLOW_SAMPLES: u32 = 50;
/// Samples for which a verdict outlasts its evidence.
const RECOVERY_SAMPLES: u32 = 300;

/// Windows grow by their basic size for each such time that a sync takes. A large publish waits for about ten in a row.
const SYNC_US_PER_WINDOW: u64 = 500;
/// At this scale a session's window holds two of the largest writes: one under way, and one that waits.
const MAX_WINDOW_SCALE: u64 = 4;

/// What a node tells its peers of a disk. The default says nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskReport {
    /// `None` if nothing was written lately.
    latency_ms: Option<u64>,
    is_outlier: bool,
}

impl DiskReport {
    /// The length of an encoded report.
    pub const BITS: u32 = 12;
    const OUTLIER_BIT: u32 = 1 << (Self::BITS - 1);
    const MAX_LATENCY_MS: u64 = Self::OUTLIER_BIT as u64 - 2;

    /// Encodes it as the latency plus one, below a bit for the verdict.
    pub fn to_bits(self) -> u32 {
        self.latency_ms.map_or(0, |ms| ms as u32 + 1) | if self.is_outlier { Self::OUTLIER_BIT } else { 0 }
    }

    /// Decodes the lowest [`BITS`](Self::BITS).
    pub fn from_bits(bits: u32) -> Self {
        let latency_ms = u64::from(bits & (Self::OUTLIER_BIT - 1)).checked_sub(1);
        DiskReport { latency_ms, is_outlier: bits & Self::OUTLIER_BIT != 0 }
    }
}

/// A write that is under way.
#[derive(Debug)]
#[must_use = "the disk seems stalled until the write is ended"]
pub struct TimedWrite {
    /// The time from which it counts, after the allowance for its bytes.
    from_ms: u64,
}

/// A disk's latency and the verdicts on it. All hosts that write to one disk share it. Times are the node's, in ms.
#[derive(Debug, Default)]
pub struct DiskHealth {
    state: Mutex<State>,
    /// Outside the lock, since every session reads it.
    sync_latency_us: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    /// See [`TimedWrite::from_ms`].
    running: Vec<u64>,
    /// See [`DiskHealth::set_stalled_write`].
    stalled_ms: Option<u64>,
    /// When the last write ended, and its latency.
    last: Option<(u64, u64)>,
    /// When the device's count of bytes was last read, and that count.
    device: Option<(u64, u64)>,
    /// The time at which the slowest working disk would have moved those bytes.
    busy_until_ms: u64,
    outlier: Verdict,
    slow: Verdict,
    /// The last latency that was slow.
    slow_ms: u64,
    /// Samples in a row in which the peers were about that slow too.
    matched: u32,
    outlying_peers: Vec<NodeId>,
}

/// Holds once enough samples speak for it, and for a while after the last.
#[derive(Debug, Default)]
struct Verdict {
    evidence: u32,
    /// Samples for which it still holds.
    left: u32,
    /// Samples since the last bad one.
    since_bad: u32,
}

impl Verdict {
    fn holds(&self) -> bool {
        self.left > 0
    }

    /// `is_bad` is `None` for a sample that says nothing.
    fn count(&mut self, is_bad: Option<bool>, needed: u32) {
        self.left = self.left.saturating_sub(1);
        self.since_bad = if is_bad == Some(true) { 0 } else { self.since_bad.saturating_add(1) };
        match is_bad {
            Some(true) if self.evidence + 1 < needed => self.evidence += 1,
            Some(true) => self.left = RECOVERY_SAMPLES,
            // A good sample only reduces the evidence. It may look good merely because a peer had a long write at that
            // moment.
            Some(false) => self.evidence = self.evidence.saturating_sub(2),
            None if self.since_bad > RECOVERY_SAMPLES => self.evidence = 0,
            None => {}
        }
    }
}

impl State {
    fn latency_ms(&self, now_ms: u64) -> Option<u64> {
        let running = self.running.iter().map(|from_ms| now_ms.saturating_sub(*from_ms));
        // Use the last write's latency while it is recent, or while another write is running. A slow disk that is
        // seldom written then counts as slow as soon as its next write begins.
        let last = self.last.filter(|(ended_ms, _)| now_ms <= ended_ms + FRESH_MS || !self.running.is_empty());
        running.chain(self.stalled_ms).chain(last.map(|(_, latency_ms)| latency_ms)).max()
    }

    /// When all disks turn slow, the first node to write is compared with its peers' earlier writes, and looks like an
    /// outlier. That verdict ends once theirs prove to be no better.
    fn acquit_if_matched(&mut self, peers_ms: Option<u64>) {
        let own_ms = self.slow_ms.min(DiskReport::MAX_LATENCY_MS);
        let is_matched = peers_ms.is_some_and(|ms| ms >= SLOW_MS && OUTLIER_FACTOR * ms > own_ms);
        self.matched = if is_matched { self.matched.saturating_add(1) } else { 0 };
        if self.matched >= OUTLIER_SAMPLES / 2 {
            self.outlier = Verdict::default();
        }
    }
}

impl DiskHealth {
    /// A synced write of this size begins.
    pub fn begin_write(&self, bytes: usize, now_ms: u64) -> TimedWrite {
        let from_ms = now_ms + bytes as u64 / MIN_BYTES_PER_MS;
        self.state.lock().running.push(from_ms);
        TimedWrite { from_ms }
    }

    /// The write is durable.
    pub fn end_write(&self, write: TimedWrite, now_ms: u64) {
        let mut state = self.state.lock();
        if let Some(at) = state.running.iter().position(|from_ms| *from_ms == write.from_ms) {
            state.running.swap_remove(at);
        }
        state.last = Some((now_ms, now_ms.saturating_sub(write.from_ms)));
    }

    /// Takes a store's [estimate](crate::log_store::LogStore::sync_latency), unless it has none yet.
    pub fn set_sync_latency(&self, latency: Duration) {
        if !latency.is_zero() {
            self.sync_latency_us.store(latency.as_micros() as u64, Ordering::Relaxed);
        }
    }

    /// By how much publishers' windows have to grow to keep this disk busy: from 1 on a local SSD to 4.
    pub fn window_scale(&self) -> usize {
        (self.sync_latency_us.load(Ordering::Relaxed) / SYNC_US_PER_WINDOW).clamp(1, MAX_WINDOW_SCALE) as usize
    }

    /// Sets for how long a write has stood still that is not timed here, if one does.
    pub fn set_stalled_write(&self, stalled_ms: Option<u64>) {
        self.state.lock().stalled_ms = stalled_ms;
    }

    /// Notes what the device has read and written for all its users. `total_bytes` is asked only while writes are slow.
    pub fn note_load(&self, now_ms: u64, total_bytes: impl FnOnce() -> Option<u64>) {
        let is_slow = self.state.lock().latency_ms(now_ms).is_some_and(|ms| ms >= SLOW_MS);
        let Some(total) = is_slow.then(total_bytes).flatten() else { return };

        let mut state = self.state.lock();
        if let Some((then_ms, before)) = state.device.replace((now_ms, total))
            && now_ms <= then_ms + MAX_BUSY_MS
        {
            let needed_ms = total.saturating_sub(before) / MIN_BYTES_PER_MS;
            state.busy_until_ms = (state.busy_until_ms.max(then_ms) + needed_ms).min(now_ms + MAX_BUSY_MS);
        }
    }

    /// Compares the disk with the last reports of the reachable peers, and returns this node's. Call it every 100 ms.
    pub fn sample(&self, peers: &[(NodeId, DiskReport)], now_ms: u64) -> DiskReport {
        // Compare with the upper median of the peers' latencies. If half of the peers are slow too, moving the leaders
        // would not help.
        let mut latencies: Vec<u64> = peers.iter().filter_map(|(_, report)| report.latency_ms).collect();
        latencies.sort_unstable();
        let peers_ms = latencies.get(latencies.len() / 2).copied();

        let mut state = self.state.lock();
        state.outlying_peers = peers.iter().filter(|(_, report)| report.is_outlier).map(|(node, _)| *node).collect();
        let latency_ms = state.latency_ms(now_ms);
        let own_ms = latency_ms.map(|ms| ms.min(DiskReport::MAX_LATENCY_MS));
        state.slow_ms = latency_ms.filter(|ms| *ms >= SLOW_MS).unwrap_or(state.slow_ms);

        // Count a slow sample only while a write is running or stalled, and the device is not busy with many bytes.
        // Otherwise one long sync before an idle period would mark the disk as slow.
        let is_to_blame = (!state.running.is_empty() || state.stalled_ms.is_some()) && now_ms > state.busy_until_ms;
        let is_slow = own_ms.map(|ms| ms >= SLOW_MS).filter(|is_slow| !is_slow || is_to_blame);
        let was_outlier = state.outlier.holds();
        let is_worse = own_ms.zip(peers_ms).map_or(was_outlier, |(own, peers)| own >= OUTLIER_FACTOR * peers);
        state.slow.count(is_slow, SLOW_SAMPLES);
        state.outlier.count(is_slow.map(|is_slow| is_slow && is_worse), OUTLIER_SAMPLES);
        state.acquit_if_matched(peers_ms);
        let is_outlier = state.outlier.holds();
        drop(state);

        if is_outlier && !was_outlier {
            tracing::warn!(own_ms, peers_ms, "disk is much slower than its peers'; transferring leaderships");
        } else if was_outlier && !is_outlier {
            tracing::info!("disk no longer lags behind its peers'; this node may lead again");
        }
        DiskReport { latency_ms: own_ms, is_outlier }
    }

    /// Whether the disk is much slower than its peers', so that the node leaves leading to them.
    pub fn is_outlier(&self) -> bool {
        self.state.lock().outlier.holds()
    }

    /// The peers that say so of their own disks.
    pub fn outlying_peers(&self) -> Vec<NodeId> {
        self.state.lock().outlying_peers.clone()
    }

    /// The latency in ms if it has been slow for some seconds, whatever the peers' is.
    pub fn slow_latency_ms(&self) -> Option<u64> {
        let state = self.state.lock();
        state.slow.holds().then_some(state.slow_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes without a break for `ms`, beside peers with these latencies.
    fn write_for(ms: u64, write_ms: u64, bytes: usize, peers_ms: &[u64]) -> DiskHealth {
        let report = |ms: &u64| (NodeId(1), DiskReport { latency_ms: Some(*ms), is_outlier: false });
        let peers: Vec<_> = peers_ms.iter().map(report).collect();
        let disk = DiskHealth::default();
        let mut write = disk.begin_write(bytes, 0);
        for now_ms in 1..=ms {
            if now_ms.is_multiple_of(write_ms) {
                disk.end_write(std::mem::replace(&mut write, disk.begin_write(bytes, now_ms)), now_ms);
            }
            if now_ms.is_multiple_of(100) {
                disk.sample(&peers, now_ms);
            }
        }
        disk.end_write(write, ms);
        disk
    }

    fn verdicts(disk: &DiskHealth) -> (bool, Option<u64>) {
        (disk.is_outlier(), disk.slow_latency_ms())
    }

    #[test]
    fn a_slow_or_stalled_disk_among_quick_ones_is_an_outlier() {
        assert!(write_for(2_500, 250, 0, &[2, 3]).is_outlier());
        assert!(write_for(2_500, 60_000, 0, &[2, 3]).is_outlier());
        assert!(write_for(2_500, 250, 0, &[2, 3, 3, 250]).is_outlier());
    }

    #[test]
    fn a_slow_disk_without_better_peers_is_only_slow() {
        for peers_ms in [&[][..], &[600, 700], &[2, 700]] {
            assert_eq!(verdicts(&write_for(6_000, 700, 0, peers_ms)), (false, Some(700)));
        }
        assert!(!write_for(50_000, 60_000, 0, &[DiskReport::MAX_LATENCY_MS]).is_outlier());
    }

    #[test]
    fn large_writes_do_not_make_a_disk_slow() {
        assert_eq!(verdicts(&write_for(20_000, 250, 4 << 20, &[0, 0])), (false, None));
    }

    #[test]
    fn a_device_that_moves_many_bytes_is_busy_and_not_slow() {
        let quick = [(NodeId(1), DiskReport { latency_ms: Some(1), is_outlier: false })];
        for (bytes_per_ms, is_slow) in [(100_000, false), (2_000, true)] {
            let disk = DiskHealth::default();
            let _waiting = disk.begin_write(0, 0);
            for now_ms in (0..8_000).step_by(100) {
                disk.note_load(now_ms, || Some(now_ms * bytes_per_ms));
                disk.sample(&quick, now_ms);
            }
            assert_eq!((disk.is_outlier(), disk.slow_latency_ms().is_some()), (is_slow, is_slow));
        }
    }

    #[test]
    fn a_stall_is_named_although_no_log_is_written() {
        let disk = DiskHealth::default();
        for now_ms in (1_000..=7_000).step_by(100) {
            disk.set_stalled_write(Some(now_ms));
            disk.sample(&[], now_ms);
        }
        assert_eq!(verdicts(&disk), (false, Some(7_000)));
    }

    #[test]
    fn a_lull_adds_nothing_to_one_long_sync_and_ends_a_verdict() {
        let quick = [(NodeId(1), DiskReport { latency_ms: Some(1), is_outlier: false })];
        for (stall_ms, samples) in [(1_500, 0), (3_000, RECOVERY_SAMPLES as usize - 1)] {
            let disk = write_for(stall_ms, 60_000, 0, &[1]);
            let reports = (1..1_000).map(|n| disk.sample(&quick, stall_ms + 100 * n));
            assert_eq!(reports.filter(|report| report.is_outlier).count(), samples);
        }
    }

    #[test]
    fn a_report_fits_its_bits() {
        assert_eq!(DiskReport::from_bits(0), DiskReport::default());
        for latency_ms in [None, Some(0), Some(DiskReport::MAX_LATENCY_MS)] {
            for is_outlier in [false, true] {
                let report = DiskReport { latency_ms, is_outlier };
                assert_eq!(DiskReport::from_bits(report.to_bits() | (u32::MAX << DiskReport::BITS)), report);
            }
        }
    }
}
