//! The plan that the operator writes, and the state that is kept beside it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_client::{Departure, Ledger, Removed, Uri};

use super::changes::Digests;
use super::choices::Choices;
use super::link_receipts::LinkReceipt;
use super::retained::Copies;
use super::streams::Progress;
use crate::amqp::Amqp;
use crate::api::{Api, Name, TIMEOUT};
use crate::definitions::Key;
use crate::error::{Error, Result};
use crate::file;
use crate::http::{self, Flags};
use crate::transfer::{Nodes, SourceBacklog, TargetAccount};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    pub source: Addresses,
    pub target: Addresses,
    /// By virtual host of the source, topics whose retained messages a wildcard does not find.
    #[serde(default)]
    pub retained_topics: BTreeMap<String, Vec<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Addresses {
    api: String,
    amqp: String,
    /// `HOST:PORT`, where the API's listeners do not tell it.
    mqtt: Option<String>,
    stream: Option<String>,
    password_file: Option<PathBuf>,
    ca_file: Option<PathBuf>,
}

pub struct Cluster {
    pub api: Api,
    pub amqp: Amqp,
    /// The addresses that the plan names, by protocol.
    named: BTreeMap<&'static str, Uri>,
}

impl Cluster {
    /// The cluster's URI for `mqtt` or `stream`, with the user and TLS options of its AMQP URI. The ports in the API
    /// are used only if they include the AMQP URI's port. Otherwise the ports are mapped, and may lead to another
    /// broker.
    pub fn endpoint(&self, protocol: &str) -> Result<Option<Uri>> {
        if let Some(uri) = self.named.get(protocol) {
            return Ok(Some(uri.clone()));
        }
        let uri = &self.amqp.uri;
        let ports = |protocol: &str| self.api.ports(&format!("{protocol}{}", if uri.secure { "/ssl" } else { "" }));
        let port = if ports("amqp")?.contains(&uri.port) { ports(protocol)?.first().copied() } else { None };
        Ok(port.map(|port| Uri { port, ..uri.clone() }))
    }
}

impl Addresses {
    /// `name` is the plan's key, for errors.
    pub fn http(&self, name: &'static str, timeout: Duration) -> Result<http::Api> {
        let flags = Flags { url: name, password_file: "password_file", ca_file: "ca_file" };
        http::Api::new(&flags, &self.api, self.password_file.as_deref(), self.ca_file.as_deref(), timeout)
    }

    pub fn connect(&self, name: &'static str) -> Result<Cluster> {
        let amqp = Amqp::new(&self.amqp, name)?;
        let mut named = BTreeMap::new();
        for (protocol, address) in [("mqtt", &self.mqtt), ("stream", &self.stream)] {
            let Some(address) = address else { continue };
            let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
            let (host, port) = parts.ok_or_else(|| Error::usage(protocol, "expected HOST:PORT"))?;
            named.insert(protocol, Uri { host: host.trim_matches(['[', ']']).into(), port, ..amqp.uri.clone() });
        }
        Ok(Cluster { amqp, api: Api::connect(self.http(name, TIMEOUT)?)?, named })
    }
}

