//! The keys that mean something in this version, their defaults, and what each does to the settings.

mod access;
mod amqp;
mod cluster;
mod definitions;
mod forwarding;
mod http;
mod interceptors;
mod limits;
mod log;
mod network;
mod queues;

pub use self::log::log_level;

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
    pub outgoing_tls: std::collections::BTreeMap<String, warren_net::TlsOptions>,
    /// `management.*`.
    pub management: ManagementDraft,
    /// Set by a key to warn that its line has no effect, and why.
    pub no_effect: Option<&'static str>,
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
    /// Users limited to loopback; `None`: the default list.
    pub loopback: Option<Vec<String>>,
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
        for (key, (pattern, default, apply)) in with_defaults() {
            let key: Vec<String> = key.split('.').map(str::to_owned).collect();
            let parts = pattern::matches(pattern, &key).expect("a pattern matches its own keys");
            apply(&mut defaults, &parts, default).expect("a key takes its own default");
        }

        // The other fields say which keys were written, and a default must not pass for a line.
        Draft { settings: defaults.settings, host, ..Draft::default() }
    }
}

/// Applies one value; `parts` are those that the pattern's `*` or `a|b` matched.
pub type Apply = fn(&mut Draft, parts: &[&str], text: &str) -> Result<(), ValueError>;

/// A key's pattern, its default as a file would have it, and what a value does.
///
/// In the pattern, `*` matches one part and `a|b` one of several. `environment` shows the default, and the settings get
/// it before any line is read. Where a row sets another field of the draft, a test compares it with that field's.
/// It is empty if the key has none, is another spelling, or takes it from [`Settings::default`].
pub type Key = (&'static str, &'static str, Apply);

/// All keys. The first match counts.
pub fn all() -> impl Iterator<Item = &'static Key> {
    let topics = [
        access::KEYS,
        amqp::KEYS,
        cluster::KEYS,
        definitions::KEYS,
        forwarding::KEYS,
        http::KEYS,
        interceptors::KEYS,
        limits::KEYS,
        log::KEYS,
        super::syslog::KEYS,
        super::log_style::KEYS,
        network::KEYS,
        queues::KEYS,
        super::registry::KEYS,
    ];
    topics.into_iter().flatten().chain(frontends::rows(|frontend| frontend.keys))
}

/// Each key that has a default in its row, spelt out, with that row.
pub fn with_defaults() -> impl Iterator<Item = (String, &'static Key)> {
    let rows = all().filter(|(_, default, _)| !default.is_empty());
    rows.flat_map(|row| pattern::expanded(row.0).into_iter().map(move |key| (key, row)))
}

/// Keys that are read and that nothing in this version acts on yet.
pub const WITHOUT_EFFECT: &[&str] = &["quorum_queue.commands_soft_limit"];

/// Keys that only the legacy metadata store uses.
pub const LEGACY_ONLY: &[&str] =
    &["cluster_partition_handling", "mnesia_table_loading_retry_timeout", "mnesia_table_loading_retry_limit"];

fn more_than_zero(text: &str) -> Result<std::time::Duration, ValueError> {
    match value::milliseconds(text)? {
        std::time::Duration::ZERO => Err(ValueError::Must { rule: "be more than 0" }),
        time => Ok(time),
    }
}

/// Stores a value that was parsed.
pub fn set<T>(field: &mut T, value: Result<T, ValueError>) -> Result<(), ValueError> {
    *field = value?;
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
