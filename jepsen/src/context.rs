//! What every part of a run has at hand.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::Rng;
use tokio_util::sync::CancellationToken;

use crate::attach::Remote;
use crate::client::amqp::{Session, SessionError};
use crate::cluster::Cluster;
use crate::history::{Actor, Record, Recorder};
use crate::host::NodeIndex;
use crate::options::Options;
use crate::random::Streams;

/// Numbers below this one are those of clients, in the values of their messages: `--concurrency` allows no more
/// clients.
const FIRST_PROCESS: u64 = 1000;

/// A run.
pub struct Context {
    /// What it is asked to be.
    pub options: Options,
    /// Its random numbers.
    pub streams: Streams,
    /// The nodes that it starts.
    pub cluster: Cluster,
    /// The cluster that its clients use instead, if it is attached to one.
    pub(crate) remote: Option<Arc<Remote>>,
    /// Its history.
    pub recorder: Recorder,
    /// Cancelled when clients are to stop.
    pub stop: CancellationToken,
    /// Where its results go.
    pub directory: PathBuf,
    processes: AtomicU64,
}

impl Context {
    /// A run that has not begun.
    pub fn new(
        options: Options,
        streams: Streams,
        cluster: Cluster,
        recorder: Recorder,
        directory: PathBuf,
    ) -> Arc<Self> {
        let stop = CancellationToken::new();
        let processes = AtomicU64::new(FIRST_PROCESS);
        Arc::new(Context { options, streams, cluster, remote: None, recorder, stop, directory, processes })
    }

    /// A run that starts no nodes.
    pub(crate) fn attached(options: Options, remote: Arc<Remote>, recorder: Recorder, directory: PathBuf) -> Arc<Self> {
        Arc::new(Context {
            streams: Streams::new(options.seed.unwrap_or_default()),
            options,
            cluster: Cluster::empty(),
            remote: Some(remote),
            recorder,
            stop: CancellationToken::new(),
            directory,
            processes: AtomicU64::new(FIRST_PROCESS),
        })
    }

    /// Where clients can connect: the members of the run's own cluster, or the URIs of a remote one.
    pub(crate) fn endpoints(&self) -> Vec<NodeIndex> {
        match &self.remote {
            Some(remote) => (0..remote.uris.len()).collect(),
            None => self.cluster.members(),
        }
    }

    /// Connects to one of the [endpoints](Self::endpoints).
    pub(crate) async fn connect(&self, endpoint: NodeIndex) -> Result<Session, SessionError> {
        match &self.remote {
            Some(remote) => Session::dial(&remote.uris[endpoint]).await,
            None => Session::open(self.cluster.node(endpoint).amqp()).await,
        }
    }

    /// A number for a process, never given before.
    pub fn new_process(&self) -> u64 {
        self.processes.fetch_add(1, Ordering::Relaxed)
    }

    /// Records what a nemesis or the run itself does.
    pub fn note(&self, f: &str, value: serde_json::Value) {
        self.recorder.add(Record::new(Actor::Nemesis, crate::history::Kind::Info, f, value));
    }

    /// How long a process waits between two operations: uniformly between half the mean and one and a half.
    pub fn pause(&self, random: &mut impl Rng) -> Duration {
        let share = 0.5 + f64::from(random.next_u32()) / f64::from(u32::MAX);
        self.options.pause().mul_f64(share)
    }

    /// Waits for [`Context::pause`]. False if clients are to stop.
    pub async fn pace(&self, random: &mut impl Rng) -> bool {
        let pause = self.pause(random);
        self.rest(pause).await
    }

    /// Waits for so long. False if clients are to stop.
    pub async fn rest(&self, pause: Duration) -> bool {
        tokio::select! {
            () = self.stop.cancelled() => false,
            () = tokio::time::sleep(pause) => true,
        }
    }
}
