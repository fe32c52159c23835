//! Which messages a mirrored queue marks as redelivered after a change of leader.

use warren_proto::table::FieldTable;

use super::withholding::mirrored;
use super::*;

/// The marks that a consumer sees in the second term, on one message that was held before and two that were not.
fn marks(version: MachineVersion, arguments: &FieldTable) -> Vec<bool> {
    let mut m = mirrored(version, Config::default());
    m.publish(3);
    let (holder, held) = m.get("first");
    m.requeue(holder, [held.msg_id], false);

    m.term = 2;
    let Command::Attach(mut attach) = attach(&consumer(2, "second"), 10, 0) else { unreachable!() };
    attach.meta.args = arguments.to_bytes();
    m.apply(Command::Attach(attach));
    m.delivered().iter().map(|(_, message)| message.redelivered()).collect()
}

#[test]
fn a_consumer_that_asks_for_exact_marks_gets_them_from_version_8() {
    let exact = FieldTable::new().with(EXACT_MARKS_ARGUMENT, true);
    assert_eq!(marks(MV8, &exact), [true, false, false]);
    assert_eq!(marks(MV7, &exact), [true; 3]);
}

#[test]
fn other_consumers_get_the_whole_backlog_marked_before_version_10() {
    assert_eq!(marks(MV8, &FieldTable::new()), [true; 3]);
    assert_eq!(marks(MV9, &FieldTable::new()), [true; 3]);
    assert_eq!(marks(MV10, &FieldTable::new()), [true, false, false]);
}
