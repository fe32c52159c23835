//! The failure detector. Heartbeats arrive every 100 ms on the control lane, and a peer whose recent heartbeats were
//! irregular may be silent for longer before it is suspected. So may an [idle](super::pace) one, until it is probed.
//!
//! This is the only place that decides a peer's [`PeerStatus`].

use std::time::Duration;

use warren_env::time::Instant;
use warren_proto::peer::{Beat, BeatPace, DiskRoom};

use super::duplicate::Incumbent;
use super::heartbeat::announced_part;
use crate::defect::Defect;

/// How often a heartbeat is sent.
pub const BEAT_INTERVAL: Duration = Duration::from_millis(100);
/// How often an idle node sends one.
pub(super) const IDLE_BEAT_INTERVAL: Duration = Duration::from_millis(500);
/// How much longer than usual an idle peer is silent.
const IDLE_SILENCE: Duration = IDLE_BEAT_INTERVAL.saturating_sub(BEAT_INTERVAL);
/// How long an idle peer counts as having been silent when it is probed. That is the mean silence of a busy peer at the
/// moment of a request.
const SILENCE_AT_PROBE: Duration = Duration::from_millis(50);
/// A peer is suspected once its control lane has been broken for this long.
const BROKEN_GRACE: Duration = Duration::from_millis(250);
/// How long a refused dial shows that nobody listens. A peer that is away is dialled at least twice as often.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(1);
/// The factor by which each received frame shrinks the remembered largest gap. With heartbeats alone, one delay is
/// forgotten in seconds.
const GAP_DECAY: f64 = 0.98;
const IDLE_GAP_DECAY: f64 = 0.9;

/// What this node knows of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PeerStatus {
    /// Its heartbeats arrive.
    Reachable,
    /// It is silent, or has not been heard yet. It may only be paused, so nothing is done that would be harmful then:
    /// leaders are elected, relays are tried, and traffic is held back.
    #[default]
    Suspected,
    /// It has stopped, crashed or been forgotten, or no route to it has worked for [`Suspicion::net_ticktime`].
    Gone,
}

impl PeerStatus {
    /// The word for listings and logs.
    pub fn name(self) -> &'static str {
        match self {
            PeerStatus::Reachable => "reachable",
            PeerStatus::Suspected => "suspected",
            PeerStatus::Gone => "gone",
        }
    }
}

/// How long a peer may be silent.
#[derive(Debug, Clone, Copy)]
pub struct Suspicion {
    /// Until it is suspected, if its beats were regular.
    pub min: Duration,
    /// Until it is suspected, however irregular they were.
    pub max: Duration,
    /// Until it is gone.
    pub net_ticktime: Duration,
}

impl Default for Suspicion {
    fn default() -> Self {
        Suspicion {
            min: Duration::from_millis(500),
            max: Duration::from_secs(1),
            net_ticktime: Duration::from_secs(60),
        }
    }
}

/// Identifies one process of a peer: the incarnation of its data directory, and the random number of its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProcessId {
    pub incarnation: u64,
    pub start: u64,
}

/// What changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Up(u64),
    Suspected,
    Gone(Departure),
}

/// Why a peer is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Departure {
    Stopped,
    Exited,
    Restarted,
    Forgotten,
    TimedOut,
}

/// Whether this node can send to the peer. Hearing it says nothing about that: each direction has its own connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Outbound {
    #[default]
    Open,
    BrokenSince(Instant),
    /// There has been no route for `net_ticktime`. The peer stays gone even if it is heard, or traffic would wait for
    /// it without end.
    TimedOut,
}

/// One peer's state. All times are passed in, so that a test needs no clock.
#[derive(Debug, Default)]
pub(crate) struct Detector {
    status: PeerStatus,
    /// The process that was heard last.
    process: Option<ProcessId>,
    /// That process has said that it stops.
    stopping: bool,
    outbound: Outbound,
    last_heard: Option<Instant>,
    /// The largest recent gap between two frames, in seconds.
    gap: f64,
    /// The peer's last notice, and the beat that it came with.
    notice: Option<(u64, u32)>,
    /// The pace of that beat.
    pace: BeatPace,
    /// The room that the peer reported in that beat.
    disk_room: Option<DiskRoom>,
    /// When this node first probed the peer since hearing it.
    probed_at: Option<Instant>,
    /// Control lanes open now, and since when there is none.
    control_lanes: u32,
    broken_at: Option<Instant>,
    refused_at: Option<Instant>,
}

