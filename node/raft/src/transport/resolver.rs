//! Resolves the host names of other nodes, so that a running cluster does not depend on its name server.
//!
//! Each dial asks anew, but falls back on the last answer if the lookup fails or is slow. An outdated address does no
//! harm, since the handshake proves who answers. A lookup has a task of its own and outlives a dial that times out, so
//! the next dial finds its answer.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use warren_net::tcp::{self, Address as _, TcpStream};

use super::Transport;
use super::dial::{self, DialError};

/// How long after its start a lookup holds up dials that have an earlier answer. A healthy name server replies sooner,
/// so a peer that has moved is found by the first dial.
const FRESH_ANSWER_WAIT: Duration = Duration::from_millis(100);
/// A lookup that takes longer is logged.
const SLOW_LOOKUP: Duration = Duration::from_secs(1);
/// Interval between lookups of a peer's name, which show a failure while no connection needs the name yet.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);
/// Names beyond which those of nodes that are no peers are forgotten.
const MAX_NAMES: usize = 256;

impl Transport {
    /// The host names of peers whose last lookup failed, each with the error. The peers may be connected all the same.
    pub fn unresolved_hosts(&self) -> BTreeMap<String, String> {
        let unresolved = self.peers().into_iter().filter_map(|(_, _, address)| {
            let (host, _) = address.as_str().host_and_port()?;
            Some((host, self.inner.resolver.last_error(&address)?))
        });
        unresolved.collect()
    }
}

pub(super) struct Resolver {
    /// By `host:port`.
    names: Mutex<BTreeMap<String, Arc<Name>>>,
    /// Where lookups run.
    runtime: Handle,
    stop: CancellationToken,
}

struct Name {
    address: String,
    state: watch::Sender<NameState>,
}

#[derive(Default)]
struct NameState {
    /// The answer of the last lookup that succeeded.
    addresses: Vec<SocketAddr>,
    /// When a lookup last gave other addresses than the one before.
    moved_at: Option<Instant>,
    /// Set if the last lookup failed.
    error: Option<String>,
    was_slow: bool,
    /// When the running lookup began. There is one at most, since each blocks a thread and cannot be cancelled.
    lookup_since: Option<Instant>,
}

impl Resolver {
    pub fn new(runtime: Handle, stop: CancellationToken) -> Self {
        Resolver { names: Mutex::default(), runtime, stop }
    }

    /// Connects to `host:port`.
    pub async fn connect(&self, address: &str) -> Result<TcpStream, DialError> {
        // A transport that was shut down has no thread for lookups, but can still make calls.
        if is_numeric(address) || self.stop.is_cancelled() {
            return dial::connect_tcp(address).await;
        }
        dial::connect_any(self.resolve(address).await?).await
    }

    /// Whether a dial that began at `began` went to where the name server says that the host is. It did not if the last
    /// lookup failed, the running one is slow, or the answer has changed since.
    pub fn is_current(&self, address: &str, began: Instant) -> bool {
        let names = self.names.lock();
        let Some(name) = names.get(address) else { return true };
        let state = name.state.borrow();
        state.error.is_none()
            && state.lookup_since.is_none_or(|since| since.elapsed() < FRESH_ANSWER_WAIT)
            && state.moved_at.is_none_or(|at| at < began)
    }

    /// Keeps a peer's name known and its answer current, until the future is dropped.
    pub async fn keep_fresh(&self, address: &str) {
        if is_numeric(address) {
            return;
        }

        let name = self.name(address);
        loop {
            sleep(REFRESH_INTERVAL).await;
            self.ensure_lookup(&name);
        }
    }

    async fn resolve(&self, address: &str) -> Result<Vec<SocketAddr>, DialError> {
        let name = self.name(address);
        let since = self.ensure_lookup(&name);

        let mut changes = name.state.subscribe();
        let has_answer = !changes.borrow().addresses.is_empty();
        let finished = async { drop(changes.wait_for(|state| state.lookup_since != Some(since)).await) };
        if has_answer {
            let _ = timeout_at(since + FRESH_ANSWER_WAIT, finished).await;
        } else {
            finished.await;
        }

        let state = name.state.borrow();
        match &state.error {
            Some(error) if state.addresses.is_empty() => Err(DialError::Unreachable(error.clone())),
            _ => Ok(state.addresses.clone()),
        }
    }

    fn name(&self, address: &str) -> Arc<Name> {
        let mut names = self.names.lock();
        if let Some(name) = names.get(address) {
            return Arc::clone(name);
        }

        if names.len() >= MAX_NAMES {
            // Evict the names that are not in use. The peers' names stay, because `keep_fresh` holds a reference to
            // each.
            names.retain(|_, name| Arc::strong_count(name) > 1);
        }
        let name = Arc::new(Name { address: address.to_owned(), state: watch::Sender::default() });
        names.insert(address.to_owned(), Arc::clone(&name));
        name
    }

    /// Starts a lookup unless one is running, and returns when the running one began.
    fn ensure_lookup(&self, name: &Arc<Name>) -> Instant {
        let mut since = Instant::now();
        let is_new = name.state.send_if_modified(|state| {
            let is_new = state.lookup_since.is_none();
            since = *state.lookup_since.get_or_insert(since);
            is_new
        });
        if is_new {
            self.runtime.spawn(Arc::clone(name).look_up());
        }
        since
    }

    fn last_error(&self, address: &str) -> Option<String> {
        self.names.lock().get(address)?.state.borrow().error.clone()
    }
}

impl Name {
    async fn look_up(self: Arc<Self>) {
        let mut lookup = pin!(tcp::resolve(self.address.as_str()));
        if let Ok(answer) = timeout(SLOW_LOOKUP, &mut lookup).await {
            return self.record(answer, false);
        }

        if !self.state.borrow().was_slow {
            warn!(address = %self.address, "peer name lookup is slow; check the name servers");
        }
        self.record(lookup.await, true);
    }

    /// Ends the running lookup. Only changes are logged, since an absent peer is looked up for each redial.
    fn record(&self, answer: io::Result<Vec<SocketAddr>>, was_slow: bool) {
        let had_failed = self.state.borrow().error.is_some();
        match &answer {
            Ok(_) if had_failed => info!(address = %self.address, "peer name resolves again"),
            Err(error) if !had_failed => warn!(address = %self.address, %error, "failed to resolve peer name"),
            Ok(_) | Err(_) => {}
        }

        self.state.send_modify(|state| {
            state.lookup_since = None;
            state.was_slow = was_slow;
            state.error = answer.as_ref().err().map(ToString::to_string);
            if let Ok(addresses) = answer {
                if addresses.iter().any(|address| !state.addresses.contains(address)) {
                    state.moved_at = Some(Instant::now());
                }
                state.addresses = addresses;
            }
        });
    }
}

fn is_numeric(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok()
}
