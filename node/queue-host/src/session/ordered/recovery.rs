//! When a stream sends again, and when it gives up.
//!
//! By itself it gives up on publishes only if the queue's only node is gone or has [restarted](super::restart). Publishes
//! for a replicated queue wait for a leader however long that takes.

use std::time::Duration;

use warren_env::time::Instant;
use warren_proto::ids::NodeId;

use super::buffer::{FIRST_SEQ, PendingPublish};
use super::{ClusterView, Event, Events, Limit, OrderedStream, State};
use crate::queue_rpc::protocol::{QueueItem, QueueRequest};
use crate::queue_rpc::restarts::HomeStatus;
use crate::session::confirms::Cause;

/// Pause after a refusal, and between two attempts to find a leader.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(100);
/// How long the oldest operation may go without a reply before everything is sent again.
pub(super) const RESEND_AFTER: Duration = Duration::from_secs(5);
/// Replaces [`RESEND_AFTER`] where a resend is cheap, or the leader is in doubt. A new leader announces itself only to
/// the sessions that the queue knows, so only this timeout recovers a session's first request if the previous leader
/// lost it.
const EARLY_RESEND_AFTER: Duration = Duration::from_secs(1);
/// The least time between two early resends to a leader that is only slow.
const EARLY_RESEND_INTERVAL: Duration = Duration::from_secs(10);
/// Bytes of messages that cost less to send twice than to wait for.
const CHEAP_RESEND_BYTES: usize = 16 << 10;
/// The number of commands that cost less to send twice than to wait for.
const CHEAP_RESEND_COMMANDS: usize = 64;
/// The rate that resends keep below, since they share a connection with other queues.
const RESEND_BYTES_PER_SECOND: usize = 4 << 20;

/// What a stream remembers between attempts.
#[derive(Debug)]
pub(super) struct Recovery {
    /// Copies of the first publish that were sent and not refused. Each may be in a log, and commit at any time. `None`
    /// once the queue has accepted a publish or a registration from this publisher.
    first_attempts: Option<u32>,
    last_early_resend: Option<Instant>,
    /// The next pause after a refusal for want of a leader.
    backoff: Duration,
}

impl Default for Recovery {
    fn default() -> Self {
        Recovery { first_attempts: Some(0), last_early_resend: None, backoff: RETRY_AFTER }
    }
}

impl Recovery {
    /// Resets the backoff. The queue knows the publisher now, so any new leader will announce itself to this session.
    pub fn on_accepted(&mut self) {
        self.first_attempts = None;
        self.backoff = RETRY_AFTER;
    }

    /// Records that one copy of the first publish was refused, and so is certainly in no log.
    pub fn on_first_publish_refused(&mut self) {
        if let Some(attempts) = &mut self.first_attempts {
            *attempts = attempts.saturating_sub(1);
        }
    }
}

impl State {
    fn in_flight(since: Instant) -> Self {
        State::InFlight { since, check_at: since + EARLY_RESEND_AFTER }
    }
}