impl Detector {
    pub(crate) fn status(&self) -> PeerStatus {
        self.status
    }

    pub(crate) fn start(&self) -> Option<u64> {
        self.process.map(|process| process.start)
    }

    pub(crate) fn is_up(&self) -> bool {
        self.status == PeerStatus::Reachable
    }

    /// Whether it is reachable and its control lane is open. A crash ends this at once.
    pub(crate) fn is_heard(&self) -> bool {
        self.is_up() && self.control_lanes > 0
    }

    /// The state of the peer's current process, unless that is the one with this `start`.
    pub(super) fn incumbent(&self, start: u64, now: Instant) -> Incumbent {
        if self.status == PeerStatus::Gone || self.process.is_none_or(|process| process.start == start) {
            Incumbent::None
        } else if self.is_heard() {
            Incumbent::Beating(self.notice.map_or(0, |(beat, _)| beat))
        } else if let Some(since) = self.suspected_since().filter(|_| self.control_lanes > 0) {
            Incumbent::Silent(now.saturating_duration_since(since))
        } else {
            Incumbent::Disconnected
        }
    }

    /// When a suspected peer fell silent.
    pub(crate) fn suspected_since(&self) -> Option<Instant> {
        self.last_heard.filter(|_| self.status == PeerStatus::Suspected)
    }

    /// Whether it is gone with its port closed, rather than silent.
    pub(crate) fn has_exited(&self, now: Instant) -> bool {
        let refused = self.refused_at.is_some_and(|at| now.saturating_duration_since(at) < REFUSAL_LIFETIME);
        refused && self.control_lanes == 0 && self.status == PeerStatus::Gone
    }

    /// The peer opened its control lane to us.
    pub(crate) fn opened(&mut self, process: ProcessId, now: Instant) -> Vec<Change> {
        self.control_lanes += 1;
        self.broken_at = None;
        self.refused_at = None;
        self.last_heard = Some(now);
        self.probed_at = None;

        let mut changes = Vec::new();
        if self.process != Some(process) {
            // A different process has connected under the peer's name. Report the old process as gone, even if it was
            // never suspected.
            if self.process.replace(process).is_some() {
                changes = self.depart(Departure::Restarted);
            }
            self.stopping = false;
            self.outbound = Outbound::Open;
        }
        changes.extend(self.revive(process));
        changes
    }

    /// A frame arrived from the peer.
    pub(crate) fn heard(&mut self, process: ProcessId, now: Instant) -> Option<Change> {
        if self.process != Some(process) {
            return None;
        }
        if let Some(last) = self.last_heard {
            // An idle peer's heartbeat stands for several: its announced delay is no jitter, and old jitter fades as
            // quickly as with regular heartbeats.
            let (announced, decay) =
                if self.is_idle() { (IDLE_SILENCE, IDLE_GAP_DECAY) } else { (Duration::ZERO, GAP_DECAY) };
            let gap = now.saturating_duration_since(last + announced).as_secs_f64();
            self.gap = gap.max(self.gap * decay);
        }
        self.probed_at = None;
        self.last_heard = Some(now);
        self.revive(process)
    }

    fn revive(&mut self, process: ProcessId) -> Option<Change> {
        if self.is_up() || self.control_lanes == 0 || self.outbound == Outbound::TimedOut {
            return None;
        }
        self.gap = 0.0;
        self.status = PeerStatus::Reachable;
        Some(Change::Up(process.incarnation))
    }

    /// A beat of the peer has arrived. Returns whether its notice changes what is known.
    pub(crate) fn record_beat(&mut self, process: ProcessId, beat: &Beat) -> bool {
        let Beat { sequence, notice, .. } = *beat;
        // Ignore outdated heartbeats, which may still arrive on a connection that has been replaced.
        if !self.is_up() || self.process != Some(process) || self.notice.is_some_and(|(last, _)| sequence <= last) {
            return false;
        }
        self.pace = beat.pace();
        self.disk_room = beat.disk_room;
        let before = self.notice.replace((sequence, notice));
        before.is_none_or(|(_, known)| announced_part(known) != announced_part(notice))
    }

    /// The peer's notice, once a heartbeat has arrived since it became reachable.
    pub(crate) fn notice(&self) -> Option<u32> {
        self.notice.map(|(_, notice)| notice)
    }

