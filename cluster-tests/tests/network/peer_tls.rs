//! Mutual TLS between nodes and for the command line.

use std::process::Command;

use warren_cluster_tests::{Node, Setup, Stop, amqp, isolated};

use super::pki::Pki;
use super::tap::Tap;
use super::{assert_exit, await_log};

const REQUIRED: &str = "peer.tls.required = true\n";

/// Publishes 110 KB to a replicated queue, and returns how many messages that holds.
fn publish(node: &Node) -> u32 {
    amqp::with_channel(node, async |channel| {
        amqp::declare_quorum(&channel, "q").await.unwrap();
        amqp::publish_confirmed(&channel, "q", &b"secret-body".repeat(10_000)).await;
        amqp::ready(&channel, "q").await.unwrap()
    })
}

#[test]
fn traffic_between_hosts_is_encrypted_without_setup() {
    isolated(|| {
        // Nodes encrypt only at addresses other than loopback. The tap has the first, and the nodes have the second.
        const TAP: &str = "192.0.2.1";
        const NODES: &str = "192.0.2.2";
        for address in [TAP, NODES] {
            assert!(Command::new("ip").args(["address", "add", address, "dev", "lo"]).status().unwrap().success());
        }
        let tap = Tap::default();
        let mut cluster = Setup::new().at(TAP).line(&format!("peer.ip = {NODES}")).lay_out(3);
        cluster.iter().for_each(|node| tap.intercept(TAP, NODES, node.peer_address().port()));
        cluster.start_all();

        // One node asks for plain text. The others refuse that, since a new cluster has all feature flags.
        cluster[2].stop(Stop::Terminate);
        cluster[2].configure(|text| text + "peer.encryption = false\n");
        cluster.restart(2);
        await_log(&cluster[0], "plain text refused on the peer port");

        publish(&cluster[2]);
        let address = format!("{TAP}:{}", cluster[0].peer_address().port());
        cluster[0].ctl_ok(&["--address", &address, "add_user", "secret-user", "secret-password"]);
        let captured = tap.take();
        assert!(captured.len() > 110_000 && !captured.contains("secret-"));
    });
}

#[test]
fn a_running_cluster_switches_to_tls_node_by_node() {
    let pki = Pki::new();
    let tap = Tap::default();
    let mut cluster = Setup::new().line("peer.ip = 127.0.0.2").lay_out(3);
    cluster.iter().for_each(|node| tap.intercept("127.0.0.1", "127.0.0.2", node.peer_address().port()));
    cluster.start_all();
    let mut published = publish(&cluster[0]);
    assert!(tap.take().contains("secret-body"), "the tap sees replication");

    for lines in [&pki.options("peer.tls", "server"), REQUIRED] {
        for index in 0..3 {
            cluster[index].stop(Stop::Terminate);
            cluster[index].configure(|text| text + lines);
            cluster.restart(index);
            published += 1;
            assert_eq!(publish(&cluster[index]), published);
        }
    }
    assert_eq!(cluster[0].log().matches("peers without a certificate are still accepted").count(), 1);
    tap.take();
    publish(&cluster[0]);
    cluster[0].ctl_ok(&["add_user", "secret-user", "secret-password"]);
    let captured = tap.take();
    assert!(captured.len() > 110_000 && !captured.contains("secret-"));
}

#[test]
fn the_peer_port_refuses_plaintext_and_wrong_certificates() {
    let pki = Pki::new();
    let other_pki = Pki::new();
    let cluster = Setup::new().line(&pki.options("peer.tls", "server")).line(REQUIRED).start(1);
    let list_users = |node: &Node, files: &[(&str, String)]| {
        let mut command = node.command();
        command.envs(files.iter().map(|(key, path)| (format!("WARREN_CTL_TLS_{}", key.to_uppercase()), path)));
        command.args(["ctl", "-n", node.name(), "--address", &node.peer_address().to_string(), "list_users"]);
        command.output().unwrap()
    };
    let node = &cluster[0];
    assert_exit(&list_users(node, &pki.files("client")), 0, "guest");
    assert_exit(&list_users(node, &pki.files("client")[..1]), 69, "CertificateRequired");
    assert_exit(&list_users(node, &pki.files("expired")), 69, "CertificateExpired");
    assert_exit(&list_users(node, &pki.files("untrusted")), 69, "UnknownCA");
    await_log(node, "TLS handshake failed on the peer port");
    assert_exit(&list_users(node, &[]), 69, "requires TLS");

    // Without an alternative name, the common name says which host a peer may be. Its issuer's constraints bind it.
    pki.issue("limited", "ca", 9, "basicConstraints=CA:TRUE\nnameConstraints=critical,permitted;DNS:example.com");
    for (host, status, printed) in [("node.example.com", 0, "guest"), ("node.example.org", 69, "")] {
        let certfile = format!("{host}.pem");
        pki.issue(host, "limited", 9, "basicConstraints=CA:FALSE");
        pki.join(&certfile, &[&certfile, "limited.pem"]);
        assert_exit(&list_users(node, &pki.files(host)), status, printed);
    }

    let mut outsider = Setup::new().lay_out(1);
    outsider.start_all();
    assert_exit(&list_users(&outsider[0], &pki.files("client")), 69, "TLS");

    // Knowing the secret is not enough, and a rejected certificate does not lead to plaintext.
    outsider[0].stop(Stop::Kill);
    outsider[0].set_variable("WARREN_ERLANG_COOKIE", node.secret());
    outsider[0].configure(|text| text + &other_pki.options("peer.tls", "server"));
    outsider.start_all();
    let target = format!("other@localhost:{}", node.peer_address().port());
    assert_exit(&outsider[0].ctl(&["join_cluster", &target]), 69, "invalid peer certificate");
}
