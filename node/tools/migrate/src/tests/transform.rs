use serde_json::{Value, json};

use super::http::run_from;
use super::{FakeTarget, Fixture, Output, binding, definitions, policy, queue, queue_with};
use crate::definitions::{Definitions, Kind};

fn transform(source: &Value, options: &str) -> Output {
    run_from(source.clone(), &format!("definitions --out - {options}"), &mut FakeTarget::default())
}

fn quorum_queues(output: Output) -> Vec<Value> {
    let queues = output.definitions().into_iter().filter(|(_, body)| body["type"] == "quorum");
    queues.map(|(key, _)| key.fields()["name"].take()).collect()
}

#[test]
fn mirrored_queues_become_quorum_queues_where_they_can() {
    let source = json!({
        "policies": [
            policy("ha", "^(?!plain)", 1, json!({"ha-mode": "all"})),
            policy("higher", "^shadowed", 2, json!({"max-length": 1})),
            policy("lower", "^mirrored", 0, json!({"message-ttl": 1})),
        ],
        "queues": [
            queue("plain"), queue("shadowed"), queue_with("mirrored", json!({"x-queue-version": 2})),
            {"vhost": "v", "name": "transient", "durable": false},
            {"vhost": "v", "name": "temporary", "auto_delete": true},
            queue_with("rejecting", json!({"x-overflow": "reject-publish-dlx"})),
        ],
    });
    let output = transform(&source, "--mirrored-to quorum").expect(1, r#"policy "lower" in vhost "v" now applies"#);
    assert!(!output.out.contains("x-queue-version") && !output.out.contains(r#""ha""#));
    assert_eq!(output.err.matches("a quorum queue cannot").count(), 3);
    assert_eq!(quorum_queues(output), ["mirrored"]);
    assert!(transform(&source, "").out.contains("ha-mode"));
    assert!(
        quorum_queues(transform(&source, "--mirrored-to classic").expect(1, "stays classic with one replica"))
            .is_empty()
    );
    let real = Fixture::new("3.13-killed").run("--out - --mirrored-to quorum").expect(1, "cannot have x-max-priority");
    assert_eq!(quorum_queues(real), ["ha.orders", "payments"]);
}

#[test]
fn vhosts_are_renamed_but_not_merged_and_users_can_be_skipped() {
    let kept = json!({
        "vhosts": [{"name": "v", "tags": []}, {"name": "other", "tags": []}],
        "queues": [queue("q")],
        "bindings": [binding("amq.topic", "q")],
    });
    let mut source = kept.clone();
    source["users"] = json!([{"name": "u"}]);
    source["permissions"] = json!([{"vhost": "v", "user": "u"}]);
    let renamed = definitions(kept.to_string().replace(r#""v""#, r#""w""#).parse().unwrap());
    assert_eq!(transform(&source, "--rename-vhost v=w --skip-users").expect(0, "").definitions(), renamed);
    transform(&source, "--rename-vhost v=other").expect(64, "two virtual hosts would become");
    transform(&source, "--rename-vhost typo=w").expect(1, "the source has no vhost");
}

#[test]
fn obfuscation_keeps_the_shape_and_no_name_or_credential() {
    let fixture = Fixture::new("3.10-clean");
    let output = fixture.run("--out - --obfuscate");
    for private in ["alice", "AQIDBI5c", "prod", "Production", "user:pass", "q.classic", "stock", "report", "nested"] {
        assert!(!output.out.contains(private), "{private}");
    }
    let shape = |definitions: Definitions| {
        let objects =
            definitions.iter().filter(|(key, _)| !matches!(key.kind, Kind::Parameter | Kind::GlobalParameter));
        let mut shape = Vec::from_iter(objects.map(|(key, body)| {
            let parents = key.parents().iter().filter(|parent| definitions.contains_key(parent)).count();
            (key.kind, body["type"].to_string(), parents)
        }));
        shape.sort();
        shape
    };
    assert_eq!(shape(output.definitions()), shape(fixture.run("--out -").definitions()));
}

#[test]
fn the_fair_priority_mode_is_recommended_where_the_source_has_it() {
    for (product, version, kind, expected) in [
        ("RabbitMQ", "4.2.5", "quorum", true),
        ("RabbitMQ", "4.2.5", "classic", false),
        ("RabbitMQ", "3.13.7", "quorum", false),
        ("Warren", "4.2.5", "quorum", false),
    ] {
        let queues = [queue_with("q", json!({"x-queue-type": kind}))];
        let source = json!({"product_name": product, "rabbitmq_version": version, "queues": queues});
        let output = transform(&source, "").expect(0, "");
        assert_eq!(output.err.contains("default_priority_mode = fair"), expected, "{source}");
    }
}

#[test]
fn compatibility_with_4_2_is_recommended_for_a_source_before_4_3() {
    for (product, version, expected) in [
        ("RabbitMQ", "3.13.7", true),
        ("RabbitMQ", "4.2.5", true),
        ("RabbitMQ", "4.3.0", false),
        ("Warren", "4.2.5", false),
    ] {
        let source =
            json!({"product_name": product, "rabbitmq_version": version, "queues": [queue_with("q", json!({}))]});
        let output = transform(&source, "").expect(0, "");
        assert_eq!(output.err.contains("rabbitmq_compatibility = 4.2"), expected, "{source}");
    }
}

#[test]
fn only_a_cluster_name_that_somebody_chose_is_copied() {
    for (name, is_copied) in [("shop", true), ("rabbit@east", false), ("rabbit@east-5f0c1e7a", false)] {
        let source = json!({"global_parameters": [{"name": "cluster_name", "value": name}]});
        let copied = transform(&source, "").definitions();
        assert_eq!(copied.keys().any(|key| key.kind == Kind::GlobalParameter), is_copied, "{name}");
    }
}
