//! Replies to and from Warren 0.4.0.

use std::collections::BTreeMap;

use serde_json::json;
use warren_metastore::records::QueueMark;

use super::answers::*;
use super::*;

const PAGE: &str = "a page\nwith a line break";

/// The one type with which that release writes and reads all answers. It must not change.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct ReleasedReply {
    cursor: Option<Value>,
    messages: u64,
    expired: u64,
    revived: u64,
    overflowed: u64,
    found: Option<u64>,
    unbroken: bool,
    shared: bool,
    has_warren_0_4: bool,
    blocked: bool,
    stale: bool,
    moves: Option<BTreeMap<String, u64>>,
    in_transit: usize,
    is_draining: bool,
    imported: Option<ImportProgress>,
    mark: Option<QueueMark>,
    missing_routes: Vec<(Value, String)>,
    definitions: String,
    queues: Vec<Value>,
    starts: Vec<Value>,
    users: Vec<String>,
    vhosts: Vec<String>,
    notices: Vec<String>,
}

/// Reads a released reply with these fields as an `A`, and checks that the release reads the same from that `A`.
fn round_trip<A: Answer>(fields: Value) -> A {
    let released: ReleasedReply = serde_json::from_value(fields).unwrap();
    let sent = Bytes::from(format!("{}\n{PAGE}", serde_json::to_string(&released).unwrap()));
    let reply = Reply::decode(Ok(sent.clone())).unwrap();
    assert_eq!(reply.encode(), sent, "a forwarded reply is unchanged");

    let returned = Reply::with_page(reply.answer::<A>().unwrap(), reply.page.clone()).encode();
    let (head, page) = std::str::from_utf8(&returned).unwrap().split_once('\n').unwrap();
    assert_eq!(serde_json::from_str::<ReleasedReply>(head).unwrap(), released);
    assert_eq!(page, PAGE);

    assert!(Reply::new(Done {}).answer::<A>().is_ok(), "every field has a default");
    reply.answer().unwrap()
}

#[test]
fn every_answer_is_read_from_and_by_warren_0_4() {
    let cursor = json!({"node": u64::MAX, "id": 2, "is_export": true});
    let queue = json!({
        "vhost": "/", "name": "q", "type": "quorum", "paused": true, "passes_on": true, "limits": null,
        "retention": null, "copied": "", "messages": 0, "number": 0, "file": {"pages": 0, "bytes": 0, "crc32c": 0},
    });

    round_trip::<Done>(json!({}));
    round_trip::<Alarm>(json!({"blocked": true}));
    round_trip::<CatalogPart>(json!({"cursor": cursor, "stale": true, "definitions": "{\n", "queues": [queue]}));
    round_trip::<QueuePart>(json!({"cursor": cursor, "found": 5, "messages": 3, "notices": ["n"]}));
    round_trip::<Survey>(json!({"users": ["u"], "vhosts": ["/"], "has_warren_0_4": true}));
    round_trip::<Survey>(json!({"moves": {"a": 1}, "in_transit": 2}));
    round_trip::<Moves>(json!({"moves": {}, "in_transit": 2}));
    round_trip::<Drains>(json!({"is_draining": true, "notices": ["n"]}));
    round_trip::<Leased>(json!({"unbroken": true}));
    round_trip::<Notices>(json!({"notices": ["n"]}));
    round_trip::<Begun>(json!({"starts": [{"pages": 1, "depth": 2}]}));
    round_trip::<Published>(json!({"messages": 4, "expired": 3, "revived": 2, "overflowed": 1}));
    round_trip::<Marked>(json!({"mark": {"depth": 1}}));
    round_trip::<LastImport>(json!({"imported": {"messages": 1}}));
    round_trip::<CheckedRoutes>(json!({"missing_routes": [[{"vhost": "/", "name": "q"}, "no exchange"]]}));

    let taken: Taken = round_trip(json!({"cursor": cursor, "messages": 1, "found": 2, "shared": true}));
    assert_eq!((taken.deleted, taken.left), (1, Some(2)));
}

#[test]
fn a_request_is_framed_as_in_warren_0_4() {
    let head = r#"{"operation":"Define","node":"a","forwarded":true}"#;
    let sent = Bytes::from(format!("{head}\n{PAGE}"));
    let request = Request::decode(&sent).unwrap();
    assert_eq!(request.page, PAGE);
    assert_eq!(request.encode(), sent);
}

#[test]
fn a_reply_without_a_whole_head_has_no_answer() {
    for bytes in ["", "{}", "{\n"] {
        assert!(Reply::decode(Ok(bytes.into())).unwrap().answer::<Done>().is_err());
    }
}
