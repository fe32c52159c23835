//! Real clients on TLS listeners.

use warren_cluster_tests::{Cluster, PortBlock, Program, Setup, Stop, wait_for};

use super::pki::{LOCALHOST, Pki};
use super::tap::Tap;
use super::{TIMEOUT, assert_exit, await_log, printed, use_tls};

const MUTUAL: &str = "ssl_options.verify = verify_peer\nauth_mechanisms.1 = PLAIN\nauth_mechanisms.2 = EXTERNAL\n";

fn start(pki: &Pki, lines: &str) -> Cluster {
    let mut cluster = Setup::new().lay_out(1);
    use_tls(&cluster[0], &(pki.options("ssl_options", "server") + lines));
    cluster.start_all();
    cluster
}

#[test]
fn clients_need_a_valid_certificate_and_send_nothing_in_the_clear() {
    let pki = Pki::new();
    let tap = Tap::default();
    let cluster = start(&pki, &format!("{MUTUAL}default_pass = secret-password\n"));
    let node = &cluster[0];
    let port = tap.relay(cluster[0].amqp_port(), b"");
    for program in [Program::python("tls/handshakes.py"), Program::node("tls.js")] {
        program.arg("--ports", port).arg("--pki", pki.path("")).pass();
    }
    let captured = tap.take();
    assert!(captured.len() > 2_000_000 && !captured.contains("secret-password") && !captured.contains("secret-body"));

    for version in ["-tls1_2", "-tls1_3"] {
        let connect = |name| pki.s_client(port, &format!("{version} -cert {name}.pem -key {name}.key"));
        assert_exit(&connect("client"), 0, "AMQP");
        assert_exit(&connect("expired"), 1, "certificate expired");
        assert_exit(&connect("untrusted"), 1, "unknown ca");
        assert_exit(&pki.s_client(port, version), 1, "alert");
    }

    assert_exit(&pki.s_client(port, "-servername *.shop.test"), 1, "illegal parameter");
    await_log(node, "server name (SNI) is not a valid host name");

    let query = pki.files("client").map(|(key, path)| format!("{key}={path}")).join("&");
    let perf = |uri: String| {
        node.command()
            .args(["perf", "amqp091", "--json", "--duration", "1", "--warmup", "0", "--uri", &uri])
            .output()
            .unwrap()
    };
    let address = format!("guest:secret-password@localhost:{}", node.amqp_port());
    assert_exit(&perf(format!("amqps://{address}?{query}")), 0, "consumed_per_second");
    assert!(printed(&perf(format!("amqps://{address}?{query}&server_name_indication=other"))).contains("not valid"));
    assert!(!perf(format!("amqp://{address}")).status.success());
    await_log(node, "a client without TLS connected to a TLS port");
}

#[test]
fn web_amqp_takes_the_keys_of_the_cluster_operator() {
    let pki = Pki::new();
    let ports = PortBlock::new();
    let cluster = Setup::new()
        .line(&format!("web_amqp.tls.ip = 127.0.0.1\nweb_amqp.tls.port = {}", ports.amqp(0)))
        .line("web_amqp.tcp.listener = none\nweb_amqp.tls.versions.1 = tlsv1.2")
        .line(&pki.options("web_amqp.tls", "server"))
        .start(1);
    cluster[0].ctl_ok(&["await_startup"]);
    let handshake = printed(&pki.s_client(ports.amqp(0), "-no_ign_eof"));
    assert!(handshake.contains("Protocol version: TLSv1.2"), "{handshake}");
}

