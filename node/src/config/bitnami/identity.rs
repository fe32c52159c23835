//! The name, directory and secret of a node under Bitnami's variables. A node that has data keeps all three: with
//! others it would come back empty, or be refused by its peers.

use std::path::{Path, PathBuf};

use super::Bitnami;
use crate::config::environment::host_name;
use crate::config::settings::NodeName;
use crate::config::{self, Origin, Overrides, Problem};
use crate::data_dir::{has_node, node_dir};

/// A file in the directory of a node whose secret has been `RABBITMQ_ERL_COOKIE` since its first boot.
pub const SECRET_MARKER: &str = "uses-erl-cookie";
/// A file in the directory of a node that has had the aliases and defaults of that image since its first boot.
pub const DEFAULTS_MARKER: &str = "uses-bitnami-defaults";
/// The value of `RABBITMQ_MNESIA_BASE` that Warren's image sets, and which thus is nobody's choice.
const IMAGE_DATA_DIR: &str = "/var/lib/rabbitmq/mnesia";
/// The name in Bitnami's volume, which does not follow the host name of a container that is made anew.
const DEFAULT_NAME: &str = "rabbit@localhost";
/// The name without any variable, to which the host name is added.
const USUAL_NAME: &str = "rabbit";

/// Each is `None` where RabbitMQ's own variable or default applies.
#[derive(Default)]
pub(super) struct Identity {
    pub name: Option<String>,
    pub data_dir: Option<PathBuf>,
    pub secret: Option<String>,
    /// Whether the node has data and no [`DEFAULTS_MARKER`].
    pub predates_defaults: bool,
    pub warnings: Vec<Problem>,
}

impl Identity {
    pub fn choose(bitnami: &Bitnami<'_>, overrides: &Overrides) -> Self {
        let Some(volume) = &bitnami.volume else { return Identity::default() };
        let environment = bitnami.environment;
        let usual_dir = config::data_dir(overrides, environment);
        let is_chosen = overrides.data_dir.is_some()
            || environment.value("DATA_DIR").is_some()
            || environment.raw("WARREN_MNESIA_BASE").is_some()
            || environment.value("MNESIA_BASE").is_some_and(|dir| dir != IMAGE_DATA_DIR);
        let mounted = [volume, &bitnami.home].into_iter().map(|parent| parent.join("mnesia")).find(|dir| dir.is_dir());
        let volume = mounted.clone().filter(|_| !is_chosen);

        // List the candidate names and directories by precedence. A new node takes the first of each, and a node with
        // data keeps the pair under which its data is found.
        let own_name = environment.value("NODENAME");
        let given_name = bitnami.take("NODE_NAME");
        let mut names: Vec<String> = overrides.node.iter().chain(&own_name).cloned().collect();
        if own_name.is_none() {
            names.extend(given_name.iter().map(|(name, _)| name.clone()));
            names.extend(volume.iter().map(|_| DEFAULT_NAME.to_owned()));
            names.push(USUAL_NAME.to_owned());
        }
        let directories: Vec<&Path> = volume.iter().chain([&usual_dir]).map(PathBuf::as_path).collect();

        let host = host_name(overrides.long_names || environment.flag("USE_LONGNAME"));
        let directory_of = |name: &str, dir: &Path| Some(node_dir(dir, &NodeName::parse(name, &host).ok()?));
        // Also consider the only node on the volume, in case `RABBITMQ_NODE_NAME` has changed since its first boot.
        let searched = volume.as_deref().filter(|_| own_name.is_none() && overrides.node.is_none());
        let former = searched.and_then(|dir| Some((only_node(dir)?, dir)));
        let named = directories.iter().flat_map(|&dir| names.iter().map(move |name| (name, dir)));
        let mut candidates = named.chain(former.iter().map(|(name, dir)| (name, *dir)));
        let existing = candidates.find(|(name, dir)| directory_of(name, dir).is_some_and(|own| has_node(&own)));
        let (name, dir) = existing.unwrap_or((&names[0], directories[0]));

        let lacks =
            |marker: &str| existing.is_some() && !directory_of(name, dir).is_some_and(|own| own.join(marker).exists());
        let had_other_secret = lacks(SECRET_MARKER);
        let own_secret = environment.value("ERLANG_COOKIE");
        // The fallback covers `RABBITMQ_ERLANG_COOKIE_FILE`. The plain variable is in `own_secret` already.
        let given_secret =
            bitnami.take("ERL_COOKIE").or_else(|| bitnami.get("ERLANG_COOKIE").filter(|_| own_secret.is_none()));
        let secret = given_secret.clone().filter(|_| own_secret.is_none() && !had_other_secret);

        let mut warnings = Vec::new();
        let mut warn = |origin, text: String| warnings.push(Problem::new(origin, text));
        if let Some((_, origin)) = given_name.filter(|(given, _)| given != name) {
            warn(origin, format!("NODE_NAME has no effect: the node has data or a NODENAME as `{name}`"));
        }
        if let Some((_, origin)) =
            given_secret.filter(|(given, _)| secret.is_none() && own_secret.as_ref() != Some(given))
        {
            warn(origin, "ERL_COOKIE has no effect: the node has a secret; ERLANG_COOKIE replaces it".to_owned());
        }
        if let Some(mounted) = mounted.filter(|mounted| !dir.starts_with(mounted)) {
            warn(Origin::File(mounted), format!("this volume is not used: the data is in {}", dir.display()));
        }

        Identity {
            name: (own_name.is_none() && name != USUAL_NAME).then(|| name.clone()),
            data_dir: (dir != usual_dir).then(|| dir.to_owned()),
            secret: secret.map(|(secret, _)| secret),
            predates_defaults: lacks(DEFAULTS_MARKER),
            warnings,
        }
    }
}

/// The name of the node that has data in a directory, unless several have.
fn only_node(dir: &Path) -> Option<String> {
    // `has_node` is not used here, because it is also true for unreadable directories such as `lost+found`.
    let mut nodes = dir.read_dir().ok()?.flatten().filter(|entry| entry.path().join("node.json").is_file());
    let name = nodes.next()?.file_name().into_string().ok()?;
    nodes.next().is_none().then_some(name)
}
