//! The nodes' configuration files: the user's `--config`, followed by the lines that `warren try` needs.

use std::path::Path;

use super::addresses::Login;
use super::{Error, Options};
use crate::config::environment::{self, Environment};
use crate::config::{self, Overrides};
use crate::local_cluster::{Directory, Layout, inherits_variable};

/// A drill sees the program through the statistics.
const DRILL_LINES: &str = "statistics.enabled = true\nmanagement.rates_mode = basic\n";

/// Keys with these beginnings would tie the run to other nodes, or to the places where a real cluster writes.
const RESERVED_PREFIXES: [&str; 10] = [
    "cluster_formation.",
    "peer.",
    "distribution.listener.",
    "management.listener.",
    "stream.advertised_",
    "backup.",
    "shovel.remote_links",
    "log.file",
    "log.dir",
    "log.audit.",
];

/// A node that imports definitions at boot lacks the default user, which the URLs name.
const IMPORT_KEYS: [&str; 3] = ["load_definitions", "management.load_definitions", "definitions.local.path"];

/// Writes the file of each node, and returns the login that they have. Warns of the user's lines that are left out.
pub fn write(options: &Options, directory: &Directory, layouts: &[Layout]) -> Result<Login, Error> {
    let users_lines = options.config.as_deref().map(read).transpose()?.unwrap_or_default();
    let drill_lines = if options.faults.is_some() { DRILL_LINES } else { "" };
    // The run's data is deleted at its end, with whatever a link has taken from another broker.
    let links = format!("shovel.remote_links = {}\n", options.remote_links);
    for layout in layouts {
        // The user's lines come first, so that a problem's line number is that of the user's file.
        let text = format!("{users_lines}{}{links}{drill_lines}", layout.configuration(layouts));
        std::fs::write(directory.configuration(&layout.name), text)?;
    }
    options.config.as_deref().map_or_else(|| Ok(Login::default()), |file| check(file, directory))
}

/// The user's file, with an empty line in place of each reserved key.
fn read(file: &Path) -> Result<String, Error> {
    let text = warren_config::files::read(file).map_err(|error| Error::Unreadable(file.to_owned(), error))?;
    let mut kept = String::new();
    for (number, line) in (1_u32..).zip(text.lines()) {
        let key = line.trim_start().split([' ', '\t', '=']).next().unwrap_or_default();
        if key == "include" {
            let problem = format!("{}:{number}: `warren try` takes one file, without `include`", file.display());
            return Err(Error::Configuration(vec![problem]));
        }

        if IMPORT_KEYS.contains(&key) {
            complain!("Warning: {}:{number}: `warren try` leaves out {key}; use --definitions", file.display());
        } else if is_reserved(key) {
            complain!("Warning: {}:{number}: `warren try` leaves out {key}", file.display());
        } else {
            kept.push_str(line);
        }
        kept.push('\n');
    }
    Ok(kept)
}

/// Whether a key sets the nodes' addresses, peers or files, which are the run's own.
fn is_reserved(key: &str) -> bool {
    let is_comment = key.starts_with('#');
    let is_listener = key.contains("listeners.tcp")
        || [".tcp.port", ".tcp.ip", ".tcp.listener"].iter().any(|suffix| key.ends_with(suffix));
    let is_place = key.ends_with("data_dir") || key == "log.console";
    !is_comment && (is_listener || is_place || RESERVED_PREFIXES.iter().any(|prefix| key.starts_with(prefix)))
}

/// Loads the first node's file as that node will.
fn check(users_file: &Path, directory: &Directory) -> Result<Login, Error> {
    let file = directory.configuration("w1");
    let overrides = Overrides {
        config: Some(file.clone()),
        data_dir: Some(directory.data()),
        node: Some("w1@localhost".to_owned()),
        ..Overrides::default()
    };
    let read = |name: &str| environment::process(name).filter(|_| inherits_variable(name));
    let describe = |problem: &config::Problem| {
        problem.to_string().replace(&file.display().to_string(), &users_file.display().to_string())
    };
    let configuration = config::load(&overrides, &Environment::new(&read))
        .map_err(|problems| Error::Configuration(problems.iter().map(describe).collect()))?;

    // The nodes log these too, but nobody reads that log.
    for warning in configuration.misspelt.iter().chain(&configuration.warnings) {
        complain!("Warning: {}", describe(warning));
    }
    let defaults = &configuration.settings.defaults;
    Ok(Login { user: defaults.user.clone(), password: defaults.pass.clone(), vhost: defaults.vhost.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_production_file_loses_its_addresses_and_peers_and_keeps_its_line_numbers() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("rabbitmq.conf");
        let text = "listeners.tcp.default = 5672\nheartbeat = 5\n cluster_formation.classic_config.nodes.1=a@b\n\
                    #management.tcp.port = 1\nmanagement.tcp.port = 2\nraft.data_dir = /srv\nlog.console.level = debug";
        std::fs::write(&file, text).unwrap();
        assert_eq!(
            read(&file).unwrap(),
            "\nheartbeat = 5\n\n#management.tcp.port = 1\n\n\nlog.console.level = debug\n"
        );

        std::fs::write(&file, "load_definitions = /etc/rabbitmq/definitions.json").unwrap();
        assert_eq!(read(&file).unwrap(), "\n");

        std::fs::write(&file, "include conf.d/*.conf").unwrap();
        assert!(matches!(read(&file), Err(Error::Configuration(_))));
    }
}
