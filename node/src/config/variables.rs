//! RabbitMQ's environment variables. Each takes effect or draws a warning; one that protects something or places data
//! and takes no effect stops a first boot.

use std::path::{Path, PathBuf};

use super::environment::Environment;
use super::erlang::arguments::{self, Flag};
use super::erlang::{Setting, is_application};
use super::problem::{Findings, Origin, Problem};

/// Variables that take effect, without their prefix, and whether a node would be more open without them.
const APPLIED: &[(&str, bool)] = &[
    ("ADVANCED_CONFIG_FILE", true),
    ("CONFIG_FILE", true),
    ("CONFIG_FILES", true),
    ("CONF_ENV_FILE", true),
    ("DEFAULT_PASS", true),
    ("DEFAULT_USER", true),
    ("DEFAULT_VHOST", false),
    ("DIST_PORT", false),
    ("ENABLED_PLUGINS", true),
    ("ENABLED_PLUGINS_FILE", true),
    ("ERLANG_COOKIE", false),
    ("FEATURE_FLAGS", false),
    ("LOG", false),
    ("LOGS", false),
    ("LOG_BASE", false),
    ("NODENAME", false),
    ("NODE_IP_ADDRESS", true),
    ("NODE_PORT", false),
    ("PID_FILE", false),
    ("USE_LONGNAME", false),
];

/// Arguments of the Erlang runtime, in the order of its command line.
pub const ARGUMENTS: [&str; 3] = ["SERVER_ERL_ARGS", "SERVER_ADDITIONAL_ERL_ARGS", "SERVER_START_ARGS"];

/// Variables that place data, with what does so in Warren. Only `MNESIA_BASE` takes effect.
const PLACES: [(&str, &str); 4] = [
    ("MNESIA_BASE", "WARREN_DATA_DIR"),
    ("MNESIA_DIR", "WARREN_DATA_DIR"),
    ("QUORUM_DIR", "raft.data_dir"),
    ("STREAM_DIR", "stream.data_dir"),
];

/// Variables of container images, with what replaces them and whether they protect something. RabbitMQ's own image
/// does not start with those that do.
const REPLACED: &[(&str, &str, bool)] = &[
    ("DEFAULT_PASS_FILE", "default_pass = $(< FILE)", true),
    ("DEFAULT_USER_FILE", "default_user = $(< FILE)", true),
    ("DISK_FREE_ABSOLUTE_LIMIT", "disk_free_limit.absolute", false),
    ("DISK_FREE_RELATIVE_LIMIT", "disk_free_limit.relative", false),
    ("ERL_COOKIE", "WARREN_ERLANG_COOKIE", false),
    ("LOAD_DEFINITIONS", "load_definitions", false),
    ("MANAGEMENT_SSL_CACERTFILE", "management.ssl.cacertfile", true),
    ("MANAGEMENT_SSL_CERTFILE", "management.ssl.certfile", true),
    ("MANAGEMENT_SSL_DEPTH", "management.ssl.depth", true),
    ("MANAGEMENT_SSL_FAIL_IF_NO_PEER_CERT", "management.ssl.fail_if_no_peer_cert", true),
    ("MANAGEMENT_SSL_KEYFILE", "management.ssl.keyfile", true),
    ("MANAGEMENT_SSL_VERIFY", "management.ssl.verify", true),
    ("NODE_NAME", "WARREN_NODENAME", false),
    ("NODE_PORT_NUMBER", "WARREN_NODE_PORT", false),
    ("PASSWORD", "WARREN_DEFAULT_PASS", false),
    ("PLUGINS", "WARREN_ENABLED_PLUGINS", false),
    ("SSL_CACERTFILE", "ssl_options.cacertfile", true),
    ("SSL_CERTFILE", "ssl_options.certfile", true),
    ("SSL_DEPTH", "ssl_options.depth", true),
    ("SSL_FAIL_IF_NO_PEER_CERT", "ssl_options.fail_if_no_peer_cert", true),
    ("SSL_KEYFILE", "ssl_options.keyfile", true),
    ("SSL_VERIFY", "ssl_options.verify", true),
    ("USERNAME", "WARREN_DEFAULT_USER", false),
    ("VM_MEMORY_HIGH_WATERMARK", "vm_memory_high_watermark.relative", true),
];

