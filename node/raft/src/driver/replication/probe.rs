//! Finding out where a follower's log ends, without sending it any entry twice.
//!
//! Left to itself, raft-rs repeats an unanswered probe with all its entries at every heartbeat, and after a reported
//! drop it sends everything unacknowledged again. On a narrow link most of that is still on its way. The append lane is
//! ordered, so an append without entries can ask instead: the follower accepts it if everything before it has arrived,
//! and otherwise says where the gap begins.

use raft::ProgressState;
use raft::eraftpb::Message;

use super::catch_up::Followers;
use crate::driver::replica::Replica;
use crate::machine::StateMachine;

/// Some appends to a follower may be lost: it gets no more entries until it has said whether it has the last one
/// sent.
pub(in crate::driver) fn probe_after_drop(
    replica: &mut Replica<impl StateMachine>,
    followers: &mut Followers,
    uid: u64,
) {
    let progress = replica.raw.raft.mut_prs().get_mut(uid);
    let Some(progress) = progress.filter(|progress| progress.state == ProgressState::Replicate) else { return };

    let next = progress.next_idx;
    progress.become_probe();
    progress.next_idx = next;
    followers.note_probe(uid, next - 1);
}

/// Takes the entries out of an outgoing append that repeats a probe.
pub(in crate::driver) fn strip_repeated_probe(
    replica: &Replica<impl StateMachine>,
    followers: &mut Followers,
    append: &mut Message,
) {
    if probed_index(replica, append.to) == Some(append.index)
        && !append.entries.is_empty()
        && followers.note_probe(append.to, append.index)
    {
        append.clear_entries();
    }
}

/// Looks at an acknowledgement from a follower that is being probed. Returns whether Raft must not see it.
pub(in crate::driver) fn intercept_probe_ack(replica: &mut Replica<impl StateMachine>, ack: &Message) -> bool {
    let Some(probed) = probed_index(replica, ack.from).filter(|_| ack.term == replica.raw.raft.term) else {
        return false;
    };
    let raft = &mut replica.raw.raft;
    let Some(progress) = raft.mut_prs().get_mut(ack.from) else { return false };

    // This response answers an append from before the probe. Record the progress but hide the response from Raft, which
    // would resend the entries that are still in flight.
    if ack.index < probed {
        progress.recent_active = true;
        if progress.maybe_update(ack.index) {
            raft.maybe_commit();
        }
        return true;
    }

    // End the probing here. Raft ignores a response that acknowledges no new entry, and would probe for ever.
    if ack.index == progress.matched {
        progress.become_replicate();
        raft.send_append(ack.from);
    }
    false
}

/// raft 0.7.0 believes a rejection that comes late and then probes at or below what the member is known to have
/// (tikv/raft-rs #557). Such a rejection says nothing new.
pub(in crate::driver) fn is_stale_rejection(replica: &mut Replica<impl StateMachine>, message: &Message) -> bool {
    if message.term != replica.raw.raft.term || message.request_snapshot != raft::INVALID_INDEX {
        return false;
    }
    let Some(progress) = replica.raw.raft.mut_prs().get_mut(message.from) else { return false };
    let stale = message.index <= progress.matched || message.reject_hint < progress.matched;
    if stale {
        progress.recent_active = true;
    }
    stale
}

/// The index of the entry that this leader is asking a follower about.
fn probed_index(replica: &Replica<impl StateMachine>, uid: u64) -> Option<u64> {
    let progress = replica.raw.raft.prs().get(uid).filter(|_| replica.is_raft_leader())?;
    (progress.state == ProgressState::Probe).then(|| progress.next_idx - 1)
}
