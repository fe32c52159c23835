//! Reports what the connection holds to the node's intake, and stops reading while there is no room for more.

use warren_broker::intake::{Held, LARGE};
use warren_proto::amqp091::{BasicPublish, ProtocolError, ReplyCode};

use super::{End, Running, Slot};
use crate::errors::from_broker;

impl Slot {
    fn uncommitted_bytes(&self) -> usize {
        match self {
            Slot::Open(channel) => channel.uncommitted_bytes(),
            Slot::Busy(busy) => busy.uncommitted_bytes,
            Slot::Closing => 0,
        }
    }
}

impl Running {
    /// Stops reading while the virtual host has no room for more of this connection's messages and transactions.
    pub(super) fn throttle(&mut self) -> Result<(), End> {
        let held = self.count_held();

        // Behind held frames, unread bytes are read-ahead and not one large frame.
        let parsing = self.held.is_none() && self.late.is_empty();
        self.framed.parsing = parsing;
        let budget = self.context.broker.sessions().budget();
        // Reads are large only while nothing is likely to be held.
        self.framed.allow_large_reads(parsing && self.blockers.is_empty() && !budget.publishes.is_spent());

        // The rest of a message for a paused queue stays with its client, where it takes no room from other publishers.
        let is_for_paused_queue = held.incomplete > LARGE
            && budget.intake.has_paused()
            && self.assembling.iter().any(|number| {
                let Some(Slot::Open(channel)) = self.channels.get_mut(number) else { return false };
                channel.is_publishing_to_paused_queue(&self.context)
            });
        if is_for_paused_queue {
            self.framed.transport.pause_input(held);
        }
        let throttled = is_for_paused_queue || !self.framed.transport.admit_input(held, parsing);

        let reading = parsing && self.framed.can_read();
        let progress = self.framed.transport.check_progress(reading);
        progress.map_err(|stalled| ProtocolError::new(ReplyCode::ResourceError, stalled.to_string()))?;
        self.limit_interleaving(held)?;

        if std::mem::replace(&mut self.framed.throttled, throttled) != throttled {
            self.update_holding();
        }
        Ok(())
    }

    /// What the connection holds besides its input. Channels that hold nothing any more leave their lists.
    fn count_held(&mut self) -> Held {
        let buffers = self.backlog + if self.held.is_some() { self.batch_bytes } else { 0 };
        let mut held = Held { buffers, ..Held::default() };
        self.assembling.retain(|number| {
            let Some(Slot::Open(channel)) = self.channels.get(number) else { return false };
            held.incomplete += channel.incomplete_bytes();
            channel.incomplete_bytes() > 0
        });
        self.transacting.retain(|number| {
            let bytes = self.channels.get(number).map_or(0, Slot::uncommitted_bytes);
            held.uncommitted += bytes;
            bytes > 0
        });
        held
    }

    /// The channels of one connection cannot take turns, so they could wait for each other's memory for ever. Closing
    /// the one that began last breaks that deadlock.
    fn limit_interleaving(&mut self, held: Held) -> Result<(), End> {
        let bodies = held.incomplete;
        if bodies as u64 > self.context.settings.max_message_size
            && self.framed.transport.is_overdrawn()
            && let Some(newest) = self.assembling.pop()
        {
            let text =
                format!("no memory for {bodies} bytes of incomplete messages; publish on fewer channels at once");
            self.fault(newest, ProtocolError::new(ReplyCode::ContentTooLarge, text).in_method(BasicPublish::IDS))?;
        }

        // Transactions give way only when the process is about to run out of memory.
        if held.uncommitted > self.context.settings.max_transaction_size
            && let [_, .., newest] = self.transacting[..]
            && matches!(self.channels.get(&newest), Some(Slot::Open(channel)) if !channel.is_waiting())
            && let Err(error) = self.context.broker.sessions().budget().check_room("a transaction")
        {
            self.fault(newest, from_broker(error).in_method(BasicPublish::IDS))?;
        }
        Ok(())
    }

    /// Whether a publish on this channel is read although publishers are held back, so that its transaction can end.
    pub(super) fn finishes_transaction(&self, number: u16) -> bool {
        let bytes = self.channels.get(&number).map_or(0, Slot::uncommitted_bytes);
        self.framed.transport.may_finish(bytes, self.blockers, self.context.broker.sessions().budget())
    }
}
