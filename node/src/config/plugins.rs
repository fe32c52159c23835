//! The `enabled_plugins` file, in RabbitMQ's syntax: `[name,name].`

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use warren_broker::plugins::{Plugin, Plugins};

use super::environment::Environment;
use super::{Files, Origin, Problem};

/// Enabled on a node that has no list.
const DEFAULTS: [Plugin; 3] = [Plugin::Management, Plugin::Shovel, Plugin::Federation];

/// Plugins that inspect Erlang's runtime or are libraries for other plugins. Without them no client misses anything.
const ERLANG_ONLY: &[&str] = &["amqp10_client", "amqp_client", "cowboy", "cowlib", "rabbitmq_top"];

/// RabbitMQ's other plugins that Warren lacks, and that restrict nothing by being enabled. A backend acts only once the
/// configuration names it, which stops the boot.
const ABSENT: &[&str] = &[
    "rabbitmq_auth_backend_internal_loopback",
    "rabbitmq_aws",
    "rabbitmq_peer_discovery_aws",
    "rabbitmq_sharding",
    "rabbitmq_tracing",
    "rabbitmq_web_mqtt_examples",
    "rabbitmq_web_stomp_examples",
];

/// What to tell an operator who enables a plugin that Warren lacks. `None` if it may not be enabled.
pub fn absence_note(name: &str) -> Option<String> {
    if ERLANG_ONLY.contains(&name) {
        return Some(format!("plugin {name} only concerns Erlang and has no effect in Warren"));
    }
    ABSENT.contains(&name).then(|| unavailable(name))
}

fn unavailable(name: &str) -> String {
    match Plugins::resolve([name]).names().join(" and ") {
        dependencies if dependencies.is_empty() => format!("plugin {name} is not available in Warren"),
        dependencies => format!("plugin {name} is not available in Warren, but it enables {dependencies}"),
    }
}

/// Plugins with the first part of their configuration keys, in the order of their warnings.
fn prefixes() -> impl Iterator<Item = (&'static str, &'static str)> {
    let named = |(prefix, plugin): (&'static str, Plugin)| (prefix, plugin.name());
    let http = [("management", Plugin::Management), ("prometheus", Plugin::Prometheus)];
    let frontends = crate::frontends::sections().filter(|section| section.enables_plugin);
    let services =
        [("shovel", Plugin::Shovel), ("federation", Plugin::Federation), ("event_exchange", Plugin::EventExchange)];
    http.map(named)
        .into_iter()
        .chain(frontends.map(|section| (section.prefix, section.plugin)))
        .chain(services.map(named))
}

/// The plugins of a node, running or not.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct PluginStatus {
    /// The `enabled_plugins` file.
    pub file: PathBuf,
    /// The variable that is read instead of it.
    pub overridden_by: Option<String>,
    /// The names in the list, or why it is unreadable: a text, since it crosses to the command line.
    pub explicit: Result<BTreeSet<String>, String>,
    /// The plugins in effect, if the node runs.
    pub running: Option<BTreeSet<String>>,
}

/// Where a node's list of plugins comes from.
#[derive(Clone, Debug)]
pub struct PluginSource {
    /// The `enabled_plugins` file, which need not exist.
    pub file: PathBuf,
    /// The value of `ENABLED_PLUGINS`, which overrides the file.
    pub variable: Option<(String, Origin)>,
    /// Plugins that have a key in the configuration.
    configured: Vec<&'static str>,
    /// Those of them that their keys enable, on a node without a list.
    implied: Vec<&'static str>,
    /// Further lists, which `file` hides.
    hidden: Vec<PathBuf>,
}

impl PluginSource {
    /// Uses the first of the directories of `files` that has the file, unless the environment names one.
    pub(super) fn new(files: &Files, environment: &Environment<'_>) -> Self {
        let candidates = files.directories.iter().map(|directory| directory.join("enabled_plugins"));
        let mut lists: Vec<PathBuf> = match environment.value("ENABLED_PLUGINS_FILE") {
            Some(named) => vec![named.into()],
            None => candidates.filter(|file| super::files::may_exist(file)).collect(),
        };
        lists.dedup();
        let file = if lists.is_empty() { files.home.join("enabled_plugins") } else { lists.remove(0) };
        let assignments = &files.assignments;
        // `stream.data_dir` does not enable the stream plugin and its port, since streams are stored without the plugin
        // too.
        let is_set =
            |prefix: &str| assignments.iter().any(|line| line.key[0] == prefix && line.name() != "stream.data_dir");
        let configured: Vec<_> = prefixes().filter(|(prefix, _)| is_set(prefix)).map(|(_, plugin)| plugin).collect();

        // Only a key that sets a port enables Web AMQP. Older releases ignored its keys, and an upgrade must not open a
        // port unasked.
        let has_web_amqp_port = assignments
            .iter()
            .any(|line| super::pattern::matches("web_amqp.tcp|ssl|tls.port|listener", &line.key).is_some());
        let implied =
            configured.iter().copied().filter(|plugin| *plugin != warren_web_amqp::PLUGIN || has_web_amqp_port);
        PluginSource {
            file: std::path::absolute(&file).unwrap_or(file),
            variable: environment.given("ENABLED_PLUGINS"),
            implied: implied.collect(),
            configured,
            hidden: lists,
        }
    }