#[test]
fn external_logs_in_as_the_name_in_the_certificate() {
    let pki = Pki::new();
    let mut cluster = start(&pki, MUTUAL);
    let subject = r"CN=client,O=Shop\,Inc";
    for (lines, user) in [
        ("", subject),
        ("ssl_cert_login_from = common_name\n", "client"),
        ("ssl_cert_login_from = subject_alternative_name\nssl_cert_login_san_index = 1\n", "second"),
        ("ssl_cert_login_san_type = email\nssl_cert_login_san_index = 0\n", "app@example.com"),
    ] {
        cluster[0].stop(Stop::Kill);
        cluster[0].configure(|text| text + lines);
        cluster.restart(0);
        let node = &cluster[0];
        node.ctl_ok(&["add_user", user, "unused"]);
        node.ctl_ok(&["set_permissions", user, ".*", ".*", ".*"]);
        let client =
            Program::python("tls/external.py").arg("--ports", node.amqp_port()).arg("--pki", pki.path("")).start();
        let list = ["list_connections", "user", "ssl", "ssl_protocol", "auth_mechanism", "peer_cert_subject"];
        let row = wait_for("the connection", TIMEOUT, || node.ctl_rows(&list)?.pop());
        let expected = serde_json::json!({
            "user": user, "ssl": true, "ssl_protocol": "tlsv1.3", "auth_mechanism": "EXTERNAL",
            "peer_cert_subject": subject,
        });
        assert_eq!(row, expected);
        node.ctl_ok(&["close_all_connections", "done"]);
        client.pass();
    }
}

#[test]
fn versions_ciphers_depth_and_revocation_take_effect() {
    let pki = Pki::new();
    pki.issue("sub", "ca", 90, "basicConstraints=CA:TRUE");
    pki.issue("deep", "sub", 90, LOCALHOST);
    let options = [
        "verify = verify_peer",
        "fail_if_no_peer_cert = false",
        "versions.1 = tlsv1.2",
        "honor_cipher_order = true",
        "ciphers.10 = ECDHE-ECDSA-AES256-GCM-SHA384",
        "ciphers.2 = ECDHE-ECDSA-AES128-GCM-SHA256",
        "ciphers.3 = TLS_AES_128_GCM_SHA256",
        "depth = 1",
    ];
    let mut cluster = start(&pki, &options.map(|line| format!("ssl_options.{line}\n")).concat());
    let port = cluster[0].amqp_port();
    let deep = "-cert deep.pem -key deep.key -cert_chain sub.pem";
    assert_exit(&pki.s_client(port, ""), 0, "ECDHE-ECDSA-AES128-GCM-SHA256");
    assert_exit(&pki.s_client(port, "-tls1_3"), 1, "alert");
    assert_exit(&pki.s_client(port, "-cipher ECDHE-ECDSA-CHACHA20-POLY1305"), 1, "alert");
    assert_exit(&pki.s_client(port, deep), 0, "AMQP");

    let mut restart_with = |line: &str| {
        cluster[0].stop(Stop::Kill);
        cluster[0].configure(|text| format!("{text}ssl_options.{line}\n"));
        cluster.restart(0);
    };
    restart_with("depth = 0");
    assert_exit(&pki.s_client(port, deep), 1, "unknown ca");
    pki.revoke("client");
    restart_with(&format!("crlfile = {}", pki.path("crl.pem")));
    assert_exit(&pki.s_client(port, "-cert client.pem -key client.key"), 1, "certificate revoked");
    assert_exit(&pki.s_client(port, "-cert server.pem -key server.key"), 0, "AMQP");
}

#[test]
fn certificates_are_reloaded_and_health_checks_follow() {
    let pki = Pki::new();
    pki.issue("sub", "ca", 90, "basicConstraints=CA:TRUE");
    pki.issue("renewed", "sub", 90, LOCALHOST);
    pki.join("bundle.pem", &["ca.pem", "sub.pem"]);
    pki.join("server.pem", &["expired.pem"]);
    pki.join("server.key", &["expired.key"]);
    let cluster = start(&pki, &format!("ssl_options.cacertfile = {}\n", pki.path("bundle.pem")));
    let node = &cluster[0];
    let port = cluster[0].amqp_port();
    await_log(node, "listening for AMQP");
    await_log(node, &format!("started TLS (SSL) listener on 127.0.0.1:{port}"));
    assert_exit(&pki.s_client(port, ""), 1, "certificate has expired");
    assert_exit(&node.ctl(&["check_port_connectivity"]), 69, "has expired");
    assert_exit(&node.ctl(&["check_certificate_expiration"]), 69, "CN=expired");
    assert_exit(&node.ctl(&["cluster_status"]), 0, "certificate_expiring");
    assert_exit(&node.ctl(&["metrics"]), 0, "warren_certificate_expiry_timestamp_seconds{file=");

    pki.join("server.pem", &["renewed.pem"]);
    pki.join("server.key", &["renewed.key"]);
    await_log(node, "TLS certificates reloaded");
    // The client knows only the root, so the node must send the intermediate from its bundle.
    assert_exit(&pki.s_client(port, ""), 0, "renewed");
    node.ctl_ok(&["check_port_connectivity"]);
    node.ctl_ok(&["check_protocol_listener", "amqps"]);
    assert_exit(&node.ctl(&["certificates"]), 0, "CN=renewed");
    assert_eq!(node.ctl_ok(&["-q", "tls_versions"]), "tlsv1.3\ntlsv1.2\n");
    assert_exit(&node.ctl(&["check_certificate_expiration"]), 0, "within 4 weeks");
    assert!(!node.ctl_ok(&["cluster_status"]).contains("certificate_expiring"));
    assert_exit(&node.ctl(&["check_certificate_expiration", "--within", "1", "--unit", "years"]), 69, "CN=sub");

    pki.join("server.key", &["client.key"]);
    await_log(node, "failed to reload TLS certificates");
    assert_exit(&pki.s_client(port, ""), 0, "renewed");
}

