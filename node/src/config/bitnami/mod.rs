//! The variables and directories of Bitnami's image, so that its Compose files work with Warren's.
//!
//! Applications use names such as `RABBITMQ_USERNAME` for their own purposes, so these variables count only beside
//! Bitnami's password variable or its volume. They rank below all of RabbitMQ's own variables and keys.
//!
//! Release 0.5 knew neither that image's aliases nor its defaults for the HTTP API. They would move or close the ports
//! of a node that it has created, so such a node only warns of them.

mod identity;
mod lines;
mod mounts;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use warren_metastore::records::QueueKind;

use super::environment::Environment;
use super::files;
use super::problem::Findings;
use super::settings::{NodeName, Seed, Settings};
use super::variables::Unread;
use super::{Origin, Overrides, Problem, value};
use identity::Identity;
pub use identity::{DEFAULTS_MARKER, SECRET_MARKER};

/// Holds `mnesia` and `conf`, unless `RABBITMQ_VOLUME_DIR` names another directory.
const VOLUME: &str = "/bitnami/rabbitmq";
/// Holds the `mnesia` of Bitnami's chart, unless `RABBITMQ_HOME_DIR` names another directory.
const HOME: &str = "/opt/bitnami/rabbitmq/.rabbitmq";

/// Variables with their second names, and whether they protect something.
const ALIASES: [(&str, &str, bool); 5] = [
    ("MANAGEMENT_BIND_IP", "MANAGER_BIND_IP", true),
    ("MANAGEMENT_PORT_NUMBER", "MANAGER_PORT_NUMBER", false),
    ("SSL_CACERTFILE", "SSL_CACERT_FILE", true),
    ("SSL_CERTFILE", "SSL_CERT_FILE", true),
    ("SSL_KEYFILE", "SSL_KEY_FILE", true),
];

/// Variables that draw a warning unless something has taken them. The rest are in the table of replaced variables.
const OTHERS: &[&str] = &[
    "CLUSTER_NODE_NAME",
    "CLUSTER_REBALANCE",
    "CLUSTER_REBALANCE_ATTEMPTS",
    "COMBINED_CERT_PATH",
    "COMMUNITY_PLUGINS",
    "DEFAULT_VHOST_FILE",
    "DEFINITIONS_FILE",
    "FORCE_BOOT",
    "LDAP_SERVERS",
    "LDAP_SERVERS_PORT",
    "LDAP_TLS",
    "LDAP_USER_DN_PATTERN",
    "MANAGEMENT_PORT_NUMBER",
    "MANAGEMENT_SSL_PASSWORD",
    "MANAGEMENT_SSL_PORT_NUMBER",
    "NODE_DEFAULT_QUEUE_TYPE",
    "NODE_SSL_PORT_NUMBER",
    "SSL_PASSWORD",
    "UPDATE_PASSWORD",
    "USE_LONGNAME_FILE",
];

/// What is left to do once the configuration is read.
#[derive(Clone, Debug, Default)]
pub struct Provisions {
    /// Whether the default user's password is that of `RABBITMQ_PASSWORD`.
    pub has_user: bool,
    /// Whether `RABBITMQ_PASSWORD` was left to the application that `RABBITMQ_USER` names.
    pub has_application_login: bool,
    /// That application's password, if the variable itself holds it and the application is not named `user`.
    pub application_password: Option<String>,
    /// Further virtual hosts of a new cluster, with their default queue types.
    pub vhosts: Vec<(String, Option<QueueKind>)>,
    /// Whether the secret is that of `RABBITMQ_ERL_COOKIE`.
    pub has_secret: bool,
    /// Whether the aliases and defaults of Bitnami's image apply.
    pub has_defaults: bool,
}

/// The environment of a container that was made for Bitnami's image.
pub struct Bitnami<'a> {
    environment: &'a Environment<'a>,
    /// `None` if nothing suggests that image.
    volume: Option<PathBuf>,
    home: PathBuf,
    identity: Identity,
    /// The variables that were applied or reported, without their prefix.
    taken: RefCell<BTreeSet<String>>,
    /// Whether `RABBITMQ_PASSWORD` was left to an application.
    leaves_password: Cell<bool>,
    /// Whether `RABBITMQ_VHOST` was applied.
    replaces_default_vhost: Cell<bool>,
    /// Files of `NAME_FILE` variables that cannot be read.
    unreadable: RefCell<Vec<Problem>>,
}

impl<'a> Bitnami<'a> {
    /// Looks for the password variable and the volume. Without either, all methods do nothing.
    pub fn detect(overrides: &Overrides, environment: &'a Environment<'a>) -> Self {
        let given = |name: &str| environment.raw(name).filter(|value| !value.is_empty());
        let volume = PathBuf::from(given("RABBITMQ_VOLUME_DIR").unwrap_or_else(|| VOLUME.to_owned()));
        let home = PathBuf::from(given("RABBITMQ_HOME_DIR").unwrap_or_else(|| HOME.to_owned()));
        let is_meant = ["RABBITMQ_PASSWORD", "RABBITMQ_PASSWORD_FILE"].iter().any(|name| given(name).is_some())
            || volume.is_dir()
            || home.join("mnesia").is_dir();

        let mut bitnami = Bitnami {
            environment,
            volume: is_meant.then_some(volume),
            home,
            identity: Identity::default(),
            taken: RefCell::default(),
            leaves_password: Cell::default(),
            replaces_default_vhost: Cell::default(),
            unreadable: RefCell::default(),
        };
        bitnami.identity = Identity::choose(&bitnami, overrides);
        bitnami
    }

