//! Writes the JSON documents of commands such as `status` as text, in sections with one line per value.

use std::fmt::Write;

use serde_json::Value;

use super::alarms;
use super::format::cell;

/// A unit of bytes: its name and size.
pub type Unit = (&'static str, f64);

/// The unit of a name; gigabytes without one.
pub fn unit(name: &str) -> Option<Unit> {
    const UNITS: [Unit; 7] = [
        ("gb", 1e9),
        ("bytes", 1.0),
        ("mb", 1e6),
        ("tb", 1e12),
        ("mib", 1_048_576.0),
        ("gib", 1_073_741_824.0),
        ("tib", 1_099_511_627_776.0),
    ];
    UNITS.into_iter().find(|(known, _)| *known == name || name.is_empty())
}

/// One `key = value` line for each member.
pub fn plain(value: &Value, _: &Unit) -> String {
    let mut out = String::new();
    if let Value::Object(map) = value {
        for (key, value) in map {
            let _ = writeln!(out, "{key} = {}", cell("", value));
        }
    }
    out
}

/// The lines in a document's field `summary`, each behind `indent`.
pub fn summary(value: &Value, indent: &str) -> String {
    let lines = value["summary"].as_array().into_iter().flatten().filter_map(Value::as_str);
    lines.flat_map(|line| [indent, line, "\n"]).collect()
}

fn heading(out: &mut String, text: &str) {
    let _ = write!(out, "{}{text}\n\n", if out.is_empty() { "" } else { "\n" });
}

fn line(out: &mut String, label: &str, value: &Value) {
    let _ = writeln!(out, "{label}: {}", cell("", value));
}

/// A list, or `(none)`.
fn list(out: &mut String, title: &str, items: &Value, text: impl Fn(&Value) -> String) {
    heading(out, title);
    match items.as_array() {
        Some(items) if !items.is_empty() => {
            for item in items {
                let _ = writeln!(out, "{}", text(item));
            }
        }
        _ => out.push_str("(none)\n"),
    }
}

/// A line for each tag, or `(none)`.
fn tags(out: &mut String, title: &str, tags: &Value) {
    heading(out, title);
    match tags.as_object() {
        Some(tags) if !tags.is_empty() => tags.iter().for_each(|(key, value)| line(out, key, value)),
        _ => out.push_str("(none)\n"),
    }
}

fn listener(value: &Value) -> String {
    format!(
        "Node: {}, interface: {}, port: {}, protocol: {}, purpose: {}",
        cell("", &value["node"]),
        cell("", &value["interface"]),
        cell("", &value["port"]),
        cell("", &value["protocol"]),
        cell("", &value["purpose"]),
    )
}

/// The sections of `status`.
pub fn status(value: &Value, (unit, size): &Unit) -> String {
    let mut out = String::new();
    heading(&mut out, "Runtime");
    for (label, key) in [
        ("OS PID", "pid"),
        ("OS", "os"),
        ("Uptime (seconds)", "uptime"),
        ("Is under maintenance?", "is_under_maintenance"),
        ("Product", "product_name"),
        ("Product version", "product_version"),
        ("RabbitMQ version", "rabbitmq_version"),
        ("Node name", "node"),
        ("State", "state"),
    ] {
        line(&mut out, label, &value[key]);
    }
    list(&mut out, "Plugins", &value["active_plugins"], |item| cell("", item));
    heading(&mut out, "Data directory");
    line(&mut out, "Node data directory", &value["data_directory"]);
    line(&mut out, "Raft data directory", &value["raft_data_directory"]);
    list(&mut out, "Config files", &value["config_files"], |item| format!(" * {}", cell("", item)));
    list(&mut out, "Log file(s)", &value["log_files"], |item| format!(" * {}", cell("", item)));
    let node = cell("", &value["node"]);
    list(&mut out, "Alarms", &value["alarms"], |item| alarms::of(item.as_str().unwrap_or_default(), &node));
    tags(&mut out, "Tags", &value["tags"]);
    heading(&mut out, "Memory");
    if let Some(bytes) = value["memory"]["total"]["rss"].as_u64() {
        let _ = writeln!(out, "Total memory used: {:.4} {unit}", bytes as f64 / size);
    }
    line(&mut out, "Calculation strategy", &value["vm_memory_calculation_strategy"]);
    if let Some(bytes) = value["vm_memory_high_watermark_limit"].as_u64() {
        let setting = &value["vm_memory_high_watermark_setting"];
        let setting = match setting["relative"].as_f64() {
            Some(share) => format!("{share} of available memory"),
            None => format!("{} bytes", cell("", &setting["absolute"])),
        };
        let _ =
            writeln!(out, "Memory high watermark setting: {setting}, computed to: {:.4} {unit}", bytes as f64 / size);
    }
    heading(&mut out, "Free Disk Space");
    if let Some(bytes) = value["disk_free_limit"].as_u64() {
        let _ = writeln!(out, "Low free disk space watermark: {:.4} {unit}", bytes as f64 / size);
    }
    if let Some(bytes) = value["disk_free"].as_u64() {
        let _ = writeln!(out, "Free disk space: {:.4} {unit}", bytes as f64 / size);
    }
    heading(&mut out, "Totals");
    line(&mut out, "Connection count", &value["totals"]["connection_count"]);
    line(&mut out, "Queue count", &value["totals"]["queue_count"]);
    line(&mut out, "Virtual host count", &value["totals"]["virtual_host_count"]);
    list(&mut out, "Listeners", &value["listeners"], |item| {
        format!(
            "Interface: {}, port: {}, protocol: {}, purpose: {}",
            cell("", &item["interface"]),
            cell("", &item["port"]),
            cell("", &item["protocol"]),
            cell("", &item["purpose"]),
        )
    });
    out
}

/// The largest first, with their shares.
pub fn memory_breakdown(value: &Value, (unit, size): &Unit) -> String {
    let total = value["total"]["rss"].as_f64().unwrap_or_default().max(1.0);
    let parts = value.as_object().into_iter().flatten();
    let mut parts: Vec<(&String, f64)> = parts.filter_map(|(name, bytes)| Some((name, bytes.as_f64()?))).collect();
    parts.sort_by(|a, b| b.1.total_cmp(&a.1).then(a.0.cmp(b.0)));
    let mut out = String::new();
    for (name, bytes) in parts {
        let _ = writeln!(out, "{name}: {:.4} {unit} ({:.2}%)", bytes / size, bytes * 100.0 / total);
    }
    for (name, part) in value["budget"].as_object().into_iter().flatten() {
        let [used, limit] = ["used", "limit"].map(|key| part[key].as_f64().unwrap_or_default() / size);
        let _ = writeln!(out, "budget.{name}: {used:.4} {unit} ({:.2}%) of {limit:.4} {unit}", used * 100.0 / limit);
    }
    for (name, bytes) in value["objects"].as_object().into_iter().flatten() {
        let bytes = bytes.as_f64().unwrap_or_default();
        let _ = writeln!(out, "objects.{name}: {:.4} {unit} ({:.2}%)", bytes / size, bytes * 100.0 / total);
    }
    out
}

/// The sections of `cluster_status`.
pub fn cluster_status(value: &Value, _: &Unit) -> String {
    let mut out = String::new();
    heading(&mut out, "Basics");
    line(&mut out, "Cluster name", &value["cluster_name"]);
    line(&mut out, "Total CPU cores available cluster-wide", &value["cpu_cores"]);
    line(&mut out, "Metadata leader", &value["metadata_leader"]);
    tags(&mut out, "Cluster Tags", &value["cluster_tags"]);
    list(&mut out, "Disk Nodes", &value["disk_nodes"], |item| cell("", item));
    list(&mut out, "Running Nodes", &value["running_nodes"], |item| cell("", item));
    heading(&mut out, "Versions");
    for (node, version) in value["versions"].as_object().into_iter().flatten() {
        let [name, own, claimed] = ["rabbitmq_name", "product_version", "rabbitmq_version"]
            .map(|key| version[key].as_str().unwrap_or("unknown"));
        let _ = writeln!(out, "{node}: {name} {own}, compatible with RabbitMQ {claimed}");
    }
    heading(&mut out, "Product Versions");
    for (node, version) in value["versions"].as_object().into_iter().flatten() {
        let _ = writeln!(out, "{node}: {}", version["product_version"].as_str().unwrap_or("unknown"));
    }
    heading(&mut out, "Maintenance status");
    for (node, status) in value["maintenance_status"].as_object().into_iter().flatten() {
        let _ = writeln!(out, "Node: {node}, status: {}", cell("", status));
    }
    list(&mut out, "Alarms", &value["alarms"], alarms::line);
    heading(&mut out, "Network Partitions");
    match value["partitions"].as_object().filter(|partitions| !partitions.is_empty()) {
        Some(partitions) => {
            for (node, others) in partitions {
                let others: Vec<&str> = others.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
                let _ = writeln!(out, "Node {node} cannot communicate with {}", others.join(", "));
            }
        }
        None => out.push_str("(none)\n"),
    }
    relayed_links(&mut out, &value["relayed_links"]);
    list(&mut out, "Findings", &value["findings"], warren_management::health::describe);
    heading(&mut out, "Listeners");
    for listeners in value["listeners"].as_object().into_iter().flat_map(|map| map.values()) {
        for item in listeners.as_array().into_iter().flatten() {
            let _ = writeln!(out, "{}", listener(item));
        }
    }
    list(&mut out, "Feature flags", &value["feature_flags"], feature_flag);
    out
}

/// RabbitMQ has no such section, so it is left out while all links are direct.
fn relayed_links(out: &mut String, links: &Value) {
    let Some(links) = links.as_object().filter(|links| !links.is_empty()) else { return };
    heading(out, "Relayed Links");
    for (node, peers) in links {
        for (peer, relays) in peers.as_object().into_iter().flatten() {
            let relays: Vec<&str> = relays.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
            let _ = writeln!(out, "Node {node} reaches {peer} through {}", relays.join(", "));
        }
    }
}

fn feature_flag(item: &Value) -> String {
    format!("Flag: {}, state: {}", cell("", &item["name"]), cell("", &item["state"]))
}
