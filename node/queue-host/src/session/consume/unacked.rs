//! Deliveries of one session that the client has not settled, by delivery tag.

use warren_proto::ids::GroupId;

use crate::session::outstanding::Outstanding;

/// A delivery that waits to be settled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unacked {
    /// The queue it came from.
    pub group: GroupId,
    /// The session's number for the consumer (or for the `basic.get`).
    pub consumer: u32,
    /// The queue's number for the delivery.
    pub msg_id: u64,
}

/// The unsettled deliveries by tag. Tags are consecutive from 1, and may be settled in any order.
#[derive(Debug, Default)]
pub struct UnackedDeliveries(Outstanding<Unacked>);

impl UnackedDeliveries {
    /// Takes the next tag for a delivery that must be settled, or for one that is settled already (`None`).
    pub fn deliver(&mut self, delivery: Option<Unacked>) -> u64 {
        match delivery {
            Some(delivery) => self.0.push(delivery),
            None => self.0.skip(),
        }
    }

    /// Settles one tag, or with `multiple` all up to it (tag 0: all). `Err` if there is nothing to settle, as AMQP
    /// 0.9.1 wants it: `unknown delivery tag`. Only `multiple` with tag 0 may find nothing.
    pub fn settle(&mut self, tag: u64, multiple: bool, mut each: impl FnMut(u64, Unacked)) -> Result<(), UnknownTag> {
        if !multiple {
            each(tag, self.0.take(tag).ok_or(UnknownTag(tag))?);
            return Ok(());
        }
        if tag >= self.0.next_number() {
            return Err(UnknownTag(tag));
        }
        let waiting = self.len();
        self.0.take_up_to(if tag == 0 { u64::MAX } else { tag }, each);
        if tag == 0 || self.len() < waiting { Ok(()) } else { Err(UnknownTag(tag)) }
    }

    /// Visits all deliveries by ascending tag, and forgets those for which `keep` returns false.
    pub fn retain(&mut self, keep: impl FnMut(u64, &mut Unacked) -> bool) {
        self.0.retain(0..=u64::MAX, keep);
    }

    /// The queue of an unsettled delivery.
    pub(super) fn queue_of(&mut self, tag: u64) -> Option<GroupId> {
        self.0.get_mut(tag).map(|delivery| delivery.group)
    }

    /// Undoes the settlement of a tag.
    pub fn restore(&mut self, tag: u64, delivery: Unacked) {
        self.0.restore(tag, delivery);
    }

    /// The number of unsettled deliveries.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether all deliveries are settled.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn check_invariants(&self) {
        self.0.check_invariants();
    }
}

/// The client settles a delivery that it does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("unknown delivery tag {0}")]
pub struct UnknownTag(pub u64);

#[cfg(test)]
mod tests {
    use super::*;

    fn delivery(msg_id: u64) -> Option<Unacked> {
        Some(Unacked { group: GroupId(9), consumer: 0, msg_id })
    }

    fn settle(u: &mut UnackedDeliveries, tag: u64, multiple: bool) -> Result<Vec<u64>, UnknownTag> {
        let mut ids = Vec::new();
        u.settle(tag, multiple, |_, d| ids.push(d.msg_id)).map(|()| ids)
    }

    #[test]
    fn tags_are_settled_singly_and_up_to_one() {
        let mut u = UnackedDeliveries::default();
        for id in 10..15 {
            u.deliver(delivery(id));
        }
        assert_eq!(settle(&mut u, 2, false), Ok(vec![11]));
        assert_eq!(settle(&mut u, 2, false), Err(UnknownTag(2)));
        assert_eq!(settle(&mut u, 3, true), Ok(vec![10, 12]));
        assert_eq!(settle(&mut u, 0, true), Ok(vec![13, 14]));
        assert!(u.is_empty());
    }

    #[test]
    fn tag_zero_with_multiple_may_find_nothing_and_others_may_not() {
        let mut u = UnackedDeliveries::default();
        assert_eq!(settle(&mut u, 0, true), Ok(vec![]));
        assert_eq!(settle(&mut u, 0, false), Err(UnknownTag(0)));
        assert_eq!(settle(&mut u, 1, true), Err(UnknownTag(1)));
        assert_eq!(u.deliver(None), 1);
        assert_eq!(settle(&mut u, 1, true), Err(UnknownTag(1)));
        assert_eq!(u.deliver(delivery(5)), 2);
        assert_eq!(settle(&mut u, 2, true), Ok(vec![5]));
    }
}
