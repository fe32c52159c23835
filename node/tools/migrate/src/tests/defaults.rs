use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use warren_metastore::records::{HashingAlgorithm, User};

use super::http::run_from;
use super::{FakeTarget, Fixture, exchange, policy, queue, queue_with};
use crate::report::MAX_NAMES;

/// The names of the objects in the notice that contains `marker`. Also checks that notices leave the status at 0.
#[track_caller]
fn affected(source: &Value, marker: &str) -> Vec<String> {
    let output = run_from(source.clone(), "definitions --dry-run", &mut FakeTarget::default()).expect(0, "");
    let notice = output.err.lines().find(|line| line.starts_with("Notice: ") && line.contains(marker));
    let Some((_, objects)) = notice.and_then(|line| line.split_once(". Affected: ")) else { return Vec::new() };
    objects.split(", ").map(|object| object.split('"').nth(1).unwrap().to_owned()).collect()
}

fn quorum(name: &str, mut arguments: Value) -> Value {
    arguments["x-queue-type"] = "quorum".into();
    queue_with(name, arguments)
}

#[test]
fn only_classic_queues_that_get_the_default_replicas_are_named() {
    let source = json!({
        "policies": [policy("ha", "^mirrored", 0, json!({"ha-mode": "all"}))],
        "queues": [
            queue("plain"), queue("mirrored"), quorum("quorum", json!({})),
            queue_with("log", json!({"x-queue-type": "stream"})),
            queue_with("mqtt-subscription-a", json!({"x-expires": 86_400_000})),
            queue_with("mqtt-subscription-b", json!({"x-expires": 60_000})),
            {"vhost": "v", "name": "transient", "durable": false},
            {"vhost": "v", "name": "temporary", "auto_delete": true},
        ],
    });
    assert_eq!(affected(&source, "default_replicas = 1"), ["plain"]);
    assert_eq!(
        affected(&source, "fsync = false"),
        ["mirrored", "mqtt-subscription-a", "mqtt-subscription-b", "plain", "temporary"]
    );
    assert_eq!(affected(&source, "a stream syncs"), ["log"]);
    assert_eq!(affected(&source, "max_session_expiry"), ["mqtt-subscription-a"]);
}

#[test]
fn dead_letters_and_delivery_limits_follow_arguments_policies_and_the_version() {
    let limit = policy("o", "^operated", 0, json!({"delivery-limit": 5}));
    let mut source = json!({
        "policies": [
            policy("route", "^(routed|shadowed|dropping)", 1, json!({"dead-letter-exchange": "x"})),
            policy("higher", "^shadowed", 2, json!({"max-length": 1})),
            policy("classic only", "^bare", 1, json!({"ha-mode": "all", "delivery-limit": 5})),
        ],
        "parameters": [{"vhost": "v", "component": "operator_policy", "name": "o", "value": limit}],
        "queues": [
            quorum("bare", json!({})), quorum("routed", json!({})), quorum("shadowed", json!({})),
            quorum("operated", json!({})), quorum("limited", json!({"x-delivery-limit": -1})),
            quorum("dropping", json!({"x-dead-letter-strategy": "at-most-once"})),
            queue_with("classic", json!({"x-dead-letter-exchange": ""})),
        ],
    });
    assert_eq!(affected(&source, "at-most-once"), ["classic", "routed"]);
    assert_eq!(affected(&source, r#""delivery-limit": 20"#), ["bare", "shadowed"]);
    assert!(affected(&source, r#""delivery-limit": -1"#).is_empty());

    source["rabbitmq_version"] = "3.13.7".into();
    assert!(affected(&source, r#""delivery-limit": 20"#).is_empty());
    assert_eq!(affected(&source, r#""delivery-limit": -1"#), ["dropping", "routed"]);

    source["product_name"] = "Warren".into();
    assert!(affected(&source, "").is_empty());
}

#[test]
fn shovels_exchanges_and_users_are_named_only_if_a_default_changes_them() {
    let shovel = |name: &str, mut value: Value| {
        value["dest-uri"] = "amqp://".into();
        json!({"vhost": "v", "component": "shovel", "name": name, "value": value})
    };
    let user = |name: &str, password: &str| {
        let mut record = User::default();
        record.set_password_with(HashingAlgorithm::Sha256, password.as_bytes(), [1, 2, 3, 4]);
        let hash = STANDARD.encode(record.password_hash);
        json!({"name": name, "password_hash": hash, "hashing_algorithm": HashingAlgorithm::Sha256.name()})
    };
    let source = json!({
        "parameters": [
            shovel("from", json!({"src-exchange": "x", "dest-queue": "q"})),
            shovel("expiring", json!({"src-exchange": "x", "src-queue-args": {"x-expires": 1}, "dest-queue": "q"})),
            shovel("to", json!({"src-queue": "q", "dest-exchange": "x"})),
            shovel("unconfirmed", json!({"src-queue": "q", "dest-exchange": "x", "ack-mode": "no-ack"})),
        ],
        "exchanges": [exchange("x", "topic"), exchange("later", "x-delayed-message")],
        "users": [user("guest", "guest"), user("app", "guest"), user("careful", "other")],
    });
    assert_eq!(affected(&source, "src-queue-args"), ["from"]);
    assert_eq!(affected(&source, "dest-unroutable"), ["to"]);
    assert_eq!(affected(&source, "without mandatory"), ["later"]);
    assert_eq!(affected(&source, "loopback_users"), ["app"]);
}

#[test]
fn a_notice_counts_the_objects_beyond_its_limit() {
    let queues: Vec<_> = (0..MAX_NAMES + 3).map(|number| queue(&format!("q{number}"))).collect();
    run_from(json!({"queues": queues}), "definitions --dry-run", &mut FakeTarget::default()).expect(0, " and 3 more\n");
}

#[test]
fn a_data_directory_gets_the_notices_of_version_3_in_its_report() {
    let report: Value = Fixture::new("3.13-killed").run("--dry-run --report -").out.parse().unwrap();
    let notices = report["notices"].to_string();
    assert!(notices.contains("fsync = false") && !notices.contains("always fails"), "{notices}");
}
