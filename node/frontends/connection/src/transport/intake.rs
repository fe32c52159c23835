//! Charges what a connection holds to its virtual host, in the node's [intake](warren_broker::intake).

use warren_broker::alarms::Resource;
use warren_broker::budget::Budget;
use warren_broker::intake::{Held, Inflow, LARGE, SMALL_READ, Stalled};
use warren_broker::quota::Blockers;

use super::Transport;
use crate::Registration;

impl Transport {
    /// Names the virtual host that pays from now on.
    pub fn charge_to(&mut self, registration: &Registration) {
        let intake = &registration.broker().sessions().budget().intake;
        let connection = registration.connection();
        self.inflow = Inflow::of_connection(&intake.account(&connection.info.vhost), connection.id);
    }

    /// Charges the input and what the frontend has `held`, and returns whether more may be read. While the frontend is
    /// `parsing`, the input is an incomplete frame. Behind a frame that has to wait, it is only read-ahead.
    #[inline]
    pub fn admit_input(&mut self, mut held: Held, parsing: bool) -> bool {
        if self.reserved > SMALL_READ && self.input.len() <= LARGE && self.is_short_of_buffers() {
            self.compact_input();
        }

        let incomplete = if parsing { self.input.len() } else { 0 };
        held.incomplete += incomplete;
        held.buffers += self.reserved.max(self.input.len()) - incomplete;
        self.inflow.admit(held)
    }

    /// Moves the input to a buffer of its own size.
    fn compact_input(&mut self) {
        let input = std::mem::take(&mut self.input);
        self.input.extend_from_slice(&input);
        self.reserved = 0;
        if let Some(websocket) = &mut self.websocket {
            websocket.shrink();
        }
    }

    /// Replaces [`admit_input`](Self::admit_input), with the answer no, while an incomplete message is known to be for
    /// a paused queue.
    pub fn pause_input(&mut self, held: Held) {
        self.inflow.pause(held);
    }

    /// Fails if the client keeps others waiting for the budget. To be called after [`admit_input`](Self::admit_input).
    /// Time in which the node is not `reading` is not held against the client.
    #[inline]
    pub fn check_progress(&mut self, reading: bool) -> Result<(), Stalled> {
        self.inflow.check_progress(reading)
    }

    /// Whether the virtual host's connections hold so much that each must do with a small buffer.
    #[inline]
    pub fn is_short_of_buffers(&self) -> bool {
        self.inflow.is_short_of_buffers()
    }

    /// Whether more may be read behind a frame that waits: up to the `usual` bytes, if there is room for them.
    #[inline]
    pub fn may_read_ahead(&self, usual: usize) -> bool {
        self.input.len() < SMALL_READ / 2 || (self.input.len() < usual && !self.is_short_of_buffers())
    }

    /// Whether the virtual host has too many incomplete messages for a connection to go on interleaving its own.
    pub fn is_overdrawn(&self) -> bool {
        self.inflow.is_overdrawn()
    }

    /// Whether `blockers` stop the publish at the start of the input. A quota lets a large one finish, which would
    /// otherwise keep its room in the intake.
    #[inline]
    pub(crate) fn is_blocked_by(&self, blockers: Blockers, budget: &Budget) -> bool {
        match blockers.alarms.is_empty() {
            true => blockers.quota && self.input.len() <= LARGE,
            false => !self.may_finish(blockers, budget),
        }
    }

    /// Whether the incomplete message in the input is read on despite `blockers`. The one that exceeds the budget may be
    /// the cause of a memory alarm, and only its end frees it.
    fn may_finish(&self, blockers: Blockers, budget: &Budget) -> bool {
        self.input.len() > LARGE
            && self.inflow.must_finish()
            && blockers.alarms.iter().all(|resource| resource == Resource::Memory)
            && !budget.exhaustion.is_near()
    }

    /// Whether the latest [`admit_input`](Self::admit_input) said no.
    pub fn is_throttled(&self) -> bool {
        self.inflow.is_waiting()
    }

    /// Completes when [`admit_input`](Self::admit_input) should be asked again. Cancel safe.
    pub fn intake_retry(&self) -> impl Future<Output = ()> {
        self.inflow.retry()
    }

    /// Frees the connection's share of the budget for good, when what it has begun will never be finished.
    pub fn release_intake(&mut self) {
        self.inflow = Inflow::default();

        // The close may wait for seconds, and no budget counts the read buffer from here on. Clients that connect for
        // each message would each keep one of their message's size.
        self.input = self.input[..].into();
        self.reserved = 0;
        self.read_size = self.options.min_read;
    }
}
