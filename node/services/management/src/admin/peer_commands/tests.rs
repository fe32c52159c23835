//! The samples are what Warren 0.7.0 sends. A change may only add fields that older nodes ignore.

use serde::de::DeserializeOwned;
use warren_broker::CloseReason;

use super::*;
use crate::messages::Rendering;

/// Checks the command's name and the bytes of its request, and returns the decoded `result`.
#[track_caller]
fn pin<A, T: DeserializeOwned>(command: PeerCommand<A, T>, args: A, name: &str, sent: &str, result: Value) -> T {
    assert_eq!(command.name, name);
    let expected = format!(r#"{{"node":"","args":{{{sent}}},"vhost":"","columns":[],"timeout_ms":0}}"#);
    assert_eq!(serde_json::to_string(&command.request(&args)).unwrap(), expected);
    serde_json::from_value(result).unwrap()
}

#[test]
fn commands_about_nodes_are_those_of_released_nodes() {
    for (command, name) in [
        (DRAIN, "drain"),
        (REVIVE, "revive"),
        (MEMORY_BREAKDOWN, "memory_breakdown"),
        (LOCAL_LOGIN_SOURCES, "local_login_sources"),
        (LOCAL_RESET_LOGINS, "local_reset_logins"),
        (LOCAL_RESET_HISTORY, "local_reset_history"),
    ] {
        pin(command, (), name, "", Value::Null);
    }
    assert!(pin(LOCAL_FACTS, (), "local_facts", "", json!({"ready": true})).ready);
    pin(LIST_VHOSTS, (), "list_vhosts", "", json!([{"name": "/"}]));
    pin(LOCAL_PURGE_LEGACY_STORE, (), "local_purge_legacy_store", "", json!(true));

    pin(LOCAL_SEES, "a@h".to_owned(), "local_sees", r#""member":"a@h""#, json!(true));
    pin(LOCAL_VOTE, 7, "local_vote", r#""cluster":7"#, Value::Null);
    let reset = ("a@h".to_owned(), LastReplica::Delete);
    pin(FORGET_NODE, reset, "forget_cluster_node", r#""member":"a@h","resets":true"#, Value::Null);
}

#[test]
fn commands_about_connections_are_those_of_released_nodes() {
    let pid = Pid::new("a@h", 1, 2);
    assert_eq!(pin(LOCAL_CONNECTIONS, (), "local_connections", "", json!([{"pid": "<a@h.1.2>"}]))[0].pid, pid);
    assert_eq!(pin(LOCAL_CHANNELS, (), "local_channels", "", json!([{"pid": "<a@h.1.2>"}]))[0].pid, pid);
    let sent = r#""pid":"<a@h.1.2>","reason":"bye""#;
    pin(CLOSE_CONNECTION, (pid, "bye".to_owned()), "close_connection", sent, Value::Null);

    let close = CloseAll { vhost: Some("v".to_owned()), user: None, reason: CloseReason::VhostDeleted("v".to_owned()) };
    let sent = r#""kind":"vhost_deleted","text":"v","user":null,"vhost":"v""#;
    pin(LOCAL_CLOSE, close, "local_close", sent, json!({"closed": 1}));
}

#[test]
fn commands_about_queues_are_those_of_released_nodes() {
    let members = json!([{"Node Name": "a@h", "Raft State": "leader"}]);
    pin(LOCAL_MEMBER, GroupId(7), "local_member", r#""group":7"#, members);
    pin(LOCAL_CHECKPOINT, GroupId(7), "local_checkpoint", r#""group":7"#, Value::Null);
    let replicas = json!([{"group": 7, "state": "follower", "log": 2, "effective": 1, "supported": [1, 2]}]);
    pin(LOCAL_GROUPS, Some(vec![7]), "local_groups", r#""groups":[7]"#, replicas);
    pin(LOCAL_GROUPS, None, "local_groups", "", json!([]));

    let sent = r#""queue-pattern":"^q","type":"all","vhost-pattern":null"#;
    let leaders = json!([{"Node name": "a@h", "Number of quorum queue leaders": 1}]);
    pin(REBALANCE, Selector::new(None, Some("^q")).unwrap(), "rebalance", sent, leaders);

    let rendering = Rendering { base64: true, truncate: 3 };
    let peek = Peek { vhost: "v".to_owned(), queue: "q".to_owned(), offset: 1, count: 2, rendering };
    assert_eq!(LOCAL_PEEK.request(&peek).vhost, "v");
    let sent = r#""base64":true,"count":2,"offset":1,"queue":"q","truncate":3"#;
    pin(LOCAL_PEEK, Peek { vhost: String::new(), ..peek }, "local_peek", sent, json!([]));
}

#[test]
fn commands_about_statistics_are_those_of_released_nodes() {
    pin(LOCAL_MESSAGE_SIZES, (), "local_message_sizes", "", json!(vec![0; 9]));

    let sent = concat!(
        r#""filter":{"category":null,"event":null,"limit":100,"node":null,"search":null,"since":null,"until":null,"#,
        r#""user":null,"vhost":null}"#,
    );
    pin(LOCAL_HISTORY, history::Filter::parse(|_| None).unwrap(), "local_history", sent, json!([]));

    let sent = concat!(
        r#""query":{"fields":null,"keys":null,"kind":"disk","#,
        r#""ranges":{"data_rates":null,"lengths":null,"msg_rates":null,"node_stats":null},"#,
        r#""thresholds":{"dropped_within":900,"growing_for":120,"older_than":3600,"unacked_for":300}}"#,
    );
    let rows = json!([{"key": "a@h", "fields": {}, "readings": {}}]);
    assert_eq!(pin(LOCAL_STATS, stats::Query::all(stats::Kind::Disk), "local_stats", sent, rows)[0].key, "a@h");
}
