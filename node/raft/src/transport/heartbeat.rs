//! Sends and receives heartbeats, and the *notice* that they carry: a few bits of state for the layer above.
//!
//! The lowest byte of a notice changes seldom, and its changes are announced. The rest is a *gauge*, which is read
//! anew for each heartbeat. A heartbeat also says how much room the sender's disk has.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;
use warren_env::time::Instant;
use warren_proto::ids::NodeId;
use warren_proto::peer::{Beat, BeatPace, DiskRoom};

use super::liveness::{BEAT_INTERVAL, ProcessId};
use super::pace::{self, Pacer};
use super::{Inner, Transport};

/// Once this node's next heartbeat is due within this time, a heartbeat from a peer triggers it early.
const FOLLOW_WITHIN: Duration = Duration::from_millis(20);
/// Added to the interval after a peer has triggered a heartbeat, so that the same peer's timer fires first again.
const FOLLOWER_BEAT_DELAY: Duration = Duration::from_millis(10);

/// The position of the gauge in a notice.
const GAUGE_SHIFT: u32 = 8;

/// See [`Transport::exchange_gauges`].
pub(super) type Gauge = Box<dyn Fn(&[(NodeId, u32)]) -> u32 + Send + Sync>;

/// A notice without its gauge.
pub(super) fn announced_part(notice: u32) -> u32 {
    notice & ((1 << GAUGE_SHIFT) - 1)
}

impl Transport {
    /// Calls `gauge` before each heartbeat with the gauges of the reachable peers, and sends them the 24 bits that it
    /// returns. It must not block. The first call counts. While it returns anything but 0, it is called every
    /// [`BEAT_INTERVAL`].
    pub fn exchange_gauges(&self, gauge: impl Fn(&[(NodeId, u32)]) -> u32 + Send + Sync + 'static) {
        let _ = self.inner.gauge.set(Box::new(gauge));
    }

    /// Sets the bits that every heartbeat carries from now on. Since they are repeated, they also reach peers that lost
    /// a message or connect later.
    pub fn set_notice(&self, notice: u32) {
        if self.inner.notice.swap(notice, Ordering::Relaxed) != notice {
            self.inner.note_traffic();
        }
    }

    /// The notices of the live peers. It is `None` for one that this node can send to, but has not heard yet.
    pub fn notices(&self) -> Vec<(NodeId, Option<u32>)> {
        let peers: Vec<_> =
            self.inner.remotes.read().values().map(|remote| (remote.node, remote.has_control_lane())).collect();
        let detectors = self.inner.detectors.lock().clone();

        let notice = |node: NodeId| detectors.get(&node)?.lock().notice().map(announced_part);
        let told = peers.into_iter().map(|(node, reached)| (node, reached, notice(node)));
        told.filter(|(_, reached, notice)| *reached || notice.is_some())
            .map(|(node, _, notice)| (node, notice))
            .collect()
    }

    /// Changes when [`notices`](Self::notices) may have.
    pub fn notice_changes(&self) -> watch::Receiver<u64> {
        self.inner.notice_changes.subscribe()
    }

    /// Sets the room on this node's disk, which every heartbeat carries from now on.
    pub fn set_disk_room(&self, room: DiskRoom) {
        *self.inner.disk_room.lock() = Some(room);
    }

    /// The room on the disks of this node and of the reachable peers that have reported theirs.
    pub fn disk_rooms(&self) -> Vec<(NodeId, DiskRoom)> {
        let own = self.inner.disk_room.lock().map(|room| (self.me(), room));
        let detectors = self.inner.detectors.lock().clone();
        let of_peers = detectors.iter().filter_map(|(node, peer)| Some((*node, peer.lock().disk_room()?)));
        own.into_iter().chain(of_peers).collect()
    }
}

