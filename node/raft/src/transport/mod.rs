//! Connections between nodes: the [lanes](Lane) to each peer, heartbeats, and calls.
//!
//! A [`Transport`] listens on the peer port (and on the admin socket) and dials every peer it was told of. Frames flow
//! from the dialer to the listener, so a pair of nodes has two connections per lane. A lane keeps order; a frame is
//! delivered at most once, and where frames may have been lost both ends learn of it by a [`PeerEvent::Gap`]. Only
//! [retained](Transport::send_retained) frames are sent again.
//!
//! A body that the payloads of many queues share crosses a lane once (see `bodies.rs`), and does not return to the node
//! that published it (see `loans.rs`).
//!
//! Every connection starts with a challenge (see `secret.rs`); until it is passed the listener serves nothing else.
//! Between hosts the challenge runs inside mutual TLS, with the certificates of [`TransportConfig::tls`] or with a key
//! that is derived from the secret (see `encryption.rs`).
//!
//! A peer that cannot be dialled is reached through other nodes (see `relay.rs`), so every node that is connected to
//! the cluster at all talks to every other.

mod bodies;
mod call;
mod config;
mod connection;
mod dial;
mod dialer;
mod duplicate;
mod encryption;
mod fragment;
#[doc(hidden)]
pub mod fuzzing;
mod heartbeat;
mod inline;
mod lane;
mod listener;
mod liveness;
mod loans;
mod marks;
mod pace;
mod pauses;
mod peer_status;
mod receipt;
mod relay;
mod resolver;
mod round_trip;
mod secret;
mod send;
mod serve;
mod socket_path;
#[cfg(feature = "test-service")]
mod tested;
mod threads;
mod tls;
mod traffic;
pub(crate) mod wire;

#[cfg(all(test, feature = "simulation"))]
mod encryption_tests;
#[cfg(test)]
mod relay_tests;
#[cfg(all(test, feature = "simulation"))]
mod simulation_tests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, broadcast, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::info;
use warren_env::time::Instant;
use warren_net::PeerTls;
use warren_proto::ids::NodeId;
use warren_proto::peer::Frame;

pub use call::{CallError, CallHandler, CallReplies, CallTarget, Caller, IncomingCall, Replies, client_call};
pub use config::{BASE_WINDOW, Incompatibility, Introduction, TransportConfig};
pub use encryption::{ClientTls, Encryption};
pub use lane::Lane;
pub use liveness::{BEAT_INTERVAL, PeerStatus, Suspicion};
pub use marks::{Marks, SentMarks};
pub use peer_status::PeerEvent;
pub use socket_path::SocketPath;
#[cfg(feature = "test-service")]
pub use tested::MetaKv;
pub use traffic::PeerTraffic;

use dial::Identity;
use dialer::RemotePeer;
use listener::Inlet;
use liveness::{Departure, Detector};
use resolver::Resolver;
use threads::Threads;

use crate::meter::Meter;

/// The version of the peer protocol that this binary speaks.
const PROTOCOL: u32 = 1;
/// Oldest version that it still understands.
const MIN_PROTOCOL: u32 = 1;
/// HTTP/2 notices a dead path within this ping interval plus [`KEEPALIVE_TIMEOUT`], even when nothing is sent.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(4);
/// The ping interval of all connections but the control lane, which notices a dead path for them. Their pings only
/// clean up connections whose other end is gone.
const QUIET_KEEPALIVE: Duration = Duration::from_secs(20);
/// Largest message taken from a peer. Callers keep frames below 8 MiB where they can; a client's message, of 512 MiB at
/// most, goes in one.
const MAX_MESSAGE: usize = 640 << 20;
/// Calls served at once.
const MAX_CALLS: usize = 1024;
/// Connections accepted at once, including unauthenticated ones.
const MAX_CONNECTIONS: usize = 4096;
/// Events that a slow receiver may be behind before it misses some.
const EVENTS: usize = 4096;
/// Refused unknown peers are logged at most this often.
const REFUSAL_LOG: Duration = Duration::from_millis(200);
/// An incompatible node is logged at most this often.
const INCOMPATIBLE_LOG: Duration = Duration::from_secs(60);
/// How long [`Transport::shutdown`] waits for connections to end by themselves.
const SHUTDOWN_TIME: Duration = Duration::from_secs(2);

