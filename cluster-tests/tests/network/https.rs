//! The HTTP API over TLS, with every setting changed.

use warren_cluster_tests::{PortBlock, Program, Setup};

use super::pki::Pki;

const SETTINGS: &str = "management.path_prefix = /broker/
management.http.max_body_size = 10000
management.login_session_timeout = 3s
management.tcp.idle_timeout = 2000
management.ssl.idle_timeout = 3000
management.tcp.compress = false
management.cors.allow_origins.1 = https://tools.example
management.hsts.policy = max-age=60
management.definitions.require_json_extension = true
management.restrictions.operator_policy_changes.disabled = true
management.restrictions.quorum_queue_replica_operations.disabled = true
management.ssl.ip = 127.0.0.1";

#[test]
fn the_http_api_follows_its_settings() {
    let pki = Pki::new();
    let ports = PortBlock::new();
    let setup = Setup::new()
        .line("statistics.enabled = false")
        .http()
        .line(SETTINGS)
        .line(&pki.options("management.ssl", "server"));
    let cluster = setup.line(&format!("management.ssl.port = {}", ports.amqp(0))).start(1);
    crate::management::http_api::suite(&cluster, "settings")
        .arg("--other-port", ports.amqp(0))
        .arg("--ca-file", pki.path("ca.pem"))
        .pass();
    Program::node("http2.js")
        .arg("--ports", cluster.ports())
        .arg("--url", format!("https://127.0.0.1:{}", ports.amqp(0)))
        .arg("--ca-file", pki.path("ca.pem"))
        .pass();
}
