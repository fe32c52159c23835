//! The option that requeues failed messages to the back.

use super::version_6::{drain, member, message, operate};
use super::*;

/// The order of delivery after the first of three messages has come back, and a fourth was published.
fn order_after(handling: Handling, come_back: impl FnOnce(&mut Member, ConsumerKey)) -> Vec<u32> {
    let mut m = member(Config::default(), Options { requeues_to_back: true, ..Options::default() });
    for size in 1..=3 {
        operate(&mut m, &Operation::Enqueue(message(size), handling));
    }
    let (key, _) = m.get("held");
    come_back(&mut m, key);
    operate(&mut m, &Operation::Enqueue(message(4), handling));
    drain(&mut m)
}

#[test]
fn a_failed_message_lets_those_pass_that_were_ready() {
    assert_eq!(order_after(Handling::default(), |m, key| m.requeue(key, [0], true)), [2, 3, 1, 4]);
}

#[test]
fn a_message_that_no_consumer_has_refused_stays_in_front() {
    assert_eq!(order_after(Handling::default(), |m, key| m.requeue(key, [0], false)), [1, 2, 3, 4]);
    let remove = |m: &mut Member, key| drop(m.apply(Command::Remove { consumer: by_key(key) }));
    assert_eq!(order_after(Handling::default(), remove), [1, 2, 3, 4]);
}

#[test]
fn a_group_keeps_its_order() {
    let grouped = Handling { group: Some(7), ..Handling::default() };
    assert_eq!(order_after(grouped, |m, key| m.requeue(key, [0], true)), [1, 2, 3, 4]);
}
