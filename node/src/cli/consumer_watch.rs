//! Notes the consumers of a cluster before a node restarts, and finds those that have not come back.
//!
//! It uses only the ordinary listings, which the previous release has too: during an upgrade, the node that the command
//! line talks to restarts last.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Map, Value};
use warren_management::wire::{DOCUMENT, Row};
use warren_management::{Code, Error, Pid, Result};
use warren_metastore::records::MqttSession;

use super::Call;
use super::target::{Failure, NodeReply};

/// The time for one listing. A node waits only a few seconds for each queue, but may have very many queues.
const LIST_TIMEOUT: Duration = Duration::from_secs(120);
/// Clients that the text of a [`Loss`] names. The others are only counted.
const MAX_NAMED_CLIENTS: usize = 5;

/// The consumers that the cluster had just before the restart of one node.
pub struct ConsumerWatch {
    node: String,
    /// The runs of that node that had consumers. A queue may list those consumers until it learns of the restart.
    ended_runs: BTreeSet<u64>,
    /// By virtual host and name.
    queues: BTreeMap<String, BTreeMap<String, Noted>>,
    /// What the listings lacked, and is therefore not watched.
    pub gaps: Vec<String>,
}

#[derive(Default)]
struct Noted {
    /// The client of each consumer, if it is known.
    before: Vec<Option<String>>,
    /// The consumers at the latest check.
    now: usize,
}

/// A queue that has lost all its consumers.
#[derive(Debug, Serialize)]
pub struct Loss {
    /// The node whose restart lost them.
    node: String,
    vhost: String,
    queue: String,
    consumers_before: usize,
    /// The names that the clients gave their connections, or else their addresses.
    clients: Vec<String>,
}

impl Loss {
    pub fn is_same_queue(&self, other: &Loss) -> bool {
        self.vhost == other.vhost && self.queue == other.queue
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} had {}", describe(&self.vhost, &self.queue), self.consumers_before)?;
        // Clients choose their names, so a name must not write control characters to the operator's terminal.
        let named = self.clients.iter().take(MAX_NAMED_CLIENTS).map(|name| name.replace(char::is_control, "?"));
        let more = self.clients.len().saturating_sub(MAX_NAMED_CLIENTS);
        let names: Vec<String> = named.chain((more > 0).then(|| format!("and {more} more"))).collect();
        if names.is_empty() { Ok(()) } else { write!(f, " ({})", names.join(", ")) }
    }
}

impl ConsumerWatch {
    /// A watch of no queue.
    pub fn empty(node: &str) -> Self {
        ConsumerWatch { node: node.to_owned(), ended_runs: BTreeSet::new(), queues: BTreeMap::new(), gaps: Vec::new() }
    }

    /// Notes the consumers of all queues that are meant to outlast their clients.
    pub async fn begin(call: &Call, node: &str) -> Result<Self> {
        let mut watch = ConsumerWatch::empty(node);
        for vhost in &served_vhosts(call).await? {
            let consumers = list(call, "list_consumers", vhost, &["user_provided_name", "peer_host"]).await?;
            if let Some(error) = consumers.refusal {
                watch.gaps.push(format!("some consumers in vhost '{vhost}' are not watched: {}", error.message));
            }
            if consumers.rows.is_empty() {
                continue;
            }

            let queues = list(call, "list_queues", vhost, &["name"]).await?.rows;
            watch.note(vhost, &queues, &consumers.rows);
        }
        Ok(watch)
    }

    fn note(&mut self, vhost: &str, queues: &[Row], consumers: &[Row]) {
        let own_sessions = consumers.iter().filter_map(session).filter(|pid| pid.node() == self.node);
        self.ended_runs.extend(own_sessions.map(|pid| pid.incarnation()));

        let lasting: BTreeSet<&str> =
            queues.iter().filter(|row| is_lasting(row)).map(|row| text(row, "name")).collect();
        for row in consumers.iter().filter(|row| is_reachable(row) && lasting.contains(text(row, "queue_name"))) {
            let client = client_name(row);
            let noted = self.queues.entry(vhost.to_owned()).or_default();
            noted.entry(text(row, "queue_name").to_owned()).or_default().before.push(client);
        }
    }

