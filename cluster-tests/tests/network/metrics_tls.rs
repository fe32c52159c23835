//! The metrics endpoint with TLS, a password and a path of its own.

use warren_cluster_tests::{PortBlock, Program, Setup};

use super::pki::Pki;

#[test]
fn a_protected_endpoint_admits_only_monitoring_users() {
    let pki = Pki::new();
    let ports = PortBlock::new();
    let cluster = Setup::new()
        .line(&format!("prometheus.ssl.ip = 127.0.0.1\nprometheus.ssl.port = {}", ports.amqp(0)))
        .line(&pki.options("prometheus.ssl", "server"))
        .line("prometheus.authentication.enabled = true")
        .line("prometheus.path = /own\nprometheus.return_per_object_metrics = true")
        .start(1);
    cluster[0].ctl_ok(&["add_user", "untagged", "password"]);
    let status = cluster[0].ctl_ok(&["status", "--formatter", "json"]);
    assert!(status.contains("https/prometheus") && !status.contains("http/prometheus"), "{status}");
    Program::python("tls/metrics.py").arg("--ports", ports.amqp(0)).arg("--ca", pki.path("ca.pem")).pass();
}