    /// The source for a node that would start in this environment. The rest of the configuration may be incomplete,
    /// as it is while an image is built.
    pub fn offline(environment: &Environment<'_>) -> Self {
        let (_, rabbitmq) = super::files::locate(Path::new("/etc"), &Default::default(), environment);
        let script = super::env_file::EnvFile::load(rabbitmq.as_deref(), environment, &mut Vec::new());
        let read = |name: &str| script.variable(name, environment);
        let environment = &Environment::new(&read);
        let mut files = Files::load(Path::new("/etc"), &Default::default(), environment, &mut Vec::new());
        super::overlay::translate(&mut files, environment, rabbitmq.is_some(), &mut Default::default());
        PluginSource::new(&files, environment)
    }

    /// What `warren plugins` works from.
    pub fn status(&self, running: Option<Plugins>) -> PluginStatus {
        PluginStatus {
            file: self.file.clone(),
            overridden_by: self.variable.as_ref().map(|(_, origin)| origin.to_string()),
            explicit: self.read().map_err(|problem| problem.to_string()),
            running: running.map(|plugins| plugins.names().into_iter().map(str::to_owned).collect()),
        }
    }

    /// The explicitly enabled names. Without a list: the defaults, and every plugin that is configured.
    pub fn read(&self) -> Result<BTreeSet<String>, Problem> {
        let names = match &self.variable {
            Some((list, _)) if list == "ALL" => Ok(Plugins::ALL.names().into_iter().map(str::to_owned).collect()),
            Some((list, _)) => list.split([',', ' ']).filter(|name| !name.is_empty()).map(atom).collect(),
            None if !super::files::may_exist(&self.file) => {
                Ok(DEFAULTS.map(Plugin::name).iter().chain(&self.implied).map(|name| (*name).to_owned()).collect())
            }
            None => read_file(&self.file),
        };
        names.map_err(|why| self.problem(why))
    }

    /// Reads the list at boot, and reports what will not run.
    pub(super) fn load(&self, has_tls: bool, problems: &mut Vec<Problem>, warnings: &mut Vec<Problem>) -> Plugins {
        let names = self.read().map_err(|problem| problems.push(problem)).unwrap_or_default();
        for name in names.iter().filter(|name| !Plugins::ALL.contains(name)) {
            // With TLS, the missing trust store is an error: in RabbitMQ, that plugin alone makes client certificates
            // mandatory.
            let list = if name == "rabbitmq_trust_store" && has_tls { &mut *problems } else { &mut *warnings };
            let text = absence_note(name).unwrap_or_else(|| unavailable(name));
            list.push(self.problem(text));
        }
        let agrees = |list: &Path| read_file(list).is_ok_and(|listed| listed == names);
        for list in self.hidden.iter().filter(|list| self.variable.is_none() && !agrees(list)) {
            let text = format!("has no effect, since {} lists the plugins", self.file.display());
            warnings.push(Problem::new(Origin::File(list.clone()), text));
        }
        let plugins = Plugins::resolve(&names);
        for plugin in self.configured.iter().filter(|plugin| !plugins.contains(plugin)) {
            warnings.push(self.problem(format!("plugin {plugin} is configured but not enabled")));
        }
        plugins
    }

    fn problem(&self, text: impl std::fmt::Display) -> Problem {
        let variable = self.variable.as_ref().map(|(_, origin)| origin.clone());
        Problem::new(variable.unwrap_or_else(|| Origin::File(self.file.clone())), text)
    }
}

/// Why a list of plugins cannot be read.
#[derive(Debug, thiserror::Error)]
enum ListError {
    #[error("expected a list such as `[rabbitmq_management,rabbitmq_mqtt].`")]
    NoList,
    #[error("`{text}` is not a plugin name")]
    InvalidName { text: String },
    #[error(transparent)]
    Unreadable(#[from] std::io::Error),
}

fn read_file(file: &Path) -> Result<BTreeSet<String>, ListError> {
    let term = super::files::read_terms(file)?;
    let list = match term.trim() {
        "" => Some(""),
        term => term.trim_end_matches(['.', ' ']).strip_prefix('[').and_then(|rest| rest.strip_suffix(']')),
    };
    let list = list.ok_or(ListError::NoList)?;
    list.split(',').map(str::trim).filter(|name| !name.is_empty()).map(atom).collect()
}

fn atom(text: &str) -> Result<String, ListError> {
    let name = text.trim_matches('\'');
    match name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        true => Ok(name.to_owned()),
        false => Err(ListError::InvalidName { text: text.to_owned() }),
    }
}
