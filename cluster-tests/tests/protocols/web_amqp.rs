//! AMQP over WebSocket, with rhea and @cloudamqp/amqp-client in Chromium.

use warren_cluster_tests::{PortBlock, Program, Setup, can_isolate, isolated};

use crate::network::pki::Pki;

#[test]
fn a_browser_speaks_both_versions_and_a_foreign_page_is_no_loopback_client() {
    fn browse() {
        let pki = Pki::new();
        let ports = PortBlock::new();
        let cluster = Setup::new()
            .line(&format!("web_amqp.tcp.ip = 127.0.0.1\nweb_amqp.tcp.port = {}", ports.amqp(0)))
            .line(&format!("web_amqp.ssl.listener = 127.0.0.1:{}", ports.amqp(1)))
            .line(&pki.options("web_amqp.ssl", "server"))
            .line("auth_failure_delay = 10")
            .start(1);
        cluster[0].ctl_ok(&["add_user", "web", "web"]);
        cluster[0].ctl_ok(&["set_permissions", "web", ".*", ".*", ".*"]);

        let listeners = format!("{},{}", ports.amqp(0), ports.amqp(1));
        Program::node("web_amqp.js").arg("--ports", listeners).arg("--limit", 300).pass();
    }
    // Chromium aborts its requests when any interface gains or loses an address, as those of the harness's tests do.
    if can_isolate() { isolated(browse) } else { browse() }
}