    /// Whether the password goes with `RABBITMQ_USER`, which start scripts and applications read, and Bitnami's image
    /// does not.
    fn has_application_login(&self) -> bool {
        let is_set = |name: &str| self.environment.raw(name).is_some_and(|value| !value.is_empty());
        (is_set("RABBITMQ_USER") || is_set("RABBITMQ_USER_FILE"))
            && self.get("USERNAME").is_none()
            && self.volume.as_ref().is_some_and(|volume| !volume.is_dir())
            && !self.home.join("mnesia").is_dir()
    }

    /// Whether aliases and defaults apply. Beside an application's login, `SSL_CERT_FILE` is the application's too.
    fn has_defaults(&self) -> bool {
        self.volume.is_some() && !self.identity.predates_defaults && !self.has_application_login()
    }

    /// Whether Bitnami's variable for the node's name is set.
    pub(super) fn names_node(&self) -> bool {
        self.get("NODE_NAME").is_some()
    }

    /// A variable by its full name, where Bitnami's stand in for those of RabbitMQ.
    pub fn variable(&self, name: &str) -> Option<String> {
        let stand_in = match name {
            "RABBITMQ_NODENAME" => self.identity.name.clone(),
            "RABBITMQ_MNESIA_BASE" => self.identity.data_dir.as_ref().map(|dir| dir.display().to_string()),
            "RABBITMQ_ERLANG_COOKIE" => self.identity.secret.clone(),
            "RABBITMQ_ENABLED_PLUGINS" => self.plugins(),
            _ => None,
        };
        stand_in.or_else(|| self.environment.raw(name))
    }

    /// The value of a variable, or else of its alias.
    fn get(&self, name: &str) -> Option<(String, Origin)> {
        let alias = ALIASES.iter().find(|(known, ..)| *known == name && self.has_defaults());
        self.read(name).or_else(|| self.read(alias?.1))
    }

    /// The value of `RABBITMQ_<name>`, or the content of the file that `RABBITMQ_<name>_FILE` names, which wins.
    fn read(&self, name: &str) -> Option<(String, Origin)> {
        self.volume.as_ref()?;
        let given = |full: String| {
            let value = self.environment.raw(&full).filter(|value| !value.is_empty())?;
            Some((value, Origin::Environment(full)))
        };
        let Some((path, origin)) = given(format!("RABBITMQ_{name}_FILE")) else {
            return given(format!("RABBITMQ_{name}"));
        };

        let why = match files::read(Path::new(&path)).map(|text| text.trim_end_matches('\n').to_owned()) {
            Ok(value) if !value.is_empty() => return Some((value, origin)),
            Ok(_) => "the file is empty".to_owned(),
            Err(error) => error.to_string(),
        };
        let problem = Problem::new(origin, format!("{path}: {why}"));
        let mut unreadable = self.unreadable.borrow_mut();
        if !unreadable.contains(&problem) {
            unreadable.push(problem);
        }
        None
    }

    /// Like [`get`](Self::get), for a caller that applies the variable or says why it does not.
    fn take(&self, name: &str) -> Option<(String, Origin)> {
        self.taken.borrow_mut().insert(name.to_owned());
        self.get(name)
    }

    /// Takes a variable that says yes or no.
    fn switch(&self, name: &str, findings: &mut Findings) -> Option<(bool, Origin)> {
        let (text, origin) = self.take(name)?;
        match text.to_ascii_lowercase().as_str() {
            "yes" | "true" | "1" => Some((true, origin)),
            "no" | "false" | "0" => Some((false, origin)),
            _ => {
                findings.first_boot.push(Problem::new(origin, "expected yes or no"));
                None
            }
        }
    }

    /// `RABBITMQ_PLUGINS` replaces the list that the image comes with.
    fn plugins(&self) -> Option<String> {
        let is_listed = self.environment.given("ENABLED_PLUGINS").is_some()
            || self.environment.get("ENABLED_PLUGINS_FILE").is_some()
            || self.conf_directories().iter().any(|directory| directory.join("enabled_plugins").exists());
        if is_listed {
            return None;
        }
        Some(format!("rabbitmq_prometheus,{}", self.take("PLUGINS")?.0.replace(';', ",")))
    }

