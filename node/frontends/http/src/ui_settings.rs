//! Holds the web UI's lists of queue settings to the broker's rows.

use std::collections::BTreeMap;

use warren_broker::policy::settings::{SETTINGS, Setting, Support, Values};
use warren_metastore::records::QueueKind;

const LISTS: &str = include_str!("../ui/public/js/pages/queue-settings.js");
const HELP: &str = include_str!("../ui/public/js/pages/setting-help.js");

/// Rare settings that the forms take if they are typed in, but do not suggest.
const UNSUGGESTED: &[&str] = &[
    "consumer-disconnected-timeout",
    "federation-upstream-pattern",
    "group-batch-size",
    "ha-promote-on-failure",
    "ha-promote-on-shutdown",
    "ha-sync-batch-size",
    "ha-sync-mode",
    "max-in-memory-bytes",
    "max-in-memory-length",
    "member-placement-tag",
    "queue-leader-locator",
    "queue-master-locator",
    "queue-mode",
    "queue-version",
    "stream-filter-size-bytes",
];

/// The members of the object literal that follows `head`, with those of the objects that it spreads.
fn members(head: &str) -> BTreeMap<&'static str, &'static str> {
    let (_, rest) = LISTS.split_once(&format!(" {head} {{")).expect(head);
    let (body, _) = rest.split_once('}').unwrap();

    let mut found = BTreeMap::new();
    for member in body.split(',').map(str::trim).filter(|member| !member.is_empty()) {
        if let Some(spread) = member.strip_prefix("...") {
            found.extend(members(&format!("{spread} =")));
        } else {
            let (name, value_type) = member.split_once(": ").expect(member);
            found.insert(name.trim_matches('"'), value_type.trim_matches('"'));
        }
    }
    found
}

/// Checks the type of a setting's input field, and that the field has a help text.
fn assert_field(name: &str, value_type: &str, setting: &Setting) {
    assert!(HELP.contains(&format!("\"{name}\":")) || HELP.contains(&format!("  {name}:")), "{name} has no help");
    let expected = match setting.values {
        Values::Any => return,
        Values::AtLeast(_) | Values::Between(..) => "number",
        Values::Boolean => "boolean",
        Values::Text | Values::Name | Values::Pattern | Values::OneOf(_) | Values::Locator | Values::Age => "string",
        // A number field would round large offsets.
        Values::Offset => "string",
    };
    assert_eq!(value_type, expected, "{name}");
}

fn assert_suggested(name: &str, list: &str) {
    assert!(members(list).contains_key(name) || UNSUGGESTED.contains(&name), "{name} is missing from {list}");
}

#[test]
fn the_queue_form_suggests_the_arguments_of_each_type() {
    // The type has a field of its own, and the others are better set by policy.
    let elsewhere = ["x-queue-type", "x-cache-size", "x-consumer-timeout", "x-quorum-target-group-size"];

    for kind in [QueueKind::Classic, QueueKind::Quorum, QueueKind::Stream] {
        let list = format!("{}:", kind.name());
        let takes_effect = |setting: &Setting| setting.support(kind) == Support::Yes;
        for (name, value_type) in members(&list) {
            let setting = Setting::of_argument(&format!("x-{name}")).expect(name);
            assert!(takes_effect(setting), "{name} on {kind:?}");
            assert_field(name, value_type, setting);
        }

        let arguments = SETTINGS.iter().filter(|setting| takes_effect(setting)).filter_map(|setting| setting.argument);
        for argument in arguments.filter(|argument| !elsewhere.contains(&argument.name)) {
            assert_suggested(argument.name.trim_start_matches("x-"), &list);
        }
    }
}

#[test]
fn the_policy_forms_suggest_the_keys_of_their_kind() {
    // These are usually given when a stream is declared.
    let elsewhere = ["initial-cluster-size", "stream-max-segment-size-bytes"];

    for (list, is_operators) in [("POLICY_KEYS =", false), ("OPERATOR_POLICY_KEYS =", true)] {
        let allowed = |setting: &Setting| setting.key.filter(|key| !is_operators || key.operator.is_some());
        for (name, value_type) in members(list) {
            let setting = Setting::of_key(name).expect(name);
            assert!(allowed(setting).is_some(), "{name} in {list}");
            assert_field(name, value_type, setting);
        }

        // The keys with `x-` only serve the users of RabbitMQ's deduplication plugin.
        let keys = SETTINGS.iter().filter_map(allowed).map(|key| key.name);
        for name in keys.filter(|name| !name.starts_with("x-") && !elsewhere.contains(name)) {
            assert_suggested(name, list);
        }
    }
}
