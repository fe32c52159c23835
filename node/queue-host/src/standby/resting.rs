//! Leaves idle queues out of the requests and replies between a standby and its primary.
//!
//! A copy *rests* once a reply has shown that it is *level*: it has all entries of its queue. The standby then leaves
//! the copy out of its requests, and the queue's leader uses the last status that it received. While the copy stays
//! level, the reply includes it only in a digest.
//!
//! The standby computes the same digest. If the two are equal, each resting copy was confirmed as level by its queue's
//! current leader. If they differ, as after an election, no resting copy advances in that round, and a new *session*
//! begins, whose first request lists all copies. A failed call also begins a new session. The node that receives a
//! request keeps no state for it, so a load balancer may choose any node.

use std::collections::BTreeMap;

use prost::Message;
use twox_hash::XxHash64;
use warren_proto::ids::GroupId;

use super::wire::{Head, Position, Status, Update};

/// Whether an update has no news for the copy.
pub(super) fn is_level(copy: &Status, update: &Update) -> bool {
    update.is_fed && update.steps.is_empty() && update.lag_bytes == 0 && update.head.position == copy.position
}

/// Hashes the positions of groups. The result does not depend on their order.
pub(super) fn digest(positions: impl Iterator<Item = (u64, Position)>) -> u64 {
    positions.map(|(group, position)| XxHash64::oneshot(group, &position.encode_to_vec())).fold(0, u64::wrapping_add)
}

/// The standby's record of which copies *rest*: they are up to date, and so are left out of requests to the primary.
pub(super) struct RestingCopies {
    session: u64,
    /// Each resting copy with the status that its leader on the primary remembers, and that leader's head.
    copies: BTreeMap<GroupId, (Status, Head)>,
}

impl RestingCopies {
    /// `session` differs from those of earlier copiers.
    pub fn new(session: u64) -> Self {
        RestingCopies { session, copies: BTreeMap::new() }
    }

    pub fn session(&self) -> u64 {
        self.session
    }

    /// Returns whether the next request must include this copy's status. If so, the copy stops resting.
    pub fn wake(&mut self, copy: &Status) -> bool {
        // Always include a copy that still retains messages which left for other queues. The step that releases them
        // needs to know how far the clock of the primary's queue is now ahead of cluster time.
        let group = GroupId(copy.group);
        let rests = copy.keeps_ms.is_none() && self.copies.get(&group).is_some_and(|(known, _)| known == copy);
        if !rests {
            self.copies.remove(&group);
        }
        !rests
    }

    /// Begins a new session. Returns the groups that rested, in order.
    pub fn wake_all(&mut self) -> Vec<GroupId> {
        self.session = self.session.wrapping_add(1);
        std::mem::take(&mut self.copies).into_keys().collect()
    }

    /// Handles the reply to the statuses `sent`. If its digest matches, adds an update for each resting copy to
    /// `updates`. Otherwise begins a new session, and returns the groups that had rested, in order.
    pub fn complete(
        &mut self,
        sent: Vec<Status>,
        updates: &mut BTreeMap<GroupId, Update>,
        their_digest: Option<u64>,
    ) -> Vec<GroupId> {
        self.copies.retain(|group, _| !updates.contains_key(group));
        let positions = self.copies.values().map(|(copy, _)| (copy.group, copy.position));
        if their_digest != Some(digest(positions)) {
            return self.wake_all();
        }

        for (group, (_, head)) in &self.copies {
            updates.insert(*group, Update { group: group.0, head: *head, is_fed: true, ..Update::default() });
        }
        for copy in sent {
            let group = GroupId(copy.group);
            if let Some(update) = updates.get(&group).filter(|update| is_level(&copy, update)) {
                self.copies.insert(group, (copy, update.head));
            }
        }
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(group: u64, index: u64) -> Status {
        Status { group, position: Position { index, mark: 7 }, ..Status::default() }
    }

    fn level(copy: &Status) -> (GroupId, Update) {
        let head = Head { position: copy.position, ..Head::default() };
        (GroupId(copy.group), Update { group: copy.group, head, is_fed: true, ..Update::default() })
    }

    fn digest_of(copies: &[Status]) -> Option<u64> {
        Some(digest(copies.iter().map(|copy| (copy.group, copy.position))))
    }

    fn after_reply(copies: &[Status], their_digest: Option<u64>) -> RestingCopies {
        let mut resting = RestingCopies::new(1);
        resting.complete(copies.to_vec(), &mut copies.iter().map(level).collect(), their_digest);
        resting
    }

    #[test]
    fn a_level_copy_is_left_out_until_either_side_has_news() {
        let copies = [copy(1, 5), copy(2, 5), copy(3, 5)];
        let mut resting = after_reply(&copies, digest_of(&[]));
        assert_eq!([copy(1, 5), copy(2, 5), copy(3, 4)].map(|copy| resting.wake(&copy)), [false, false, true]);

        let mut updates = BTreeMap::from([level(&copy(2, 6))]);
        assert!(resting.complete(vec![copy(3, 4)], &mut updates, digest_of(&copies[..1])).is_empty());
        assert_eq!(updates, BTreeMap::from([level(&copy(1, 5)), level(&copy(2, 6))]));
        assert_eq!(copies.map(|copy| resting.wake(&copy)), [false, true, true]);
    }

    #[test]
    fn no_copy_advances_unless_the_digest_vouches_for_all() {
        let copies = [copy(1, 5), copy(2, 5)];
        for their_digest in [None, digest_of(&copies[..1]), digest_of(&[copy(1, 5), copy(2, 4)])] {
            let mut resting = after_reply(&copies, digest_of(&[]));
            let mut updates = BTreeMap::new();
            assert_eq!(resting.complete(Vec::new(), &mut updates, their_digest), [GroupId(1), GroupId(2)]);
            assert!(updates.is_empty() && resting.session() != 1 && resting.wake(&copies[0]));
        }
    }

    #[test]
    fn a_primary_that_sends_no_digest_gets_every_status() {
        assert!(after_reply(&[copy(1, 5)], None).wake(&copy(1, 5)));
    }
}
