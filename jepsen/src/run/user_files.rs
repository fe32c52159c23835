//! The user's own configuration and definitions.
//!
//! Both describe a real cluster: its peers, directories, shovels and authentication servers. A test node must reach
//! none of them, so only what is known to be harmless is taken, and the rest is named.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};
use warren_config::encoding;

use crate::analysis::Skipped;

/// Prefixes of the keys that shape queues, replication, limits and timeouts.
const KEY_PREFIXES: &str = "amqp10. channel_ classic_queue. cluster_exchange_limit cluster_partition_handling \
    cluster_queue_limit collect_statistics connection_max consumer_ default_limits. default_policies. \
    default_queue_type deprecated_features. feature_flags.forced_on_init frame_max handshake_timeout heartbeat \
    initial_frame_max link_max_ max_ memory_ message_interceptors. metadata_store. mnesia_table_ net_ticktime \
    permit_deprecated_features. queue_ quorum_queue. raft. session_max_ shutdown. statistics. tcp_listen_options. \
    total_memory_ vhost_max vm_memory_";
/// The lists of a definitions file that are imported whole.
const TOPOLOGY: [&str; 5] = ["vhosts", "exchanges", "queues", "bindings", "policies"];
/// The runtime parameters that connect to nothing.
const LOCAL_COMPONENTS: [&str; 2] = ["operator_policy", "vhost-limits"];
/// Stops a file that includes itself.
const MAX_INCLUDE_DEPTH: usize = 16;
const TRIPLE_QUOTE: &str = "'''";

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum FileError {
    #[error("cannot read {}: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{}, line {line}: expected `key = value` or `include PATTERN`", path.display())]
    Syntax { path: PathBuf, line: usize },
    #[error("{} is included more than {MAX_INCLUDE_DEPTH} levels deep", path.display())]
    TooDeep { path: PathBuf },
    #[error("{} holds no definitions: {source}", path.display())]
    NotDefinitions { path: PathBuf, source: serde_json::Error },
}

struct Setting {
    key: String,
    value: String,
}

/// The lines of a configuration file and its includes that test nodes get.
pub(super) fn configuration(path: &Path, skipped: &mut Skipped) -> Result<Vec<String>, FileError> {
    let mut lines = Vec::new();
    let mut left_out = BTreeSet::new();
    for Setting { key, value } in read_settings(path, 0)? {
        if KEY_PREFIXES.split_whitespace().any(|prefix| key.starts_with(prefix)) && !key.ends_with("dir") {
            lines.push(format!("{key} = {value}"));
        } else {
            left_out.insert(key);
        }
    }
    name_left_out("keys of --config", left_out, skipped);
    Ok(lines)
}

fn read_settings(path: &Path, depth: usize) -> Result<Vec<Setting>, FileError> {
    if depth > MAX_INCLUDE_DEPTH {
        return Err(FileError::TooDeep { path: path.to_owned() });
    }

    // A node also takes a lone carriage return as a line end, so one must not hide a second key in a value.
    let text = read(path)?.replace("\r\n", "\n").replace('\r', "\n");
    let mut lines = (1..).zip(text.lines().map(str::trim));
    let mut settings = Vec::new();
    while let Some((number, line)) = lines.next() {
        let invalid = || FileError::Syntax { path: path.to_owned(), line: number };
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some(pattern) = line.strip_prefix("include ") {
            let pattern = pattern.split('#').next().unwrap_or_default().trim();
            for file in expand(&path.with_file_name(pattern)).ok_or_else(invalid)? {
                settings.extend(read_settings(&file, depth + 1)?);
            }
            continue;
        }

        let (key, value) = line.split_once('=').ok_or_else(invalid)?;
        let mut value = value.trim().to_owned();
        while value.starts_with(TRIPLE_QUOTE) && value.matches(TRIPLE_QUOTE).count() == 1 {
            value.extend(["\n", lines.next().ok_or_else(invalid)?.1]);
        }
        settings.push(Setting { key: key.trim().to_owned(), value });
    }
    Ok(settings)
}

