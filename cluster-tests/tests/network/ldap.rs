//! The LDAP backend. The client program runs OpenLDAP's `slapd`, and each case has its configuration beside it.

use std::fs;

use warren_cluster_tests::{PortBlock, Program, Setup, clients_directory};

use super::pki::Pki;

/// Runs a case against a node with the case's configuration, and checks that the log has these texts.
fn passes(case: &str, logged: &[&str]) {
    let pki = Pki::new();
    let claim = PortBlock::new();
    let ldap = claim.amqp(0);
    let mqtt = claim.amqp(1);
    let tls = claim.amqp(2);
    let file = clients_directory().join("python/auth/directory").join(case);
    let mut cluster = Setup::new()
        .http()
        .line(&fs::read_to_string(file.with_extension("conf")).unwrap())
        .line(&format!("auth_ldap.port = {ldap}\nauth_failure_delay = 10"))
        .line(&format!("mqtt.listeners.tcp.1 = 127.0.0.1:{mqtt}\nlisteners.ssl.1 = 127.0.0.1:{tls}"))
        .line(&pki.options("ssl_options", "server"))
        .lay_out(1);
    cluster[0].set_variable("PKI", &pki.path(""));
    let advanced = file.with_extension("config");
    if advanced.exists() {
        cluster[0].set_variable("RABBITMQ_ADVANCED_CONFIG_FILE", advanced.to_str().unwrap());
    }
    cluster.start_all();
    cluster[0].ctl_ok(&["await_startup"]);
    Program::python("auth/ldap_backend.py")
        .arg("--case", case)
        .arg("--ports", cluster.ports())
        .arg("--http", cluster.http_port(0))
        .arg("--mqtt", mqtt)
        .arg("--tls", tls)
        .arg("--listen", ldap)
        .arg("--log", cluster[0].log_path().display())
        .arg("--pki", pki.path(""))
        .arg("--ctl", &crate::protocols::amqp10::describe(&cluster[0])["ctl"])
        .pass();
    let log = cluster[0].log();
    for text in logged {
        assert!(log.contains(text), "{text}");
    }
    assert!(!log.contains("s3cret"), "a password is in the log");
}

#[test]
fn queries_in_advanced_config_decide_tags_and_permissions() {
    passes("queries", &["LDAP bind", "LDAP search", "LDAP decision", "no server answers"]);
}

#[test]
fn a_service_account_finds_users_over_starttls() {
    passes("lookup", &["LDAP user lookup is ambiguous", "the bind as"]);
}

#[test]
fn cached_answers_from_a_tls_server_outlast_an_outage() {
    passes("cached", &[]);
}

#[test]
fn the_next_server_checks_passwords_of_internal_users_when_one_fails() {
    passes("failover", &["LDAP server failed", "timed out"]);
}

#[test]
fn the_directory_authorises_internal_users() {
    passes("authz", &[]);
}
