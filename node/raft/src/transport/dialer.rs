//! The dialing half: one task for each lane of a peer, which redials for ever, whatever the peer's status.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};
use tracing::{debug, info, warn};
use warren_env::time::Instant;
use warren_net::is_local_host;
use warren_net::tcp::Address as _;
use warren_proto::ids::NodeId;
use warren_proto::peer::{Beat, Frame, LaneReceipt, frame};

use super::bodies::BodySender;
use super::dial::{self, DialError, Dialed, Reach};
use super::fragment;
use super::lane::{Lane, OnBreak, Outbox};
use super::liveness::{Detector, PeerStatus};
use super::loans::Lender;
use super::receipt::{self, Position};
use super::relay::{self, RelaySearch, Route};
use super::round_trip::RoundTrip;
use super::{INCOMPATIBLE_LOG, Inner, KEEPALIVE_INTERVAL, PeerEvent, QUIET_KEEPALIVE};

const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The pause after an established lane broke. A process that died has closed its port by then.
const QUICK_REDIAL: Duration = Duration::from_millis(15);
/// The pause between redials during the first [`QUICK_REDIAL`] after a control lane broke. A crashed peer counts as
/// gone only after a refused dial and a query to the other nodes, so the first dial comes early.
const EARLY_REDIAL: Duration = Duration::from_millis(4);
/// Together with the time that a dial may take, this keeps a redial within a second of a partition's end.
const BACKOFF_MAX: Duration = Duration::from_millis(400);
/// For so long after a control lane broke, redials do not back off. The first may meet a process that is still dying,
/// or a neighbour that has not noticed yet, and the clean-up after a crash waits for the next.
const CRASH_CHECK_TIME: Duration = Duration::from_millis(300);
/// Further dials that must be refused before a peer's process counts as ended.
const CONFIRMING_DIALS: usize = 2;
/// Time for the listener to accept a lane.
const OPEN_TIME: Duration = Duration::from_secs(2);
/// Interval between tries of the direct link while a peer is reached through a relay.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Tries in a row that must succeed. A change of route breaks the lanes, so a flapping link must not cause one each
/// time.
const PROBES: usize = 3;
/// The same refusal of the same peer is logged this often.
const REPEAT_LOG: Duration = Duration::from_secs(30);

/// A known peer: its address, and the frames that wait to be sent to it.
pub(crate) struct RemotePeer {
    pub node: NodeId,
    pub name: String,
    pub address: String,
    pub lanes: [Arc<Outbox>; Lane::COUNT],
    /// Cuts a backoff short.
    pub redial: Arc<Notify>,
    /// Counts the times that the peer fell silent or did not reply. Each change closes the open lanes, because after a
    /// partition a new connection works sooner than an old one, whose TCP retransmissions have backed off.
    pub silences: watch::Sender<u64>,
    /// Sequence of the last beat heard from the peer.
    pub heard: AtomicU64,
    /// Signs that the peer hears this node, on the control lane that is open.
    replies: Mutex<ReplyTracker>,
    pub(super) round_trip: Mutex<RoundTrip>,
    /// `None` while no control lane is open.
    route: watch::Sender<Option<Route>>,
    /// Ends the tasks.
    pub stop: CancellationToken,
    /// The connection that calls use.
    pub calls: tokio::sync::Mutex<Option<Dialed>>,
}

#[derive(Default)]
struct ReplyTracker {
    /// The last beat of this node that the peer says it heard.
    echo: u64,
    /// When it last replied in any way; `None` while no control lane is open.
    at: Option<Instant>,
}

impl RemotePeer {
    pub(crate) fn new(node: NodeId, name: String, address: String, stop: CancellationToken) -> Self {
        RemotePeer {
            node,
            name,
            address,
            lanes: Lane::ALL.map(|lane| Arc::new(Outbox::new(lane))),
            redial: Arc::new(Notify::new()),
            silences: watch::Sender::new(0),
            heard: AtomicU64::new(0),
            replies: Mutex::default(),
            round_trip: Mutex::default(),
            route: watch::Sender::new(None),
            stop,
            calls: tokio::sync::Mutex::new(None),
        }
    }

