//! The chain of authentication backends. The client programs play the identity provider and the HTTP backend.

use warren_cluster_tests::{PortBlock, Program, Setup, wait_for};

use super::pki::Pki;
use super::{TIMEOUT, assert_exit};

#[test]
fn tokens_and_an_http_server_decide_who_may_do_what() {
    let pki = Pki::new();
    let claim = PortBlock::new();
    let server = format!("https://127.0.0.1:{}", claim.amqp(0));
    let paths = ["user", "vhost", "resource", "topic"].map(|path| format!("auth_http.{path}_path = {server}/{path}\n"));
    let cluster = Setup::new()
        .http()
        .line("auth_backends.1 = oauth2\nauth_backends.2 = cache\nauth_backends.10 = internal")
        .line("auth_failure_delay = 10")
        .line("auth_oauth2.resource_server_id = mq")
        .line(&format!("auth_oauth2.issuer = {server}"))
        .line(&pki.options("auth_oauth2.https", "client"))
        .line("auth_cache.cached_backend = http\nauth_cache.cache_ttl = 600000")
        .line("auth_http.authorization_failure_disclosure = true")
        .line("auth_http.request_timeout = 60000")
        .line(&paths.concat())
        .line(&format!("stream.listeners.tcp.1 = 127.0.0.1:{}", claim.amqp(1)))
        .line(&format!("mqtt.listeners.tcp.1 = 127.0.0.1:{}", claim.amqp(2)))
        .line(&pki.options("auth_http.ssl_options", "client"))
        .start(1);
    cluster[0].ctl_ok(&["await_startup"]);
    let oauth2 = Program::python("auth/oauth2_backend.py").arg("--stream", claim.amqp(1)).arg("--mqtt", claim.amqp(2));
    let oauth2 = oauth2.arg("--http", cluster.http_port(0));
    for program in [oauth2, Program::python("auth/http_backend.py")] {
        let program = program.arg("--ports", cluster.ports()).arg("--pki", pki.path(""));
        program.arg("--listen", claim.amqp(0)).pass();
    }
    let log = cluster[0].log();
    for reason in [
        "it has expired",
        "it is from another issuer",
        "its audience is not",
        "no usable answer from https://127.0.0.1",
    ] {
        assert!(log.contains(reason), "{reason}");
    }
    assert_eq!(log.matches("published key skipped").count(), 1, "{log}");
    assert!(!["eyJ", "s3cret", "panicked"].iter().any(|text| log.contains(text)), "{log}");
}

#[test]
fn amqplib_logs_in_with_a_token_signed_by_a_configured_key() {
    let pki = Pki::new();
    let cluster = Setup::new()
        .line("auth_backends.1 = rabbit_auth_backend_oauth2\nauth_oauth2.scope_prefix = ''")
        .line("auth_oauth2.resource_servers.1.id = mq\nauth_oauth2.resource_servers.1.oauth_provider_id = own")
        .line(&format!("auth_oauth2.oauth_providers.own.signing_keys.k = {}", pki.path("client.pem")))
        .line("auth_oauth2.oauth_providers.own.default_key = k")
        .http()
        .start(1);
    Program::node("oauth2.js")
        .arg("--http", cluster.http_port(0))
        .arg("--ports", cluster.ports())
        .arg("--pki", pki.path(""))
        .pass();
}

#[test]
fn one_backend_authenticates_and_another_authorises() {
    let pki = Pki::new();
    let claim = PortBlock::new();
    let cluster = Setup::new()
        .line("auth_backends.1.authn = http\nauth_backends.1.authz = internal\ndefault_permissions.configure = ^own")
        .line(&format!("auth_http.user_path = https://127.0.0.1:{}/user?realm=r", claim.amqp(0)))
        .line(&pki.options("auth_http.ssl_options", "client"))
        .line("auth_http.http_method = get\nauth_http.request_timeout = 2000")
        .start(1);
    let program = Program::python("auth/split.py").arg("--ports", cluster.ports()).arg("--pki", pki.path(""));
    program.arg("--listen", claim.amqp(0)).pass();
    assert!(!cluster[0].log().contains("s3cret"));
}

