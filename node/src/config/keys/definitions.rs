//! Keys for definitions that are imported at boot, and defaults for new virtual hosts.

use super::{Draft, Key, set};
use crate::config::settings::DefinitionsHash;
use crate::config::value::{self, ValueError};

pub(super) const KEYS: &[Key] = &[
    ("load_definitions", "", load_definitions),
    ("management.load_definitions", "", load_definitions),
    ("definitions.import_backend", "local_filesystem", |_, _, v| {
        let known = [
            ("local_filesystem", ()),
            ("local", ()),
            ("rabbit_definitions_import_local_filesystem", ()),
            ("rabbitmq_definitions_import_local_filesystem", ()),
        ];
        value::word(v, &known)
    }),
    ("definitions.local.path", "", load_definitions),
    ("definitions.skip_if_unchanged", "false", |d, _, v| {
        set(&mut d.settings.definitions.skip_if_unchanged, value::boolean(v))
    }),
    ("definitions.hashing.algorithm", "sha256", |d, _, v| {
        let known = [
            // The hash is compared with Warren's own only, so a better one does as well.
            ("sha", DefinitionsHash::Sha256),
            ("sha224", DefinitionsHash::Sha224),
            ("sha256", DefinitionsHash::Sha256),
            ("sha384", DefinitionsHash::Sha384),
            ("sha512", DefinitionsHash::Sha512),
        ];
        set(&mut d.settings.definitions.hash, value::word(v, &known))
    }),
    ("default_limits.vhosts.*.pattern|max_connections|max_queues", "", |d, key, v| {
        let (id, key) = two(key);
        d.new_vhosts.limits(id, key, v)
    }),
    (
        "default_policies.operator.*.vhost_pattern|queue_pattern|apply_to|expires|message_ttl|max_length|max_length_bytes|\
         max_in_memory_length|max_in_memory_bytes|delivery_limit|overflow|delayed_retry_type|delayed_retry_min|\
         delayed_retry_max|target_group_size",
        "",
        |d, key, v| {
            let (id, key) = two(key);
            d.new_vhosts.policy(id, key, v)
        },
    ),
    ("default_policies.operator.*.classic_queues.ha_mode|ha_params|ha_sync_mode", "", |d, key, v| {
        let (id, key) = two(key);
        d.new_vhosts.policy(id, key, v)
    }),
    ("default_users.*.password|vhost_pattern|configure|write|read|tags", "", |d, key, v| {
        let (name, key) = two(key);
        d.new_vhosts.user(name, key, v)
    }),
];

/// The two parts of a key that its pattern leaves open.
fn two<'k>(parts: &[&'k str]) -> (&'k str, &'k str) {
    let part = |at: usize| parts.get(at).copied().unwrap_or_default();
    (part(0), part(1))
}

/// A file or a directory. The same one may be named by more than one key.
fn load_definitions(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), ValueError> {
    let path = value::readable_file(text)?;
    if !draft.settings.definitions.paths.contains(&path) {
        draft.settings.definitions.paths.push(path);
    }
    Ok(())
}
