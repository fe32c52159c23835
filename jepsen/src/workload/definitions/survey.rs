//! What the test cluster has made of the user's queues, and which of them get the load.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::COMMAND_LIMIT;
use crate::check::spans::text;
use crate::check::user_queues::{Limits, UserQueue};
use crate::cluster::Node;

/// Each loaded queue costs two connections, and at the end a few commands.
const MOST_LOADED: usize = 16;
/// How long policies may take to give queues their mirrors.
const MIRRORING_LIMIT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// No message of the load has a longer body.
const BODY_BYTES: u64 = 16;
/// Retention removes whole segments, and a run does not fill one of this size.
const UNFILLED_SEGMENT_BYTES: u64 = 64 << 20;

const COLUMNS: [&str; 8] =
    ["name", "type", "durable", "auto_delete", "arguments", "effective_policy_definition", "members", "delivery_limit"];

/// Lists the imported queues, once those that are to be mirrored have their replicas.
pub(super) async fn survey(node: &Node, nodes: usize, imported: &[Value]) -> io::Result<Vec<UserQueue>> {
    let mut names: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for queue in imported {
        names.entry(text(queue, "vhost")).or_default().insert(text(queue, "name"));
    }

    let deadline = Instant::now() + MIRRORING_LIMIT;
    let mut rows = Vec::new();
    for (vhost, names) in names {
        let arguments = [&["list_queues", "-p", vhost][..], &COLUMNS].concat();
        let listed = loop {
            let listed = node.rows("ctl", &arguments, COMMAND_LIMIT).await?;
            if listed.iter().all(|row| replicas(row) >= wanted_mirrors(row, nodes)) {
                break listed;
            }
            if Instant::now() > deadline {
                return Err(io::Error::other(format!("the queues of {vhost:?} did not get their mirrors in time")));
            }
            sleep(POLL_INTERVAL).await;
        };
        rows.extend(listed.into_iter().filter(|row| names.contains(text(row, "name"))).map(|row| (vhost, row)));
    }
    Ok(choose(&rows))
}

fn replicas(row: &Value) -> usize {
    row["members"].as_array().map_or(1, Vec::len)
}

fn wanted_mirrors(row: &Value, nodes: usize) -> usize {
    let policy = &row["effective_policy_definition"];
    match (text(policy, "ha-mode"), policy["ha-params"].as_u64()) {
        ("all", _) => nodes,
        // Warren raises two replicas to three.
        ("exactly", Some(2)) => nodes.min(3),
        ("exactly", Some(count)) => nodes.min(count as usize),
        _ => 0,
    }
}

/// Gives the load to the first queue of each kind, and to the most common kinds if there are too many.
fn choose(rows: &[(&str, Value)]) -> Vec<UserQueue> {
    let mut kinds: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (at, (_, row)) in rows.iter().enumerate() {
        kinds.entry(kind_of(row)).or_default().push(at);
    }
    let mut kinds: Vec<Vec<usize>> = kinds.into_values().collect();
    kinds.sort_by_key(|members| (std::cmp::Reverse(members.len()), members[0]));

    let mut queues: Vec<UserQueue> = rows.iter().map(|(vhost, row)| describe(vhost, row)).collect();
    for (load, members) in (0..).zip(kinds).take(MOST_LOADED) {
        queues[members[0]].load = Some(load);
        members.into_iter().for_each(|at| queues[at].is_covered = true);
    }
    queues
}

/// What queues that behave alike have in common. Where their dead letters go makes no difference.
fn kind_of(row: &Value) -> String {
    let settings = ["arguments", "effective_policy_definition"].map(|column| {
        let entries = row[column].as_object().into_iter().flatten();
        let is_route = |key: &str| key.ends_with("dead-letter-exchange") || key.ends_with("dead-letter-routing-key");
        entries.map(|(key, value)| (key, (!is_route(key)).then_some(value))).collect::<BTreeMap<_, _>>()
    });
    json!([row["type"], row["durable"], row["auto_delete"], replicas(row), settings]).to_string()
}

fn describe(vhost: &str, row: &Value) -> UserQueue {
    let policy = &row["effective_policy_definition"];
    let named = policy["ha-params"].as_array().filter(|_| policy["ha-mode"] == "nodes");
    UserQueue {
        vhost: vhost.to_owned(),
        name: text(row, "name").to_owned(),
        kind: text(row, "type").to_owned(),
        durable: row["durable"] == true,
        auto_delete: row["auto_delete"] == true,
        replicas: replicas(row),
        named_replicas: named.map(Vec::len),
        is_plain_classic: row["type"] == "classic" && replicas(row) <= 1,
        syncs_classic: true,
        limits: limits(row),
        load: None,
        is_covered: false,
    }
}

fn limits(row: &Value) -> Limits {
    let both = |key: &str| [&row["arguments"][format!("x-{key}")], &row["effective_policy_definition"][key]];
    let lowest = |key: &str| both(key).into_iter().filter_map(Value::as_u64).min();
    if row["type"] == "stream" {
        let has_small_segments =
            lowest("stream-max-segment-size-bytes").is_some_and(|bytes| bytes < UNFILLED_SEGMENT_BYTES);
        let has_retention = ["max-age", "max-length-bytes"].into_iter().flat_map(both).any(|value| !value.is_null());
        return Limits { age_ms: (has_small_segments && has_retention).then_some(0), ..Limits::default() };
    }

    let length =
        lowest("max-length").into_iter().chain(lowest("max-length-bytes").map(|bytes| bytes / BODY_BYTES)).min();

    // A classic queue prefers its argument, and a quorum queue its policy.
    let mut overflow = both("overflow");
    if row["type"] == "quorum" {
        overflow.reverse();
    }
    let overflow = overflow.into_iter().find_map(Value::as_str).unwrap_or("drop-head");
    Limits {
        age_ms: lowest("message-ttl").into_iter().chain(lowest("expires")).min(),
        expires: lowest("expires").is_some(),
        length,
        refuses: length.is_some() && overflow != "drop-head",
        deliveries: row["delivery_limit"].as_u64(),
        delays_retries: lowest("delayed-retry-min").is_some(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(name: &str, arguments: Value, policy: Value) -> (&'static str, Value) {
        let row = json!({
            "name": name, "type": "quorum", "durable": true, "members": ["a", "b", "c"], "arguments": arguments,
            "effective_policy_definition": policy,
        });
        ("/", row)
    }

    #[test]
    fn one_queue_of_each_kind_is_loaded_and_kinds_beyond_the_limit_are_not_covered() {
        let dead_letters = |name| row(name, json!({"x-dead-letter-routing-key": name}), json!({}));
        let mut rows: Vec<_> = (0..MOST_LOADED).map(|ms| row("ttl", json!({}), json!({"message-ttl": ms}))).collect();
        rows.extend([dead_letters("a"), dead_letters("b")]);

        let queues = choose(&rows);
        let last: Vec<_> = queues[MOST_LOADED - 1..].iter().map(|queue| (queue.load, queue.is_covered)).collect();
        assert_eq!(last, [(None, false), (Some(0), true), (None, true)]);
    }

    #[test]
    fn limits_follow_the_precedence_of_arguments_and_policies() {
        let arguments = json!({"x-message-ttl": 9, "x-max-length": 50, "x-overflow": "drop-head"});
        let policy = json!({"message-ttl": 7, "max-length-bytes": 160, "overflow": "reject-publish"});
        let expected = Limits { age_ms: Some(7), length: Some(10), refuses: true, ..Limits::default() };
        assert_eq!(limits(&row("q", arguments, policy).1), expected);
    }
}