    pub(super) fn route(&self) -> Option<Route> {
        self.route.borrow().clone()
    }

    /// The relay with which the route begins.
    pub(super) fn next_relay(&self) -> Option<NodeId> {
        self.route.borrow().as_ref()?.relays.first().copied()
    }

    /// Connects to the peer, directly or through `relay`.
    pub(super) async fn dial(
        &self,
        inner: &Inner,
        relay: Option<NodeId>,
        keepalive: Duration,
    ) -> Result<Dialed, DialError> {
        let open = || async move {
            match relay {
                Some(relay) => inner.connect_through(relay, self.node, &[]).await,
                None => inner.resolver.connect(&self.address).await,
            }
        };
        let is_on_loopback = || self.address.as_str().host_and_port().is_some_and(|(host, _)| is_local_host(&host));
        let reach = if relay.is_some() && !is_on_loopback() { Reach::Onward } else { Reach::Direct };
        let secrets = inner.secrets.accepted();
        let dialed = dial::over(open, reach, &self.address, &secrets, &inner.identity, keepalive).await?;
        match &dialed.listener {
            Some(listener) if listener.name != self.name => {
                Err(DialError::Unreachable(format!("found node {} at the address of {}", listener.name, self.name)))
            }
            _ => Ok(dialed),
        }
    }

    /// Sends a heartbeat.
    pub(crate) fn beat(&self, beat: Beat) {
        let control = &self.lanes[Lane::Control.number()];
        if control.is_open() {
            self.round_trip.lock().on_beat_sent(beat.sequence);
            // A full lane drops the heartbeat, which is harmless: the peer takes any frame as a sign of life.
            let heard = self.heard.load(Ordering::Relaxed);
            let beat = Beat { heard, ..beat };
            let _ = control.push(Frame { kind: Some(frame::Kind::Beat(beat)) }, OnBreak::Drop);
        }
    }

    /// A beat came from the peer, on a lane of its own.
    pub(crate) fn on_beat(&self, beat: &Beat) {
        self.heard.store(beat.sequence, Ordering::Relaxed);
        let mut replies = self.replies.lock();
        if replies.echo != beat.heard {
            replies.echo = beat.heard;
            replies.at = replies.at.map(|_| Instant::now());
        }
    }

    fn replied(&self) {
        self.replies.lock().at = Some(Instant::now());
    }

    /// Gives up the lanes if the peer has not acknowledged a heartbeat for `limit`. Hearing its own proves nothing
    /// about this direction. The time for which this node was `excused` from sending does not count.
    pub(crate) fn check_replies(&self, now: Instant, limit: Duration, excused: Duration) {
        let mut replies = self.replies.lock();
        replies.at = replies.at.map(|at| (at + excused).min(now));
        if replies.at.is_some_and(|at| now.saturating_duration_since(at) > limit) {
            replies.at = None;
            info!(peer = %self.name, "peer not responding, reconnecting");
            self.silences.send_modify(|n| *n += 1);
        }
    }

    /// Whether this node's control lane to the peer is open, so that heartbeats go out.
    pub(crate) fn has_control_lane(&self) -> bool {
        self.lanes[Lane::Control.number()].is_open()
    }

    /// Stops the tasks and gives up what waits.
    pub(crate) fn close(&self) {
        self.stop.cancel();
        for lane in &self.lanes {
            lane.close();
        }
    }
}

/// Starts the tasks that keep a peer's lanes open, and its name resolved.
pub(crate) fn start(inner: &Arc<Inner>, remote: &Arc<RemotePeer>) {
    for lane in Lane::ALL {
        let dialer = LaneDialer { inner: inner.clone(), remote: remote.clone(), lane };
        let dialing = async move {
            let stop = dialer.remote.stop.clone();
            tokio::select! {
                () = stop.cancelled() => {}
                () = dialer.run() => {}
            }
        };
        inner.tasks.spawn_on(dialing, inner.threads.of(remote.node, lane));
    }

    let refreshing = {
        let inner = Arc::clone(inner);
        let remote = Arc::clone(remote);
        async move { remote.stop.run_until_cancelled(inner.resolver.keep_fresh(&remote.address)).await }
    };
    inner.tasks.spawn_on(refreshing, inner.threads.first());
}

