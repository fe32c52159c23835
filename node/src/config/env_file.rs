//! Reads `rabbitmq-env.conf` without running it as a script. Literal values apply for the variables that restrict
//! access, pass Erlang arguments, list plugins or name the node.
//!
//! The data directory and the ports are never taken from the file. A node that has run without those values would come
//! back empty, or on a port where its peers do not look for it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::bitnami::Bitnami;
use super::environment::{Environment, host_name};
use super::files::{may_exist, read};
use super::settings::NodeName;
use super::variables::{ARGUMENTS, HAS_FORMER_NAME, Unread};
use super::{Origin, Overrides, Problem};
use crate::data_dir::{has_node, node_dir};

/// The variables that make up a node's name.
const NAMING: [&str; 2] = ["NODENAME", "USE_LONGNAME"];
/// The values that turn a variable on or off.
const SWITCH_VALUES: [&str; 9] = ["1", "true", "yes", "on", "0", "false", "no", "off", ""];

/// Variables of `rabbitmq-env.conf` without which a node would be more open than intended.
const PROTECTIVE: [&str; 7] = [
    "ADVANCED_CONFIG_FILE",
    "CONFIG_FILE",
    "CONFIG_FILES",
    "DEFAULT_PASS",
    "DEFAULT_USER",
    "ENABLED_PLUGINS_FILE",
    "NODE_IP_ADDRESS",
];

/// The assignments of the script.
#[derive(Default)]
pub struct EnvFile {
    /// Those that take effect, named as in the file.
    taken: BTreeMap<String, String>,
    /// The others.
    pub unread: Vec<Unread>,
}

impl EnvFile {
    /// Reads the file that the environment names, or else the one in RabbitMQ's `directory`.
    pub fn load(directory: Option<&Path>, environment: &Environment<'_>, problems: &mut Vec<Problem>) -> Self {
        let mut file = EnvFile::default();
        let named = environment.value("CONF_ENV_FILE").map(PathBuf::from);
        let path = named.or_else(|| Some(directory?.join("rabbitmq-env.conf")));
        let Some(path) = path.filter(|path| may_exist(path)) else { return file };
        let script = read(&path).map_err(|why| problems.push(Problem::new(Origin::File(path.clone()), why)));
        let script = script.unwrap_or_default();
        // Trust the values only if the script has nothing but assignments. A command could skip or undo an assignment.
        let is_plain = script.lines().all(|line| is_blank(line) || assignment(line).is_some());
        for (index, line) in script.lines().enumerate() {
            let Some((written, text)) = assignment(line) else { continue };
            let name = written.trim_start_matches("RABBITMQ_");
            if environment.value(name).is_some() {
                continue;
            }
            let protects = PROTECTIVE.contains(&name);
            let is_taken = protects || ARGUMENTS.contains(&name) || name == "ENABLED_PLUGINS";
            let value = literal(text).filter(|_| is_plain).map(str::to_owned);
            let origin = Origin::line(&path, index + 1);
            match (Unread { name: name.to_owned(), value, origin, reason: "this script is not run" }) {
                Unread { value: Some(value), .. } if is_taken => drop(file.taken.insert(written.to_owned(), value)),
                unread if protects => problems.push(unread.problem()),
                unread => file.unread.push(unread),
            }
        }
        file
    }

    /// Whether a node could be more open without the file.
    pub fn protects(&self) -> bool {
        !self.taken.is_empty() || self.unread.iter().any(|line| ARGUMENTS.contains(&line.name.as_str()))
    }