    /// Counts the consumers again, in the virtual hosts that lack some. A queue that does not answer has none.
    pub async fn check(&mut self, call: &Call) {
        let incomplete = self.queues.iter().filter(|(_, queues)| queues.values().any(|noted| noted.now == 0));
        for vhost in incomplete.map(|(vhost, _)| vhost.clone()).collect::<Vec<_>>() {
            if let Ok(consumers) = list(call, "list_consumers", &vhost, &["queue_name"]).await {
                self.count(&vhost, &consumers.rows);
            }

            // Stop watching the queues that were deleted. A node without a majority may not know them all.
            if let Some(queues) = self.queues.get_mut(&vhost)
                && queues.values().any(|noted| noted.now == 0)
                && let Ok(NodeReply { rows, refusal: None, .. }) = list(call, "list_queues", &vhost, &["name"]).await
            {
                let existing: BTreeSet<&str> = rows.iter().map(|row| text(row, "name")).collect();
                queues.retain(|name, _| existing.contains(name.as_str()));
            }
        }
    }

    fn count(&mut self, vhost: &str, consumers: &[Row]) {
        let Some(queues) = self.queues.get_mut(vhost) else { return };
        queues.values_mut().for_each(|noted| noted.now = 0);

        let has_ended = |pid: Pid| pid.node() == self.node && self.ended_runs.contains(&pid.incarnation());
        for row in consumers.iter().filter(|row| is_reachable(row) && !session(row).is_some_and(has_ended)) {
            if let Some(noted) = queues.get_mut(text(row, "queue_name")) {
                noted.now += 1;
            }
        }
    }

    /// The queues that had no consumer at the latest check.
    pub fn losses(&self) -> Vec<Loss> {
        let loss = |(vhost, queue, noted): (&str, &str, &Noted)| Loss {
            node: self.node.clone(),
            vhost: vhost.to_owned(),
            queue: queue.to_owned(),
            consumers_before: noted.before.len(),
            clients: BTreeSet::from_iter(noted.before.iter().flatten()).into_iter().cloned().collect(),
        };
        self.all().filter(|(.., noted)| noted.now == 0).map(loss).collect()
    }

    /// A line for each queue that had some consumers at the latest check, but fewer than before.
    pub fn reduced(&self) -> Vec<String> {
        let line = |(vhost, queue, noted): (&str, &str, &Noted)| {
            format!("{} has {} of {}", describe(vhost, queue), noted.now, noted.before.len())
        };
        self.all().filter(|(.., noted)| (1..noted.before.len()).contains(&noted.now)).map(line).collect()
    }

    fn all(&self) -> impl Iterator<Item = (&str, &str, &Noted)> {
        self.queues.iter().flat_map(|(vhost, queues)| {
            queues.iter().map(move |(queue, noted)| (vhost.as_str(), queue.as_str(), noted))
        })
    }
}

/// The rows of a listing. A partial listing keeps its error as `refusal`, and a deleted virtual host has no rows.
async fn list(call: &Call, command: &str, vhost: &str, columns: &[&str]) -> Result<NodeReply> {
    let columns: Vec<String> = columns.iter().map(|column| (*column).to_owned()).collect();
    let request = call.request(Map::new(), vhost, &columns, LIST_TIMEOUT);
    let reply = call.target.call(command, &request, LIST_TIMEOUT).await.map_err(|failure| match failure {
        Failure::Unreachable(why) | Failure::Authentication(why) => Error::new(Code::Unavailable, why),
        Failure::Timeout => Error::new(Code::Timeout, format!("no reply to {command}")),
    })?;
    match &reply.refusal {
        Some(error) if error.code == Code::NoSuchVhost => Ok(NodeReply { refusal: None, ..reply }),
        Some(error) if error.code != Code::Timeout => Err(error.clone()),
        _ => Ok(reply),
    }
}

