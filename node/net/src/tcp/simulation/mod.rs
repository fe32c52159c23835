//! TCP in memory, between simulated hosts: bounded buffers, delay, bandwidth, one-way cuts and resets.
//!
//! A [`Network`] has a clock of its own, which the simulation [advances](Network::advance), and its sockets use no
//! timer. So each host can have its own runtime, to be paused or dropped while the others go on. A host that is
//! attached to no network reaches only itself.
//!
//! Nothing is lost or reordered within a connection: segments wait behind a cut until it is healed, as TCP would resend
//! them. Unlike TCP, a connection never gives up, and a reader's progress reaches the writer without delay.
//!
//! The crate `turmoil` (0.7) does not fit here. Its stream has no `readable`, `try_read` or `try_write_vectored`, on
//! which [`Socket`](crate::Socket) is built, and it works only within runtimes that turmoil itself creates and steps.

mod sockets;
mod state;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;
use warren_env::simulation::Host;

pub(super) use sockets::{Listener, Stream};
use state::State;

/// How the lookups of host names go. By default they succeed at once.
#[derive(Debug, Clone, Copy, Default)]
pub struct NameServer {
    /// What a lookup takes, by the clock of the host that asks.
    pub delay: Duration,
    /// Whether it then fails.
    pub fails: bool,
}

/// Connects simulated hosts. Clones share it.
#[derive(Clone, Default)]
pub struct Network(Arc<Mutex<State>>);

impl Network {
    /// Gives `host` a name and an address here. A host that replaces a crashed one takes the same again.
    pub fn attach(&self, host: &Host, name: &str, ip: IpAddr) {
        self.with(|state| {
            state.names.insert(name.to_owned(), ip);
            state.detached.remove(&ip);
        });
        *host.device::<Mutex<Interface>>().lock() = Interface { network: self.clone(), ip };
    }

    /// Makes the writes of the host at `ip` fail, until another one is attached there. Its destructors can then send
    /// nothing that a crashed process would not. What it has sent still arrives, and its sockets close as usual.
    pub fn detach(&self, ip: IpAddr) {
        self.with(|state| state.detached.insert(ip));
    }

    /// Applies to the lookups that begin from now on.
    pub fn set_name_server(&self, name_server: NameServer) {
        self.with(|state| state.name_server = name_server);
    }

    /// Lets time pass, and delivers the segments that are due.
    pub fn advance(&self, time: Duration) {
        self.with(|state| {
            state.now += time;
            state.deliver_all();
        });
    }

    /// Sets how long segments that are sent from now on take in one direction. Without, they arrive at once.
    pub fn set_delay(&self, from: IpAddr, to: IpAddr, delay: Duration) {
        self.with(|state| state.paths.entry((from, to)).or_default().delay = delay);
    }

    /// Limits the bytes per second of each connection in one direction.
    pub fn set_bandwidth(&self, from: IpAddr, to: IpAddr, bandwidth: Option<NonZeroU32>) {
        self.with(|state| state.paths.entry((from, to)).or_default().bandwidth = bandwidth);
    }

    /// The bytes that have arrived at a host so far.
    pub fn bytes_received(&self, host: IpAddr) -> u64 {
        self.with(|state| state.bytes_received.get(&host).copied().unwrap_or(0))
    }

    /// Holds back all segments in one direction.
    pub fn cut(&self, from: IpAddr, to: IpAddr) {
        self.with(|state| state.paths.entry((from, to)).or_default().is_cut = true);
    }

    /// Ends a [`cut`](Self::cut).
    pub fn heal(&self, from: IpAddr, to: IpAddr) {
        self.with(|state| {
            state.paths.entry((from, to)).or_default().is_cut = false;
            state.deliver_all();
        });
    }

    /// Holds each connection back in one direction, for its own time. After an outage TCP resumes connections one by
    /// one, as their timers expire.
    pub fn stagger(&self, from: IpAddr, to: IpAddr, wait: impl FnMut() -> Duration) {
        self.with(|state| state.stagger(from, to, wait));
    }

    /// Resets all connections between two hosts, at both ends at once. What is in flight is lost.
    pub fn reset(&self, a: IpAddr, b: IpAddr) {
        self.with(|state| state.reset_between(a, b));
    }

    fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.0.lock();
        let result = change(&mut state);
        let woken = std::mem::take(&mut state.woken);
        // Release the lock before waking. A wake-up can drop a task and its socket, and dropping a socket takes the
        // lock.
        drop(state);
        woken.into_iter().for_each(Waker::wake);
        result
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").finish_non_exhaustive()
    }
}

/// A host's place in a network.
#[derive(Clone)]
pub(super) struct Interface {
    network: Network,
    ip: IpAddr,
}

impl Default for Interface {
    fn default() -> Self {
        Interface { network: Network::default(), ip: Ipv4Addr::LOCALHOST.into() }
    }
}

impl Interface {
    /// The interface of the host that this thread has entered.
    pub fn current() -> Option<Self> {
        Host::current().map(|host| host.device::<Mutex<Interface>>().lock().clone())
    }

    pub async fn look_up(&self, host_and_port: Option<(String, u16)>) -> io::Result<SocketAddr> {
        let (host, port) = host_and_port.ok_or(io::ErrorKind::InvalidInput)?;
        let ip = match host.parse() {
            Ok(ip) => Some(ip),
            Err(_) if host == "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
            Err(_) => {
                let NameServer { delay, fails } = self.network.with(|state| state.name_server);
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                self.network.with(|state| state.names.get(&host).copied()).filter(|_| !fails)
            }
        };
        let ip = ip.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("unknown host {host}")))?;
        Ok(SocketAddr::new(ip, port))
    }
}
