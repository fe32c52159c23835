//! Tells an operator, before an upgrade, which changed defaults apply to a node.
//!
//! These are warnings, because the harm depends on what no node knows: where clients connect from, and how the
//! backends answer. What is certain to do harm is an [obstacle](super::readiness).

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::Value;
use warren_broker::feature_flags::catalogue::KHEPRI_DB;
use warren_broker::{DEFAULT_PASSWORD, LoopbackPolicy};
use warren_management::wire::Request;
use warren_metastore::records::{HashingAlgorithm, User};

use super::readiness::PreviousRelease;
use super::running_node::{QueryError, RunningNode};
use crate::config::Configuration;
use crate::config::settings::Settings;

/// Users that are named one by one. The running node reads only a limited output.
const MAX_NAMED: usize = 10;

/// The part of exported definitions that has the password hashes.
#[derive(Deserialize)]
struct Export {
    users: Vec<ExportedUser>,
}

#[derive(Deserialize)]
struct ExportedUser {
    name: String,
    password_hash: Option<String>,
}

impl ExportedUser {
    /// False for a PBKDF2 hash, since checking those of many users would take minutes.
    fn has_default_password(&self) -> bool {
        let Some(password_hash) = self.password_hash.as_ref().and_then(|hash| STANDARD.decode(hash).ok()) else {
            return false;
        };
        let Some(hashing_algorithm) = HashingAlgorithm::of_hash(&password_hash) else { return false };
        User { password_hash, hashing_algorithm, ..User::default() }.verify(DEFAULT_PASSWORD.as_bytes())
    }
}

/// What will behave differently after the upgrade, each with its remedy.
pub async fn list(configuration: &Configuration, node: &RunningNode, previous: &PreviousRelease) -> Vec<String> {
    let settings = &configuration.settings;
    let mut changes = match users(node).await {
        Ok(users) => barred_logins(&users, &settings.auth.loopback, &previous.environment["loopback_users"]),
        Err(error) => {
            vec![format!("users with the password `{DEFAULT_PASSWORD}` may be refused; not checked: {error}")]
        }
    };
    changes.extend(of_keys(&configuration.in_force));
    changes.extend(of_remote_permissions(&configuration.in_force).map(str::to_owned));

    // Only connected clients show that STOMP is in use. A listing that fails gives no warning.
    if node.ask("list_stomp_connections", Request::default()).await.is_ok_and(|reply| !reply.rows.is_empty()) {
        changes.push(
            "with warren_0.10.0, a STOMP topic subscription with `durable:true` keeps its queue when the client leaves, \
             and `persistent:false` declares a durable queue; for temporary ones, send `auto-delete:true` or \
             `durable:false`"
                .to_owned(),
        );
    }

    if !settings.definitions.paths.is_empty() && previous.environment["definitions.skip_if_unchanged"] != true {
        changes.push(
            "a boot applies only the objects that have changed in the definitions; to reset the others to the file, \
             run `warren ctl import_definitions`"
                .to_owned(),
        );
    }
    changes.extend(of_lone_discovery(settings, previous.nodes).map(str::to_owned));
    if !previous.has_flag(KHEPRI_DB) {
        changes.extend(of_legacy_store(previous.nodes).map(str::to_owned));
    }
    changes
}

async fn users(node: &RunningNode) -> Result<Vec<ExportedUser>, QueryError> {
    let reply = node.ask("export_definitions", Request::default()).await?;
    Ok(serde_json::from_str::<Export>(&reply.text)?.users)
}

/// The logins that `policy` refuses from other hosts, of users that the running node does not list as `restricted`.
fn barred_logins(users: &[ExportedUser], policy: &LoopbackPolicy, restricted: &Value) -> Vec<String> {
    let is_restricted = |name: &str| restricted.as_array().is_some_and(|names| names.iter().any(|other| other == name));
    let mut rules = users.iter().filter(|user| !is_restricted(&user.name)).filter_map(|user| {
        policy.rule_for(&user.name, user.has_default_password().then_some(DEFAULT_PASSWORD.as_bytes()))
    });

    let mut named: Vec<String> = rules.by_ref().take(MAX_NAMED).map(|rule| rule.to_string()).collect();
    match rules.count() {
        0 => {}
        more => named.push(format!("{more} more users can only connect via localhost")),
    }
    named
}