/// Why a transport could not start.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// The address or the admin socket could not be opened.
    #[error("cannot listen on {0}: {1}")]
    Listen(String, std::io::Error),
    /// A thread could not be made.
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
    /// The configuration contradicts itself.
    #[error("{0}")]
    Config(&'static str),
}

/// Takes frames of one lane. Called in order per peer, from the transport's threads: must not block.
pub type FrameHandler = Arc<dyn Fn(NodeId, Frame) + Send + Sync>;

/// Whether a lane should not be read for the moment.
pub type Throttle = Box<dyn Fn() -> bool + Send + Sync>;

/// Connections to all peers. Clones share them.
#[derive(Clone)]
pub struct Transport {
    inner: Arc<Inner>,
}

#[derive(warren_env::SendSync)]
pub(crate) struct Inner {
    me: NodeId,
    identity: Identity,
    secrets: secret::Secrets,
    tls: Option<PeerTls>,
    suspicion: Suspicion,
    resolver: Resolver,
    /// Ordered, like `detectors`: beats and events go out in this order, which a simulation must be able to repeat.
    remotes: RwLock<BTreeMap<NodeId, Arc<RemotePeer>>>,
    /// Nodes that were forgotten: their lanes are refused until they are peers again.
    removed: RwLock<HashSet<NodeId>>,
    /// The receiving end of each peer's lanes.
    inlets: Mutex<HashMap<(NodeId, Lane), Arc<Inlet>>>,
    /// What peers called themselves when they last connected. A booting node hears from them before it has read its
    /// members.
    names: Mutex<HashMap<NodeId, String>>,
    detectors: Mutex<BTreeMap<NodeId, Arc<Mutex<Detector>>>>,
    /// New processes that claim the identity of a peer whose old process may still run.
    contenders: Mutex<duplicate::Contenders>,
    /// When this node recently stood still, or a peer was suspected.
    pauses: Mutex<pauses::Pauses>,
    handlers: RwLock<[Option<FrameHandler>; Lane::COUNT]>,
    /// Bytes that may wait in the lanes of all peers together.
    waiting_limit: AtomicUsize,
    /// See [`Transport::window_scale`].
    window_scale: AtomicUsize,
    receive_window: u32,
    /// Counts the recent bodies that the lanes from all peers keep.
    recent_bodies: Meter,
    throttles: [std::sync::OnceLock<Throttle>; Lane::COUNT],
    call_handler: RwLock<Option<Arc<dyn CallHandler>>>,
    marks: RwLock<Option<Arc<dyn Marks>>>,
    /// Whether [`Lane::Metadata`] is dialled.
    has_metadata_lane: watch::Sender<bool>,
    #[cfg(feature = "test-service")]
    /// Serves the requests of the consistency tests.
    tested: std::sync::OnceLock<tested::TestHandler>,
    calls: Arc<Semaphore>,
    /// Permits that this node has issued to peers that want it to relay a connection.
    tickets: relay::Tickets,
    events: broadcast::Sender<PeerEvent>,
    /// Counts the challenges that peers have passed, which orders their connections by age.
    accepted_proofs: AtomicU64,
    refusal_logged: Mutex<Option<Instant>>,
    /// When each incompatible node was last logged.
    incompatible_logged: Mutex<HashMap<NodeId, Instant>>,
    stop: CancellationToken,
    /// Notified of each heartbeat from any peer, and of the first traffic after one of this node.
    beat_wanted: Notify,
    activity: pace::Activity,
    /// The bits that every heartbeat carries. See [`Transport::set_notice`].
    notice: AtomicU32,
    /// See [`Transport::set_disk_room`].
    disk_room: Mutex<Option<warren_proto::peer::DiskRoom>>,
    gauge: std::sync::OnceLock<heartbeat::Gauge>,
    /// See [`Transport::notice_changes`].
    notice_changes: watch::Sender<u64>,
    tasks: TaskTracker,
    threads: Threads,
    /// Where calls are served: they may take long.
    main: Handle,
    unix_socket: Option<PathBuf>,
}

