//! Finding out where a follower's log ends, without sending it any entry twice.
//!
//! Left to itself, raft-rs repeats an unanswered probe with all its entries at every heartbeat, and after a reported
//! drop it sends everything unacknowledged again. On a narrow link most of that is still on its way. The append lane is
//! ordered, so an append without entries can ask instead: the follower accepts it if everything before it has arrived,
//! and otherwise says where the gap begins.

use raft::ProgressState;
use raft::eraftpb::Message;

use super::group::Group;
use crate::machine::StateMachine;

impl<M: StateMachine> Group<M> {
    /// Some appends to a follower may be lost: it gets no more entries until it has said whether it has the last one
    /// sent.
    pub fn probe_after_drop(&mut self, uid: u64) {
        let progress = self.replica.raw.raft.mut_prs().get_mut(uid);
        let Some(progress) = progress.filter(|progress| progress.state == ProgressState::Replicate) else { return };

        let next = progress.next_idx;
        progress.become_probe();
        progress.next_idx = next;
        self.followers.entry(uid).probed = Some(next - 1);
    }

    /// Takes the entries out of an outgoing append that repeats a probe.
    pub fn strip_repeated_probe(&mut self, append: &mut Message) {
        if self.probed_index(append.to) == Some(append.index)
            && !append.entries.is_empty()
            && self.followers.entry(append.to).probed.replace(append.index) == Some(append.index)
        {
            append.clear_entries();
        }
    }

    /// Looks at an acknowledgement from a follower that is being probed. Returns whether Raft must not see it.
    pub fn intercept_probe_ack(&mut self, ack: &Message) -> bool {
        let Some(probed) = self.probed_index(ack.from).filter(|_| ack.term == self.replica.raw.raft.term) else {
            return false;
        };
        let raft = &mut self.replica.raw.raft;
        let Some(progress) = raft.mut_prs().get_mut(ack.from) else { return false };

        // This response answers an earlier append. Raft would resume from here, and repeat what is still on its way.
        if ack.index < probed {
            progress.recent_active = true;
            if progress.maybe_update(ack.index) {
                raft.maybe_commit();
            }
            return true;
        }

        // Raft ignores an acknowledgement of nothing new, and would go on probing for ever.
        if ack.index == progress.matched {
            progress.become_replicate();
            raft.send_append(ack.from);
        }
        false
    }

    /// The index of the entry that this leader is asking a follower about.
    fn probed_index(&self, uid: u64) -> Option<u64> {
        let progress = self.replica.raw.raft.prs().get(uid).filter(|_| self.replica.is_raft_leader())?;
        (progress.state == ProgressState::Probe).then(|| progress.next_idx - 1)
    }
}
