//! What a store supplies to a member that has damaged entries.

use super::*;
use crate::repair::{PeerSnapshot, Request, Supply, answer};

/// A store with entries up to 10, and a snapshot at 5 that needs only entry 3.
fn supplier(dir: &TempDir) -> RocksStore {
    let store = open(dir);
    append_to_new(&store, G, entries(1..=10, 1, 100));
    store.write(&[Write::Snapshot(G, snapshot(5, 1, vec![3..=3], b"state"), Bytes::from_static(b"state"))]).unwrap();
    store
}

#[test]
fn an_entry_that_may_be_pruned_goes_only_to_a_member_that_will_not_apply_it() {
    let dir = TempDir::new().unwrap();
    let store = supplier(&dir);
    let supplied = |floor| {
        let request = Request::entries(G, record(G).me, &[(2, 1), (3, 1), (6, 1), (7, 2), (11, 1)], floor);
        Supply::decode(answer(&store, &request.to_bytes()).unwrap()).unwrap().entries
    };
    assert_eq!(supplied(2), [entry(6, 1, 100)]);
    assert_eq!(supplied(3), [entry(3, 1, 100), entry(6, 1, 100)]);
}

#[test]
fn only_the_member_that_was_asked_answers() {
    let dir = TempDir::new().unwrap();
    let store = supplier(&dir);
    assert_eq!(answer(&store, &Request::entries(G, MemberUid(99), &[(6, 1)], 0).to_bytes()), None);
    assert_eq!(answer(&store, b"\xff"), None);

    let reply = answer(&store, &Request::snapshot(G, record(G).me).to_bytes()).unwrap();
    assert_eq!(PeerSnapshot::decode(reply, MemberUid(1)).unwrap().state, "state");
}