/// Keeps one lane open.
struct LaneDialer {
    inner: Arc<Inner>,
    remote: Arc<RemotePeer>,
    lane: Lane,
}

impl LaneDialer {
    async fn run(self) {
        if self.lane == Lane::Metadata {
            let _ = self.inner.has_metadata_lane.subscribe().wait_for(|is_enabled| *is_enabled).await;
        }

        let mut backoff = BACKOFF_MIN;
        let mut error_log = ErrorLog::default();
        // A direct connection that is to replace a relayed control lane.
        let mut direct = None;
        let mut broke_at = None;
        loop {
            // The other lanes wait for the control lane, so that a peer that is away costs only one dial.
            if self.lane != Lane::Control && self.remote.route.subscribe().wait_for(Option::is_some).await.is_err() {
                return;
            }

            let began = Instant::now();
            let mut silences = self.remote.silences.subscribe();
            let attempt = async {
                match self.lane {
                    Lane::Control => self.keep_control(direct.take()).await,
                    Lane::Append | Lane::Queue | Lane::Bulk | Lane::Metadata => {
                        self.follow_route().await.map(|()| None)
                    }
                }
            };
            let ended = tokio::select! {
                ended = attempt => ended,
                _ = silences.changed() => Ok(None),
            };

            // The attempt is over, and frames may have been lost with it.
            if self.lane == Lane::Control && self.remote.route.send_replace(None).is_some() {
                self.remote.replies.lock().at = None;
                broke_at = (began.elapsed() > BACKOFF_MAX).then(Instant::now);
                // Forget the connection for calls too, because it used the same route. Calls in progress keep their own
                // handle to it.
                *self.remote.calls.lock().await = None;
            }
            if self.outbox().detach() {
                debug!(peer = %self.remote.name, lane = ?self.lane, "lane to peer lost");
                self.inner.emit(PeerEvent::Gap(self.remote.node, self.lane));
                error_log = ErrorLog::default();
            }

            match ended {
                // Reopen the lane at once, before the peer suspects this node because its control lane has closed.
                Ok(Some(dialed)) => {
                    direct = Some(dialed);
                    continue;
                }
                Ok(None) => {}
                Err(error) => error_log.report(&self.remote, self.lane, &error),
            }

            // An established lane is redialled at once. One that breaks as soon as it opens backs off.
            let at_once =
                began.elapsed() > BACKOFF_MAX || broke_at.is_some_and(|at: Instant| at.elapsed() < CRASH_CHECK_TIME);
            backoff = if at_once { BACKOFF_MIN } else { (backoff * 2).min(BACKOFF_MAX) };
            let quick =
                if broke_at.is_some_and(|at| at.elapsed() < QUICK_REDIAL) { EARLY_REDIAL } else { QUICK_REDIAL };
            let jittered = if at_once { quick } else { backoff }.mul_f64(0.75 + 0.5 * jitter());
            tokio::select! {
                () = tokio::time::sleep(jittered) => {}
                () = self.remote.redial.notified(), if self.lane == Lane::Control => {}
            }
        }
    }

    fn outbox(&self) -> &Arc<Outbox> {
        &self.remote.lanes[self.lane.number()]
    }

    /// What lends the bodies of this lane to the peer's append lane. Only the bodies of publishes come back.
    fn lender(&self) -> Option<Arc<Lender>> {
        (self.lane == Lane::Queue).then(|| self.inner.inlet(self.remote.node, Lane::Append).lender.clone())
    }

