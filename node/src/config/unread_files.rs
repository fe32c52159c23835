//! RabbitMQ's files that Warren does not interpret. A node must not start as if they were empty.

use std::path::{Path, PathBuf};

use super::environment::Environment;
use super::files::{may_exist, read_terms};
use super::{Origin, Problem};

/// Why a file of Erlang terms is refused.
pub const ERLANG_TERMS: &str = "Erlang terms are not read: write the same settings as `key = value` in a .conf file, \
     and static shovels as `shovel.static.*` keys";

/// Checks the files that the environment names, or else those in RabbitMQ's `directory`.
pub fn check(directory: Option<&Path>, environment: &Environment<'_>, problems: &mut Vec<Problem>) {
    let find = |variable: Option<&str>, name: &str| {
        let named = variable.and_then(|variable| environment.value(variable)).map(PathBuf::from);
        let path = named.or_else(|| Some(directory?.join(name)))?;
        [path.clone(), path.with_added_extension("config")].into_iter().find(|path| may_exist(path))
    };
    for path in
        [find(Some("ADVANCED_CONFIG_FILE"), "advanced.config"), find(None, "rabbitmq.config")].into_iter().flatten()
    {
        match read_terms(&path) {
            Ok(terms) if sets_nothing(&terms) => {}
            Ok(_) => problems.push(Problem::new(Origin::File(path), ERLANG_TERMS)),
            Err(why) => problems.push(Problem::new(Origin::File(path), why)),
        }
    }
}

/// Whether the terms are at most applications with empty lists, as in `[{rabbit, []}].`
fn sets_nothing(terms: &str) -> bool {
    let shape: String = terms.chars().filter(|c| "[]{}\"".contains(*c)).collect();
    terms.trim().is_empty() || shape.replace("{[]}", "") == "[]"
}