impl Transport {
    /// Listens and is ready for peers. Called within a tokio runtime.
    pub fn start(config: TransportConfig) -> Result<Transport, TransportError> {
        if config.secret.is_empty() || config.previous_secret.as_ref().is_some_and(|secret| secret.is_empty()) {
            return Err(TransportError::Config("the cluster's secret is empty"));
        }
        if config.me != NodeId::of_name(&config.name) {
            return Err(TransportError::Config("the node's id is not that of its name"));
        }

        // A random number tells this process from earlier ones with the same data directory.
        let mut start = [0; 8];
        warren_env::random::fill(&mut start).map_err(|_| TransportError::Config("the system gives no random bytes"))?;

        // A simulated node gets no admin socket, because a Unix socket is a real file.
        #[cfg(feature = "simulation")]
        let config = TransportConfig {
            unix_socket: config.unix_socket.filter(|_| !warren_env::simulation::is_active()),
            ..config
        };
        tls::derive_keys(&config);
        let threads = Threads::start().map_err(TransportError::Thread)?;
        let listeners = serve::Listeners::bind(config.listen, threads.first(), config.unix_socket.as_deref())?;

        let (events, _) = broadcast::channel(EVENTS);
        let stop = CancellationToken::new();
        let inner = Arc::new(Inner {
            me: config.me,
            identity: Identity {
                name: config.name,
                incarnation: config.incarnation,
                start: u64::from_le_bytes(start),
                introduction: config.introduction,
                tls: config.tls.clone().map(tls::DialTls::Node),
                encryption: config.encryption,
            },
            secrets: secret::Secrets::new(config.secret, config.previous_secret),
            tls: config.tls,
            suspicion: config.suspicion,
            resolver: Resolver::new(threads.first().clone(), stop.clone()),
            remotes: RwLock::default(),
            removed: RwLock::default(),
            inlets: Mutex::default(),
            names: Mutex::default(),
            detectors: Mutex::default(),
            contenders: Mutex::default(),
            pauses: Mutex::new(pauses::Pauses::new(Instant::now())),
            handlers: RwLock::new([const { None }; Lane::COUNT]),
            waiting_limit: AtomicUsize::new(usize::MAX),
            window_scale: AtomicUsize::new(1),
            receive_window: config.receive_window,
            recent_bodies: Meter::new(usize::MAX),
            throttles: Default::default(),
            call_handler: RwLock::default(),
            marks: RwLock::default(),
            has_metadata_lane: watch::Sender::new(false),
            #[cfg(feature = "test-service")]
            tested: std::sync::OnceLock::new(),
            calls: Arc::new(Semaphore::new(MAX_CALLS)),
            tickets: relay::Tickets::default(),
            events,
            accepted_proofs: AtomicU64::new(0),
            refusal_logged: Mutex::default(),
            incompatible_logged: Mutex::default(),
            stop,
            beat_wanted: Notify::new(),
            activity: pace::Activity::default(),
            notice: AtomicU32::new(0),
            disk_room: Mutex::default(),
            gauge: std::sync::OnceLock::new(),
            notice_changes: watch::Sender::new(0),
            tasks: TaskTracker::new(),
            threads,
            main: Handle::current(),
            unix_socket: config.unix_socket,
        });

        listeners.serve(&inner);
        let watched = inner.clone();
        let beating = async move {
            tokio::select! {
                () = watched.stop.cancelled() => {}
                () = watched.run_heartbeats() => {}
            }
        };
        inner.tasks.spawn_on(beating, inner.threads.first());
        Ok(Transport { inner })
    }

    /// This node.
    pub fn me(&self) -> NodeId {
        self.inner.me
    }

    /// Makes a peer known, or its new address: from now on it is dialled for ever. Ignored for this node itself.
    pub fn set_peer(&self, node: NodeId, name: &str, address: &str) {
        if node == self.inner.me || self.inner.stop.is_cancelled() {
            return;
        }

        self.inner.removed.write().remove(&node);
        // Create the peer's failure detector now, so that the peer is suspected even if it never sends a heartbeat.
        self.inner.detector(node);

        let mut remotes = self.inner.remotes.write();
        if let Some(known) = remotes.get(&node) {
            if known.name == name && known.address == address {
                return;
            }
            known.close();
        }
        let remote =
            Arc::new(RemotePeer::new(node, name.to_owned(), address.to_owned(), self.inner.stop.child_token()));
        dialer::start(&self.inner, &remote);
        remotes.insert(node, remote);
    }

