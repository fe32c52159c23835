//! Keys for what a first boot creates, definitions that are imported at boot, and defaults for new virtual hosts.

use serde_json::{Value, json};
use warren_broker::operations::vhost::{DefaultLimits, DefaultPolicy, DefaultUser};

use super::{Draft, Key, key, set, toggle};
use crate::config::settings::DefinitionsHash;
use crate::config::value::{self, ValueError};

pub(super) const FIRST_BOOT: &[Key] = &[
    key("default_user", "guest", "the user of a new cluster").name(|s| &mut s.defaults.user).shown_parsed(),
    key("default_pass", "guest", "its password; a first boot needs it for any user but `guest`")
        .text(|s| &mut s.defaults.pass),
    key("default_user_tags.*", "", "`true` gives it the named tag")
        .parsed(|d, key, v| {
            let on = value::boolean(v)?;
            toggle(d.tags.get_or_insert_default(), key, on);
            Ok(())
        })
        .unset("administrator")
        .shown(|s| json!(s.defaults.tags)),
    key("default_vhost", "/", "the virtual host of a new cluster").name(|s| &mut s.defaults.vhost).shown_parsed(),
    key("default_permissions.configure|write|read", "", "the user's permissions there")
        .parsed(permission)
        .unset("`.*`")
        .shown(|s| json!(s.defaults.permissions)),
    key(
        "load_definitions",
        "",
        "a file or directory of [definitions](../guides/definitions.md#at-boot) to import at boot",
    )
    .parsed(load_definitions)
    .also(&["management.load_definitions", "definitions.local.path"])
    .shown(|s| s.definitions.paths.iter().map(|path| path.display().to_string()).collect()),
    key("definitions.import_backend", "local_filesystem", "the only backend").parsed(|_, _, v| {
        let known = [
            ("local_filesystem", ()),
            ("local", ()),
            ("rabbit_definitions_import_local_filesystem", ()),
            ("rabbitmq_definitions_import_local_filesystem", ()),
        ];
        value::word(v, &known)
    }),
    key("definitions.hashing.algorithm", "sha256", "or `sha224`, `sha384`, `sha512`").parsed(|d, _, v| {
        let known = [
            // SHA-256 stands in for SHA-1, since the hash is compared only with hashes that Warren wrote.
            ("sha", DefinitionsHash::Sha256),
            ("sha224", DefinitionsHash::Sha224),
            ("sha256", DefinitionsHash::Sha256),
            ("sha384", DefinitionsHash::Sha384),
            ("sha512", DefinitionsHash::Sha512),
        ];
        set(&mut d.settings.definitions.hash, value::word(v, &known))
    }),
];

pub(super) const NEW_VHOSTS: &[Key] = &[
    key(
        "default_limits.vhosts.*.pattern|max_connections|max_queues",
        "",
        "[limits](../guides/access-control.md#defaults-for-new-virtual-hosts)",
    )
    .parsed(|d, key, v| d.new_vhosts.limits(key[0], key[1], v))
    .shown(|s| s.defaults.new_vhosts.limits.iter().map(show_limits).collect()),
    key(
        "default_policies.operator.*.vhost_pattern|queue_pattern|apply_to",
        "",
        "what the named operator policy applies to",
    )
    .parsed(|d, key, v| d.new_vhosts.policy(key[0], key[1], v))
    .shown(|s| s.defaults.new_vhosts.operator_policies.iter().map(show_policy).collect()),
    key("default_policies.operator.*.expires|message_ttl|max_length|max_length_bytes", "", "its definition")
        .parsed(|d, key, v| d.new_vhosts.policy(key[0], key[1], v))
        .also(&[
            "default_policies.operator.*.max_in_memory_length|max_in_memory_bytes",
            "default_policies.operator.*.delivery_limit|overflow|target_group_size",
            "default_policies.operator.*.delayed_retry_type|delayed_retry_min|delayed_retry_max",
        ]),
    key(
        "default_policies.operator.*.classic_queues.ha_mode|ha_params|ha_sync_mode",
        "",
        "its keys for [mirroring](../guides/mirrored-queues.md#policy-keys); `ha_params` is a count, or node \
         names with commas between them",
    )
    .parsed(|d, key, v| d.new_vhosts.policy(key[0], key[1], v)),
    key("default_users.*.password|vhost_pattern|configure|write|read|tags", "", "the named user and its permissions")
        .parsed(|d, key, v| d.new_vhosts.user(key[0], key[1], v))
        .shown(|s| s.defaults.new_vhosts.users.iter().map(show_user).collect()),
];

fn permission(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let [configure, write, read] = &mut draft.settings.defaults.permissions;
    let pattern = match key[0] {
        "configure" => configure,
        "write" => write,
        _ => read,
    };
    set(pattern, Ok(text.to_owned()))
}

/// A file or a directory. The same one may be named by more than one key.
fn load_definitions(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), ValueError> {
    let path = value::readable_file(text)?;
    if !draft.settings.definitions.paths.contains(&path) {
        draft.settings.definitions.paths.push(path);
    }
    Ok(())
}

fn show_limits(limits: &DefaultLimits) -> Value {
    json!({"pattern": limits.vhosts, "max_connections": limits.max_connections, "max_queues": limits.max_queues})
}

fn show_policy(default: &DefaultPolicy) -> Value {
    let policy = default.policy();
    json!({
        "name": policy.name.as_ref(),
        "vhost_pattern": default.vhosts(),
        "queue_pattern": policy.pattern,
        "apply_to": policy.apply_to.name(),
        "definition": policy.definition,
    })
}

fn show_user(user: &DefaultUser) -> Value {
    json!({
        "name": user.name,
        "vhost_pattern": user.vhosts,
        "password": user.password.as_ref().map(|_| "[redacted]"),
        "tags": user.tags,
        "permissions": user.permissions,
    })
}
