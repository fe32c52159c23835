//! The node's configuration: rabbitmq.conf files, Erlang terms and environment variables, read once into typed
//! [`Settings`].
//!
//! [`load`] reports every problem at once, with its file and line. A key that exists in RabbitMQ and has no effect here
//! is accepted with one warning; an unknown key is an error. The syntax is that of [`warren_config`], and the
//! meaning is in [`keys`].

mod auth;
pub mod bitnami;
pub mod components;
mod discovery;
mod discovery_variables;
pub mod drift;
pub mod env_file;
pub mod erlang;
#[doc(hidden)]
pub mod fuzzing;
mod identity;
mod in_force;
pub mod inert;
pub mod keys;
pub mod listener_list;
pub mod log_style;
pub mod loopback;
pub mod management;
mod new_vhosts;
mod outgoing_tls;
pub mod overlay;
mod passwords;
pub mod plugins;
mod prometheus;
pub mod protective;
mod registry;
pub mod section;
pub mod settings;
mod sign_in;
pub mod syslog;
pub mod tls;
mod variables;

use std::path::{Path, PathBuf};

pub use warren_config::{Overrides, environment, problem, value};
use warren_config::{encrypted, files, node_name, pattern, syntax};

use environment::Environment;
use files::Files;
use keys::Draft;
use problem::Findings;
pub use problem::{Origin, Problem};
use settings::{DiskLimit, MemoryLimit, NodeName, Settings};

/// A complete, valid configuration.
#[derive(Clone, Debug)]
pub struct Configuration {
    /// This node's name.
    pub node: NodeName,
    /// The directory that holds the directories of nodes.
    pub data_dir: PathBuf,
    /// Where the pid is written, if not beside the data.
    pub pid_file: Option<PathBuf>,
    /// The cluster's secret, if the environment gives it.
    pub secret: Option<String>,
    /// The secret that the cluster had before, if the environment gives it. A node adds that of a file as it starts.
    pub previous_secret: Option<String>,
    /// Feature flags that were enabled before their file was lost.
    pub recreate_flags: Option<Vec<String>>,
    /// The files that were read, in order.
    pub files: Vec<PathBuf>,
    /// What the Erlang terms say as `key = value` lines, without secrets.
    pub translation: Vec<String>,
    /// RabbitMQ's default data directory, if the node has neither a configuration nor a data directory of its own.
    pub rabbitmq_data_dir: Option<PathBuf>,
    /// Whether a line or a variable gives the default user's password.
    pub has_default_pass: bool,
    /// What Bitnami's variables ask for beside settings.
    pub bitnami: bitnami::Provisions,
    /// Where the enabled plugins are listed.
    pub plugin_source: plugins::PluginSource,
    /// The settings.
    pub settings: Settings,
    /// The keys that take effect and their values, without secrets.
    pub in_force: std::collections::BTreeMap<String, serde_json::Value>,
    /// What is needed to notice a later change of the files.
    pub baseline: drift::Baseline,
    /// What has no effect; to be logged once.
    pub warnings: Vec<Problem>,
    /// Ignored keys that resemble a known one; errors that do not stop the boot.
    pub misspelt: Vec<Problem>,
}

