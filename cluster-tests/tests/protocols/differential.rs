//! Warren against RabbitMQ on generated programs and configuration. The tester is in `clients/python/differential`.

use warren_cluster_tests::{PortBlock, Pytest, Setup, warren_binary};

use crate::harness::rabbitmq::RabbitMq;

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().expect("a number"))
}

#[test]
fn the_tester_allows_only_documented_differences() {
    Pytest::new("differential", "test_differential").pass();
}

#[test]
#[ignore = "installs and runs RabbitMQ: part of make test-full"]
fn rabbitmq_4_2_replies_alike() {
    let listeners = PortBlock::new();
    // By default Warren follows RabbitMQ 4.3, and the other side here is 4.2.
    let cluster = Setup::new()
        .http()
        .line("rabbitmq_compatibility = 4.2")
        .line(&format!("mqtt.listeners.tcp.1 = 127.0.0.1:{}", listeners.amqp(0)))
        .line(&format!("stomp.listeners.tcp.1 = 127.0.0.1:{}", listeners.amqp(1)))
        .start(1);
    let rabbitmq = RabbitMq::start_with("4.2.5", "rabbit1", &["rabbitmq_stomp"]);

    let ports = &rabbitmq.describe()[0];
    let seconds = variable("WARREN_TEST_SECONDS", 600);
    Pytest::new("differential", "against_rabbitmq")
        .arg("--ports", cluster.ports())
        .arg("--http", cluster.http_port(0))
        .arg("--rabbitmq-http", &ports["http"])
        .arg("--rabbitmq-prefix", rabbitmq.prefix())
        .arg("--warren-binary", warren_binary().display())
        .arg("--seed", variable("WARREN_TEST_SEED", 1))
        .arg("--programs", variable("WARREN_TEST_PROGRAMS", 2000))
        .arg("--seconds", seconds)
        .arg("--timeout", seconds + 1800)
        .pass();
    assert!(!cluster[0].log().contains("panicked"), "see {}", cluster[0].log_path().display());
}
