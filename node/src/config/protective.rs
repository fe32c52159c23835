//! A setting that protects something takes effect or stops the boot. This module classifies the keys without effect.

use super::syntax::Assignment;
use super::{keys, pattern};
use crate::frontends;

/// Edits within which a key counts as a misspelling of another.
const MAX_EDITS: usize = 2;

/// Keys that restrict access or keep data safe, with the values that ask for no restriction. Whether a key is
/// implemented does not matter here: then only its misspellings arrive.
pub type ProtectiveKey = (&'static str, &'static [&'static str]);

const PROTECTIVE: &[ProtectiveKey] = &[
    ("amqp_client|amqp10_client.ssl_options.cacertfile|crl_check|depth", &["false"]),
    ("amqp_client|amqp10_client.ssl_options.versions|ciphers.*", &[]),
    ("classic_queue.fsync", &["false"]),
    ("exchange_types.*.enabled", &["true"]),
    ("http_dispatch.auth_backends.*", &[]),
    ("http_dispatch.auth_backends.*.authn|authz", &[]),
    ("management.load_definitions|login_session_timeout|disable_basic_auth", &["false"]),
    ("management.csp|hsts.policy", &[]),
    ("management.http.max_body_size", &[]),
    ("management.polling_consumer.max_messages|max_payload_bytes", &[]),
    ("management.listener.ip|ssl", &["false"]),
    ("management.restrictions.*.disabled", &["false"]),
    ("management|prometheus.tcp.listener", &[]),
    ("management|prometheus.ssl.ip|port|verify|fail_if_no_peer_cert", &["false", "verify_none"]),
    ("permit_deprecated_features.*", &["true"]),
    ("prometheus.authentication.enabled", &["false"]),
    ("raft|stream.data_dir", &[]),
    ("runtime_parameters.limits.*", &["infinity"]),
    ("runtime_parameters.global.max_value_size|max_name_length", &[]),
];

/// Addresses of listeners. A misspelt one would leave the default, which is all interfaces.
const ADDRESSES: &[&str] = &["management|prometheus.tcp.ip"];

/// What becomes of a key without effect.
#[derive(Debug, PartialEq, Eq)]
pub enum Ignored {
    /// The node starts with a warning.
    Harmless,
    /// The node starts with this error message.
    Misspelt(String),
    /// The node does not start, for this reason.
    Refused(String),
}

/// Classifies a line that only an [inert key](super::inert::all) matches.
pub fn classify(assignment: &Assignment) -> Ignored {
    let key = &assignment.key;
    let name = assignment.name();
    let protective = || PROTECTIVE.iter().chain(frontends::rows(|frontend| frontend.protective_keys));
    if let Some((_, open)) = protective().find(|(known, _)| pattern::matches(known, key).is_some()) {
        return match open.contains(&assignment.value.as_str()) {
            true => Ignored::Harmless,
            false => {
                Ignored::Refused(format!("{name}: this version cannot enforce it; remove the line to start without"))
            }
        };
    }
    let unknown = |meant| format!("unknown key `{name}`; did you mean `{meant}`?");
    let addresses = ADDRESSES.iter().chain(frontends::rows(|frontend| frontend.address_keys)).copied();
    match nearest(protective().map(|(known, _)| *known).chain(addresses), key) {
        Some(meant) if meant == name => Ignored::Harmless,
        Some(meant) => Ignored::Refused(unknown(meant)),
        None => nearest(keys::patterns(), key).map(unknown).map_or(Ignored::Harmless, Ignored::Misspelt),
    }
}

/// The key within [`MAX_EDITS`] of `key` that one of the patterns matches.
pub fn nearest<'p>(patterns: impl Iterator<Item = &'p str>, key: &[String]) -> Option<String> {
    let name = key.join(".").to_lowercase();
    let candidates = patterns.map(|pattern| closest_match(pattern, key));
    let (edits, meant) =
        candidates.map(|meant| (strsim::damerau_levenshtein(&meant.to_lowercase(), &name), meant)).min()?;
    (edits <= MAX_EDITS).then_some(meant)
}

fn closest_match(pattern: &str, key: &[String]) -> String {
    let parts = pattern.split('.').enumerate().map(|(at, choices)| {
        let typed = key.get(at).map_or("NAME", String::as_str);
        let closest = choices.split('|').min_by_key(|choice| strsim::damerau_levenshtein(choice, typed));
        closest.filter(|choice| !choice.starts_with('*')).unwrap_or(typed)
    });
    parts.collect::<Vec<_>>().join(".")
}
