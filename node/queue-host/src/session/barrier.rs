//! Points in a session's streams that a caller can wait for.
//!
//! A get or a purge is sent outside the ordered stream, so it could overtake operations that the stream has to resend.
//! To keep the order, the caller waits for a barrier before it sends such a request.

use warren_proto::ids::GroupId;

use super::driver::table::StreamTable;
use crate::session::ordered::OrderedStream;

/// The most unanswered acknowledgements that a get sends again with its own request instead of waiting for their
/// replies. A client that alternates get and ack has only one.
pub(in crate::session) const MAX_REPEATED_ACKS: usize = 8;

/// A point in what a session has sent to one queue.
#[derive(Debug, Clone, Copy)]
pub struct Barrier {
    group: GroupId,
    /// The number of the last command before the barrier.
    command: u64,
    /// How many acknowledgements may still lack a reply when the barrier passes, because the caller repeats them.
    repeated_acks: usize,
}

impl Barrier {
    /// The barrier for a [get](super::Session::get), which repeats the last acknowledgements and so need not wait for
    /// them. Otherwise a loop of get and ack would take two commits for each message.
    pub fn for_get(self) -> Self {
        Barrier { repeated_acks: MAX_REPEATED_ACKS, ..self }
    }

    /// A barrier placed after all operations that the session has issued to the queue so far.
    pub(super) fn behind(streams: &StreamTable, group: GroupId) -> Self {
        streams.get(&group).map_or(Barrier { group, command: 0, repeated_acks: 0 }, Barrier::at_end)
    }

    pub(super) fn group(self) -> GroupId {
        self.group
    }

    /// Whether the queue's stream holds nothing that the caller has to wait for.
    pub(super) fn has_passed(self, streams: &StreamTable) -> bool {
        let is_waiting = |stream: &OrderedStream| {
            !stream.is_home_lost() && (stream.pending().publishes() > 0 || self.awaits_commands(stream))
        };
        !streams.get(&self.group).is_some_and(is_waiting)
    }

    pub(super) fn awaits_rejection(self, streams: &StreamTable) -> bool {
        let stream = streams.get(&self.group);
        stream.is_some_and(|stream| stream.pending().commands.iter().any(|command| command.is_rejection()))
    }

    fn at_end(stream: &OrderedStream) -> Self {
        Barrier { group: stream.target().group, command: stream.pending().commands.last_number(), repeated_acks: 0 }
    }

    fn awaits_commands(self, stream: &OrderedStream) -> bool {
        let before = stream.pending().commands.iter().take_while(|command| command.number <= self.command);
        before.enumerate().any(|(at, command)| at >= self.repeated_acks || !command.commutes())
    }
}

/// A point behind the settlements that a session has sent to any queues.
#[derive(Debug, Default)]
pub struct Checkpoint(Vec<Barrier>);

impl Checkpoint {
    /// The point behind all commands to these queues so far.
    pub(super) fn behind(streams: &StreamTable, groups: &[GroupId]) -> Self {
        Checkpoint(groups.iter().filter_map(|group| streams.get(group)).map(Barrier::at_end).collect())
    }

    /// The streams whose queues have yet to apply the settlements before this checkpoint.
    pub(super) fn unsettled<'a>(&'a self, streams: &'a StreamTable) -> impl Iterator<Item = &'a OrderedStream> {
        self.0.iter().filter_map(|barrier| streams.get(&barrier.group).filter(|stream| barrier.awaits_commands(stream)))
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::ids::Reference;

    use super::*;
    use crate::queue_rpc::protocol::Settlement;
    use crate::session::fixtures::{GROUP, stream};

    #[test]
    fn only_earlier_commands_hold_up_a_barrier_or_a_checkpoint() {
        let mut streams = StreamTable::default();
        stream(&mut streams);
        let barrier = Barrier::behind(&streams, GROUP);
        let checkpoint = Checkpoint::behind(&streams, &[GROUP]);
        stream(&mut streams).settle(Reference(1), Settlement::Ack, 0);

        assert!(barrier.has_passed(&streams));
        assert_eq!(checkpoint.unsettled(&streams).count(), 0);
        assert!(!Barrier::behind(&streams, GROUP).has_passed(&streams));
        assert_eq!(Checkpoint::behind(&streams, &[GROUP]).unsettled(&streams).count(), 1);
    }

    #[test]
    fn a_get_waits_for_a_requeue_but_not_for_an_acknowledgement() {
        let mut streams = StreamTable::default();
        stream(&mut streams).settle(Reference(1), Settlement::Ack, 0);
        assert!(Barrier::behind(&streams, GROUP).for_get().has_passed(&streams));

        stream(&mut streams).settle(Reference(1), Settlement::Requeue { failed: false }, 1);
        assert!(!Barrier::behind(&streams, GROUP).for_get().has_passed(&streams));
    }
}