/// The virtual hosts that this cluster's clients can use. A warm standby's copies of queues list the consumers of its
/// primary, which a restart of the standby does not touch.
async fn served_vhosts(call: &Call) -> Result<Vec<String>> {
    let standby = list(call, "standby_status", "/", &[]).await?.value;
    let followed = standby[DOCUMENT]["vhosts"].as_array().into_iter().flatten();
    let followed: BTreeSet<&str> = followed.filter_map(Value::as_str).collect();

    let all = list(call, "list_vhosts", "/", &["name"]).await?.rows;
    Ok(all.iter().map(|row| text(row, "name")).filter(|name| !followed.contains(name)).map(str::to_owned).collect())
}

/// The name that a client has `given` its connection, or else the address in its row.
fn client_name(row: &Row) -> Option<String> {
    let names = [row.get("user_provided_name"), row.get("peer_host")];
    names.into_iter().filter_map(|name| name?.as_str()).find(|name| !name.is_empty()).map(str::to_owned)
}

/// Whether a queue's consumers are expected back. The other queues end with a client, or belong to a device that may
/// stay away.
fn is_lasting(queue: &Row) -> bool {
    let is_set = |column: &str| queue.get(column) == Some(&Value::Bool(true));
    !is_set("exclusive") && !is_set("auto_delete") && !MqttSession::is_session_queue(text(queue, "name"))
}

/// A queue still lists a consumer whose node it cannot reach.
fn is_reachable(consumer: &Row) -> bool {
    text(consumer, "activity_status") != "suspected_down"
}

fn session(consumer: &Row) -> Option<Pid> {
    text(consumer, "channel_pid").parse().ok()
}

fn describe(vhost: &str, queue: &str) -> String {
    format!("'{queue}' in vhost '{vhost}'").replace(char::is_control, "?")
}

fn text<'a>(row: &'a Row, column: &str) -> &'a str {
    row.get(column).and_then(Value::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rows(rows: Value) -> Vec<Row> {
        serde_json::from_value(rows).unwrap()
    }

    fn consumer(queue: &str, pid: &str, status: &str) -> Value {
        json!({"queue_name": queue, "channel_pid": pid, "activity_status": status, "peer_host": "10.0.3.8"})
    }

    #[test]
    fn a_consumer_is_not_back_while_its_queue_only_remembers_it() {
        let mut watch = ConsumerWatch::empty("a@h");
        let before = rows(json!([consumer("q", "<a@h.1.7>", "up"), consumer("q", "<b@h.1.7>", "up")]));
        watch.note("/", &rows(json!([{"name": "q"}])), &before);

        watch
            .count("/", &rows(json!([consumer("q", "<a@h.1.7>", "up"), consumer("q", "<b@h.1.7>", "suspected_down")])));
        assert_eq!(watch.losses()[0].to_string(), "'q' in vhost '/' had 2 (10.0.3.8)");

        watch.count("/", &rows(json!([consumer("q", "<a@h.2.7>", "waiting")])));
        assert!(watch.losses().is_empty());
        assert_eq!(watch.reduced(), ["'q' in vhost '/' has 1 of 2"]);
    }

    #[test]
    fn queues_that_belong_to_one_client_are_not_watched() {
        let names = ["exclusive", "auto-delete", "mqtt-subscription-deviceqos1"];
        let queues = json!([
            {"name": names[0], "exclusive": true}, {"name": names[1], "auto_delete": true}, {"name": names[2]},
        ]);
        let mut watch = ConsumerWatch::empty("a@h");
        watch.note("/", &rows(queues), &rows(json!(names.map(|name| consumer(name, "<a@h.1.7>", "up")))));
        assert!(watch.losses().is_empty());
    }

    #[test]
    fn a_clients_name_writes_no_control_character() {
        let consumers =
            rows(json!([{"queue_name": "q", "channel_pid": "<a@h.1.7>", "user_provided_name": "billing\n7"}]));
        let mut watch = ConsumerWatch::empty("a@h");
        watch.note("/", &rows(json!([{"name": "q"}])), &consumers);
        assert_eq!(watch.losses()[0].to_string(), "'q' in vhost '/' had 1 (billing?7)");
    }
}
