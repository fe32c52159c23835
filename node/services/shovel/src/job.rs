//! The shovels and links that parameters, policies and settings call for.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_broker::extension::SHOVEL;
use warren_broker::uri_cipher::UriCipher;
use warren_metastore::projections::{Applied, QueueTarget, VhostView, View};
use warren_metastore::records::{Hold, Invalid, Parameter, QueueKind, UpstreamQueue};
use warren_proto::amqp091::TableRef;
use warren_proto::ids::Reference;

use crate::Settings;
use crate::federation::moving::signals::differ_only_in_options;
use crate::federation::{INTERNAL_PURPOSE, MOVE, Upstreams};

/// What a worker is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A shovel defined by a runtime parameter.
    Dynamic,
    /// A shovel defined in the configuration.
    Static,
    /// The link of a federated exchange.
    Exchange,
    /// The link of a federated queue.
    Queue,
}

impl Kind {
    /// The `type` in a status.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Dynamic => "dynamic",
            Kind::Static => "static",
            Kind::Exchange => "exchange",
            Kind::Queue => "queue",
        }
    }

    /// Whether it is a shovel rather than a link.
    pub fn is_shovel(self) -> bool {
        matches!(self, Kind::Dynamic | Kind::Static)
    }
}

/// The hash of a [`Key`].
pub type JobId = u64;

/// A hash that is the same on every node and in every release.
pub fn hash(seed: u64, bytes: &[u8]) -> u64 {
    twox_hash::XxHash64::oneshot(seed, bytes)
}

/// The identity of a job in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    /// Empty for a static shovel.
    pub vhost: String,
    /// The shovel, or the federated exchange or queue.
    pub name: String,
    pub kind: Kind,
    /// A link's upstream.
    pub upstream: String,
    /// A link's exchange or queue at the upstream.
    pub source: String,
}

impl Key {
    pub fn shovel(kind: Kind, vhost: &str, name: &str) -> Key {
        Key { vhost: vhost.into(), name: name.into(), kind, upstream: String::new(), source: String::new() }
    }

    pub fn id(&self) -> JobId {
        [self.kind.name(), &self.vhost, &self.name, &self.upstream, &self.source]
            .iter()
            .fold(0, |seed, part| hash(seed, part.as_bytes()))
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Key { vhost, name, kind, upstream, .. } = self;
        match kind {
            Kind::Static => write!(f, "Shovel {name:?}"),
            Kind::Dynamic => write!(f, "Shovel {name:?} in vhost {vhost:?}"),
            Kind::Exchange | Kind::Queue => {
                write!(f, "Federation link from {upstream:?} to {} {name:?} in vhost {vhost:?}", kind.name())
            }
        }
    }
}

pub struct Job {
    pub key: Key,
    pub definition: Arc<Value>,
    /// When the shovel's parameter, or the link's exchange or queue, was created.
    pub created: Reference,
    /// The federated queue, whose leader runs the job.
    pub queue: Option<Arc<QueueTarget>>,
    /// Set to the id of a removed shovel or link if this job only [retires](crate::former) the queues that were left behind.
    /// Listings leave such a job out.
    pub removed: Option<JobId>,
}

impl Job {
    /// Whether a worker that runs the `other` job can keep running for this job. A definition that was written again
    /// with the same value counts as unchanged.
    pub fn is_same(&self, other: &Job) -> bool {
        let is_equivalent =
            || self.definition == other.definition || differ_only_in_options(&other.definition, &self.definition);
        std::ptr::eq(self, other) || (self.removed == other.removed && self.created == other.created && is_equivalent())
    }

    /// Whether the job is the queue link of a cutover.
    pub fn is_of_cutover(&self) -> bool {
        self.queue.is_some() && self.definition[MOVE] == true
    }
}

pub type Jobs = HashMap<JobId, Arc<Job>>;

