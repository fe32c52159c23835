//! Carries the calls between the two clusters, in place of HTTP. Each takes its own time, and some are lost.

use std::cell::RefCell;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use tokio::sync::oneshot;
use warren_broker::Broker;
use warren_standby::{Dialer, Link, LinkError, Service};

use crate::node::HOSTS;
use crate::plan::pick;
use crate::system::now;
use crate::trace::note;
use crate::world::World;

pub const SITES: [&str; 2] = ["east", "west"];
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

thread_local! {
    /// What nodes have sent since the last step. `None` in a run with one cluster.
    static SENT: RefCell<Option<Vec<Packet>>> = const { RefCell::new(None) };
}

struct Packet {
    /// `None` for a reply.
    to: Option<Address>,
    body: Bytes,
    caller: oneshot::Sender<Bytes>,
}

fn send(packet: Packet) {
    SENT.with_borrow_mut(|sent| sent.get_or_insert_default().push(packet));
}

#[derive(Clone, Copy)]
struct Address {
    site: usize,
    node: usize,
}

impl Link for Address {
    fn call(&self, body: Bytes) -> Pin<Box<dyn Future<Output = Result<Bytes, LinkError>> + Send + '_>> {
        let (caller, reply) = oneshot::channel();
        send(Packet { to: Some(*self), body, caller });
        Box::pin(async move { Ok::<_, LinkError>(tokio::time::timeout(CALL_TIMEOUT, reply).await??) })
    }
}

struct Addresses;

impl Dialer for Addresses {
    fn link(&self, url: &str) -> Result<Box<dyn Link>, warren_standby::Error> {
        let find = |names: &[&str]| names.iter().position(|name| url.contains(*name)).expect("one of `urls`");
        Ok(Box::new(Address { site: find(&SITES), node: find(&HOSTS) }))
    }
}

pub fn urls(site: usize, nodes: usize) -> Vec<String> {
    HOSTS[..nodes].iter().map(|host| format!("https://guest:guest@{host}.{}.invalid:15671", SITES[site])).collect()
}

/// Starts a node's standby service, if the run has two clusters.
pub fn start_service(broker: &Arc<Broker>) -> Option<Service> {
    SENT.with_borrow(Option::is_some).then(|| Service::start(broker, Arc::new(Addresses)))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    Sound,
    Cut,
    Lossy,
    /// Some requests arrive after their callers have given up.
    Congested,
}

pub struct Wan {
    rng: Rng,
    latency_ms: u64,
    condition: Condition,
    /// When the condition is drawn anew, while faults go on.
    changes_at: Option<u64>,
    /// With the time of their arrival.
    in_flight: Vec<(u64, Packet)>,
    /// Of all replies so far.
    pub bytes: usize,
}

impl Wan {
    /// Comes before any node starts.
    pub fn new(mut rng: Rng) -> Self {
        SENT.set(Some(Vec::new()));
        let latency_ms = pick(&mut rng, &[10, 50, 150]);
        Wan { rng, latency_ms, condition: Condition::Sound, changes_at: None, in_flight: Vec::new(), bytes: 0 }
    }

    /// Keeps it so.
    pub fn set(&mut self, condition: Condition) {
        note!("the link is {condition:?}");
        self.condition = condition;
        self.changes_at = None;
    }

    pub fn begin_faults(&mut self) {
        self.changes_at = Some(now() + self.rng.u64(500..5_000));
    }

    /// Mends a link whose condition is being drawn. One that a story has set stays as it is.
    pub fn end_faults(&mut self) {
        if self.changes_at.is_some() {
            self.set(Condition::Sound);
        }
    }

    pub fn step(&mut self, worlds: [&World; 2]) {
        use Condition::*;
        if self.changes_at.is_some_and(|at| at <= now()) {
            let condition = pick(&mut self.rng, &[Sound, Sound, Sound, Cut, Lossy, Congested]);
            self.set(condition);
            self.begin_faults();
        }

        for packet in SENT.replace(Some(Vec::new())).into_iter().flatten() {
            let extra_ms =
                if self.condition == Congested { pick(&mut self.rng, &[0, 200, 200, 1_000, 6_000]) } else { 0 };
            self.in_flight.push((now() + self.latency_ms + extra_ms, packet));
        }

        for (_, Packet { to, body, caller }) in self.in_flight.extract_if(.., |(at, _)| *at <= now()) {
            if self.condition == Cut || (self.condition == Lossy && self.rng.u8(..5) == 0) {
                continue;
            }
            let Some(Address { site, node }) = to else {
                self.bytes += body.len();
                let _ = caller.send(body);
                continue;
            };
            if let Some((broker, runtime)) = worlds[site].nodes[node].borrow().broker() {
                runtime.spawn(async move {
                    let body = warren_standby::serve(&broker, body).await;
                    send(Packet { to: None, body, caller });
                });
            }
        }
    }
}
