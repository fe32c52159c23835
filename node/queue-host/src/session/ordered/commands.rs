//! The commands of a stream that have no reply, and how settlements are gathered into few of them.

use std::collections::VecDeque;

use warren_memory::budget::shrink;
use warren_proto::ids::Reference;
use warren_queues::MsgIds;
use warren_queues::stream::Operation;

use crate::queue_rpc::protocol::{QueueRequest, Settlement};

/// A command to which its queue has not replied.
#[derive(Debug)]
pub(in crate::session) struct PendingCommand {
    /// Counts the stream's commands from 1. It is the correlation of the reply.
    pub number: u64,
    /// Its place in the stream: behind the publishes below this index, and ahead of the others.
    pub(super) place: u64,
    pub request: QueueRequest,
}

impl PendingCommand {
    /// Whether the command only gives a consumer room for more deliveries. Such commands make no message ready, so a
    /// get may repeat them.
    pub fn commutes(&self) -> bool {
        matches!(self.request, QueueRequest::Settle { settlement: Settlement::Ack, .. } | QueueRequest::Sent { .. })
    }

    /// Whether the command discards deliveries, which the queue dead-letters if it has a dead-letter exchange.
    pub fn is_rejection(&self) -> bool {
        matches!(self.request, QueueRequest::Settle { settlement: Settlement::Discard { .. }, .. })
    }

    /// Whether the command may go ahead of earlier publishes that wait for disk space. That holds for all that a
    /// consumer needs to make room, and for `Register`, which would otherwise hold up the commands behind it.
    pub(super) fn may_pass_publishes(&self) -> bool {
        match self.request {
            QueueRequest::Settle { .. }
            | QueueRequest::Modify { .. }
            | QueueRequest::Sent { .. }
            | QueueRequest::Credit { .. }
            | QueueRequest::Withhold { .. }
            | QueueRequest::Postpone { .. }
            | QueueRequest::Claim { .. }
            | QueueRequest::Attach { .. }
            | QueueRequest::Cancel { .. }
            | QueueRequest::Remove { .. }
            | QueueRequest::Register
            | QueueRequest::Probe => true,
            QueueRequest::Dequeue { .. }
            | QueueRequest::PurgeOnce { .. }
            | QueueRequest::Delete(_)
            | QueueRequest::Pause(_)
            | QueueRequest::CancelScheduled { .. }
            | QueueRequest::Commit(_)
            | QueueRequest::Stream(_)
            | QueueRequest::SessionGone { .. } => false,
        }
    }

    /// The bytes of the messages that the command carries.
    pub(super) fn message_bytes(&self) -> usize {
        if let QueueRequest::Commit(commit) = &self.request { commit.bytes() } else { 0 }
    }

    /// The memory that the command takes if it is a claim, and otherwise 0.
    fn claim_bytes(&self) -> usize {
        let QueueRequest::Claim { tokens, .. } = &self.request else { return 0 };
        size_of::<Self>() + size_of_val(&tokens[..])
    }

    pub(super) fn is_settlement(&self) -> bool {
        matches!(self.request, QueueRequest::Settle { .. } | QueueRequest::Modify { .. })
    }
}

/// Commands by ascending number and place.
#[derive(Debug, Default)]
pub(in crate::session) struct Commands {
    list: VecDeque<PendingCommand>,
    last_number: u64,
    /// Commands up to this number are in flight.
    sent: u64,
    /// Commands up to this number must not change, since a copy of them was sent.
    sealed: u64,
    claim_bytes: usize,
}