impl Inner {
    /// Sends heartbeats and checks the peers' silence. The node whose timer fires first triggers the others, so that an
    /// idle node wakes once for all of it.
    pub(super) async fn run_heartbeats(&self) {
        let mut last = Instant::now();
        let mut next = last;
        let mut pacer = Pacer::new(last);
        let mut pace = BeatPace::BeatRegular;
        for sequence in 1.. {
            let interval = pace::interval(pace);
            let leads = loop {
                tokio::select! {
                    () = tokio::time::sleep_until(next) => break true,
                    () = self.beat_wanted.notified() => {}
                }
                if last.elapsed() + FOLLOW_WITHIN >= interval || (pace == BeatPace::BeatIdle && self.must_wake()) {
                    break false;
                }
            };

            let now = Instant::now();
            let elapsed = now.saturating_duration_since(std::mem::replace(&mut last, now));
            // If this task is late by more than a regular interval, assume that this process was suspended, and do not
            // count that time as the peers' silence. Shorter delays are ordinary jitter, which the detector should
            // measure.
            let late = elapsed.saturating_sub(interval);
            let stalled = if late > BEAT_INTERVAL { late } else { Duration::ZERO };
            // Peers cannot reply to heartbeats that an idle node has left out.
            let skipped = elapsed.min(interval).saturating_sub(BEAT_INTERVAL);

            let gauge = self.read_gauge();
            pace = match pacer.choose(&self.activity, self.pace_of_peers(), now) {
                BeatPace::BeatIdle if gauge != 0 => BeatPace::BeatRegular,
                chosen => chosen,
            };
            next = now + pace::interval(pace) + if leads { Duration::ZERO } else { FOLLOWER_BEAT_DELAY };

            let notice = self.notice.load(Ordering::Relaxed) | (gauge << GAUGE_SHIFT);
            let beat = Beat { sequence, heard: 0, notice, pace: pace.into(), disk_room: *self.disk_room.lock() };
            for remote in self.remotes.read().values() {
                remote.beat(beat);
                remote.check_replies(now, self.suspicion.max, stalled + skipped);
            }
            self.check_peers(now, stalled, pace);
            self.update_window_scale();
        }
    }

    fn read_gauge(&self) -> u32 {
        let Some(gauge) = self.gauge.get() else { return 0 };
        let detectors = self.detectors.lock().clone();
        let peers = detectors.iter().filter_map(|(node, peer)| Some((*node, peer.lock().notice()? >> GAUGE_SHIFT)));
        gauge(&peers.collect::<Vec<_>>())
    }

    fn check_peers(&self, now: Instant, stalled: Duration, pace: BeatPace) {
        let nodes: Vec<NodeId> = self.detectors.lock().keys().copied().collect();
        let mut suspected_since = Vec::new();
        for node in nodes {
            // This is `None` for a node that sends heartbeats but is not a peer yet. It is not dialled, so its missing
            // lane is no failure.
            let is_routed = self.remote(node).map(|remote| remote.has_control_lane());
            self.detect(node, |detector| {
                detector.routed(is_routed.unwrap_or(true), now);
                let change = detector.check_silence(now, self.suspicion, stalled);
                if pace::is_probe(pace) {
                    detector.probed(now);
                }
                suspected_since.extend(is_routed.and(detector.suspected_since()));
                change
            });
        }
        self.pauses.lock().check(now, suspected_since.into_iter().min(), pace::interval(pace));
    }

    /// Stores the notice and the pace of a peer's heartbeat.
    pub(super) fn record_beat(&self, node: NodeId, process: ProcessId, beat: &Beat) {
        let news = self.detector(node).lock().record_beat(process, beat);
        if news {
            self.notice_changes.send_modify(|n| *n += 1);
        }
    }

    /// Records a peer's heartbeat. Returns whether this node's own heartbeats will acknowledge it.
    pub(super) fn replies_by_beat(&self, node: NodeId, beat: &Beat) -> bool {
        self.beat_wanted.notify_one();
        self.remotes.read().get(&node).is_some_and(|remote| {
            remote.on_beat(beat);
            remote.has_control_lane()
        })
    }
}
