//! Compares a running node's configuration with the files that are on disk now.
//!
//! Nothing is read until somebody asks for the node's health. A load parses certificates and resolves names, so it is
//! repeated only when the files have changed, and otherwise once a minute.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::Value;
use sha2::{Digest, Sha256};
use warren_management::health::ConfigStatus;

use super::environment::{self, Environment};
use super::files::Files;
use super::syntax::Assignment;
use super::{Configuration, Overrides};

/// The keys that must be the same on all nodes.
const SHARED_KEYS: [&str; 7] = [
    "backup.destination",
    "backup.interval",
    "backup.offset",
    "backup.keep",
    "net_ticktime",
    "management.rates_mode",
    "queue_leader_return.enabled",
];
/// The same for families of keys.
const SHARED_PREFIXES: [&str; 3] = ["default_limits.", "default_policies.", "default_users."];
/// Age from which a result is renewed although the files are the same: a file that they name may have gone.
const MAX_AGE: Duration = Duration::from_secs(60);
/// How long a survey waits for the result. A slow disk or name server must not make the node seem unresponsive.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// What a configuration was loaded from.
#[derive(Clone, Debug)]
pub struct Baseline {
    overrides: Overrides,
    files: Contents,
    /// A hash of each key's last value, which may be a secret.
    values: BTreeMap<String, u64>,
}

/// A hash of each file. `None` unless it is a regular file that can be read.
type Contents = BTreeMap<PathBuf, Option<u64>>;

impl Baseline {
    pub(super) fn new(overrides: &Overrides, files: &[PathBuf], lines: &[Assignment]) -> Self {
        let values = lines.iter().map(|line| (line.name(), hash(&line.value))).collect();
        Baseline { overrides: overrides.clone(), files: contents(files.iter()), values }
    }

    fn changed_keys(&self, now: &Baseline) -> Vec<String> {
        // Unchanged files mean no drift. The values may still differ, since some variables apply only to a first boot.
        if self.files == now.files {
            return Vec::new();
        }
        let keys: BTreeSet<&String> = self.values.keys().chain(now.values.keys()).collect();
        keys.into_iter().filter(|key| self.values.get(*key) != now.values.get(*key)).cloned().collect()
    }
}

/// Keeps a node's [`ConfigStatus`].
pub struct Drift {
    boot: Baseline,
    status: Mutex<ConfigStatus>,
    /// Locked while the files are read, so that a stuck read takes only one thread.
    last_load: Arc<tokio::sync::Mutex<Load>>,
}

struct Load {
    files: Contents,
    at: Instant,
}

impl Drift {
    /// For a node that has just loaded this configuration.
    pub fn new(configuration: &Configuration) -> Self {
        let boot = configuration.baseline.clone();
        let load = Load { files: boot.files.clone(), at: Instant::now() };
        let status = ConfigStatus { shared: shared(&configuration.in_force), ..ConfigStatus::default() };
        Drift { boot, status: Mutex::new(status), last_load: Arc::new(tokio::sync::Mutex::new(load)) }
    }

    /// As of the last [`refresh`](Self::refresh) that has ended.
    pub fn status(&self) -> ConfigStatus {
        self.status.lock().clone()
    }

    /// Reads the files again, unless that is under way.
    pub async fn refresh(self: Arc<Self>) {
        // Skip the comparison if a file's contents are unknown, as with a pipe, which cannot be read twice.
        if self.boot.files.values().any(Option::is_none) {
            return;
        }
        let Ok(mut last) = Arc::clone(&self.last_load).try_lock_owned() else { return };
        let _ = tokio::time::timeout(MAX_WAIT, warren_env::blocking::spawn(move || self.compare(&mut last))).await;
    }

    fn compare(&self, last: &mut Load) {
        let environment = Environment::new(&environment::process);
        let found = Files::load(Path::new("/etc"), &self.boot.overrides, &environment, &mut Vec::new()).paths;
        let files = contents(self.boot.files.keys().chain(&found));
        // Reload an invalid configuration even if its files are unchanged. The error may have been in a file that they
        // refer to, such as a certificate.
        let is_valid = self.status.lock().error_at.is_none();
        if is_valid && files == last.files && last.at.elapsed() < MAX_AGE {
            return;
        }

        *last = Load { files, at: Instant::now() };
        let loaded = super::load(&self.boot.overrides, &environment);
        let mut status = self.status.lock();
        status.changed = loaded.as_ref().map(|now| self.boot.changed_keys(&now.baseline)).unwrap_or_default();
        status.error_at = loaded.err().and_then(|problems| Some(problems.first()?.origin.to_string()));
    }
}

/// `in_force` has no secrets, so passwords are not compared.
fn shared(in_force: &BTreeMap<String, Value>) -> BTreeMap<String, String> {
    let keys = SHARED_KEYS.into_iter().filter_map(|key| Some((key.to_owned(), in_force.get(key)?.to_string())));
    let families = SHARED_PREFIXES.map(|prefix| {
        let family = in_force.iter().filter(|(key, _)| key.starts_with(prefix));
        let lines: Vec<String> = family.map(|(key, value)| format!("{key}={value}")).collect();
        // Nodes of different builds compare this digest, and the standard library's hash may differ between builds.
        let digest = Sha256::digest(lines.join("\n"));
        let variant = format!("variant {:02x}{:02x}{:02x}", digest[0], digest[1], digest[2]);
        (format!("{prefix}*"), if lines.is_empty() { "unset".to_owned() } else { variant })
    });
    keys.chain(families).collect()
}

fn contents<'a>(paths: impl Iterator<Item = &'a PathBuf>) -> Contents {
    let read = |path: &Path| if path.is_file() { std::fs::read(path).ok() } else { None };
    paths.map(|path| (path.clone(), read(path).as_ref().map(hash))).collect()
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
