//! `report`: prints the statuses and listings that a support request needs, without secrets.

use serde_json::Value;
use warren_management::wire::Row;

use super::commands::{self, Kind};
use super::format::{self, Formatter};
use super::{Call, Tool, document};
use crate::process::exit::Exit;
use crate::process::output::print;

/// Documents that come first.
const DOCUMENTS: &[&str] = &["status", "cluster_status", "environment", "memory_breakdown"];
/// Lists of the node and its cluster.
const OF_NODE: &[&str] = &["list_connections", "list_channels", "list_users", "list_vhosts", "list_global_parameters"];
/// Lists of each virtual host.
const OF_VHOST: &[&str] = &[
    "list_queues",
    "list_exchanges",
    "list_bindings",
    "list_consumers",
    "list_permissions",
    "list_topic_permissions",
    "list_policies",
    "list_operator_policies",
    "list_parameters",
];

/// Asks for everything and prints it as it comes. What cannot be had is said in its place.
pub async fn report(call: &Call) -> Exit {
    for command in DOCUMENTS.iter().filter_map(|name| commands::find(Tool::Ctl, name)) {
        let name = command.name;
        match call.call(name, call.timeout).await {
            // `status` fails on a node that does not serve clients, but still sends its document.
            Ok(reply) => match reply.refusal.filter(|_| reply.value.is_null()) {
                None => {
                    let unit = document::unit("").unwrap_or(("bytes", 1.0));
                    section(&format!("{name} of node {}", call.target.node), &(command.sections)(&reply.value, &unit));
                }
                // A refusal of `status` without a document means that a node of another name replied.
                Some(refusal) if name == DOCUMENTS[0] => return call.refused(&refusal),
                Some(refusal) => section(name, &format!("Error: {}\n", refusal.message)),
            },
            // The node is unreachable, so the remaining requests would fail too.
            Err(failure) => return call.failed(&failure),
        }
    }
    for name in OF_NODE {
        list(call, name, "").await;
    }
    let vhosts = match call.call("list_vhosts", call.timeout).await {
        Ok(reply) => reply.rows,
        Err(failure) => return call.failed(&failure),
    };
    for vhost in vhosts.iter().filter_map(|row: &Row| row.get("name").and_then(Value::as_str)) {
        for name in OF_VHOST {
            list(call, name, vhost).await;
        }
    }
    Exit::Ok
}

async fn list(call: &Call, name: &'static str, vhost: &str) {
    let title = if vhost.is_empty() { name.to_owned() } else { format!("{name} of vhost {vhost}") };
    let Some(Kind::Listing { columns, .. }) = commands::find(Tool::Ctl, name).map(|command| command.kind) else {
        return;
    };
    let columns: Vec<String> = columns.iter().map(|column| (*column).to_owned()).collect();
    let text = match call.list(name, vhost, &columns).await {
        Ok(mut reply) => {
            // Hide the passwords of URIs in the values of parameters, which are JSON text.
            for value in reply.rows.iter_mut().filter_map(|row| row.get_mut("value")) {
                if let Value::String(text) = value {
                    *text = warren_client::redact(text);
                }
            }
            let rows = format::rows(Formatter::Table, &columns, &reply.rows, true);
            match reply.refusal {
                None => rows,
                Some(refusal) => format!("{rows}Error: {}\n", refusal.message),
            }
        }
        Err(failure) => format!("Error: {failure:?}\n"),
    };
    section(&title, &text);
}

fn section(title: &str, text: &str) {
    print(&format!("\n{title}\n{}\n{text}", "-".repeat(title.chars().count())));
}
