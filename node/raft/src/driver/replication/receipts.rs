//! Keeps entries flowing to a follower whose disk stands still, so that it can go on
//! [applying them from memory](crate::driver::log::unsynced).
//!
//! Raft's responses wait for the disk, and without them the leader's window fills or its probe never ends. So the
//! follower sends a *receipt*, which repeats a delayed response at once. A receipt promises nothing. It only tells the
//! leader what to send next: it never raises the matched index, confirms a read, or counts towards a quorum.

use raft::ProgressState;
use warren_proto::peer::{RaftMessage, RaftMessageKind};

use crate::defect::Defect;
use crate::driver::replica::Replica;
use crate::machine::StateMachine;

/// The `kind` of a receipt. It lies outside [`RaftMessageKind`], so no release can take it for an acknowledgement.
const KIND: i32 = 16;
/// Receipts begin once a write has taken this long. A healthy disk thus causes none.
pub(in crate::driver) const DELAY_MS: u64 = 20;

pub(in crate::driver) fn is_receipt(message: &RaftMessage) -> bool {
    message.kind == KIND
}

/// The receipt for a message that waits for the disk, if it is a response. That for a heartbeat has no index.
pub(in crate::driver) fn receipt_for(response: &RaftMessage, applied: u64) -> Option<RaftMessage> {
    let RaftMessage { group, from_uid, to_uid, term, index, log_term, reject, reject_hint, .. } = *response;
    let receipt = RaftMessage { group, from_uid, to_uid, term, kind: KIND, applied, ..RaftMessage::default() };
    match response.kind() {
        RaftMessageKind::RaftAppendResponse if Defect::CountReceipts.is_injected() => Some(response.clone()),
        RaftMessageKind::RaftAppendResponse if index > 0 => {
            Some(RaftMessage { index, log_term, reject, reject_hint, ..receipt })
        }
        RaftMessageKind::RaftHeartbeatResponse => Some(receipt),
        _ => None,
    }
}

/// Has the leader send what a receipt makes room for.
pub(in crate::driver) fn on_receipt(replica: &mut Replica<impl StateMachine>, receipt: &RaftMessage) {
    let last_index = replica.last_index();
    let is_in_log = receipt.index.max(receipt.reject_hint) <= last_index;
    if !replica.is_raft_leader() || receipt.term != replica.raw.raft.term || !is_in_log {
        return;
    }

    let raft = &mut replica.raw.raft;
    let hint = match receipt.log_term {
        0 => receipt.reject_hint,
        term => raft.raft_log.find_conflict_by_term(receipt.reject_hint, term).0,
    };
    let Some(progress) = raft.mut_prs().get_mut(receipt.from_uid) else { return };
    let is_probing = match progress.state {
        ProgressState::Probe => true,
        ProgressState::Replicate => false,
        ProgressState::Snapshot => return,
    };

    // Raft's own transitions go on from the matched index, which lies before all that the follower has only in memory.
    // So each of them is followed by setting the next index.
    let has_more = if receipt.index == 0 {
        // An append or its receipt may have been lost, so each heartbeat allows one more append.
        progress.resume();
        if !is_probing && progress.ins.full() {
            progress.ins.free_first_one();
        }
        progress.matched < last_index
    } else if receipt.reject {
        if receipt.reject_hint < progress.matched || is_probing && receipt.index + 1 != progress.next_idx {
            return;
        }
        progress.become_probe();
        progress.next_idx = progress.next_idx.max(receipt.index.min(hint + 1));
        true
    } else if is_probing {
        if receipt.index + 1 < progress.next_idx {
            return;
        }
        progress.become_replicate();
        progress.next_idx = progress.next_idx.max(receipt.index + 1);
        true
    } else {
        // A follower whose window was full may have missed a commit index, even if it has all entries.
        let was_full = progress.ins.full();
        progress.ins.free_to(receipt.index);
        was_full || progress.next_idx <= last_index
    };

    if has_more {
        raft.send_append(receipt.from_uid);
    }
}