#[test]
fn amqp10_shares_the_tls_port_and_logs_in_by_certificate() {
    let pki = Pki::new();
    let cluster = start(
        &pki,
        &format!("{MUTUAL}ssl_cert_login_from = common_name\ndefault_user = client\ndefault_pass = guest\n"),
    );
    Program::python("tls/over_amqp10.py").arg("--ports", cluster.ports()).arg("--pki", pki.path("")).pass();
}

#[test]
fn depth_limits_the_chain_of_a_server() {
    let pki = Pki::new();
    pki.issue("sub", "ca", 90, "basicConstraints=CA:TRUE");
    pki.issue("server", "sub", 90, LOCALHOST);
    pki.join("server.pem", &["server.pem", "sub.pem", "ca.pem"]);
    let cluster = start(&pki, "");
    for (query, refusal) in [
        ("depth=1", None),
        ("depth=0", Some("UnknownIssuer")),
        ("customize_hostname_check=https", None),
        ("customize_hostname_check=https&server_name_indication=other", Some("not valid for name")),
        ("depth=1&server_name_indication=other", Some("not valid for name")),
    ] {
        let uri = format!("amqps://127.0.0.1:{}?cacertfile={}&{query}", cluster[0].amqp_port(), pki.path("ca.pem"));
        let output = cluster[0].command().args(["perf", "amqp091", "--messages", "1", "--uri", &uri]).output().unwrap();
        assert_eq!(output.status.success(), refusal.is_none(), "{query}: {output:?}");
        assert!(refusal.is_none_or(|text| printed(&output).contains(text)), "{query}: {output:?}");
    }
}

#[test]
fn an_expired_authority_vouches_for_nobody() {
    let pki = Pki::new();
    pki.openssl("x509 -in other-ca.pem -key other-ca.key -days -1 -out retired.pem");
    pki.issue("sub", "other-ca", 90, "basicConstraints=CA:TRUE");
    pki.issue("deep", "sub", 90, LOCALHOST);
    pki.join("bundle.pem", &["ca.pem", "retired.pem", "sub.pem"]);
    pki.openssl("x509 -in ca.pem -key ca.key -days -1 -out outdated.pem");
    let cluster = start(&pki, &format!("{MUTUAL}ssl_options.cacertfile = {}\n", pki.path("bundle.pem")));
    let node = &cluster[0];
    let port = cluster[0].amqp_port();
    let connect = |name| pki.s_client(port, &format!("-cert {name}.pem -key {name}.key"));
    assert_exit(&connect("client"), 0, "AMQP");
    assert_exit(&connect("untrusted"), 1, "certificate expired");
    assert_exit(&connect("deep"), 1, "certificate expired");
    await_log(node, "its authority in cacertfile has expired");

    let uri = format!("amqps://127.0.0.1:{port}?cacertfile={}", pki.path("outdated.pem"));
    let output = node.command().args(["perf", "amqp091", "--messages", "1", "--uri", &uri]).output().unwrap();
    assert!(printed(&output).contains("Expired"), "{output:?}");
}

