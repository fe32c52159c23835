//! Appends atomic commits.

use warren_proto::batch::BatchBuilder;
use warren_proto::ids::SessionRef;
use warren_queues::quorum::{Commit, EncodeError, Encoder};
use warren_raft::machine::GroupCx;

use super::Leader;
use super::pending::{Awaited, Awaits};
use crate::queue::group::replica::Replica;
use crate::queue::group::requests::{command, not_leader};
use crate::queue_rpc::protocol::{CommitRequest, QueueEvent, QueueReply, QueueRequest, SettledDeliveries};

impl Leader {
    /// Appends a commit with all its results to one batch.
    ///
    /// The session's node has decided that the commit is atomic. The queue's own option is not checked, because a policy
    /// reaches the two at different moments.
    pub(super) fn append_commit(
        &mut self,
        replica: &Replica,
        request: &CommitRequest,
        (session, correlation): (SessionRef, u64),
        out: &mut BatchBuilder,
        cx: &GroupCx<'_>,
    ) {
        let settlements = request.settlements.iter().cloned().map(|SettledDeliveries { key, settlement, ids }| {
            command(session, QueueRequest::Settle { key, settlement, ids })
        });
        let stages = request.results.iter().map(|result| (&result.targets[..], [&result.head[..], &result.body[..]]));
        let commit =
            Commit::new(session, request.number, self.results.epoch(), stages.len() as u32, settlements.collect());

        match Encoder::for_group(out.effective()).encode_commit(stages, &commit, out) {
            Ok(position) => {
                request.settlements.iter().for_each(|settled| self.pending.count_settled(&settled.ids));
                self.pending.stage_command(Awaited { position, session, correlation, awaits: Awaits::Reply });
            }
            Err(EncodeError::BatchFull) => {
                self.sequencer.reset();
                replica.send_event(session, cx, not_leader(None, vec![correlation], None, true));
            }
            Err(EncodeError::Unsupported(_) | EncodeError::TooLong) => {
                replica.send_event(session, cx, QueueEvent::Replied { correlation, reply: QueueReply::Unsupported });
            }
        }
    }
}