/// Variables for what Warren does not have. `RABBITMQ_HOME` is no setting: the image defines it for derived images.
const UNUSED: &[&str] = &[
    "ALLOW_INPUT",
    "BASE",
    "BOOT_MODULE",
    "CONSOLE_LOG",
    "CTL_DIST_PORT_MAX",
    "CTL_DIST_PORT_MIN",
    "CTL_ERL_ARGS",
    "DBG",
    "DISTRIBUTION_BUFFER_SIZE",
    "FEATURE_FLAGS_FILE",
    "GENERATED_CONFIG_DIR",
    "IGNORE_SIGINT",
    "IO_THREAD_POOL_SIZE",
    "KEEP_PID_FILE_ON_EXIT",
    "MAX_NUMBER_OF_ATOMS",
    "MAX_NUMBER_OF_PROCESSES",
    "MAX_OPEN_FILES",
    "MOTD_FILE",
    "NODE_ONLY",
    "PLUGINS_DIR",
    "PLUGINS_EXPAND_DIR",
    "PRODUCT_NAME",
    "PRODUCT_VERSION",
    "SASL_LOGS",
    "SCHEDULER_BIND_TYPE",
    "SCHEDULER_BUSY_WAIT_THRESHOLD",
    "SCHEMA_DIR",
    "SERVER_CODE_PATH",
    "SERVICENAME",
    "UPGRADE_LOG",
];

/// Erlang's own variables, which have no prefix.
const ERLANG: [&str; 8] = [
    "ERL_CRASH_DUMP",
    "ERL_CRASH_DUMP_SECONDS",
    "ERL_EPMD_ADDRESS",
    "ERL_EPMD_PORT",
    "ERL_INETRC",
    "ERL_LIBS",
    "ERL_MAX_ETS_TABLES",
    "ERL_MAX_PORTS",
];

/// Erlang's own variables with arguments: the first goes before the command line, the others after it.
pub const ERLANG_ARGUMENTS: [&str; 3] = ["ERL_AFLAGS", "ERL_FLAGS", "ERL_ZFLAGS"];

/// A [reason](Unread::reason) for which the variable must not be set elsewhere either: the node would come back empty.
pub const HAS_FORMER_NAME: &str = "the node has data under its former name";

/// A variable that is set, and that the node does not take.
#[derive(Debug)]
pub struct Unread {
    /// Without its prefix.
    pub name: String,
    /// `None` if it takes a shell to tell.
    pub value: Option<String>,
    /// Where it is set.
    pub origin: Origin,
    /// Why it is not taken from there, if it would be from elsewhere.
    pub reason: &'static str,
}

/// Where the node keeps its data.
pub struct Directories {
    /// Its own directory.
    pub node: PathBuf,
    /// That of quorum queues.
    pub queues: PathBuf,
    /// That of streams.
    pub streams: PathBuf,
    /// Whether `--data-dir` or `WARREN_DATA_DIR` chose it.
    pub is_chosen: bool,
}

/// The variables in the environment that take no effect. RabbitMQ also reads its variables without their prefix. Such
/// names are common, so they count only on a node that `takes_over` RabbitMQ's configuration.
pub fn unread(environment: &Environment<'_>, takes_over: bool) -> Vec<Unread> {
    let places = PLACES.iter().map(|(name, _)| *name);
    let prefixed = places.clone().chain(REPLACED.iter().map(|(name, ..)| *name)).chain(UNUSED.iter().copied());
    let mut found = Vec::new();
    for name in prefixed {
        if let Some((value, origin)) = environment.get(name) {
            found.push(Unread { name: name.to_owned(), value: Some(value), origin, reason: "" });
        }
    }
    let bare = APPLIED.iter().map(|(name, _)| *name).chain(ARGUMENTS).chain(places).chain(ERLANG);
    for name in bare.filter(|name| takes_over && environment.get(name).is_none()) {
        if let Some(value) = environment.raw(name).filter(|value| !value.is_empty()) {
            let origin = Origin::Environment(name.to_owned());
            found.push(Unread { name: name.to_owned(), value: Some(value), origin, reason: "it lacks a prefix" });
        }
    }
    found
}

