//! The host that the node runs on, and how its process was started.

use serde_json::json;
use warren_management::wire::{DOCUMENT, Request};
use warren_management::{Code, Error};

use super::response::{CommandResult, Response, done, text};
use super::state::NodeState;
use crate::config::keys::log_level;
use crate::logging;

/// Environment variables that are not shown.
const SECRET: &[&str] = &["COOKIE", "PASS", "SECRET", "TOKEN"];

/// `set_log_level`: until the next start.
pub fn set_log_level(request: &Request) -> CommandResult {
    let word = request.text("level")?;
    let unknown = |_| {
        let known = "debug, info, warning, error, critical, none";
        Error::new(Code::Invalid, format!("level {word} is not supported. Try one of {known}"))
    };
    let level = log_level(word).map_err(unknown)?;
    logging::set_level(level).map_err(|error| Error::new(Code::Internal, error.to_string()))?;
    tracing::info!(level = word, "log level set");
    done()
}

/// `log_location`: of the first log, or of all.
pub fn log_location(state: &NodeState, request: &Request) -> CommandResult {
    let mut places = state.log_files();
    if state.configuration.settings.log.console.enabled {
        places.push("<stdout>".to_owned());
    }
    if state.configuration.settings.log.syslog.output.enabled {
        places.push(format!("syslog:{}", state.configuration.settings.log.syslog.server()));
    }
    if state.configuration.settings.log.exchange.enabled {
        places.push("exchange:amq.rabbitmq.log".to_owned());
    }
    match (places.is_empty(), request.flag("all")) {
        (true, _) => text("<none>"),
        (false, true) => text(places.join("\n")),
        (false, false) => text(places.swap_remove(0)),
    }
}

/// `resolve_hostname`.
pub async fn resolve_hostname(request: &Request) -> CommandResult {
    let host = request.text("hostname")?;
    let family = match request.optional("address-family").unwrap_or_default() {
        "" => None,
        "ipv4" => Some(true),
        "ipv6" => Some(false),
        other => {
            return Err(Error::new(Code::Invalid, format!("address family must be ipv4 or ipv6, not `{other}`")));
        }
    };
    let found = tokio::net::lookup_host((host, 0)).await;
    let found = found.map_err(|error| Error::new(Code::Unavailable, format!("{host} cannot be resolved: {error}")))?;
    let mut addresses: Vec<String> = Vec::new();
    for address in found.map(|address| address.ip()).filter(|ip| family.is_none_or(|v4| ip.is_ipv4() == v4)) {
        let address = address.to_string();
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    match addresses.is_empty() {
        true => Err(Error::new(Code::Unavailable, format!("{host} has no address of that family"))),
        false => text(addresses.join("\n")),
    }
}

/// `resolver_info`: how names of hosts are looked up on this machine.
pub fn resolver_info(state: &NodeState) -> CommandResult {
    const HOSTS: &str = "/etc/hosts";
    const SERVERS: &str = "/etc/resolv.conf";
    // An unreadable file is treated as empty.
    let read = |file: &str| std::fs::read_to_string(file).unwrap_or_default();
    let order = read("/etc/nsswitch.conf");
    let servers = read(SERVERS);
    let hosts = read(HOSTS);
    let order = words(&order, "hosts:");
    let search = words(&servers, "search");
    let servers = words(&servers, "nameserver");
    let hosts: Vec<String> = hosts.lines().map(bare).filter(|line| !line.is_empty()).map(str::to_owned).collect();
    let lines = [
        format!("Lookup order: {}", order.join(", ")),
        format!("Hosts file: {HOSTS}"),
        format!("Resolver conf file: {SERVERS}"),
        format!("Name servers: {}", servers.join(", ")),
        format!("Search domains: {}", search.join(", ")),
        format!("\nHost entries\n\n{}", if hosts.is_empty() { "(none)".to_owned() } else { hosts.join("\n") }),
    ];
    let resolver = json!({
        "lookup": order,
        "hosts_file": HOSTS,
        "resolv_conf": SERVERS,
        "nameservers": servers,
        "search": search,
        "hosts": hosts,
    });
    let document = json!({"result": "ok", "node": state.configuration.node.as_str(), "resolver": resolver});
    Ok(Response::Value(json!({"text": lines.join("\n"), DOCUMENT: document})))
}

/// A line without its comment.
fn bare(line: &str) -> &str {
    line.split('#').next().unwrap_or_default().trim()
}

/// What follows a keyword, on all lines that begin with it.
fn words<'t>(text: &'t str, keyword: &str) -> Vec<&'t str> {
    let lines = text.lines().map(|line| bare(line).split_whitespace());
    lines.filter_map(|mut line| (line.next() == Some(keyword)).then_some(line)).flatten().collect()
}

/// `os_env`: without secrets.
pub fn os_env() -> CommandResult {
    let mut lines: Vec<String> = Vec::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if !name.starts_with("WARREN_") && !name.starts_with("RABBITMQ_") {
            continue;
        }
        let secret = SECRET.iter().any(|word| name.contains(word));
        lines.push(format!("{name}={}", if secret { "[redacted]".into() } else { value.to_string_lossy() }));
    }
    lines.sort();
    text(lines.join("\n"))
}

/// `command_line_arguments`: as the process was started. Secrets are not given on its command line.
pub fn command_line_arguments() -> CommandResult {
    text(std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect::<Vec<_>>().join("\n"))
}