/// Reads files and environment. On failure, every problem that was found.
pub fn load(overrides: &Overrides, environment: &Environment<'_>) -> Result<Configuration, Vec<Problem>> {
    let mut findings = Findings::default();
    let (_, rabbitmq) = files::locate(Path::new("/etc"), overrides, environment);
    let takes_over = rabbitmq.is_some();
    let mut script = env_file::EnvFile::load(rabbitmq.as_deref(), environment, &mut findings.problems);
    script.take_name(overrides, environment);
    let read = |name: &str| script.variable(name, environment);
    let environment = &Environment::new(&read);
    let bitnami = bitnami::Bitnami::detect(overrides, environment);
    let read = |name: &str| bitnami.variable(name);
    let environment = &Environment::new(&read);
    let mut files = Files::load(Path::new("/etc"), overrides, environment, &mut findings.problems);
    if takes_over {
        bitnami.add_files(&mut files, &mut findings);
    }
    let (twins, arguments) = overlay::translate(&mut files, environment, takes_over, &mut findings);
    let has_bitnami_user = bitnami.add_lines(&mut files.assignments, &mut findings);
    let plugin_source = plugins::PluginSource::new(&files, environment);
    let Files { paths: files, mut assignments, .. } = files;
    let Findings { problems, warnings, .. } = &mut findings;
    let long = overrides.long_names || environment.flag("USE_LONGNAME");
    let host = environment::host_name(long);
    let node = identity::node_name(overrides, environment, &host, long, problems);
    let written = assignments.clone();
    encrypted::decrypt(&mut assignments, problems);
    let mut draft = Draft::new(host);
    let mut peer_port_given = false;
    for assignment in &assignments {
        apply(&mut draft, assignment, problems, warnings);
        let name = assignment.name();
        peer_port_given |= name == "peer.port" || name == "distribution.listener.port_range.min";
    }
    let kubernetes = (draft.discovery == discovery::Backend::Kubernetes).then(|| draft.kubernetes.clone());
    warnings.extend(discovery_variables::report(draft.discovery, &assignments, environment));
    let misspelt = std::mem::take(&mut draft.misspelt);
    let ports_in_files = draft.listeners.is_set();
    let tls = std::mem::take(&mut draft.tls);
    let loopback = std::mem::take(&mut draft.loopback);
    draft.settings.listeners.requires_certificates =
        tls.clients.as_ref().is_some_and(|tls| tls.fails_without_certificate());
    let mut settings = finish(draft, problems, warnings);
    let from_environment = identity::apply_environment(&mut settings, ports_in_files, environment, problems, warnings);
    peer_port_given |= from_environment;
    let has_default_pass =
        environment.value("DEFAULT_PASS").is_some() || assignments.iter().any(|line| line.name() == "default_pass");
    settings.auth.loopback = loopback.finish(&settings.defaults, has_default_pass);
    settings.log.syslog.check(problems, warnings);
    if let Some(node) = &node {
        if let Some(kubernetes) = kubernetes {
            kubernetes.finish(&mut settings, node, environment, problems, warnings);
        }
        own_seed(&mut settings, node, peer_port_given);
        tls.finish(&mut settings, node, &assignments, problems, warnings);
    }
    settings.plugins = plugin_source.load(settings.tls.clients.is_some(), problems, warnings);
    warn_of_proxied_streams(&settings, &assignments, warnings);
    (settings.auth.backends, settings.auth.http_backends) = auth::chains(&assignments, problems, warnings);
    let http_chain = settings.auth.http_backends.as_ref().unwrap_or(&settings.auth.backends);
    settings.management.api.sign_in = sign_in::read(&assignments, http_chain, problems, warnings);
    if let Some(size) = auth::token_frame_max(&assignments) {
        settings.handshake.initial_frame_max = size;
    }
    problems.iter_mut().for_each(|problem| locate(problem, &assignments));
    let Some(node) = node else { return Err(findings.problems) };
    let data_dir = data_dir(overrides, environment);
    let secret = environment.value("ERLANG_COOKIE");
    let is_chosen = overrides.data_dir.is_some() || environment.value("DATA_DIR").is_some();
    let own = crate::data_dir::node_dir(&data_dir, &node);
    let queues = settings.queues_dir(&node, &own);
    let streams = settings.streams_dir(&node, &own);
    let directories = variables::Directories { node: own, queues, streams, is_chosen };
    bitnami.join(&mut settings, &node, &mut findings);
    let unread = variables::unread(environment, takes_over);
    for variable in script.unread.iter().chain(&unread).filter(|variable| !bitnami.has_taken(variable)) {
        variable.report(&directories, &mut findings);
    }
    let bitnami = bitnami.finish(has_bitnami_user, &mut findings);
    let requires_peer_tls = settings.tls.peers.as_ref().is_some_and(|tls| tls.is_required());
    arguments.report_flags(secret.as_deref(), requires_peer_tls, &mut findings);
    let Findings { mut problems, first_boot, mut warnings } = findings;
    let list = if crate::data_dir::has_node(&directories.node) { &mut warnings } else { &mut problems };
    list.extend(first_boot);
    if !problems.is_empty() {
        return Err(problems);
    }
    let is_in_place = takes_over && !is_chosen && environment.value("MNESIA_BASE").is_none();
    Ok(Configuration {
        node,
        data_dir,
        pid_file: environment.value("PID_FILE").map(PathBuf::from),
        secret,
        previous_secret: environment.value("PREVIOUS_ERLANG_COOKIE"),
        recreate_flags: overrides.recreate_flags.clone(),
        baseline: drift::Baseline::new(overrides, &files, &written),
        files,
        translation: twins.iter().map(|twin| format!("{}  # {}", twin.redacted(), twin.origin)).collect(),
        rabbitmq_data_dir: is_in_place.then(|| "/var/lib/rabbitmq".into()),
        has_default_pass,
        bitnami,
        plugin_source,
        settings,
        in_force: in_force::list(&written, &warnings),
        warnings,
        misspelt,
    })
}

