//! The cluster's queues and their bindings, from one node's copy of the metadata.

use std::collections::BTreeMap;

use serde_json::Value;
use warren_management::wire::Request;

use super::admin::{Admin, in_vhost};
use super::recording::{Name, Queue};
use crate::try_command::Error;

/// By the key of the queue's statistics.
pub type Listing = BTreeMap<String, Listed>;

pub struct Listed {
    /// The metadata does not tell whether it has messages.
    pub queue: Queue,
    /// Its type, as `list_queues` names it.
    pub kind: String,
    /// The pid of the connection that owns the queue, or empty if none does.
    pub owner: String,
}

pub async fn take(admin: &Admin, node: usize) -> Result<Listing, Error> {
    let mut listing = Listing::new();
    for vhost in admin.call(node, "list_vhosts", Request::default()).await?.rows.into_iter().map(Value::Object) {
        // The rows have all columns of the metadata. Naming any could make the node wait for one that is away.
        let vhost = text(&vhost["name"]);
        let queues = admin.call(node, "list_queues", in_vhost(vhost)).await;
        let bindings = admin.call(node, "list_bindings", in_vhost(vhost)).await;
        // The program may just have deleted the virtual host.
        let (Ok(queues), Ok(bindings)) = (queues, bindings) else { continue };

        let mut by_name = BTreeMap::new();
        for row in queues.rows.into_iter().map(Value::Object) {
            by_name.insert(text(&row["name"]).to_owned(), (statistics_key(text(&row["pid"])), listed(vhost, &row)));
        }
        for row in bindings.rows.into_iter().map(Value::Object) {
            let exchange = text(&row["source_name"]);
            if !exchange.is_empty()
                && row["destination_kind"] == "queue"
                && let Some((_, listed)) = by_name.get_mut(text(&row["destination_name"]))
            {
                let keys = listed.queue.bindings.entry(exchange.to_owned()).or_default();
                keys.insert(text(&row["routing_key"]).to_owned());
            }
        }
        listing.extend(by_name.into_values());
    }
    Ok(listing)
}

fn listed(vhost: &str, row: &Value) -> Listed {
    let name = text(&row["name"]);
    let is_temporary = row["exclusive"] == true
        || row["auto_delete"] == true
        || row["arguments"].get("x-expires").is_some()
        || name.starts_with("amq.gen-");
    let name = Name { vhost: vhost.to_owned(), name: name.to_owned() };
    Listed {
        queue: Queue { name, is_temporary, has_messages: false, bindings: BTreeMap::new() },
        kind: text(&row["type"]).to_owned(),
        owner: text(&row["owner_pid"]).to_owned(),
    }
}

/// A queue's pid ends with the key of its statistics, as in `<w1@localhost.0.7>`.
fn statistics_key(pid: &str) -> String {
    pid.trim_end_matches('>').rsplit('.').next().unwrap_or_default().to_owned()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
