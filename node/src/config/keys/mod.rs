//! The keys that mean something in this version. Each is one row, with its default, its meaning and its type:
//!
//! ```text
//! key("vhost_max", "infinity", "virtual hosts in the cluster").limit(|s| &mut s.limits.vhosts)
//! ```

mod access;
mod amqp;
pub(super) mod backup;
mod cluster;
mod definitions;
mod forwarding;
mod http;
mod interceptors;
mod limits;
mod log;
mod network;
mod queues;
#[cfg(test)]
mod reference;
mod row;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

pub use self::log::log_level;
pub use self::row::{Key, key};

use super::discovery::{Backend, Kubernetes};
use super::listener_list::ListenerList;
use super::management::ManagementDraft;
use super::new_vhosts::NewVhosts;
use super::pattern;
use super::settings::{LeaderLocator, Mechanism, Seed, Settings};
use super::tls::TlsDraft;
use super::value::{self, ValueError};
use crate::frontends;

/// What the keys need beside the settings: things that only make sense once all lines were read.
#[derive(Debug, Default)]
pub struct Draft {
    /// The settings so far.
    pub settings: Settings,
    /// `listeners.tcp`.
    pub listeners: ListenerList,
    /// `listeners.ssl`.
    pub ssl_listeners: ListenerList,
    /// TLS options.
    pub tls: TlsDraft,
    /// Those of outgoing connections, by the first part of their keys.
    pub outgoing_tls: BTreeMap<String, warren_net::TlsOptions>,
    /// `management.*`.
    pub management: ManagementDraft,
    /// Set by a key to warn that its line has no effect, and why.
    pub no_effect: Option<&'static str>,
    /// Set by a key to warn that its line takes effect, but perhaps not as it was meant.
    pub caution: Option<&'static str>,
    /// Ignored keys that resemble a known one.
    pub misspelt: Vec<super::Problem>,
    /// The keys of the frontends.
    pub frontends: frontends::Drafts,
    /// Seeds by their key.
    pub seeds: Vec<(String, Seed)>,
    /// How nodes are found.
    pub discovery: Backend,
    /// `cluster_formation.k8s`.
    pub kubernetes: Kubernetes,
    /// `cluster_formation.consul` and `cluster_formation.etcd`.
    pub registry: super::registry::RegistryDraft,
    /// `cluster_formation.dns.hostname`.
    pub dns_hostname: Option<String>,
    /// Mechanisms by their key.
    pub mechanisms: Vec<(String, Mechanism)>,
    /// `loopback_users` and `restrict_guest_user`.
    pub loopback: super::loopback::LoopbackDraft,
    /// What new virtual hosts get.
    pub new_vhosts: NewVhosts,
    /// `credential_validator`.
    pub validator: super::passwords::Validator,
    /// Tags of the default user; `None`: the default list.
    pub tags: Option<Vec<String>>,
    /// `anonymous_login_user`, which may be `none`.
    pub anonymous_user: Option<String>,
    /// `anonymous_login_pass`.
    pub anonymous_pass: Option<String>,
    /// `vm_memory_high_watermark.relative`.
    pub memory_relative: Option<f64>,
    /// `vm_memory_high_watermark.absolute`, which counts where both are set.
    pub memory_absolute: Option<u64>,
    /// `disk_free_limit.relative`.
    pub disk_relative: Option<f64>,
    /// `disk_free_limit.absolute`, which counts where both are set.
    pub disk_absolute: Option<u64>,
    /// `ranch_connection_max`.
    pub socket_limit: Option<u64>,
    /// `queue_leader_locator`.
    pub leader_locator: Option<LeaderLocator>,
    /// Its older name, which counts where the newer one is not set.
    pub master_locator: Option<LeaderLocator>,
    /// Host for bare node names.
    pub host: String,
}

impl Draft {
    /// A draft whose settings have the defaults of the rows.
    pub fn new(host: String) -> Self {
        let mut defaults = Draft::default();
        for row in all() {
            for name in row.names_with_default() {
                let key: Vec<String> = name.split('.').map(str::to_owned).collect();
                let parts = pattern::matches(row.pattern, &key).expect("a pattern matches its own keys");
                row.apply(&mut defaults, &parts, row.default).expect("a key takes its own default");
            }
        }

        // Keep only the settings. The draft's other fields record which keys the operator wrote, which excludes
        // defaults.
        Draft { settings: defaults.settings, host, ..Draft::default() }
    }
}

