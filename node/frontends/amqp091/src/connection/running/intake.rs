//! Reports what the connection holds to the node's intake, and stops reading while there is no room for more.

use warren_broker::intake::{Held, LARGE};
use warren_connection::Demand;
use warren_proto::amqp091::{BasicPublish, ProtocolError, ReplyCode};

use super::{End, Running};

impl Running {
    /// Stops reading while the virtual host has no room for more of this connection's messages.
    pub(super) fn throttle(&mut self) -> Result<(), End> {
        let held = self.count_held();

        // While frames are held, the unparsed input counts as read-ahead. Otherwise it is the start of one incomplete
        // frame.
        let parsing = !self.has_held_frames();
        self.framed.parsing = parsing;
        let budget = self.context.broker.sessions().budget();
        // Reads are large only while nothing is likely to be held.
        self.framed
            .allow_large_reads(parsing && self.back_pressure.blockers().is_empty() && !budget.publishes.is_spent());

        // Stop reading a large message that is bound for a paused queue. The rest of it then stays with the client, and
        // takes no intake memory from other publishers.
        let is_for_paused_queue = held.incomplete > LARGE
            && budget.intake.has_paused()
            && self.channels.any_assembling(|channel| channel.is_publishing_to_paused_queue(&self.context));
        if is_for_paused_queue {
            self.framed.transport.pause_input(held);
        }
        let throttled = is_for_paused_queue || !self.framed.transport.admit_input(held, parsing);

        let reading = parsing && self.framed.can_read();
        let progress = self.framed.transport.check_progress(reading);
        progress.map_err(|stalled| ProtocolError::new(ReplyCode::ResourceError, stalled.to_string()))?;
        self.limit_interleaving(held)?;

        self.framed.throttled = throttled;
        let demand = Demand {
            blocking: self.blocking(),
            needs_routes: !parsing,
            awaits_queues: is_for_paused_queue || self.back_pressure.awaits_queues(),
            awaits_client: self.framed.is_full(),
            takes_input: parsing && !throttled,
        };
        self.gate.check(&self.framed.transport, demand);
        Ok(())
    }

    /// What the connection holds besides its input.
    fn count_held(&mut self) -> Held {
        let buffers = self.backlog.frame_bytes() + self.held.bytes();
        Held { buffers, incomplete: self.channels.count_incomplete() }
    }

    /// The channels of one connection cannot take turns, so they could wait for each other's memory for ever. Closing
    /// the one that began last breaks that deadlock.
    fn limit_interleaving(&mut self, held: Held) -> Result<(), End> {
        let bodies = held.incomplete;
        if bodies as u64 > self.context.settings.max_message_size
            && self.framed.transport.is_overdrawn()
            && let Some(newest) = self.channels.pop_assembling()
        {
            let text =
                format!("no memory for {bodies} bytes of incomplete messages; publish on fewer channels at once");
            self.fault(newest, ProtocolError::new(ReplyCode::ContentTooLarge, text).in_method(BasicPublish::IDS))?;
        }
        Ok(())
    }
}