#[test]
fn operators_clear_the_cache_and_add_signing_keys() {
    let pki = Pki::new();
    let claim = PortBlock::new();
    let server = format!("https://127.0.0.1:{}", claim.amqp(0));
    let paths = ["user", "vhost", "resource"].map(|path| format!("auth_http.{path}_path = {server}/{path}\n"));
    let cluster = Setup::new()
        .line("auth_backends.1 = oauth2\nauth_backends.2 = cache\nauth_failure_delay = 10")
        .line("auth_oauth2.resource_server_id = mq")
        .line(&format!("auth_oauth2.signing_keys.configured = {}", pki.path("ca.pem")))
        .line("auth_cache.cached_backend = http\nauth_cache.cache_ttl = 600000")
        .line(&paths.concat())
        .line(&pki.options("auth_http.ssl_options", "client"))
        .start(1);
    Program::python("auth/commands.py")
        .arg("--ports", cluster.ports())
        .arg("--pki", pki.path(""))
        .arg("--listen", claim.amqp(0))
        .arg("--ctl", &crate::protocols::amqp10::describe(&cluster[0])["ctl"])
        .pass();
}

#[test]
fn a_chain_that_cannot_work_stops_the_start() {
    for (lines, expected) in [
        ("amqp", "one of internal, oauth2, http, ldap, cache"),
        ("ldap", "auth_ldap.servers.1 must be set"),
        ("ldap\nauth_ldap.servers.1 = 127.0.0.1", "auth_ldap.queries.vhost_access must be set"),
        ("http", "auth_http.vhost_path must be set"),
        ("oauth2", "auth_oauth2.resource_server_id must be set"),
        ("oauth2\nauth_oauth2.resource_server_id = mq", "issuer, jwks_uri or signing_keys must be set"),
        ("oauth2\nauth_oauth2.jwks_uri = http://provider.invalid", "expected an https URL"),
        ("oauth2\nauth_oauth2.verify_audience = true", "auth_oauth2.verify_audience: unknown key"),
        ("internal\nauth_backends.2.authz = oauth2", "oauth2 as authz"),
    ] {
        let mut cluster = Setup::new().line(&format!("auth_backends.1 = {lines}")).lay_out(1);
        let (status, output) = cluster[0].refused_start(TIMEOUT);
        assert!(status == Some(78) && output.contains(expected), "{lines}: {output}");
    }
}

#[test]
fn passwords_get_pbkdf2_hashes_by_default() {
    let cluster = Setup::new().http().start(1);
    cluster[0].ctl_ok(&["await_startup"]);
    Program::python("auth/pbkdf2.py").arg("--ports", cluster.ports()).arg("--http", cluster.http_port(0)).pass();
    assert_exit(&cluster[0].ctl(&["export_definitions", "-"]), 0, "RabbitMQ before 4.4 cannot read");
}

#[test]
fn a_login_rehashes_a_password_only_once_the_upgrade_is_final() {
    let cluster = Setup::new().line("feature_flags.forced_on_init = -warren_0.11.0").start(1);
    let node = &cluster[0];
    let warnings = || String::from_utf8_lossy(&node.ctl(&["export_definitions", "-"]).stderr).into_owned();
    node.ctl_ok(&["add_user", "early", "secret"]);
    node.ctl_ok(&["authenticate_user", "early", "secret"]);
    assert!(warnings().contains("'early'"));

    node.ctl_ok(&["enable_feature_flag", "warren_0.11.0"]);
    node.ctl_ok(&["authenticate_user", "early", "secret"]);
    wait_for("the rehash", TIMEOUT, || (!warnings().contains("'early'")).then_some(()));

    // A hash that was made beforehand comes without its rounds.
    let hash = node.ctl_ok(&["-s", "hash_password", "secret", "--hashing-algorithm", "pbkdf2-sha256"]);
    node.ctl_ok(&["add_user", "shop", hash.trim(), "--pre-hashed-password"]);
    node.ctl_ok(&["authenticate_user", "shop", "secret"]);
}

#[test]
fn a_first_boot_needs_the_password_of_a_named_default_user() {
    let mut cluster = Setup::new().line("default_user = admin").lay_out(1);
    let (status, output) = cluster[0].refused_start(TIMEOUT);
    assert!(status == Some(78) && output.contains("set default_pass"), "{output}");
}

#[test]
fn a_banner_does_not_show_the_password_of_a_malformed_uri() {
    let cluster = Setup::new().start(1);
    let output = cluster[0].ctl(&["set_parameter", "federation-upstream", "east", r#"{"uri": "amqp://app:s3cret"}"#]);
    let banner = String::from_utf8_lossy(&output.stdout);
    assert!(!banner.contains("s3cret"), "{banner}");
}