/// The heading of a section in the manual, and the tables with its keys.
type Topic = (&'static str, &'static [&'static [Key]]);

/// The topics other than those of the frontends.
const TOPICS: &[Topic] = &[
    ("Listeners and connections", &[network::LISTENERS, amqp::KEYS]),
    ("TLS", &[network::TLS]),
    ("Metrics and events", &[http::METRICS, interceptors::KEYS]),
    ("HTTP API", &[http::API]),
    ("Limits", &[limits::CLIENTS]),
    ("Authentication", &[access::LOGIN]),
    ("Passwords", &[access::PASSWORDS]),
    ("First boot and definitions", &[definitions::FIRST_BOOT]),
    ("Defaults for new virtual hosts", &[definitions::NEW_VHOSTS]),
    ("Cluster", &[cluster::FORMATION, super::registry::KEYS]),
    ("Metadata store", &[cluster::METADATA]),
    ("Queues", &[queues::KEYS]),
    ("Shovels and federation", &[forwarding::KEYS]),
    ("Backups", &[backup::KEYS]),
    ("Alarms", &[limits::ALARMS]),
    ("Storage and shutdown", &[cluster::STORAGE]),
    ("Feature flags", &[cluster::FLAGS]),
    ("Logging", &[log::KEYS, super::log_style::KEYS, super::syslog::KEYS]),
];

fn topics() -> impl Iterator<Item = Topic> {
    let of_frontends = frontends::ALL.iter().map(|&frontend| (frontend.topic, std::slice::from_ref(&frontend.keys)));
    TOPICS.iter().copied().chain(of_frontends)
}

/// All rows.
pub fn all() -> impl Iterator<Item = &'static Key> {
    topics().flat_map(|(_, tables)| tables).copied().flatten()
}

/// All spellings of all keys.
pub fn patterns() -> impl Iterator<Item = &'static str> {
    all().flat_map(Key::patterns)
}

/// The row of a key, and the parts that its pattern leaves open.
///
/// The pattern with the fewest `*` wins, such as `peer.tls.required` over `peer.tls.*`, so rows may be in any order.
pub fn find(key: &[String]) -> Option<(&'static Key, Vec<&str>)> {
    let spellings = all().flat_map(|row| row.patterns().map(move |spelling| (row, spelling)));
    let matching = spellings.filter_map(|(row, spelling)| Some((row, spelling, pattern::matches(spelling, key)?)));
    matching.min_by_key(|(_, spelling, _)| spelling.matches('*').count()).map(|(row, _, parts)| (row, parts))
}

/// A duration as `environment` shows it.
fn millis(duration: Duration) -> Value {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).into()
}

fn more_than_zero(text: &str) -> Result<Duration, ValueError> {
    match value::milliseconds(text)? {
        Duration::ZERO => Err(ValueError::Must { rule: "be more than 0" }),
        time => Ok(time),
    }
}

/// Stores a value that was parsed.
pub fn set<T>(field: &mut T, value: Result<T, ValueError>) -> Result<(), ValueError> {
    *field = value?;
    Ok(())
}

/// Stores a text under the name that a key's `*` matched.
pub fn insert(map: &mut BTreeMap<String, String>, key: &[&str], text: &str) -> Result<(), ValueError> {
    map.insert(key[0].to_owned(), text.to_owned());
    Ok(())
}

fn put<T>(list: &mut Vec<(String, T)>, key: &[&str], value: T) {
    let key = key.first().copied().unwrap_or_default();
    list.retain(|(have, _)| have != key);
    list.push((key.to_owned(), value));
}

fn toggle(list: &mut Vec<String>, key: &[&str], on: bool) {
    let name = key.first().copied().unwrap_or_default();
    list.retain(|have| have != name);
    if on {
        list.push(name.to_owned());
    }
}

/// Stores a text that fits a short string.
pub fn name(field: &mut String, text: &str) -> Result<(), ValueError> {
    if text.is_empty() || text.len() > 255 {
        return Err(ValueError::Must { rule: "have 1 to 255 bytes" });
    }
    set(field, Ok(text.to_owned()))
}