pub fn all(view: &View, cipher: &UriCipher, settings: &Settings) -> Result<Jobs, Invalid> {
    let fixed = |name: &String| Job {
        key: Key::shovel(Kind::Static, "", name),
        definition: Arc::default(),
        created: Reference::default(),
        queue: None,
        removed: None,
    };
    let mut jobs: Vec<_> = settings.statics.keys().map(fixed).collect();
    for vhost in view.vhosts() {
        let mut parameters = Parameter::list(view.tree(), &vhost.name)?;
        for parameter in &mut parameters {
            parameter.record.value = cipher.decrypt(parameter.record.value.take());
            if *parameter.component == *SHOVEL {
                jobs.push(Job {
                    key: Key::shovel(Kind::Dynamic, &vhost.name, &parameter.name),
                    definition: Arc::new(parameter.value.clone()),
                    created: parameter.create_revision,
                    queue: None,
                    removed: None,
                });
            }
        }
        if let (Some(upstreams), Some(objects)) = (Upstreams::new(&parameters), view.vhost(&vhost.name)) {
            add_links(&vhost.name, objects, &upstreams, &mut jobs);
        }
    }
    let mut jobs: Jobs = jobs.into_iter().map(|job| (job.key.id(), Arc::new(job))).collect();
    for record in UpstreamQueue::all(view) {
        if !jobs.contains_key(&record.link) {
            let (id, job) = of_removed(&record);
            jobs.insert(id, Arc::new(job));
        }
    }
    Ok(jobs)
}

/// The job that retires the queues of a record's shovel or link.
///
/// It has the id of that shovel or link, so that the two never run at once if the definition comes back. A static shovel
/// is the exception: it may be missing only from this node's configuration, and must keep running elsewhere.
fn of_removed(record: &UpstreamQueue) -> (JobId, Job) {
    let (id, kind, name) = match &record.shovel {
        Some(name) if record.vhost.is_empty() => (hash(record.link, b"removed"), Kind::Static, name),
        Some(name) => (record.link, Kind::Dynamic, name),
        None => (record.link, Kind::Exchange, &record.exchange),
    };
    let upstream = if kind == Kind::Exchange { "removed" } else { "" };
    let key = Key { upstream: upstream.into(), ..Key::shovel(kind, &record.vhost, name) };
    (
        id,
        Job { key, definition: Arc::default(), created: Reference::default(), queue: None, removed: Some(record.link) },
    )
}

fn add_links(vhost: &str, objects: &VhostView, upstreams: &Upstreams<'_>, jobs: &mut Vec<Job>) {
    let mut by_policy: HashMap<_, Vec<_>> = HashMap::new();
    let of_all_queues: Vec<_> = upstreams.of_all_queues().map(|(name, value)| (name, Arc::new(value))).collect();
    let mut add = |kind: Kind, name: &str, applied: Applied, created, queue: Option<&Arc<QueueTarget>>| {
        let selected: &[(&str, Arc<Value>)] = match applied.policy {
            Some(policy) => by_policy
                .entry(Arc::clone(&policy.name))
                .or_insert_with(|| {
                    upstreams
                        .select(&policy.definition)
                        .into_iter()
                        .map(|(name, value)| (name, Arc::new(value)))
                        .collect()
                })
                .as_slice(),
            None => &[],
        };
        let is_consumable = queue.is_some_and(|queue| Hold::of_queue(&queue.name, queue.kind).is_none());
        for (upstream, definition) in selected.iter().chain(of_all_queues.iter().filter(|_| is_consumable)) {
            let source = definition[kind.name()].as_str().filter(|name| !name.is_empty()).unwrap_or(name).into();
            let key = Key { vhost: vhost.into(), name: name.into(), kind, upstream: (*upstream).into(), source };
            jobs.push(Job { key, definition: Arc::clone(definition), created, queue: queue.cloned(), removed: None });
        }
    };
    let is_internal = |arguments: &[u8]| TableRef::new(arguments).get(INTERNAL_PURPOSE).is_some();
    for exchange in objects.exchanges().map(|view| view.record()) {
        if !exchange.name.is_empty() && !exchange.internal && !is_internal(&exchange.arguments) {
            add(
                Kind::Exchange,
                &exchange.name,
                objects.policies().of_exchange(&exchange.name),
                exchange.create_revision,
                None,
            );
        }
    }
    for queue in objects.queues().filter(|queue| matches!(queue.kind, QueueKind::Classic | QueueKind::Quorum)) {
        if queue.record().exclusive_owner.is_none() && !is_internal(&queue.record().arguments) {
            add(
                Kind::Queue,
                &queue.name,
                objects.policies().of_queue(&queue.name, queue.kind),
                queue.create_revision,
                Some(queue),
            );
        }
    }
}