/// The changes that the keys in force show. A line that sets a changed default either way ends its warning.
fn of_keys(keys: &BTreeMap<String, Value>) -> Vec<String> {
    let text = |key: &str| keys.get(key).and_then(Value::as_str);
    let mut changes = Vec::new();

    if keys.contains_key("auth_http.user_path") && !keys.contains_key("auth_http.http_method") {
        changes.push(
            "the HTTP backend gets POST requests; if it takes only GET, set `auth_http.http_method = get`".to_owned(),
        );
    }

    let providers =
        keys.keys().filter(|key| key.starts_with("auth_oauth2.")).filter_map(|key| key.strip_suffix(".issuer"));
    for provider in providers {
        let switch = format!("{provider}.verify_issuer");
        if !keys.contains_key(&switch) && keys.get("auth_oauth2.verify_issuer").is_none_or(|at_root| *at_root != true) {
            changes.push(format!(
                "a token must name {provider}.issuer in `iss`; for tokens without it, or of several tenants, set \
                 `{switch} = false`"
            ));
        }
    }

    if text("auth_ldap.dn_lookup_attribute").is_some_and(|attribute| attribute != "none") {
        changes.push(
            "an LDAP login needs exactly one entry under auth_ldap.dn_lookup_base; widen it if users are elsewhere"
                .to_owned(),
        );
    }
    for key in keys.keys().filter(|key| key.starts_with("auth_ldap.queries.")) {
        if text(key).is_some_and(|query| query.contains("'not'")) {
            changes.push(format!(
                "`'not'` in {key} grants nothing if the server hides an entry or attribute; let the account that runs \
                 the queries read them"
            ));
        }
    }

    let has_directory = text("backup.destination").is_some_and(|destination| !destination.starts_with("s3://"));
    if has_directory && !keys.contains_key("backup.format") {
        changes.push(
            "scheduled backups have a file for each page; adapt scripts that expect one for each queue".to_owned(),
        );
    }
    changes
}

fn of_remote_permissions(keys: &BTreeMap<String, Value>) -> Option<&'static str> {
    ["auth_http.vhost_path", "auth_ldap.queries.vhost_access"].iter().any(|key| keys.contains_key(*key)).then_some(
        "each open connection asks the HTTP or LDAP backend about its permissions again every 65 s; if that is too \
         much for the server, add the backend `cache`",
    )
}

/// The warning for a lone node with peer discovery, which would wait for a second node if it started without data.
fn of_lone_discovery(settings: &Settings, nodes: usize) -> Option<&'static str> {
    let cluster = &settings.cluster;
    let has_backend = cluster.dns.is_some() || cluster.registry.is_some() || cluster.min_pods > 1;
    (nodes <= 1 && has_backend && cluster.target_size_hint.is_none()).then_some(
        "after a reset or on an empty volume, this node waits for a second one; if it is to run alone, set \
         `cluster_formation.target_cluster_size_hint = 1`",
    )
}