impl OrderedStream {
    /// When [`handle_timeout`](Self::handle_timeout) is due. Any other call may change it.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let retransmit_at = match self.state {
            State::Ready => None,
            State::InFlight { check_at: at, .. } | State::Backoff { until: at } => Some(at),
            State::HomeLost | State::HomeRestarting | State::Closed => return None,
        };
        [retransmit_at, self.limit.probe_at(), self.buffer.room.paused_until()].into_iter().flatten().min()
    }

    /// Does what is due. A call that is early or late does no harm.
    pub fn handle_timeout(&mut self, now: Instant, cluster: &dyn ClusterView, events: &mut Events) {
        if self.poll_timeout().is_none_or(|due| due > now) {
            return;
        }

        self.decouple_if_unavailable(now, cluster, events);
        if self.has_queue_restarted(cluster) {
            self.break_sequence(self.buffer.high_water(), events);
        }
        if self.limit.probe_at().is_some_and(|at| at <= now) {
            self.probe_limit(now, events);
        }
        self.probe_room(now, events);
        match self.state {
            State::Backoff { until } if until <= now => self.rewind(events),
            State::InFlight { since, check_at } if check_at <= now => self.detect_loss(since, now, cluster, events),
            _ => {}
        }
        debug_assert!(self.poll_timeout().is_none_or(|next| next > now));
    }

    /// Resends pending operations if the queue is on `node`, which is reachable again. Requests and replies may have
    /// been lost while it was not.
    pub fn handle_node_up(&mut self, node: NodeId, now: Instant, events: &mut Events) {
        // Check both the last leader and the queue's only node. They can differ if the queue is no longer mirrored.
        if self.is_closed() || ![self.leader(), self.target.location().sole_node()].contains(&Some(node)) {
            return;
        }

        self.set_home_status(HomeStatus::Present, events);
        self.probe_limit(now, events);
        self.reconnect(node, events);
    }

    /// Tells the stream whether the only node of its unreplicated queue is gone, and whether it is expected back.
    pub fn set_home_status(&mut self, status: HomeStatus, events: &mut Events) {
        if self.is_closed() || status == self.home_status() {
            return;
        }

        if status != HomeStatus::Present {
            self.decouple(events);
        } else if self.buffer.publishes() == 0 {
            self.couple();
        }

        self.state = match status {
            HomeStatus::Present => {
                events.push(Event::Unblocked);
                State::Ready
            }
            HomeStatus::Restarting => {
                self.await_restart(events);
                State::HomeRestarting
            }
            HomeStatus::Lost => {
                self.give_up(events);
                State::HomeLost
            }
        };
    }

    /// The replies on their way will not arrive. Sends again at once if that is cheap, and otherwise soon.
    pub fn handle_lost_replies(&mut self, now: Instant, events: &mut Events) {
        if self.buffer.bytes() <= CHEAP_RESEND_BYTES {
            self.rewind(events);
        } else {
            self.back_off(now + RETRY_AFTER);
        }
    }

    /// Starts the retransmission timer unless it runs, and counts copies of the first publish.
    pub(super) fn on_transmit(&mut self, items: &[QueueItem], now: Instant) {
        if self.state == State::Ready {
            self.state = State::in_flight(now);
        }
        if let Some(attempts) = &mut self.recovery.first_attempts {
            let starts_sequence = |item: &QueueItem| matches!(item, QueueItem::Publishes { first_seq: FIRST_SEQ, .. });
            *attempts += u32::from(items.iter().any(starts_sequence));
        }
    }

    /// Restarts the retransmission timer after the oldest operation was answered.
    pub(super) fn restart_timer(&mut self, now: Instant) {
        if let State::InFlight { .. } = self.state {
            self.state = State::in_flight(now);
        }
    }

    pub(super) fn stop_timer_if_done(&mut self) {
        self.end_room_wait_if_done();
        match self.state {
            State::InFlight { .. } if !self.buffer.has_in_flight() => self.state = State::Ready,
            // End the backoff if nothing is left to resend, because it would only delay the next operation.
            State::Backoff { .. } if self.buffer.is_empty() => self.state = State::Ready,
            _ => {}
        }
    }

    /// Goes back to the oldest operation without a reply.
    pub(super) fn rewind(&mut self, events: &mut Events) {
        if let State::InFlight { .. } | State::Backoff { .. } = self.state {
            self.buffer.rewind();
            self.state = State::Ready;
            events.push(Event::Unblocked);
        }
        debug_assert!(!self.buffer.has_in_flight());
    }

    /// Schedules a rewind for `until`. The refusals of the other requests in flight arrive during the pause, so one
    /// resend covers them all.
    pub(super) fn back_off(&mut self, until: Instant) {
        if let State::InFlight { .. } = self.state {
            self.state = State::Backoff { until };
        }
    }

    /// Like [`Self::back_off`], with a pause that doubles, since an election may take long and each attempt carries all
    /// that is pending. The pause ends early if a new leader announces itself.
    pub(super) fn back_off_without_leader(&mut self, now: Instant) {
        if let State::InFlight { .. } = self.state {
            let pause = self.recovery.backoff.min(self.resend_time()).max(RETRY_AFTER);
            self.recovery.backoff = 2 * pause;
            self.back_off(now + pause);
        }
    }

    /// Keeps all operations here because they cannot be sent now, and tries again soon.
    pub(super) fn hold(&mut self, now: Instant) {
        self.buffer.rewind();
        self.state = State::Backoff { until: now + RETRY_AFTER };
    }

    /// How long it takes to send everything at [`RESEND_BYTES_PER_SECOND`].
    pub(super) fn resend_time(&self) -> Duration {
        Duration::from_millis(self.buffer.bytes() as u64 * 1000 / RESEND_BYTES_PER_SECOND as u64)
    }

    /// Decides whether the operation that has waited since `since` is lost, or its queue only slow.
    fn detect_loss(&mut self, since: Instant, now: Instant, cluster: &dyn ClusterView, events: &mut Events) {
        // If the leader has changed or fallen silent, no reply is to be expected.
        let candidates = [cluster.known_leader(&self.target), self.leader.node];
        match candidates.into_iter().flatten().find(|node| cluster.is_up(*node)) {
            Some(likely) if Some(likely) == self.leader.node => {}
            Some(likely) => return self.follow(likely, events),
            None => return self.rewind(events),
        }

        // Otherwise the leader may be overloaded, and a large resend would add to its load.
        let is_cheap = self.buffer.bytes() <= CHEAP_RESEND_BYTES && self.buffer.commands.len() <= CHEAP_RESEND_COMMANDS;
        if is_cheap && self.recovery.last_early_resend.is_none_or(|at| now >= at + EARLY_RESEND_INTERVAL) {
            self.recovery.last_early_resend = Some(now);
            self.rewind(events);
        } else if now >= since + RESEND_AFTER + self.resend_time() {
            self.rewind(events);
        } else {
            self.state = State::InFlight { since, check_at: now + RETRY_AFTER };
        }
    }

    /// Whether the queue has accepted a publish or a registration of this stream.
    pub fn was_accepted(&self) -> bool {
        self.recovery.first_attempts.is_none()
    }

    /// Whether another session can send this stream's publishes without duplicating or reordering them. The queue must
    /// certainly have received none of them, and no command may be ordered between them.
    pub fn has_only_unsent_publishes(&self) -> bool {
        let all_refused = self.target.location().is_group() && self.recovery.first_attempts == Some(0);
        (self.buffer.unanswered().len() == 0 || all_refused)
            && self.buffer.commands.iter().all(|command| command.request == QueueRequest::Register)
    }

    /// Empties a closed session's stream that [has only unsent publishes](Self::has_only_unsent_publishes).
    pub fn take_unsent(&mut self) -> impl Iterator<Item = PendingPublish> + use<> {
        debug_assert!(self.has_only_unsent_publishes());
        self.buffer.commands.clear();
        self.limit = Limit::Absent;
        self.take_publishes().map(|(_, publish)| publish)
    }

    /// Drops the publishes of a closed session. Nobody would see a rejection, so those that asked for a confirm are
    /// counted like the others.
    pub fn abandon_publishes(&mut self, events: &mut Events) {
        let confirms = self.buffer.release_publishers();
        events.extend(confirms.map(|number| Event::Refused { confirm: Some(number), cause: Cause::Unavailable }));
        self.give_up(events);
    }

    /// Refuses all publishes. Commands stay, since nobody can be told that they failed.
    fn give_up(&mut self, events: &mut Events) {
        self.rewind(events);

        let mut was_sent = false;
        for (seq, publish) in self.take_publishes() {
            was_sent |= seq.is_some();
            events.push(Event::Refused { confirm: publish.confirm, cause: Cause::Unavailable });
        }
        // The queue may have taken any number of these publishes, so its next sequence number is unknown.
        if was_sent {
            events.push(Event::SequenceBroken);
        }
    }
}