/// A problem of several lines together, such as `shovel.static.NAME: ...`, gets the origin of the first.
fn locate(problem: &mut Problem, assignments: &[syntax::Assignment]) {
    let Some((key, _)) = problem.text.split_once(": ") else { return };
    let first = assignments.iter().find(|line| line.key.join(".").starts_with(&format!("{key}.")));
    if let Some(first) = first.filter(|_| problem.origin == Origin::File("configuration".into())) {
        problem.origin = first.origin.clone();
    }
}

/// RabbitMQ's `proxy_protocol` does not cover stream listeners, so their clients may come without a PROXY header.
fn warn_of_proxied_streams(settings: &Settings, assignments: &[syntax::Assignment], warnings: &mut Vec<Problem>) {
    let is_affected = settings.listeners.proxy_protocol
        && settings.plugins.is_enabled(warren_broker::plugins::Plugin::Stream)
        && settings.frontends.streams_inherit_proxy_protocol();
    if is_affected && let Some(line) = assignments.iter().rfind(|line| line.name() == "proxy_protocol") {
        let text = "also applies to stream listeners, unlike in RabbitMQ: set stream.proxy_protocol to false if stream \
                    clients connect directly, and to true otherwise";
        warn_once(warnings, line, text);
    }
}

/// The data directory unless an option or a variable names one.
pub const DEFAULT_DATA_DIR: &str = "/var/lib/warren";

/// The directory that holds the directories of nodes.
pub fn data_dir(overrides: &Overrides, environment: &Environment<'_>) -> PathBuf {
    overrides
        .data_dir
        .clone()
        .or_else(|| environment.value("DATA_DIR").map(PathBuf::from))
        .or_else(|| environment.value("MNESIA_BASE").map(PathBuf::from))
        .unwrap_or_else(|| DEFAULT_DATA_DIR.into())
}

fn apply(draft: &mut Draft, assignment: &syntax::Assignment, problems: &mut Vec<Problem>, warnings: &mut Vec<Problem>) {
    let name = assignment.name();
    let wrong = |why: value::ValueError| Problem::new(assignment.origin.clone(), format!("{name}: {why}"));
    if let Some((row, parts)) = keys::find(&assignment.key) {
        if let Err(why) = row.apply(draft, &parts, &assignment.value) {
            if row.is_lenient {
                let text = format!("has no effect, since its value is invalid: {why}");
                return warn_ignored(warnings, assignment, &text);
            }
            problems.push(wrong(why));
        } else if let Some(text) = row.warning {
            warn_ignored(warnings, assignment, text);
        } else if let Some(reason) = draft.no_effect.take() {
            warn_ignored(warnings, assignment, &format!("has no effect: {reason}"));
        } else if let Some(text) = draft.caution.take() {
            warn_once(warnings, assignment, text);
        }
        return;
    }

    for (key, check, why) in inert::all() {
        if pattern::matches(key, &assignment.key).is_none() {
            continue;
        }
        if let Err(why) = check(&assignment.value) {
            problems.push(wrong(why));
        }
        match protective::classify(assignment) {
            protective::Ignored::Harmless => {}
            protective::Ignored::Misspelt(text) => {
                return draft.misspelt.push(Problem::new(assignment.origin.clone(), text));
            }
            protective::Ignored::Refused(text) => return problems.push(Problem::new(assignment.origin.clone(), text)),
        }
        let text = match why {
            inert::Why::NotYet => "is not supported by this version and has no effect",
            inert::Why::Standby => {
                "has no effect: set up a warm standby with `warren standby follow` (docs/guides/standby.md)"
            }
            inert::Why::NoMeaning => "tunes something that Warren does not have and has no effect",
        };
        warn_ignored(warnings, assignment, text);
        return;
    }
    problems.push(Problem::new(assignment.origin.clone(), unknown(assignment)));
}