    /// Opens the control lane and runs until it ends. A relayed lane also ends when the direct link works again; the
    /// new direct connection is then returned.
    async fn keep_control(&self, direct: Option<Dialed>) -> Result<Option<Dialed>, DialError> {
        let (mut dialed, relays) = match direct {
            Some(dialed) => (dialed, Vec::new()),
            None => self.find_route().await?,
        };
        let opening_began = Instant::now();
        let response = self.open(&mut dialed).await?;
        *self.remote.round_trip.lock() = RoundTrip::new(opening_began.elapsed());

        let peer = &self.remote.name;
        let address = &self.remote.address;
        let tls = dialed.tls;
        match relays.first().and_then(|relay| self.inner.remote(*relay)) {
            Some(relay) => warn!(%peer, %address, tls, relay = %relay.name, "no direct link to peer, using a relay"),
            None => info!(%peer, %address, tls, "connected to peer"),
        }

        // Publishing the route lets the other lanes dial.
        let relayed = !relays.is_empty();
        let relay_service =
            (!relayed && response.metadata().contains_key(relay::HEADER)).then(|| dialed.client.clone());
        self.remote.route.send_replace(Some(Route { relays, opened_at: Instant::now(), relay_service }));
        // The peer learns this node's alarms from its first heartbeat.
        self.inner.note_traffic();

        let mut acks = response.into_inner();
        let replies = async {
            self.remote.replied();
            while let Some(ack) = acks.message().await.map_err(unreachable)? {
                self.remote.round_trip.lock().on_beat_answered(ack.beat);
                self.remote.replied();
            }
            Ok(None)
        };
        tokio::select! {
            ended = replies => ended,
            direct = self.probe_direct(), if relayed => Ok(Some(direct)),
        }
    }

    /// Dials the peer for the control lane, through relays if need be.
    async fn find_route(&self) -> Result<(Dialed, Vec<NodeId>), DialError> {
        let error = match self.dial_control(None).await {
            Ok(dialed) => return Ok((dialed, Vec::new())),
            Err(error) => error,
        };
        match error {
            // Do not look for a relay: the peer was reached, and would refuse this node on any route.
            DialError::AuthenticationFailed(_) | DialError::Incompatible(_) => return Err(error),
            // The refusal is reported before the search for a relay, which keeps the failover after a crash quick. The
            // search still follows, because the refusal may come from a firewall.
            DialError::Refused(_) => self.inner.refused(self.remote.node),
            DialError::Unreachable(_) => {}
        }

        let relays = match self.inner.find_relays(self.remote.node).await {
            RelaySearch::Found(relays) => relays,
            RelaySearch::Unheard if matches!(error, DialError::Refused(_)) => {
                let is_gone = self.inner.detector(self.remote.node).lock().status() == PeerStatus::Gone;
                if !is_gone && self.is_port_closed().await {
                    self.inner.detect(self.remote.node, Detector::unheard_by_others);
                }
                return Err(error);
            }
            RelaySearch::Unheard | RelaySearch::Inconclusive => return Err(error),
        };
        Ok((self.dial_control(relays.first().copied()).await?, relays))
    }

    /// Confirms a refusal. A reset that hits one dial looks the same, but a closed port refuses every dial.
    /// An outdated address proves nothing: the peer may have moved, and left it to a host that refuses.
    async fn is_port_closed(&self) -> bool {
        for _ in 0..CONFIRMING_DIALS {
            let began = tokio::time::Instant::now();
            let dialed = self.inner.resolver.connect(&self.remote.address).await;
            if !matches!(dialed, Err(DialError::Refused(_)))
                || !self.inner.resolver.is_current(&self.remote.address, began)
            {
                return false;
            }
        }
        true
    }

    /// Dials with the short ping interval, since the control lane detects a dead path on behalf of all lanes.
    async fn dial_control(&self, relay: Option<NodeId>) -> Result<Dialed, DialError> {
        self.remote.dial(&self.inner, relay, KEEPALIVE_INTERVAL).await
    }

