//! Names the defaults of this release that can lock out what works with the previous one.

use warren_broker::feature_flags::catalogue::WARREN_0_11;
use warren_broker::plugins::Plugin;
use warren_management::wire::Request;

use super::running_node::RunningNode;
use super::subscriber_readers;
use crate::config::Configuration;

/// A warning for each changed default that applies to this configuration. There are none once the node runs this release.
pub async fn warnings(configuration: &Configuration, running: &RunningNode) -> Vec<String> {
    if runs_this_release(running).await {
        return Vec::new();
    }

    let of_file = [ldap(configuration), metrics(configuration), http_backend(configuration)];
    let applying = of_file.into_iter().flatten().map(String::from).chain(subscriber_readers::warning(running).await);
    applying.map(|text| format!("after the upgrade of {}, {text}", configuration.node)).collect()
}

async fn runs_this_release(running: &RunningNode) -> bool {
    let flags = running.ask("list_feature_flags", Request::default()).await;
    flags.is_ok_and(|flags| flags.rows.iter().any(|row| row.get("name").is_some_and(|name| name == WARREN_0_11)))
}

fn ldap(Configuration { in_force, .. }: &Configuration) -> Option<&'static str> {
    let uses_ssl = in_force.get("auth_ldap.use_ssl").is_some_and(|value| value == true || value == "true");
    let mut servers = in_force.iter().filter(|(key, _)| key.starts_with("auth_ldap.servers."));
    let has_remote_server = servers.any(|(_, host)| !host.as_str().is_some_and(warren_net::is_local_host));
    (has_remote_server && !uses_ssl && !in_force.contains_key("auth_ldap.use_starttls")).then_some(
        "LDAP logins fail unless the server offers StartTLS with a trusted certificate; to go on sending passwords in plain \
         text, set auth_ldap.use_starttls = false",
    )
}

fn http_backend(Configuration { in_force, .. }: &Configuration) -> Option<&'static str> {
    in_force.contains_key("auth_http.resource_path").then_some(
        "the statuses 401 and 403 of the HTTP backend withdraw permissions, and ten minutes of other failures close \
         connections; have a gateway in front of it answer 5xx for its own failures",
    )
}

fn metrics(Configuration { settings, .. }: &Configuration) -> Option<&'static str> {
    (settings.plugins.contains(Plugin::Prometheus.name()) && settings.prometheus.endpoint.protects_names()).then_some(
        "other hosts need a login for the metrics that name queues or clients; to keep those open, set \
         prometheus.authentication.enabled = false",
    )
}
