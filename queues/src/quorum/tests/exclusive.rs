//! Exclusive consumers of a quorum queue.

use super::version_6::operate_unchecked;
use super::*;

fn attach_exclusive(m: &mut Member, id: &ConsumerId) -> Reply {
    let Command::Attach(request) = attach(id, 1, 0) else { unreachable!() };
    let reply = operate_unchecked(m, Operation::Mirroring(Mirroring::AttachExclusive(request)));
    m.queue = Queue::decode_state(&m.queue.encode_state()).unwrap();
    reply
}

#[test]
fn an_exclusive_consumer_is_alone_from_version_10() {
    for (version, is_alone) in [(MV9, false), (MV10, true)] {
        let mut m = Member::new(version);
        assert_ne!(attach_exclusive(&mut m, &consumer(1, "first")), Reply::ExclusiveUse);
        assert_eq!(m.apply(attach(&consumer(2, "second"), 1, 0)) == Reply::ExclusiveUse, is_alone);

        m.apply(down(session(1, 1), SessionLoss::Gone));
        m.attach(&consumer(2, "third"), 1);
        assert_eq!(attach_exclusive(&mut m, &consumer(3, "fourth")) == Reply::ExclusiveUse, is_alone);
    }
}
