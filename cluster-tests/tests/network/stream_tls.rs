//! The stream protocol over TLS.

use warren_cluster_tests::{PortBlock, Program, Setup};

use super::pki::Pki;

#[test]
fn the_stream_program_of_the_manual_runs_over_tls() {
    let pki = Pki::new();
    let ports = PortBlock::new();
    let listeners = format!("stream.listeners.tcp = none\nstream.listeners.ssl.1 = 127.0.0.1:{}", ports.amqp(0));
    let _cluster = Setup::new().line(&listeners).line(&pki.options("ssl_options", "server")).start(1);
    let page = include_str!("../../../docs/guides/stream-protocol.md");
    let program = page.split("```python\n").nth(1).unwrap().split("```").next().unwrap();
    let context = format!(
        "import ssl\ntls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)\ntls.load_verify_locations({:?})\n",
        pki.path("ca.pem")
    );
    let program = program.replace("5552", &format!("{}, \"ssl_context\": tls", ports.amqp(0)));
    assert_eq!(Program::paste(&(context + &program)), "0 b'hello'\n");
}
