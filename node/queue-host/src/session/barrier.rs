//! Points in a session's streams that a caller can wait for.
//!
//! A request that is sent by itself, such as a get or a purge, would overtake the operations that a stream has to send
//! again. It waits for a barrier first.

use warren_proto::ids::GroupId;

use crate::session::Session;
use crate::session::ordered::OrderedStream;

/// Acknowledgements that a get repeats rather than waits for. A loop of get and ack has one.
pub(in crate::session) const MAX_REPEATED_ACKS: usize = 8;

/// A point in what a session has sent to one queue.
#[derive(Debug, Clone, Copy)]
pub struct Barrier {
    group: GroupId,
    /// The number of the last command before it.
    command: u64,
    /// How many acknowledgements may still lack a reply when the barrier passes, because the caller repeats them.
    repeated_acks: usize,
}

impl Barrier {
    /// The barrier for a [get](Session::get), which repeats the last acknowledgements and so need not wait for them.
    /// Otherwise a loop of get and ack would take two commits for each message.
    pub fn for_get(self) -> Self {
        Barrier { repeated_acks: MAX_REPEATED_ACKS, ..self }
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

impl Session {
    /// A barrier behind everything sent to the queue so far. Publish nothing until it has passed, and keep calling
    /// [`handle`](Self::handle) and [`tick`](Self::tick).
    pub fn barrier(&mut self, group: GroupId) -> Barrier {
        self.flush();
        self.driver.streams.get(&group).map_or(Barrier { group, command: 0, repeated_acks: 0 }, Barrier::at_end)
    }

    /// Whether the queue has applied what came before the barrier, was deleted, or has lost its only node.
    pub fn has_passed(&self, barrier: Barrier) -> bool {
        let is_waiting = |stream: &OrderedStream| {
            !stream.is_home_lost() && (stream.pending().publishes() > 0 || barrier.awaits_commands(stream))
        };
        !self.has_backlog_for(barrier.group) && !self.driver.streams.get(&barrier.group).is_some_and(is_waiting)
    }

    /// Whether the barrier's queue has yet to apply a rejection.
    pub fn awaits_rejection(&self, barrier: Barrier) -> bool {
        let stream = self.driver.streams.get(&barrier.group);
        stream.is_some_and(|stream| stream.pending().commands.iter().any(|command| command.is_rejection()))
    }

    /// A point behind all settlements so far, for [`has_settled`](Self::has_settled).
    pub fn checkpoint(&mut self) -> Checkpoint {
        let busy = self.driver.streams.select(|stream| !stream.pending().is_empty());
        self.checkpoint_of(&busy)
    }

    /// Like [`Self::checkpoint`], for the queues in `groups` only.
    pub(in crate::session) fn checkpoint_of(&mut self, groups: &[GroupId]) -> Checkpoint {
        self.flush();
        Checkpoint(groups.iter().filter_map(|group| self.driver.streams.get(group)).map(Barrier::at_end).collect())
    }

    /// Whether all queues that still exist have applied the settlements before a checkpoint.
    pub fn has_settled(&self, checkpoint: &Checkpoint) -> bool {
        self.unsettled(checkpoint).next().is_none()
    }

    /// The streams whose queues have yet to apply the settlements before `checkpoint`.
    pub(in crate::session) fn unsettled<'a>(
        &'a self,
        checkpoint: &'a Checkpoint,
    ) -> impl Iterator<Item = &'a OrderedStream> {
        checkpoint.0.iter().filter_map(|barrier| {
            self.driver.streams.get(&barrier.group).filter(|stream| barrier.awaits_commands(stream))
        })
    }
}
