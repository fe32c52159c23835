//! *Commit notices*: appends without entries, which only tell a follower the commit index.
//!
//! Raft answers every append, but the answer to a notice repeats an acknowledgement that the follower has already
//! made. The leader therefore marks its notices, and a follower answers a marked one only to reject it. If the earlier
//! acknowledgement was lost, the next heartbeat leads to an unmarked append.

use bytes::Bytes;
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use crate::driver::replica::Replica;
use crate::machine::StateMachine;

/// The context of a notice. Raft does not read the context of an append.
const MARK: &[u8] = b"c";

/// Marks the notices among Raft's unsent messages, from position `first` on.
pub(in crate::driver) fn mark_from(replica: &mut Replica<impl StateMachine>, first: usize) {
    // Such a machine learns from the answers how far its followers have applied the log.
    if replica.state.machine.needs_current_followers() {
        return;
    }

    let raft = &mut replica.raw.raft;
    let mut messages = std::mem::take(&mut raft.msgs);
    for message in messages.iter_mut().skip(first).filter(|message| is_empty_append(message)) {
        // In any other state the append is also a probe, whose answer the leader waits for.
        if raft.prs().get(message.to).is_some_and(|progress| progress.state == ProgressState::Replicate) {
            message.context = Bytes::from_static(MARK);
        }
    }
    raft.msgs = messages;
}

/// Passes any message to Raft, and withdraws the acknowledgement if it was a notice.
pub(in crate::driver) fn step(replica: &mut Replica<impl StateMachine>, message: Message) {
    // Raft may have added entries to a notice after it was marked. A deposed leader needs the answer to learn the term.
    let is_notice = is_empty_append(&message) && message.context == MARK && message.term == replica.raw.raft.term;
    let earlier = replica.raw.raft.msgs.len();

    // An error only means that the message does not fit Raft's state, and needs no handling.
    let _ = replica.raw.step(message);

    let unsent = &mut replica.raw.raft.msgs;
    if is_notice && unsent.len() > earlier {
        unsent.pop_if(|answer| answer.get_msg_type() == MessageType::MsgAppendResponse && !answer.reject);
    }
}

fn is_empty_append(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgAppend && message.entries.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::fixture;

    /// The number of answers to an empty append, from a follower in term 2 whose log is empty.
    fn answers(index: u64, context: &'static [u8]) -> usize {
        let (mut replica, _) = fixture::follower();
        replica.raw.raft.become_follower(2, 2);

        let context = Bytes::from_static(context);
        let mut append = Message { from: 2, term: 2, index, log_term: index, context, ..Message::default() };
        append.set_msg_type(MessageType::MsgAppend);
        step(&mut replica, append);
        replica.raw.raft.msgs.len()
    }

    #[test]
    fn only_a_notice_that_matches_the_log_goes_unanswered() {
        assert_eq!(answers(0, MARK), 0);
        assert_eq!(answers(0, b""), 1, "a probe");
        assert_eq!(answers(1, MARK), 1, "an entry is missing");
    }
}