/// The files of an `include`. A pattern may match none, whereas a plain name must exist.
fn expand(pattern: &Path) -> Option<Vec<PathBuf>> {
    let text = pattern.to_str()?;
    if !text.contains(['*', '?', '[']) {
        return Some(vec![pattern.to_owned()]);
    }
    glob::glob(text).ok()?.map(Result::ok).collect()
}

/// The part of a definitions file that test nodes import.
pub(super) fn definitions(path: &Path, skipped: &mut Skipped) -> Result<Value, FileError> {
    let mut definitions: Map<String, Value> = serde_json::from_str(&read(path)?)
        .map_err(|source| FileError::NotDefinitions { path: path.to_owned(), source })?;

    let mut left_out = BTreeSet::new();
    definitions.retain(|name, value| match value {
        _ if TOPOLOGY.contains(&name.as_str()) => true,
        Value::Array(parameters) if name == "parameters" => {
            let component = |parameter: &Value| parameter["component"].as_str().unwrap_or("unnamed").to_owned();
            let remote = parameters.extract_if(.., |one| !LOCAL_COMPONENTS.contains(&component(one).as_str()));
            left_out.extend(remote.map(|one| format!("{} parameters", component(&one))));
            true
        }
        // Versions and empty lists are not worth naming.
        Value::String(_) => false,
        Value::Array(list) if list.is_empty() => false,
        _ => {
            left_out.insert(name.clone());
            false
        }
    });
    name_left_out("parts of --definitions", left_out, skipped);
    if definitions.get("queues").and_then(Value::as_array).is_none_or(Vec::is_empty) {
        skipped.insert("load on --definitions".to_owned(), "the file has no queues".to_owned());
    }
    Ok(Value::Object(definitions))
}

fn read(path: &Path) -> Result<String, FileError> {
    encoding::read_to_string(path).map_err(|source| FileError::Unreadable { path: path.to_owned(), source })
}

fn name_left_out(what: &str, names: BTreeSet<String>, skipped: &mut Skipped) {
    if !names.is_empty() {
        skipped.insert(what.to_owned(), Vec::from_iter(names).join(", "));
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn keys_that_lead_to_the_real_cluster_are_left_out_of_included_files_too() {
        let directory = tempfile::tempdir().unwrap();
        let main = directory.path().join("main");
        fs::write(&main, "# a\nheartbeat = 9\rlog.dir = x\nauth_ldap.q = '''\nmax_a = 1\n'''\ninclude *.conf").unwrap();
        fs::write(directory.path().join("a.conf"), "raft.data_dir = x\nnet_ticktime=5\ncluster_formation.a = b")
            .unwrap();

        let mut skipped = Skipped::new();
        assert_eq!(configuration(&main, &mut skipped).unwrap(), ["heartbeat = 9", "net_ticktime = 5"]);
        assert_eq!(skipped["keys of --config"], "auth_ldap.q, cluster_formation.a, log.dir, raft.data_dir");
    }

    #[test]
    fn definitions_without_queues_are_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, r#"{"name": "x"}"#).unwrap();
        let mut skipped = Skipped::new();
        definitions(file.path(), &mut skipped).unwrap();
        assert_eq!(skipped["load on --definitions"], "the file has no queues");
    }

    #[test]
    fn a_file_that_cannot_be_understood_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let main = directory.path().join("main");
        for (text, error) in [
            ("\n[{rabbit, []}].", "line 2"),
            ("a = '''b", "line 1"),
            ("include main", "deep"),
            ("include x", "cannot read"),
        ] {
            fs::write(&main, text).unwrap();
            assert!(configuration(&main, &mut Skipped::new()).unwrap_err().to_string().contains(error), "{text}");
            assert!(definitions(&main, &mut Skipped::new()).is_err());
        }
    }
}