    /// The room on the peer's disk, for as long as its [notice](Self::notice) holds.
    pub(crate) fn disk_room(&self) -> Option<DiskRoom> {
        self.notice.and(self.disk_room)
    }

    /// The pace of the peer's last heartbeat, while it is reachable.
    pub(crate) fn pace(&self) -> Option<BeatPace> {
        self.is_up().then_some(self.pace)
    }

    fn is_idle(&self) -> bool {
        self.pace == BeatPace::BeatIdle
    }

    /// This node has sent a heartbeat that an idle peer answers at once.
    pub(crate) fn probed(&mut self, now: Instant) {
        self.probed_at.get_or_insert(now);
    }

    /// The part of the peer's silence that it has announced, and that no probe has cut short.
    fn idle_silence(&self, last_heard: Instant) -> Duration {
        let until_probe = self.probed_at.map(|at| at.saturating_duration_since(last_heard + SILENCE_AT_PROBE));
        if self.is_idle() { IDLE_SILENCE.min(until_probe.unwrap_or(Duration::MAX)) } else { Duration::ZERO }
    }

    fn suspect(&mut self) -> Option<Change> {
        if !self.is_up() {
            return None;
        }
        if !Defect::StaleAlarms.is_injected() {
            self.notice = None;
        }
        self.pace = BeatPace::BeatRegular;
        self.status = PeerStatus::Suspected;
        Some(Change::Suspected)
    }

    /// Declares the peer gone. A reachable peer is suspected first, since only a suspicion triggers elections.
    pub(crate) fn depart(&mut self, why: Departure) -> Vec<Change> {
        let mut changes = Vec::from_iter(self.suspect());
        if std::mem::replace(&mut self.status, PeerStatus::Gone) != PeerStatus::Gone {
            changes.push(Change::Gone(why));
        }
        changes
    }

    /// Records that the peer has announced its shutdown. It stays up while it closes its clients and hands over its
    /// leaders, and counts as gone once it falls silent.
    pub(crate) fn stopping(&mut self) {
        self.stopping = true;
    }

    /// Notes whether this node's control lane to the peer is open.
    pub(crate) fn routed(&mut self, is_open: bool, now: Instant) {
        if is_open {
            self.outbound = Outbound::Open;
        } else if self.outbound == Outbound::Open {
            self.outbound = Outbound::BrokenSince(now);
        }
    }

    /// One of the peer's control lanes has closed.
    pub(crate) fn broke(&mut self, now: Instant) {
        self.control_lanes = self.control_lanes.saturating_sub(1);
        if self.control_lanes == 0 {
            self.broken_at = Some(now);
        }
    }

    /// Records a refused dial. If the peer's control lane is broken too, the peer is suspected. It is not declared
    /// gone, because the refusal may come from a firewall.
    pub(crate) fn refused(&mut self, now: Instant) -> Option<Change> {
        self.refused_at = Some(now);
        if self.control_lanes > 0 || self.broken_at.is_none() {
            return None;
        }
        self.suspect()
    }

    /// Declares the peer gone because a dial was refused and no other node hears it, unless it is reachable again.
    pub(crate) fn unheard_by_others(&mut self) -> Vec<Change> {
        if self.is_up() || self.refused_at.is_none() {
            return Vec::new();
        }
        self.depart(if self.stopping { Departure::Stopped } else { Departure::Exited })
    }