    /// Forgets a peer: what waits for it is dropped, and its lanes are refused until it is set again.
    pub fn remove_peer(&self, node: NodeId) {
        if let Some(remote) = self.inner.remotes.write().remove(&node) {
            remote.close();
            info!(peer = %remote.name, "peer removed");
        }

        self.inner.removed.write().insert(node);
        self.inner.detect(node, |detector| detector.depart(Departure::Forgotten));

        // A stream ends at its next frame once its inlet is closed.
        for lane in Lane::ALL {
            if let Some(inlet) = self.inner.inlets.lock().remove(&(node, lane)) {
                inlet.close();
            }
        }
    }

    /// The peers that are set: id, name, address.
    pub fn peers(&self) -> Vec<(NodeId, String, String)> {
        self.inner.remotes.read().values().map(|l| (l.node, l.name.clone(), l.address.clone())).collect()
    }

    /// A peer's name for a log line, or its id if it has never connected.
    pub fn name_of(&self, node: NodeId) -> String {
        self.inner.name_of(node)
    }

    /// Sets the handler of a lane's frames. Until it is set, the control lane drops its frames, and any other lane is
    /// refused to peers.
    pub fn on_frame(&self, lane: Lane, handler: FrameHandler) {
        self.inner.handlers.write()[lane.number()] = Some(handler);
    }

    /// Stops reading a lane while `throttle` says so, which slows its senders down. The first call for a lane counts.
    pub fn throttle(&self, lane: Lane, throttle: Throttle) {
        let _ = self.inner.throttles[lane.number()].set(throttle);
    }

    /// Sets who serves calls.
    pub fn on_call(&self, handler: Arc<dyn CallHandler>) {
        *self.inner.call_handler.write() = Some(handler);
    }

    /// Ends all connections and tasks, waiting a bounded time.
    #[allow(clippy::disallowed_methods, reason = "a Unix socket is a real file")]
    #[warren_env::boxed]
    pub async fn shutdown(&self) {
        self.inner.stop.cancel();
        for remote in std::mem::take(&mut *self.inner.remotes.write()).into_values() {
            remote.close();
        }

        self.inner.tasks.close();
        let _ = tokio::time::timeout(SHUTDOWN_TIME, self.inner.tasks.wait()).await;
        self.inner.threads.end();
        if let Some(path) = &self.inner.unix_socket {
            let _ = std::fs::remove_file(path);
        }
    }
}

impl Inner {
    fn handler(&self, lane: Lane) -> Option<FrameHandler> {
        self.handlers.read()[lane.number()].clone()
    }

    fn remote(&self, node: NodeId) -> Option<Arc<RemotePeer>> {
        self.remotes.read().get(&node).cloned()
    }

    fn call_handler(&self) -> Option<Arc<dyn CallHandler>> {
        self.call_handler.read().clone()
    }

    fn is_removed(&self, node: NodeId) -> bool {
        self.removed.read().contains(&node)
    }

    fn inlet(&self, node: NodeId, lane: Lane) -> Arc<Inlet> {
        self.inlets.lock().entry((node, lane)).or_default().clone()
    }

    /// Redials a peer now instead of after its backoff.
    fn redial(&self, node: NodeId) {
        if let Some(remote) = self.remotes.read().get(&node) {
            remote.redial.notify_one();
        }
    }

    fn name_of(&self, node: NodeId) -> String {
        if node == self.me {
            return self.identity.name.clone();
        }
        self.names.lock().get(&node).cloned().unwrap_or_else(|| node.to_string())
    }

    fn may_log_refusal(&self) -> bool {
        let mut last = self.refusal_logged.lock();
        if last.is_some_and(|at| at.elapsed() < REFUSAL_LOG) {
            return false;
        }
        *last = Some(Instant::now());
        true
    }

    fn may_log_incompatible(&self, node: NodeId) -> bool {
        let mut logged = self.incompatible_logged.lock();
        logged.retain(|_, at| at.elapsed() < INCOMPATIBLE_LOG);
        if logged.contains_key(&node) {
            return false;
        }
        logged.insert(node, Instant::now());
        true
    }
}
