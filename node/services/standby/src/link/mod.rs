//! Calls to another cluster.

mod http;
mod urls;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message;
use warren_broker::Broker;
use warren_env::time::Instant;
use warren_metastore::records::Standby;
use warren_queue_host::standby::Upstream;

use crate::error::{Error, Result};
use crate::protocol::{Call, Description, Reply, Request, VERSION};
use crate::service;

pub use http::HttpDialer;
pub(crate) use urls::Urls;

/// The longest silence before or within a reply. A large reply on a slow link may take longer in all.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How soon a silent node is given up while replies have been quick. An election on the primary is shorter.
const MIN_READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than a node waits for its metadata majority, so that its refusal arrives.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(8);

/// Why a call got no reply.
pub type LinkError = Box<dyn std::error::Error + Send + Sync>;

/// Carries requests to [`serve`](crate::serve) on a node of another cluster.
pub trait Link: Send + Sync {
    /// Sends a request and returns its reply. It must fail after some time if the node is silent.
    fn call(&self, request: Bytes) -> BoxFuture<'_, std::result::Result<Bytes, LinkError>>;

    /// The same, but it should fail unless the reply has begun within the given time.
    fn call_within(&self, request: Bytes, _: Duration) -> BoxFuture<'_, std::result::Result<Bytes, LinkError>> {
        self.call(request)
    }
}

/// Makes links: over HTTP in a real node, and in memory in the simulation.
pub trait Dialer: Send + Sync {
    /// A link that connects when it is first used, and again after each failure.
    fn link(&self, url: &str) -> Result<Box<dyn Link>>;
}

/// Another cluster, reached through whichever of its URLs works.
pub(crate) struct Remote {
    /// Each with its address for messages. There is at least one.
    links: Vec<(String, Box<dyn Link>)>,
    /// The link that last worked.
    current: AtomicUsize,
    /// For the calls of the copy. It follows the time that they take, like TCP's retransmission timeout.
    read_timeout: Mutex<Duration>,
    cluster: Option<u64>,
    /// Calls fail if the cluster's metadata is older than this.
    pub revision: u64,
    /// They also fail if its heartbeat for this cluster is older than this. Replies raise it.
    heartbeat_ms: AtomicU64,
    own_cluster: u64,
}

impl Remote {
    pub fn new(broker: &Broker, urls: &Urls, cluster: Option<u64>) -> Result<Self> {
        let dialer = service::dialer(broker)?;
        let links = urls.texts().iter().map(|url| dialer.link(url)).collect::<Result<Vec<_>>>()?;
        let links = urls.addresses().into_iter().zip(links).collect();
        Ok(Remote {
            links,
            current: AtomicUsize::new(0),
            read_timeout: Mutex::new(MIN_READ_TIMEOUT),
            cluster,
            revision: 0,
            heartbeat_ms: AtomicU64::new(0),
            own_cluster: broker.cluster().id,
        })
    }

    /// The cluster that the record names.
    pub fn of(broker: &Broker, standby: &Standby) -> Result<Self> {
        let remote = Remote::new(broker, &Urls::unseal(broker, standby)?, Some(standby.cluster))?;
        Ok(Remote { revision: standby.revision, heartbeat_ms: AtomicU64::new(standby.heartbeat_ms), ..remote })
    }

    pub fn heartbeat_ms(&self) -> u64 {
        self.heartbeat_ms.load(Ordering::Relaxed)
    }

    pub fn raise_heartbeat(&self, heartbeat_ms: u64) {
        self.heartbeat_ms.fetch_max(heartbeat_ms, Ordering::Relaxed);
    }

    pub async fn describe(&self) -> Result<Description> {
        Ok(Description::decode(self.call(Call::Describe(())).await?)?)
    }

    /// Tries each link once. A node that refuses may merely be cut off from its cluster.
    pub async fn call(&self, call: Call) -> Result<Bytes> {
        let is_read = matches!(call, Call::ReadMetadata(_) | Call::ReadQueues(_));
        let reply_timeout = match call {
            Call::ReadMetadata(_) | Call::ReadQueues(_) => *self.read_timeout.lock(),
            Call::Describe(()) => DESCRIBE_TIMEOUT,
            Call::CheckCovered(_) | Call::Yield(_) => IDLE_TIMEOUT,
        };
        let request = Request {
            version: VERSION,
            cluster: self.cluster,
            revision: self.revision,
            call: Some(call),
            caller: self.own_cluster,
            heartbeat_ms: self.heartbeat_ms(),
        };
        let request = Bytes::from(request.encode_to_vec());

        let first = self.current.load(Ordering::Relaxed);
        let mut failures = BTreeMap::new();
        let mut slowest = Duration::ZERO;
        for index in (first..self.links.len()).chain(0..first) {
            let began = Instant::now();
            match self.call_over(index, request.clone(), reply_timeout).await {
                Ok(body) => {
                    self.current.store(index, Ordering::Relaxed);
                    if is_read {
                        self.adapt_read_timeout(began.elapsed());
                    }
                    return Ok(body);
                }
                Err(Error::PrimaryLostData) => return Err(Error::PrimaryLostData),
                Err(error) => _ = failures.insert(index, error),
            }
            slowest = slowest.max(began.elapsed());
        }

        // Adapt the timeout after failures too: the primary may only be slow, as in its first export of many
        // definitions.
        if is_read {
            self.adapt_read_timeout(slowest);
        }
        // Report the failures of all URLs, since any of them may be the one that the operator has to fix.
        Err(Error::AllUrlsFailed(failures.into_values().collect()))
    }

    /// It rises at once, and falls slowly, since quick replies say little about the next large one.
    fn adapt_read_timeout(&self, took: Duration) {
        let mut timeout = self.read_timeout.lock();
        *timeout = (took * 3).max(*timeout * 7 / 8).clamp(MIN_READ_TIMEOUT, IDLE_TIMEOUT);
    }

    async fn call_over(&self, index: usize, request: Bytes, reply_timeout: Duration) -> Result<Bytes> {
        let (address, link) = &self.links[index];
        let reply = link
            .call_within(request, reply_timeout)
            .await
            .map_err(|cause| Error::Unreachable { address: address.clone(), cause })?;

        let reply = Reply::decode(reply)?;
        self.raise_heartbeat(reply.heartbeat_ms);
        match reply.refusal {
            None => Ok(reply.body),
            Some(_) if reply.went_back => Err(Error::PrimaryLostData),
            Some(reason) => Err(Error::Refused { address: address.clone(), reason }),
        }
    }
}

impl Upstream for Remote {
    fn read(&self, request: Bytes) -> BoxFuture<'_, std::result::Result<Bytes, LinkError>> {
        Box::pin(async move { self.call(Call::ReadQueues(request)).await.map_err(LinkError::from) })
    }
}