    /// Suspects or gives up a peer that has been silent for too long. The time for which this process was `stalled`
    /// does not count.
    pub(crate) fn check_silence(&mut self, now: Instant, suspicion: Suspicion, stalled: Duration) -> Option<Change> {
        let excused = |since: Instant| (since + stalled).min(now);
        // The silence of a peer that was never heard counts from the first check.
        let last_heard = *self.last_heard.insert(self.last_heard.map_or(now, excused));
        self.broken_at = self.broken_at.map(excused);
        self.probed_at = self.probed_at.map(excused);
        if let Outbound::BrokenSince(since) = self.outbound {
            let timed_out = now.saturating_duration_since(excused(since)) > suspicion.net_ticktime;
            self.outbound = if timed_out { Outbound::TimedOut } else { Outbound::BrokenSince(excused(since)) };
        }

        let silence = now.saturating_duration_since(last_heard);
        let timed_out = silence > suspicion.net_ticktime || self.outbound == Outbound::TimedOut;
        match self.status {
            PeerStatus::Reachable => {
                let limit = Duration::from_secs_f64(4.0 * self.gap).clamp(suspicion.min, suspicion.max);
                let broken = self.broken_at.is_some_and(|t| now.saturating_duration_since(t) > BROKEN_GRACE);
                if silence > limit + self.idle_silence(last_heard) || broken || timed_out {
                    self.suspect()
                } else {
                    None
                }
            }
            PeerStatus::Suspected if self.stopping => self.depart(Departure::Stopped).pop(),
            PeerStatus::Suspected if timed_out => self.depart(Departure::TimedOut).pop(),
            PeerStatus::Suspected | PeerStatus::Gone => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIFE: ProcessId = ProcessId { incarnation: 7, start: 1 };

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    fn beat(sequence: u64, notice: u32) -> Beat {
        Beat { sequence, notice, ..Beat::default() }
    }

    /// The milliseconds from an idle peer's last heartbeat until it is suspected.
    fn silence_of_idle_peer(probed_after: Option<u64>) -> Option<u64> {
        let t = Instant::now();
        let mut d = Detector::default();
        d.opened(LIFE, t);
        for n in 0..=10 {
            assert_eq!(check_silence(&mut d, t + ms(510 * n)), None);
            d.heard(LIFE, t + ms(510 * n));
            d.record_beat(LIFE, &Beat { pace: BeatPace::BeatIdle.into(), ..beat(n + 1, 0) });
        }
        (0..2000).step_by(10).find(|silence| {
            let now = t + ms(5100 + silence);
            if probed_after.is_some_and(|after| *silence >= after) {
                d.probed(now);
            }
            check_silence(&mut d, now).is_some()
        })
    }

    #[test]
    fn an_idle_peer_may_be_silent_for_longer_until_it_is_probed() {
        let silences = [None, Some(0), Some(300), Some(800)].map(silence_of_idle_peer);
        assert_eq!(silences, [910, 510, 760, 910].map(Some));
    }

    #[test]
    fn a_peer_is_up_from_its_first_lane_until_it_is_silent() {
        let t = Instant::now();
        let mut d = Detector::default();
        assert_eq!(d.opened(LIFE, t), [Change::Up(7)]);
        for i in 1..20 {
            assert_eq!(d.heard(LIFE, t + ms(100 * i)), None);
            assert_eq!(d.check_silence(t + ms(100 * i + 50), Suspicion::default(), Duration::ZERO), None);
        }
        assert_eq!(d.check_silence(t + ms(2300), Suspicion::default(), Duration::ZERO), None);
        assert_eq!(d.check_silence(t + ms(2500), Suspicion::default(), Duration::ZERO), Some(Change::Suspected));
        assert_eq!(d.heard(LIFE, t + ms(2600)), Some(Change::Up(7)));
    }

    fn check_silence(detector: &mut Detector, now: Instant) -> Option<Change> {
        detector.check_silence(now, Suspicion::default(), Duration::ZERO)
    }

    #[test]
    fn a_silent_peer_is_gone_after_net_ticktime_of_this_nodes_own_running() {
        let t = Instant::now();
        let mut d = Detector::default();
        d.opened(LIFE, t);
        assert_eq!(check_silence(&mut d, t + ms(600)), Some(Change::Suspected));
        assert_eq!(d.check_silence(t + ms(69_000), Suspicion::default(), ms(10_000)), None);
        assert_eq!(check_silence(&mut d, t + ms(70_100)), Some(Change::Gone(Departure::TimedOut)));
        assert_eq!(check_silence(&mut d, t + ms(70_200)), None);
        assert_eq!(d.opened(LIFE, t + ms(80_000)), [Change::Up(7)]);
    }

    #[test]
    fn a_peer_that_said_that_it_stops_is_gone_when_it_falls_silent() {
        let t = Instant::now();
        let mut d = Detector::default();
        d.opened(LIFE, t);
        d.stopping();
        let changes = [100, 600, 700].map(|at| check_silence(&mut d, t + ms(at)));
        assert_eq!(changes, [None, Some(Change::Suspected), Some(Change::Gone(Departure::Stopped))]);

        d.opened(ProcessId { start: 2, ..LIFE }, t + ms(1000));
        assert_eq!([1600, 1700].map(|at| check_silence(&mut d, t + ms(at))), [Some(Change::Suspected), None]);
    }

    #[test]
    fn a_peer_that_is_heard_but_cannot_be_dialled_is_gone_until_it_can() {
        let t = Instant::now();
        let mut d = Detector::default();
        d.opened(LIFE, t);
        d.routed(false, t);
        for second in 1..70 {
            assert_eq!(d.heard(LIFE, t + ms(1000 * second)), None);
            check_silence(&mut d, t + ms(1000 * second));
        }
        assert_eq!(d.status(), PeerStatus::Gone);
        d.routed(true, t + ms(70_000));
        assert_eq!(d.heard(LIFE, t + ms(70_000)), Some(Change::Up(7)));
    }

    #[test]
    fn a_broken_lane_is_noticed_before_silence_is() {
        let t = Instant::now();
        let mut d = Detector::default();
        d.opened(LIFE, t);
        d.broke(t + ms(10));
        assert_eq!(d.check_silence(t + ms(200), Suspicion::default(), Duration::ZERO), None);
        assert_eq!(d.check_silence(t + ms(300), Suspicion::default(), Duration::ZERO), Some(Change::Suspected));
    }

    #[test]
    fn a_process_that_is_gone_is_noticed_when_nobody_listens_at_its_address() {
        let t = Instant::now();
        let mut d = Detector::default();
        assert_eq!(d.refused(t), None, "it was never there");
        d.opened(LIFE, t);
        assert_eq!(d.refused(t), None, "its lane is open: the address is wrong, or old");
        d.broke(t + ms(10));
        assert_eq!(d.refused(t), Some(Change::Suspected));
        assert_eq!(d.refused(t), None);
    }

    #[test]
    fn a_peer_has_exited_only_while_its_port_is_closed() {
        let t = Instant::now();
        let mut d = Detector::default();
        d.opened(LIFE, t);
        d.broke(t);
        assert_eq!(d.check_silence(t + ms(300), Suspicion::default(), Duration::ZERO), Some(Change::Suspected));
        assert!(!d.has_exited(t + ms(300)));
        d.refused(t + ms(300));
        assert_eq!(d.status(), PeerStatus::Suspected, "it may be a firewall");
        assert_eq!(d.unheard_by_others(), [Change::Gone(Departure::Exited)]);
        assert!(d.has_exited(t + ms(400)) && !d.has_exited(t + ms(2000)));
        d.opened(LIFE, t + ms(400));
        assert!(!d.has_exited(t + ms(400)));
    }

    #[test]
    fn a_restarted_process_is_gone_and_up_again() {
        let t = Instant::now();
        let mut d = Detector::default();
        d.opened(LIFE, t);
        assert_eq!(d.opened(LIFE, t), []);
        assert_eq!(
            d.opened(ProcessId { incarnation: 7, start: 2 }, t),
            [Change::Suspected, Change::Gone(Departure::Restarted), Change::Up(7)]
        );
    }

    #[test]
    fn a_notice_holds_until_a_later_beat_says_otherwise_or_the_peer_is_down() {
        let t = Instant::now();
        let mut d = Detector::default();
        d.opened(LIFE, t);
        assert_eq!(d.notice(), None);
        assert!(d.record_beat(LIFE, &beat(5, 0)), "that it has nothing to say is news");
        assert!(d.record_beat(LIFE, &beat(6, 2)));
        assert!(!d.record_beat(LIFE, &beat(7, 2)));
        assert!(!d.record_beat(LIFE, &beat(6, 0)), "an old beat that came late");
        assert_eq!(d.notice(), Some(2));
        let next = ProcessId { incarnation: 7, start: 2 };
        d.opened(next, t);
        assert_eq!(d.notice(), None, "another process");
        assert!(!d.record_beat(LIFE, &beat(8, 2)), "the old process's last words");
        assert!(d.record_beat(next, &beat(1, 1)));
        assert_eq!(d.check_silence(t + ms(2000), Suspicion::default(), Duration::ZERO), Some(Change::Suspected));
        assert_eq!(d.notice(), None);
    }

    #[test]
    fn time_in_which_this_process_did_not_run_is_not_silence() {
        let t = Instant::now();
        let mut d = Detector::default();
        d.opened(LIFE, t);
        assert_eq!(d.check_silence(t + ms(5000), Suspicion::default(), ms(4900)), None);
    }
}