    /// Has a blank node wait for the node that `RABBITMQ_CLUSTER_NODE_NAME` names, and join it.
    pub(super) fn join(&self, settings: &mut Settings, node: &NodeName, findings: &mut Findings) {
        let Some((name, origin)) = self.seed() else { return };
        if let Some((_, origin)) = self.get("SSL_CERTFILE").filter(|_| settings.tls.peers.is_none()) {
            let text = "does not authenticate the links between nodes, as it does in Bitnami's image: set peer.tls.*";
            findings.first_boot.push(Problem::new(origin, text));
        }

        let cluster = &mut settings.cluster;
        let finds_peers = !cluster.seeds.is_empty() || !cluster.pods.is_empty();
        if finds_peers || cluster.dns.is_some() || cluster.registry.is_some() {
            return;
        }

        self.take("CLUSTER_NODE_NAME");
        match NodeName::parse(&name, node.host()) {
            Ok(seed) if seed == *node => {}
            Ok(seed) => {
                cluster.pods = [seed, node.clone()].map(|node| Seed { node, port: settings.peer.port }).into();
            }
            Err(why) => findings.first_boot.push(Problem::new(origin, why)),
        }
    }

    /// In Bitnami's clusters, the node of the type `stats` is the one that the others join.
    fn seed(&self) -> Option<(String, Origin)> {
        self.get("CLUSTER_NODE_NAME").filter(|_| self.get("NODE_TYPE").is_none_or(|(kind, _)| kind != "stats"))
    }

    /// Whether a variable of the table of replaced ones needs no report from there.
    pub(super) fn has_taken(&self, variable: &Unread) -> bool {
        self.volume.is_some()
            && variable.origin == Origin::Environment(format!("RABBITMQ_{}", variable.name))
            && self.taken.borrow().contains(&variable.name)
    }

    /// Reports what has no effect. `has_user` is what [`add_lines`](Self::add_lines) returned.
    pub(super) fn finish(&self, has_user: bool, findings: &mut Findings) -> Provisions {
        let mut vhosts = self.vhosts(findings);
        self.report_aliases(findings);
        for name in OTHERS.iter().filter(|name| !self.taken.borrow().contains(**name)) {
            if let Some((_, origin)) = self.read(name).filter(|(value, _)| !["no", "false"].contains(&value.as_str())) {
                findings.warnings.push(Problem::new(origin, format!("{name} has no effect")));
            }
        }
        if let Some((_, origin)) = self.get("NODE_TYPE").filter(|(kind, _)| kind != "stats" && kind != "queue-disc") {
            findings.warnings.push(Problem::new(origin, "NODE_TYPE has no effect: every node keeps its data on disk"));
        }
        findings.warnings.extend(self.identity.warnings.iter().cloned());
        findings.first_boot.append(&mut self.unreadable.borrow_mut());

        let has_application_login = self.leaves_password.get();
        // Create `/` too if the variable that replaced the default virtual host is only part of an application's login.
        if has_application_login && self.replaces_default_vhost.get() {
            vhosts.push(("/".to_owned(), None));
        }
        Provisions {
            has_user,
            has_application_login,
            application_password: self
                .environment
                .raw("RABBITMQ_PASSWORD")
                .filter(|_| has_application_login && self.environment.raw("RABBITMQ_USER").as_deref() != Some("user")),
            vhosts,
            has_secret: self.identity.secret.is_some(),
            has_defaults: self.has_defaults(),
        }
    }

    /// Each is written `NAME` or `NAME:TYPE`.
    fn vhosts(&self, findings: &mut Findings) -> Vec<(String, Option<QueueKind>)> {
        let Some((list, origin)) = self.take("VHOSTS") else { return Vec::new() };
        let kinds = [QueueKind::Classic, QueueKind::Quorum, QueueKind::Stream].map(|kind| (kind.name(), kind));

        let mut vhosts = Vec::new();
        for entry in list.split_whitespace() {
            let (name, kind) = entry.split_once(':').unwrap_or((entry, ""));
            let mut refuse =
                |why: String| findings.first_boot.push(Problem::new(origin.clone(), format!("`{entry}`: {why}")));
            match (!kind.is_empty()).then(|| value::word(kind, &kinds)).transpose() {
                Ok(_) if name.is_empty() => refuse("expected NAME or NAME:TYPE".to_owned()),
                Ok(kind) => vhosts.push((name.to_owned(), kind)),
                Err(why) => refuse(why.to_string()),
            }
        }
        vhosts
    }

    fn report_aliases(&self, findings: &mut Findings) {
        for (name, alias, protects) in ALIASES {
            let Some((given, origin)) = self.read(alias) else { continue };
            let (list, why) = match self.get(name) {
                None => (&mut findings.warnings, format!("on this node: set RABBITMQ_{name}")),
                Some((used, _)) if used != given => (&mut findings.warnings, format!("beside RABBITMQ_{name}")),
                Some(_) if self.taken.borrow().contains(name) => continue,
                Some(_) if protects => (&mut findings.first_boot, "without RABBITMQ_SSL_CERTFILE".to_owned()),
                Some(_) => (&mut findings.warnings, "on an HTTP API with TLS".to_owned()),
            };
            list.push(Problem::new(origin, format!("{alias} has no effect {why}")));
        }
    }
}