    /// Returns once the direct link is stable.
    async fn probe_direct(&self) -> Dialed {
        let mut in_a_row = 0;
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            match self.dial_control(None).await {
                Ok(dialed) if in_a_row + 1 == PROBES => return dialed,
                Ok(_) => in_a_row += 1,
                Err(_) => in_a_row = 0,
            }
        }
    }

    /// Opens the lane on the control lane's route, and stays until it ends or the control lane takes another.
    async fn follow_route(&self) -> Result<(), DialError> {
        let mut routes = self.remote.route.subscribe();
        let relay = self.remote.next_relay();
        let lane = async {
            let mut dialed = self.remote.dial(&self.inner, relay, QUIET_KEEPALIVE).await?;
            let mut receipts = self.open(&mut dialed).await?.into_inner();
            while let Some(receipt) = receipts.message().await.map_err(unreachable)? {
                self.outbox().acknowledge(receipt.delivered);
            }
            Ok(())
        };

        let differs =
            |route: &Option<Route>| route.as_ref().is_some_and(|route| route.relays.first().copied() != relay);
        let rerouted = async { drop(routes.wait_for(differs).await) };
        tokio::select! {
            ended = lane => ended,
            () = rerouted => Ok(()),
        }
    }

    async fn open(&self, dialed: &mut Dialed) -> Result<Response<Streaming<LaneReceipt>>, DialError> {
        let outbox = self.outbox();
        let marker = self.inner.marker(self.remote.node).filter(|_| self.lane.carries_messages());
        let mut request = Request::new(outbox.attach(marker));
        if self.lane == Lane::Queue {
            request.metadata_mut().insert(receipt::HEADER, MetadataValue::from_static("1"));
        }

        let opening = tokio::time::timeout(OPEN_TIME, dialed.client.lane(request)).await;
        let response = opening.map_err(|_| DialError::Unreachable("the lane was not accepted in time".into()))?;
        let response = response.map_err(unreachable)?;

        // The notices of an earlier stream's loans may have been lost with it.
        let lender = self.lender().inspect(|lender| lender.cancel());
        outbox.set_fragments(response.metadata().contains_key(fragment::HEADER));
        outbox.set_body_sender(BodySender::offered_in(response.metadata(), lender));
        outbox.resume(Position::read(response.metadata()));
        outbox.opened();
        Ok(response)
    }
}

/// A number in 0..1, to spread redials.
fn jitter() -> f64 {
    let mut byte = [0; 2];
    if warren_env::random::fill(&mut byte).is_err() {
        return 0.5;
    }
    f64::from(u16::from_le_bytes(byte)) / f64::from(u16::MAX)
}

fn unreachable(status: Status) -> DialError {
    DialError::Unreachable(status.message().to_owned())
}

/// Logs a dial's error, but the same one only now and then.
#[derive(Default)]
struct ErrorLog {
    /// The errors that were logged lately, and until when each is suppressed. Dials to a vanished host alternate between
    /// a timeout and "no route", so remembering the last error is not enough.
    suppressed: Vec<(String, Instant)>,
}

impl ErrorLog {
    fn report(&mut self, remote: &RemotePeer, lane: Lane, error: &DialError) {
        let text = error.to_string();
        let again = if matches!(error, DialError::Incompatible(_)) { INCOMPATIBLE_LOG } else { REPEAT_LOG };
        let now = Instant::now();
        self.suppressed.retain(|(_, until)| now < *until);
        if self.suppressed.iter().any(|(logged, _)| *logged == text) {
            return;
        }

        match error {
            DialError::AuthenticationFailed(why) => {
                warn!(peer = %remote.name, address = %remote.address, reason = %why, "authentication failed");
            }
            DialError::Incompatible(why) => {
                warn!(peer = %remote.name, address = %remote.address, reason = %why, "incompatible peer");
            }
            DialError::Unreachable(why) | DialError::Refused(why) if lane == Lane::Control => {
                info!(peer = %remote.name, address = %remote.address, reason = %why, "peer unreachable, redialling");
            }
            DialError::Unreachable(why) | DialError::Refused(why) => {
                debug!(peer = %remote.name, ?lane, reason = %why, "lane refused")
            }
        }
        self.suppressed.push((text, now + again));
    }
}