impl Commands {
    pub fn len(&self) -> usize {
        self.list.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = &PendingCommand> {
        self.list.iter()
    }

    /// The memory of the claims among the commands.
    pub fn claim_bytes(&self) -> usize {
        self.claim_bytes
    }

    /// The number of the newest command, with or without a reply.
    pub fn last_number(&self) -> u64 {
        self.last_number
    }

    /// Appends a command and returns its number.
    pub(super) fn push(&mut self, place: u64, request: QueueRequest) -> u64 {
        // Drop any pending attach with the same tag: if it were resent, it could undo this newer command.
        if let QueueRequest::Attach { tag, .. } | QueueRequest::Cancel { tag } | QueueRequest::Remove { tag } = &request
        {
            self.list.retain(|earlier| !matches!(&earlier.request, QueueRequest::Attach { tag: of, .. } if of == tag));
        }

        self.last_number += 1;
        let command = PendingCommand { number: self.last_number, place, request };
        self.claim_bytes += command.claim_bytes();
        self.list.push_back(command);
        self.last_number
    }

    /// Adds a settlement to the last command if that command is unsent, has room, and has the same consumer and
    /// outcome. Otherwise appends a new command. A settlement never joins an earlier command: even the order of two
    /// consumers' acknowledgements decides which of them gets the next message.
    #[inline]
    pub(super) fn settle(&mut self, place: u64, key: Reference, settlement: Settlement, msg_id: u64) {
        if let Some(last) = self.list.back_mut()
            && last.number > self.sealed
            && last.place == place
            && let QueueRequest::Settle { key: of, settlement: kind, ids } = &mut last.request
            && (*of, *kind) == (key, settlement)
            && ids.runs().len() < MsgIds::MAX_RUNS
        {
            return ids.push(msg_id);
        }
        self.push(place, QueueRequest::Settle { key, settlement, ids: MsgIds::from_iter([msg_id]) });
    }

    pub(super) fn has_in_flight(&self) -> bool {
        self.list.front().is_some_and(|first| first.number <= self.sent)
    }

    pub(super) fn first_unsent(&self) -> Option<&PendingCommand> {
        self.list.get(self.list.partition_point(|command| command.number <= self.sent))
    }

    /// Puts the commands up to `number` in flight. They must never change again, since a reply to any copy completes
    /// them.
    pub(super) fn mark_sent(&mut self, number: u64) {
        debug_assert!(
            self.sent < number && number <= self.last_number,
            "commands are sent in the order of their numbers"
        );
        self.sent = number;
        self.sealed = self.sealed.max(number);
    }

    /// Marks all commands as unsent, so that they are sent again.
    pub(super) fn rewind(&mut self) {
        self.sent = 0;
    }

    /// Removes the command that a reply answers. Returns false if that command is no longer pending.
    pub(super) fn complete(&mut self, number: u64) -> bool {
        let Ok(at) = self.list.binary_search_by_key(&number, |command| command.number) else { return false };
        let Some(command) = self.list.remove(at) else { return false };
        debug_assert!(number <= self.sealed, "a reply to a command that was never sent");
        self.claim_bytes -= command.claim_bytes();

        // Drop earlier pending commands that store an offset under the same name. Their replies are late or lost, and
        // resending one would overwrite the newer offset.
        if at > 0
            && let Some(name) = offset_name(&command.request)
        {
            self.list.retain(|other| other.number > number || offset_name(&other.request) != Some(name));
        }
        debug_assert!(!self.list.is_empty() || self.claim_bytes == 0, "bytes have outlived their claims");
        shrink(&mut self.list);
        true
    }

    /// Lets no later settlement join the commands so far.
    pub(super) fn seal(&mut self) {
        self.sealed = self.last_number;
    }

    /// Moves commands up after the publishes from the index `end` on were removed.
    pub(super) fn clamp_places(&mut self, end: u64) {
        self.list.iter_mut().for_each(|command| command.place = command.place.min(end));
    }

    pub(super) fn clear(&mut self) {
        self.list.clear();
        self.claim_bytes = 0;
        self.seal();
    }
}

/// The name under which a command stores an offset in a stream queue.
fn offset_name(request: &QueueRequest) -> Option<&str> {
    let QueueRequest::Stream(operation) = request else { return None };
    let Operation::StoreOffset(offset) = &**operation else { return None };
    Some(&offset.reference)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scattered_settlements_are_split_into_commands_that_a_log_can_hold() {
        let mut commands = Commands::default();
        for index in 0..=MsgIds::MAX_RUNS as u64 {
            commands.settle(0, Reference(1), Settlement::Ack, 2 * index);
        }

        let runs = commands.iter().map(|command| {
            let QueueRequest::Settle { ids, .. } = &command.request else { panic!("{command:?}") };
            ids.runs().len()
        });
        assert_eq!(runs.collect::<Vec<_>>(), [MsgIds::MAX_RUNS, 1]);
    }
}
