//! The length limit of a quorum queue with `reject-publish`.
//!
//! Such a queue takes every publish that reaches it, and tells its publishers when to stop. So the stream does the
//! refusing, and where it does not know whether there is room, it asks with [`QueueRequest::Register`] and holds
//! publishes back.

use std::time::Duration;

use warren_env::time::Instant;

use super::{Event, Events, OrderedStream};
use crate::queue_rpc::protocol::QueueRequest;
use crate::session::confirms::Cause;

/// Interval at which a full queue is asked again. The queue announces when it has room, but the announcement may get
/// lost.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// What a stream knows of the room in its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::session) enum Limit {
    /// The queue has no such limit so far. A policy may give it one.
    Absent,
    /// The queue has a limit, and has not been asked whether it has room.
    Unknown,
    /// The publishes from the index `held_from` on wait for the reply to a command.
    Asking { command: u64, held_from: u64 },
    /// The queue has a limit, and has room.
    Below,
    /// The queue is full, and is asked again at `probe_at`.
    Reached { probe_at: Instant },
}

impl Limit {
    /// The index of the first publish that must not be sent yet.
    pub(super) fn held_from(self) -> u64 {
        if let Limit::Asking { held_from, .. } = self { held_from } else { u64::MAX }
    }

    pub(super) fn probe_at(self) -> Option<Instant> {
        if let Limit::Reached { probe_at } = self { Some(probe_at) } else { None }
    }
}

impl OrderedStream {
    /// Whether the queue is known to be full for a publish that is appended now. False while a settlement is pending,
    /// because the settlement may make room.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        matches!(self.limit, Limit::Reached { .. })
            && !self.buffer.commands.iter().any(|command| command.is_settlement())
    }

    /// Called before each publish. If it is uncertain whether the queue has room, sends `Register` to ask, and holds
    /// publishes back until the reply.
    #[inline]
    pub(super) fn ask_for_room(&mut self) {
        if matches!(self.limit, Limit::Unknown | Limit::Reached { .. }) && !self.is_full() {
            let held_from = self.buffer.end();
            self.limit =
                Limit::Asking { command: self.buffer.commands.push(held_from, QueueRequest::Register), held_from };
        }
    }

    /// Asks the queue again whether it is full, because a `Status` event may have been lost. No publishes are held back
    /// for the reply.
    pub(super) fn probe_limit(&mut self, now: Instant, events: &mut Events) {
        match &mut self.limit {
            Limit::Reached { probe_at } => *probe_at = now + PROBE_INTERVAL,
            Limit::Below => {}
            Limit::Absent | Limit::Unknown | Limit::Asking { .. } => return,
        }
        if !self.buffer.commands.iter().any(|command| command.request == QueueRequest::Register) {
            self.command(QueueRequest::Register);
            events.push(Event::Unblocked);
        }
    }

    /// Handles the reply to a [`QueueRequest::Register`], which says whether the queue is full.
    pub(super) fn on_registered(&mut self, correlation: u64, is_full: bool, now: Instant, events: &mut Events) {
        if let Limit::Asking { command, held_from } = self.limit
            && command == correlation
        {
            // Apply the reply to all held publishes. Asking once per publish would slow the settlements between them to
            // one per commit.
            if is_full {
                let refused = self.buffer.truncate(held_from).into_iter();
                events.extend(refused.map(|publish| Event::Refused { confirm: publish.confirm, cause: Cause::Full }));
            }
            self.limit = Limit::Below;
            events.push(Event::Unblocked);
        }
        self.on_status(is_full, now);
    }

    /// Takes the queue's report that it has become full, or has room again.
    pub(super) fn on_status(&mut self, is_full: bool, now: Instant) {
        self.limit = match self.limit {
            // Ignore the report: the reply to the coming `Register` will be more recent.
            Limit::Unknown | Limit::Asking { .. } => return,
            _ if is_full => Limit::Reached { probe_at: now + PROBE_INTERVAL },
            Limit::Absent => Limit::Absent,
            Limit::Below | Limit::Reached { .. } => Limit::Below,
        };
    }

    /// Updates the limit and the timer after all publishes were removed from the buffer, since their indexes may be
    /// used again.
    pub(super) fn on_publishes_taken(&mut self) {
        if let Limit::Asking { held_from, .. } = &mut self.limit {
            *held_from = self.buffer.end();
        }
        self.stop_timer_if_done();
        self.release_permit();
    }
}