#[derive(Default, Serialize, Deserialize)]
pub struct State {
    /// The API URLs of source and target.
    pub clusters: Option<[String; 2]>,
    /// The options of earlier runs; `None` if Warren 0.6 or earlier has begun the cutover.
    #[serde(default)]
    pub choices: Option<Choices>,
    /// The target's nodes before the first queue was copied; none if Warren 0.4 has begun the cutover.
    #[serde(default)]
    pub target_nodes: Nodes,
    /// How many steps are complete.
    pub done: usize,
    /// Whether the next one has begun.
    pub begun: bool,
    /// The source's virtual hosts, and their names in the target.
    pub vhosts: BTreeMap<String, String>,
    /// The target's virtual hosts that have got the upstream. Some may have been deleted in the source since.
    #[serde(default)]
    pub federated: BTreeSet<String>,
    /// The settings as they were when the clusters last agreed on each, or its difference was accepted.
    #[serde(default)]
    pub agreed: Vec<(Key, Digests)>,
    /// The source's shovels and upstreams, by API path. They must not run in both clusters at once.
    pub held_back: BTreeMap<String, Value>,
    /// The shovels and upstreams that the target had before the cutover, by API path. An undo leaves them there.
    #[serde(default)]
    pub native_links: BTreeSet<String>,
    /// The source's queues as they were last seen.
    #[serde(default)]
    pub backlogs: Vec<Count>,
    /// The source's queues that had messages when the drain began.
    pub counts: Option<Vec<Count>>,
    /// What the links have given the target's queues.
    #[serde(default)]
    pub linked: Vec<LinkReceipt>,
    /// The messages that two-way links have moved to the source.
    #[serde(default)]
    pub returned_by_links: u64,
    /// The warnings about unsafe links that the operator has accepted.
    #[serde(default)]
    pub accepted_links: BTreeSet<String>,
    /// What became of the messages that have left the source.
    #[serde(default)]
    pub ledger: Ledger,
    /// The totals that Warren 0.4 stored instead of `ledger`.
    #[serde(default, skip_serializing)]
    settled: Option<Settled>,
    /// What the drain has given the target's queues.
    #[serde(default)]
    pub drained: Vec<TargetAccount>,
    /// The messages that an unfinished undo has moved back to the source's queues.
    #[serde(default)]
    pub returned: Vec<TargetAccount>,
    #[serde(default)]
    pub losses: Vec<Loss>,
    /// The progress of each stream's copy, by `VHOST/NAME` as in an API path.
    #[serde(default)]
    pub streams: BTreeMap<String, Progress>,
    #[serde(default)]
    pub retained: Copies,
    /// What was accepted as staying in the source, by step.
    #[serde(default)]
    pub accepted: BTreeMap<String, Vec<String>>,
}

impl State {
    /// Reads the state that this or an earlier release has saved, or begins one.
    pub fn load(path: &Path) -> Result<Self> {
        if !path.exists() {
            return Ok(State::default());
        }
        let mut state: State = read(path)?;
        if let Some(settled) = state.settled.take() {
            state.ledger = settled.into();
        }

        // Earlier releases did not poll the backlogs after the drain began, so use the drain's counts as the last poll.
        for count in state.counts.iter_mut().flatten() {
            if let Some(forwarded) = count.forwarded.take() {
                state.linked.push(LinkReceipt::after(count.queue.clone(), forwarded));
                state.backlogs.push(count.clone());
            }
        }
        Ok(state)
    }

    pub fn save(&self, path: &Path) -> Result<()> {
        file::write(path, |out| Ok(serde_json::to_writer(out, self)?))
    }
}

/// Messages that disappeared, with their queue or after their move.
#[derive(Serialize, Deserialize)]
pub struct Loss {
    pub line: String,
    pub accepted: bool,
}

/// A source queue at one time.
#[derive(Clone, Serialize, Deserialize)]
pub struct Count {
    pub queue: Name,
    pub ready: u64,
    /// `None` in the state of a cutover that Warren 0.3 has begun.
    #[serde(default)]
    pub backlog: Option<SourceBacklog>,
    /// The messages that the target queue has received since the drain began.
    #[serde(default)]
    pub received: u64,
    /// The messages that the queue's link had forwarded. Only the state files of Warren 0.4 have this field.
    #[serde(default, skip_serializing)]
    forwarded: Option<u64>,
}

impl Count {
    pub fn new(queue: Name, backlog: SourceBacklog) -> Self {
        Count { queue, ready: backlog.found, backlog: Some(backlog), received: 0, forwarded: None }
    }
}

/// The message totals in a state file of Warren 0.4, which are converted to a `Ledger` on loading.
#[derive(Deserialize)]
struct Settled {
    moved: u64,
    unverified: u64,
    removed_in_target: Removed,
    consumed: u64,
    removed_in_source: Removed,
    missing: u64,
}

impl From<Settled> for Ledger {
    fn from(settled: Settled) -> Self {
        let mut ledger = Ledger::default();
        ledger.arrive(settled.moved);
        ledger.unverify(settled.unverified);
        ledger.note_removed_since(settled.removed_in_target);
        ledger.depart(settled.consumed, Departure::Consumed);
        ledger.depart(settled.removed_in_source.expired, Departure::Expired);
        ledger.depart(settled.removed_in_source.evicted, Departure::Evicted);
        ledger.lose(settled.missing);
        ledger
    }
}

/// Reads a JSON file. The error leaves out the parser's message, which quotes the input, passwords included.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<T> {
    serde_json::from_slice(&file::read(path, file::LARGE)?).map_err(|error| Error::Plan {
        path: path.into(),
        line: error.line(),
        column: error.column(),
    })
}