#[test]
fn an_accepted_certificate_never_counts_as_absent() {
    let pki = Pki::new();
    pki.issue("client", "ca", 90, LOCALHOST);
    let signer = format!("-CA ca.pem -CAkey ca.key -set_serial 0x{}", "5a".repeat(32));
    pki.openssl(&format!("x509 -req -in request {signer} -extfile extensions -out client.pem"));
    let cluster = start(
        &pki,
        &format!("{MUTUAL}ssl_cert_login_from = common_name\ndefault_user = client\ndefault_pass = guest\n"),
    );
    Program::python("tls/over_amqp10.py").arg("--ports", cluster.ports()).arg("--pki", pki.path("")).pass();
}

#[test]
fn certificates_that_openssl_accepts_are_accepted_and_others_get_a_cure() {
    let pki = Pki::new();
    let issue = |name: &str, subject: &str, curve: &str, options: &str| {
        let key = format!("-newkey ec -pkeyopt ec_paramgen_curve:{curve} -nodes -keyout {name}.key");
        pki.openssl(&format!("req {key} -out request -subj /CN={subject}"));
        pki.openssl(&format!("x509 -req -in request -CAcreateserial -days 9 -out {name}.pem {options}"));
    };
    // Without extensions: version 1 before OpenSSL 3.2.
    issue("server", "localhost", "P-521", "-CA ca.pem -CAkey ca.key");
    issue("plain", "app", "P-256", "-CA ca.pem -CAkey ca.key");
    issue("sha512", "app", "P-521", "-CA ca.pem -CAkey ca.key -sha512");
    issue("sha1", "app", "P-256", "-CA ca.pem -CAkey ca.key -sha1");
    issue("by-plain", "app", "P-256", "-CA plain.pem -CAkey plain.key");
    pki.issue("sub", "ca", 9, "basicConstraints=CA:TRUE\nkeyUsage=keyCertSign\ncertificatePolicies=critical,1.2.3.4");
    pki.issue("policy", "sub", 9, "certificatePolicies=critical,1.2.3.4");
    pki.issue("no-signer", "ca", 9, "basicConstraints=CA:TRUE\nkeyUsage=critical,digitalSignature");
    pki.issue("by-no-signer", "no-signer", 9, LOCALHOST);
    pki.issue("critical", "ca", 9, "1.2.3.4=critical,ASN1:NULL");
    pki.openssl("req -x509 -key other-ca.key -subj /CN=ca -out false-ca.pem");
    issue("forged", "app", "P-256", "-CA false-ca.pem -CAkey other-ca.key");

    let cluster = start(&pki, MUTUAL);
    let node = &cluster[0];
    let port = cluster[0].amqp_port();
    let connect = |name, options| pki.s_client(port, &format!("-cert {name}.pem -key {name}.key {options}"));
    for (name, options) in [("plain", "-tls1_2"), ("plain", ""), ("sha512", ""), ("policy", "-cert_chain sub.pem")] {
        assert_exit(&connect(name, options), 0, "AMQP");
    }
    // An intermediate that the path does not need is no obstacle.
    assert_exit(&connect("plain", "-cert_chain no-signer.pem"), 0, "AMQP");
    for (name, options, logged) in [
        ("by-no-signer", "-cert_chain no-signer.pem", "again with `keyUsage=keyCertSign,cRLSign`"),
        ("forged", "", "not signed by the authority of that name"),
        ("by-plain", "-cert_chain plain.pem", "one of its issuers is not an authority"),
        ("sha1", "-cipher DEFAULT:@SECLEVEL=0 -tls1_2", "issue it again with `-sha256`"),
        ("critical", "", "has a critical extension that is not supported"),
        ("sub", "", "it is the certificate of an authority"),
    ] {
        // Refusals are logged at a limited rate.
        wait_for(logged, TIMEOUT, || {
            assert_exit(&connect(name, options), 1, "alert");
            node.log().contains(logged).then_some(())
        });
    }

    let query = pki.files("plain").map(|(key, path)| format!("{key}={path}")).join("&");
    let perf = |more: &str| {
        let uri = format!("amqps://localhost:{port}?{query}{more}");
        node.command().args(["perf", "amqp091", "--json", "--duration", "1", "--warmup", "0", "--uri", &uri]).output()
    };
    assert_exit(&perf("").unwrap(), 0, "consumed_per_second");
    assert!(printed(&perf("&server_name_indication=other").unwrap()).contains("not valid"));
}