fn of_legacy_store(nodes: usize) -> Option<&'static str> {
    match nodes {
        0 | 1 => None,
        2 => Some(
            "the legacy store needs a majority: while one of the two nodes is down, the other changes no metadata and \
             cannot start; add a third node",
        ),
        _ => Some(
            "the legacy store needs a majority: start a stopped cluster's nodes together, and do not wait for the first",
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::config::tests::load_text;

    fn user(name: &str, password: &str) -> ExportedUser {
        let hash = User::with_password(name, password.as_bytes(), [1; 4], Vec::new()).password_hash;
        ExportedUser { name: name.to_owned(), password_hash: Some(STANDARD.encode(hash)) }
    }

    fn barred(lines: &str, users: &[ExportedUser], restricted: Value) -> Vec<String> {
        barred_logins(users, &load_text(lines, &[]).unwrap().settings.auth.loopback, &restricted)
    }

    fn changes(lines: &str) -> String {
        of_keys(&load_text(lines, &[]).unwrap().in_force).join("\n")
    }

    #[test]
    fn only_logins_that_worked_from_other_hosts_are_named() {
        let users = [user("guest", "chosen"), user("admin", "guest"), user("app", "secret")];
        let named = barred("", &users, json!(["guest"]));
        assert!(named.len() == 1 && named[0].contains("loopback_users.admin = false"), "{named:?}");
        assert!(barred("loopback_users.admin = false", &users, json!(["guest"])).is_empty());
        assert!(barred("loopback_users = none", &users, json!([])).is_empty());

        // In 0.9, a line for another user freed `guest`.
        let named = barred("loopback_users.admin = true", &users, json!(["admin"]));
        assert!(named.len() == 1 && named[0].contains("loopback_users.guest = false"), "{named:?}");
    }

    #[test]
    fn many_barred_users_are_counted() {
        let users: Vec<_> = (0..MAX_NAMED + 5).map(|number| user(&format!("device-{number}"), "guest")).collect();
        let named = barred("", &users, json!(["guest"]));
        assert!(named.len() == MAX_NAMED + 1 && named[MAX_NAMED].starts_with("5 more"), "{named:?}");
    }

    #[test]
    fn repeated_checks_are_named_only_for_a_backend_that_decides_permissions() {
        let warning = |lines: &str| of_remote_permissions(&load_text(lines, &[]).unwrap().in_force);
        assert_eq!(warning(""), None);
        let ldap = "auth_backends.1 = ldap\nauth_ldap.servers.1 = 127.0.0.1\n\
                    auth_ldap.queries.vhost_access = {constant, true}";
        assert!(warning(ldap).is_some_and(|warning| warning.contains("65 s")));
    }

    #[test]
    fn only_a_lone_node_with_discovery_and_no_size_is_told_that_it_would_wait() {
        let warns = |lines: &str, nodes| of_lone_discovery(&load_text(lines, &[]).unwrap().settings, nodes).is_some();
        let dns = "cluster_formation.peer_discovery_backend = dns\ncluster_formation.dns.hostname = mq.invalid";
        assert!(warns(dns, 1));
        assert!(!warns(dns, 3) && !warns("", 1));
        assert!(!warns(&format!("{dns}\ncluster_formation.target_cluster_size_hint = 1"), 1));
    }

    #[test]
    fn a_default_is_named_only_where_it_applies() {
        const HTTP: &str = "auth_backends.1.authn = http\nauth_backends.1.authz = internal\n\
                            auth_http.user_path = http://127.0.0.1/user";
        const OAUTH: &str = "auth_backends.1 = oauth2\nauth_oauth2.resource_server_id = mq\n\
                             auth_oauth2.issuer = https://login.invalid";
        const LDAP: &str = "auth_backends.1 = ldap\nauth_ldap.servers.1 = 127.0.0.1\n\
                            auth_ldap.queries.vhost_access = {'not', {in_group, \"cn=banned\"}}";
        assert_eq!(changes(""), "");
        assert_eq!(changes("auth_http.user_path = http://127.0.0.1/user"), "");

        for (lines, words, cure) in [
            (HTTP, "auth_http.http_method = get", "auth_http.http_method = post"),
            (OAUTH, "auth_oauth2.verify_issuer = false", "auth_oauth2.verify_issuer = true"),
            (LDAP, "'not'", "auth_ldap.queries.vhost_access = {constant, true}"),
            ("backup.destination = /backups", "each page", "backup.format = 2"),
        ] {
            assert!(changes(lines).contains(words), "{lines}");
            assert_eq!(changes(&format!("{lines}\n{cure}")), "");
        }
    }
}