fn warn_once(warnings: &mut Vec<Problem>, assignment: &syntax::Assignment, text: &str) {
    push_once(warnings, Problem::new(assignment.origin.clone(), format!("{} {text}", assignment.name())));
}

/// Warns that a line has no effect, which also keeps it out of `environment`.
fn warn_ignored(warnings: &mut Vec<Problem>, assignment: &syntax::Assignment, text: &str) {
    let text = format!("{} {text}", assignment.name());
    push_once(warnings, Problem::ignoring(assignment.name(), assignment.origin.clone(), text));
}

fn push_once(warnings: &mut Vec<Problem>, new: Problem) {
    if !warnings.iter().any(|warning| warning.text == new.text) {
        warnings.push(new);
    }
}

fn unknown(assignment: &syntax::Assignment) -> String {
    let name = &assignment.name();
    let plain = |key: &&str| !key.contains(['*', '|']);
    let known = keys::patterns().chain(inert::all().map(|(key, ..)| *key));
    let near = known
        .filter(plain)
        .map(|key| (strsim::normalized_damerau_levenshtein(key, name), key))
        .filter(|(likeness, _)| *likeness > 0.8)
        .max_by(|a, b| a.0.total_cmp(&b.0));
    let exact = protective::nearest(keys::patterns(), &assignment.key);
    match exact.or(near.map(|(_, key)| key.to_owned())) {
        Some(key) => format!("unknown key `{name}`; did you mean `{key}`?"),
        None => format!("unknown key `{name}`"),
    }
}

/// Numbered entries sort by number, named ones by name after them.
fn ordered<T>(mut entries: Vec<(String, T)>) -> Vec<T> {
    entries.sort_by_key(|(key, _)| (key.parse::<u64>().unwrap_or(u64::MAX), key.clone()));
    entries.into_iter().map(|(_, value)| value).collect()
}

