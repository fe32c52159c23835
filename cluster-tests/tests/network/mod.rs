//! TLS, the PROXY protocol and the descriptor limit.

mod auth_backends;
mod client_tls;
mod crowds;
mod https;
mod ldap;
mod listeners;
mod metrics_tls;
mod peer_tls;
pub mod pki;
mod sign_in;
mod stream_tls;
mod tap;
mod tls_settings;

use std::process::Output;
use std::time::Duration;

use warren_cluster_tests::{Node, wait_for};

const TIMEOUT: Duration = Duration::from_secs(60);

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

#[track_caller]
fn assert_exit(output: &Output, status: i32, text: &str) {
    let printed = printed(output);
    assert!(
        output.status.code() == Some(status) && printed.contains(text),
        "no {text:?}; {}: {printed}",
        output.status
    );
}

fn await_log(node: &Node, text: &str) {
    wait_for(text, TIMEOUT, || node.log().contains(text).then_some(()));
}

/// Turns the node's AMQP port into a TLS port.
fn use_tls(node: &Node, options: &str) {
    node.configure(|text| text.replace("listeners.tcp.1", "listeners.tcp = none\nlisteners.ssl.1") + options);
}