impl Unread {
    /// Says that it has no effect, and what to set instead if there is such a thing.
    pub fn problem(&self) -> Problem {
        let Unread { name, reason, .. } = self;
        let instead =
            |variable: String| format!("{reason}, so {name} has no effect: set {variable} in the environment");
        let text = if *reason == HAS_FORMER_NAME {
            format!("{reason}, so {name} has no effect")
        } else if APPLIED.iter().any(|(known, _)| known == name) {
            instead(format!("WARREN_{name}"))
        } else if ARGUMENTS.contains(&name.as_str()) {
            instead(format!("RABBITMQ_{name}"))
        } else if let Some((_, cure, _)) = REPLACED.iter().find(|(known, ..)| known == name) {
            format!("{name} has no effect: set {cure} instead")
        } else {
            format!("{name} has no effect in Warren")
        };
        Problem::new(self.origin.clone(), text)
    }

    /// Reports it, unless it names a directory that holds the node's data anyway.
    pub fn report(&self, directories: &Directories, findings: &mut Findings) {
        let name = self.name.as_str();
        let Some((_, cure)) = PLACES.iter().find(|(known, _)| *known == name) else {
            let protects = APPLIED.contains(&(name, true))
                || ARGUMENTS.contains(&name)
                || ERLANG_ARGUMENTS.contains(&name)
                || REPLACED.iter().any(|(known, _, protects)| *known == name && *protects);
            let list = if protects { &mut findings.first_boot } else { &mut findings.warnings };
            return list.push(self.problem());
        };
        let actual = match name {
            "QUORUM_DIR" => &directories.queues,
            "STREAM_DIR" => &directories.streams,
            _ => &directories.node,
        };
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        if self.value.as_ref().is_some_and(|named| absolute(actual).starts_with(absolute(Path::new(named)))) {
            return;
        }
        let text = format!("{name} has no effect, so the data is in {}", actual.display());
        if name == "MNESIA_BASE" && directories.is_chosen {
            return findings.warnings.push(Problem::new(self.origin.clone(), text));
        }
        let text = format!("{text}: give a new node that directory as {cure}, or unset the variable");
        findings.first_boot.push(Problem::new(self.origin.clone(), text));
    }
}

/// What the arguments of the Erlang runtime say.
#[derive(Default)]
pub struct Arguments {
    /// Later ones replace earlier ones, and all replace those of files.
    pub settings: Vec<Setting>,
    flags: Vec<(Origin, Vec<Flag>)>,
}

impl Arguments {
    /// Reads RabbitMQ's variables, and Erlang's own on a node that `takes_over` RabbitMQ's configuration.
    pub fn read(environment: &Environment<'_>, takes_over: bool, problems: &mut Vec<Problem>) -> Self {
        let [before, after, last] = ERLANG_ARGUMENTS.map(|name| {
            environment.raw(name).filter(|_| takes_over).map(|text| (text, Origin::Environment(name.to_owned())))
        });
        let variables = [before].into_iter().chain(ARGUMENTS.map(|name| environment.get(name))).chain([after, last]);
        let mut all = Arguments::default();
        for (text, origin) in variables.flatten() {
            match arguments::parse(&text, &origin, is_application) {
                Ok((settings, flags)) => {
                    all.settings.extend(settings);
                    all.flags.push((origin, flags));
                }
                Err(problem) => problems.push(problem),
            }
        }
        all
    }

    /// Reports the flags of the runtime, none of which takes effect. Their values may be secrets.
    pub fn report_flags(&self, secret: Option<&str>, requires_peer_tls: bool, findings: &mut Findings) {
        for (origin, flags) in &self.flags {
            let mut harmless = Vec::new();
            for Flag { name, values } in flags {
                let value = values.first().map_or("", |value| value.trim_matches(['"', '\'']));
                let cure = match name.as_str() {
                    "-setcookie" if secret == Some(value) => continue,
                    "-setcookie" => "set WARREN_ERLANG_COOKIE to the same secret",
                    "-proto_dist" if value.ends_with("_tls") && !requires_peer_tls => {
                        "set peer.tls.* and peer.tls.required = true"
                    }
                    arguments::QUOTED => "remove the quotes around the value",
                    "-config" | "-configfd" => "name the file in WARREN_ADVANCED_CONFIG_FILE instead",
                    "-args_file" | "-eval" | "-run" | "-s" => "write what it sets as `key = value` instead",
                    _ => {
                        harmless.push(name.as_str());
                        continue;
                    }
                };
                findings.first_boot.push(Problem::new(origin.clone(), format!("{name} has no effect: {cure}")));
            }
            if !harmless.is_empty() {
                let text = format!("flags of the Erlang runtime have no effect: {}", harmless.join(" "));
                findings.warnings.push(Problem::new(origin.clone(), text));
            }
        }
    }
}