/// Turns what the lines said into settings.
fn finish(mut draft: Draft, problems: &mut Vec<Problem>, warnings: &mut Vec<Problem>) -> Settings {
    let mut settings = draft.settings;
    settings.prometheus.finish(problems);
    draft.management.finish(&mut settings.management, problems, warnings);
    settings.listeners.tcp = draft.listeners.finish("listeners.tcp", warnings);
    settings.listeners.ssl = draft.ssl_listeners.finish("listeners.ssl", warnings).unwrap_or_default();
    settings.cluster.registry = draft.registry.finish(draft.discovery, warnings);
    if draft.discovery == discovery::Backend::Dns {
        match draft.dns_hostname {
            Some(hostname) => settings.cluster.dns = Some(hostname),
            None => {
                let text = "cluster_formation.peer_discovery_backend = dns needs cluster_formation.dns.hostname";
                problems.push(Problem::new(Origin::File("configuration".into()), text.to_owned()));
            }
        }
    } else if draft.discovery == discovery::Backend::ClassicConfig {
        settings.cluster.seeds = ordered(draft.seeds);
    }
    if !draft.mechanisms.is_empty() {
        let mut mechanisms = Vec::new();
        for mechanism in ordered(draft.mechanisms) {
            if !mechanisms.contains(&mechanism) {
                mechanisms.push(mechanism);
            }
        }
        settings.auth.mechanisms = mechanisms;
    }
    if draft.master_locator.is_some() && settings.flags.permits.get("queue_master_locator") == Some(&false) {
        let text = "queue_master_locator: deprecated_features.permit.queue_master_locator denies this key; use queue_leader_locator";
        problems.push(Problem::new(Origin::File("configuration".into()), text));
    }
    if let Some(locator) = draft.leader_locator.or(draft.master_locator) {
        settings.queues.leader_locator = locator;
    }
    settings.limits.max_connections = settings.limits.max_connections.into_iter().chain(draft.socket_limit).min();
    let absolute = draft.memory_absolute.map(MemoryLimit::Absolute);
    if let Some(limit) = absolute.or(draft.memory_relative.map(MemoryLimit::Relative)) {
        settings.alarms.memory = limit;
    }
    let absolute = draft.disk_absolute.map(DiskLimit::Absolute);
    if let Some(limit) = absolute.or(draft.disk_relative.map(DiskLimit::OfMemory)) {
        settings.alarms.disk = limit;
    }
    for (key, both) in [
        ("vm_memory_high_watermark", draft.memory_absolute.is_some() && draft.memory_relative.is_some()),
        ("disk_free_limit", draft.disk_absolute.is_some() && draft.disk_relative.is_some()),
    ] {
        if both {
            let text = format!("{key}.relative has no effect, since {key}.absolute is set too");
            warnings.push(Problem::ignoring(format!("{key}.relative"), Origin::File("configuration".into()), text));
        }
    }
    settings.defaults.new_vhosts = draft.new_vhosts.finish(&mut |text| {
        problems.push(Problem::new(Origin::File("configuration".into()), text));
    });
    if settings.flags.permits.get("classic_queue_mirroring") == Some(&false) {
        for default in settings.defaults.new_vhosts.operator_policies.iter().filter(|default| default.mirrors()) {
            let text = format!(
                "default_policies.operator.{}.classic_queues.ha_* has no effect, since \
                 deprecated_features.permit.classic_queue_mirroring is false",
                default.policy().name
            );
            warnings.push(Problem::new(Origin::File("configuration".into()), text));
        }
    }
    draft.validator.finish(&mut settings, problems);
    keys::backup::check(&settings.backup, problems, warnings);
    settings.shovel.max_message_size = settings.limits.max_message_size as usize;
    problems.extend(draft.outgoing_tls.iter().filter_map(|(client, options)| outgoing_tls::check(client, options)));
    problems.extend(
        settings.shovel.problems().into_iter().map(|text| Problem::new(Origin::File("configuration".into()), text)),
    );
    if let Some(tags) = draft.tags {
        settings.defaults.tags = tags;
    }
    settings.auth.anonymous = match (draft.anonymous_user.as_deref(), draft.anonymous_pass) {
        (Some("none"), _) => None,
        (user, pass) => Some((user.unwrap_or("guest").to_owned(), pass.unwrap_or_else(|| "guest".to_owned()))),
    };
    for frontend in crate::frontends::ALL {
        (frontend.finish)(&mut draft.frontends, &mut settings, problems, warnings);
    }
    let mut seen = Vec::new();
    for seed in &settings.cluster.seeds {
        if seen.contains(&&seed.node) {
            let text = format!("cluster_formation.classic_config.nodes names `{}` twice", seed.node);
            problems.push(Problem::new(Origin::File("configuration".into()), text));
        }
        seen.push(&seed.node);
    }
    settings
}

/// If the list of seeds names this node, its port there is the one to listen on, unless `peer.port` says otherwise.
fn own_seed(settings: &mut Settings, node: &NodeName, peer_port_given: bool) {
    match settings.cluster.seeds.iter_mut().find(|seed| seed.node == *node) {
        Some(own) if peer_port_given => own.port = settings.peer.port,
        Some(own) => settings.peer.port = own.port,
        None => {}
    }
}

#[cfg(test)]
mod erlang_tests;
#[cfg(test)]
mod file_tests;
#[cfg(test)]
mod protective_tests;
#[cfg(test)]
pub(crate) mod tests;
#[cfg(test)]
mod variable_tests;