    /// Applies `NODENAME` and `USE_LONGNAME`, and returns whether `NODENAME` applies. A variable is left out if the node
    /// has data only under the name that it has without the variable, since earlier releases ignored both.
    pub fn take_name(&mut self, overrides: &Overrides, environment: &Environment<'_>) -> bool {
        // As in RabbitMQ, a name from elsewhere outranks the file without a warning.
        if overrides.node.is_some() || Bitnami::detect(overrides, environment).names_node() {
            self.unread.retain(|line| line.name != "NODENAME");
        }

        // A switch that is neither on nor off stays among the unread lines, each of which gets a warning.
        let is_mistyped = |line: &Unread| {
            line.name == "USE_LONGNAME" && line.value.as_deref().is_some_and(|value| !SWITCH_VALUES.contains(&value))
        };
        for line in self.unread.iter_mut().filter(|line| is_mistyped(line)) {
            line.reason = "its value is neither `true` nor `false`";
        }

        let is_naming = |line: &Unread| NAMING.contains(&line.name.as_str()) && !is_mistyped(line);
        let is_computed = |line: &Unread| is_naming(line) && line.value.is_none();
        if !self.unread.iter().any(is_naming) || self.unread.iter().any(is_computed) {
            return false;
        }

        let choices: [&[&str]; 3] = [&NAMING, &["USE_LONGNAME"], &[]];
        let with_data = choices.into_iter().find(|names| self.with(names).finds_data(overrides, environment));
        let applied = with_data.unwrap_or(&NAMING);
        self.taken = self.with(applied).taken;
        self.unread.retain(|line| !applied.contains(&line.name.as_str()) || is_mistyped(line));
        self.unread.iter_mut().filter(|line| is_naming(line)).for_each(|line| line.reason = HAS_FORMER_NAME);
        self.taken.get("NODENAME").is_some_and(|name| !name.is_empty())
    }

    /// A copy in which the assignments to `names` take effect too.
    fn with(&self, names: &[&str]) -> EnvFile {
        let lines = self.unread.iter().filter(|line| names.contains(&line.name.as_str()));
        let mut taken = self.taken.clone();
        taken.extend(lines.filter_map(|line| Some((line.name.clone(), line.value.clone()?))));
        EnvFile { taken, unread: Vec::new() }
    }

    /// Whether the node that these assignments lead to has booted before.
    fn finds_data(&self, overrides: &Overrides, environment: &Environment<'_>) -> bool {
        let with_file = |name: &str| self.variable(name, environment);
        let environment = &Environment::new(&with_file);
        let bitnami = Bitnami::detect(overrides, environment);
        let with_bitnami = |name: &str| bitnami.variable(name);
        let environment = &Environment::new(&with_bitnami);

        let host = host_name(overrides.long_names || environment.flag("USE_LONGNAME"));
        let name = overrides.node.clone().or_else(|| environment.value("NODENAME"));
        let node = NodeName::parse(name.as_deref().unwrap_or("rabbit"), &host);
        node.is_ok_and(|node| has_node(&node_dir(&super::data_dir(overrides, environment), &node)))
    }

    /// A variable by its full name. The file holds none that the environment sets.
    pub fn variable(&self, name: &str, environment: &Environment<'_>) -> Option<String> {
        let get = |name: &str| self.taken.get(name).cloned();
        let own = name
            .strip_prefix("RABBITMQ_")
            .and_then(|short| get(name).filter(|value| !value.is_empty()).or_else(|| get(short)).or_else(|| get(name)));
        own.or_else(|| environment.raw(name))
    }
}

fn is_blank(text: &str) -> bool {
    text.trim_start().chars().next().is_none_or(|first| first == '#')
}

fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, text) = line.trim().trim_start_matches("export ").trim_start().split_once('=')?;
    name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_').then_some((name, text))
}

/// The value of one shell word, if it needs no expansion.
fn literal(text: &str) -> Option<&str> {
    let ((value, rest), special) = match text.chars().next() {
        Some('\'') => (text[1..].split_once('\'')?, ""),
        Some('"') => (text[1..].split_once('"')?, "$`\\"),
        _ => (text.split_at(text.find([' ', '\t']).unwrap_or(text.len())), "$`\\'\"~;&|<>()"),
    };
    let ends = is_blank(rest) && !rest.starts_with('#');
    (ends && !value.chars().any(|c| special.contains(c))).then_some(value)
}
