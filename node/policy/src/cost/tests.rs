use serde_json::{Value, json};
use warren_metastore::records::QueueKind::{Classic, Quorum, Stream};

use super::DeadLetterRoute::{Nowhere, Open, Uncertain};
use super::*;
use crate::change::tests::settings;

fn backlog() -> Backlog {
    Backlog { messages: 100, bytes: 1000, ..Backlog::default() }
}

/// The risk of a change of a quorum queue's policy.
fn risk(old: (Value, DeadLetterRoute), new: (Value, DeadLetterRoute), backlog: Option<Backlog>) -> Option<Risk> {
    let [old, new] = [old, new].map(|(policy, route)| (settings(Quorum, json!({}), policy), route));
    Cost::of_change((&old.0, old.1), (&new.0, new.1), backlog).risk()
}

#[test]
fn an_expiry_costs_a_queue_with_a_consumer_nothing() {
    let [old, new] = [json!({}), json!({"expires": 1})].map(|policy| settings(Quorum, json!({}), policy));
    let consumed = Backlog { consumers: 1, ..backlog() };
    assert!(Cost::of_change((&old, Nowhere), (&new, Nowhere), Some(consumed)).is_free());
}

#[test]
fn only_limits_that_remove_waiting_messages_are_a_loss() {
    let loss = |kind, policy| {
        let [old, new] = [json!({}), policy].map(|policy| settings(kind, json!({}), policy));
        Cost::of_change((&old, Nowhere), (&new, Nowhere), Some(backlog())).loss
    };
    for kind in [Classic, Quorum] {
        assert_eq!(loss(kind, json!({"max-length": 30})), Loss::Exactly(70));
        assert_eq!(loss(kind, json!({"max-length": 30, "max-length-bytes": 105})), Loss::About(90));
        assert_eq!(loss(kind, json!({"max-length": 100, "message-ttl": 1})), Loss::Nothing);
        assert_eq!(loss(kind, json!({"max-length": 1, "overflow": "reject-publish"})), Loss::Nothing);
        assert_eq!(loss(kind, json!({"max-length": 1, "overflow": "reject-publish-dlx"})), Loss::Nothing);
        assert_eq!(loss(kind, json!({"expires": 1})), Loss::QueueIfUnused);
    }
    assert_eq!(loss(Stream, json!({"max-age": "1h"})), Loss::Segments);
}

#[test]
fn a_shorter_retention_is_a_loss_only_if_it_deletes_a_segment() {
    let closed = OldestSegment::Closed { age_ms: 7_200_000, later_bytes: 500 };
    for (policy, oldest, expected) in [
        (json!({"max-age": "1s"}), OldestSegment::Open, Loss::Nothing),
        (json!({"max-age": "3h", "max-length-bytes": 501}), closed, Loss::Nothing),
        (json!({"max-age": "1h"}), closed, Loss::Segments),
        (json!({"max-length-bytes": 500}), closed, Loss::Segments),
    ] {
        let [old, new] = [json!({}), policy.clone()].map(|policy| settings(Stream, json!({}), policy));
        let backlog = Backlog { oldest_segment: Some(oldest), ..backlog() };
        assert_eq!(Cost::of_change((&old, Nowhere), (&new, Nowhere), Some(backlog)).loss, expected, "{policy}");
    }
}

#[test]
fn a_queue_above_its_limit_loses_the_excess_once_it_stops_rejecting() {
    let old = settings(Quorum, json!({"x-max-length": 10, "x-overflow": "reject-publish"}), json!({}));
    let new = settings(Quorum, json!({"x-max-length": 10}), json!({}));
    let loss = |backlog| Cost::of_change((&old, Nowhere), (&new, Nowhere), backlog).loss;
    assert_eq!([Some(backlog()), None].map(loss), [Loss::Exactly(90), Loss::Unknown]);
}

#[test]
fn messages_with_a_deadline_need_a_route_that_has_room_for_them() {
    let expiring = Some(Backlog { expiring: 40, ..backlog() });
    let old = || (json!({"dead-letter-exchange": "old"}), Open { room: u64::MAX });
    let moved = |route| (json!({"dead-letter-exchange": "new"}), route);
    for (new, expected) in [
        ((json!({}), Nowhere), Some(Risk::LostRoute)),
        (moved(Nowhere), Some(Risk::LostRoute)),
        (moved(Uncertain), Some(Risk::LostRoute)),
        (moved(Open { room: 39 }), Some(Risk::LostRoute)),
        (moved(Open { room: 40 }), None),
    ] {
        assert_eq!(risk(old(), new.clone(), expiring), expected, "{new:?}");
        assert_eq!(risk(old(), new.clone(), Some(backlog())), None, "without deadlines: {new:?}");
        let dropping = json!({"dead-letter-exchange": "old", "dead-letter-strategy": "at-most-once"});
        assert_eq!(risk((dropping, Nowhere), new.clone(), expiring), None, "from a broken route: {new:?}");
    }

    // By default, the messages would have waited for the broken route.
    assert_eq!(risk((old().0, Nowhere), (json!({}), Nowhere), expiring), Some(Risk::LostRoute));
    assert_eq!(risk((old().0, Nowhere), moved(Nowhere), expiring), None);
}

#[test]
fn at_most_once_endangers_the_dead_letters_that_wait() {
    let [old, new] = [json!({}), json!({"dead-letter-strategy": "at-most-once"})].map(|policy| (policy, Nowhere));
    assert_eq!(risk(old.clone(), new.clone(), Some(backlog())), None);
    assert_eq!(risk(old, new, Some(Backlog { dead_letters: 1, ..backlog() })), Some(Risk::DeadLetters));
}

#[test]
fn a_delivery_limit_is_a_risk_only_below_the_failures_so_far() {
    let failed = Some(Backlog { most_failures: 5, ..backlog() });
    let limited = |limit: i64| risk((json!({}), Nowhere), (json!({"delivery-limit": limit}), Nowhere), failed);
    assert_eq!([4, 5, -1].map(limited), [Some(Risk::DeliveryLimit), None, None]);
}

#[test]
fn an_unknown_backlog_counts_as_a_full_one() {
    for (old, new, expected) in [
        (json!({}), json!({"max-length": 9}), Some(Risk::Eviction)),
        (json!({"max-length": 8}), json!({"max-length": 9}), Some(Risk::Eviction)),
        (json!({"max-length": 8}), json!({"message-ttl": 1}), None),
        (json!({"dead-letter-exchange": "old"}), json!({}), Some(Risk::LostRoute)),
        (json!({}), json!({"dead-letter-exchange": "new"}), None),
        (json!({}), json!({"delivery-limit": 99}), Some(Risk::DeliveryLimit)),
        (
            json!({"dead-letter-strategy": "at-most-once"}),
            json!({"dead-letter-exchange": "x", "dead-letter-strategy": "at-most-once"}),
            Some(Risk::DeliveryLimit),
        ),
        (json!({}), json!({"dead-letter-strategy": "at-most-once"}), Some(Risk::DeadLetters)),
    ] {
        assert_eq!(risk((old, Uncertain), (new.clone(), Uncertain), None), expected, "{new}");
    }
    assert_eq!(settings(Quorum, json!({"x-max-length": 9}), json!({})).room(None, 1), 0);
}
