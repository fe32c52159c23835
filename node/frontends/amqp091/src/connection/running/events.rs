//! Hands events from queues and from the broker to the channels.

use warren_broker::SessionEvent;
use warren_connection::DeferredClose;

use super::close::forced;
use super::state::Slot;
use super::{End, FLUSH_AT, Running};

/// Events taken in one batch at most, so that reading is not starved.
const EVENTS_PER_BATCH: usize = 256;

impl Running {
    pub(super) fn event(&mut self, event: SessionEvent) -> Result<(), End> {
        match event {
            SessionEvent::Queue(to) => {
                let known = self.channels.number_of(to.session);
                let number = known.or_else(|| self.channels.adopt(to.session));
                let Some(number) = number else { return Ok(()) };
                let channel = match self.channels.slot_mut(number) {
                    Some(Slot::Open(channel)) => channel,
                    Some(Slot::Busy(busy)) => {
                        self.backlog.keep_event(busy, to);
                        return Ok(());
                    }
                    Some(Slot::Closing) | None => return Ok(()),
                };

                self.batch.touch(number);
                self.ticker.note_activity();
                if let Err(error) =
                    self.framed.write_deliveries(|out| channel.event(to, &self.context, out, self.batch.outputs()))
                {
                    self.batch.fail(number, error);
                }
                Ok(())
            }

            SessionEvent::Missed { session, group } => {
                self.ticker.note_activity();
                let number = self.channels.number_of(session);
                match number.and_then(|number| self.channels.slot_mut(number)) {
                    Some(Slot::Open(channel)) => channel.missed(group),
                    Some(Slot::Busy(busy)) => busy.missed(group),
                    Some(Slot::Closing) | None => {}
                }
                Ok(())
            }

            SessionEvent::NodeUp(node) => {
                self.ticker.note_activity();
                for slot in self.channels.slots_mut() {
                    match slot {
                        Slot::Open(channel) => channel.node_up(node),
                        Slot::Busy(busy) => busy.node_up(node),
                        Slot::Closing => {}
                    }
                }
                Ok(())
            }
            SessionEvent::Close(reason) if !reason.takes_publishes() => Err(End::Error(forced(&reason))),
            SessionEvent::Close(_) if self.announced.is_some() => Ok(()),
            SessionEvent::Close(reason) if reason.is_planned() => {
                self.deferred_close.get_or_insert_with(|| DeferredClose::new(reason));
                self.check_deferred_close()
            }
            SessionEvent::Close(reason) => self.announce_close(&reason),
        }
    }

    /// Adds the events that are ready to the batch, until there is enough output to write.
    pub(super) fn more_events(&mut self) -> Result<(), End> {
        for _ in 1..EVENTS_PER_BATCH {
            if self.framed.transport.output.len() >= FLUSH_AT {
                break;
            }
            let Some(event) = self.events.try_recv() else { break };
            // The event may have a message that was published after this batch began, and after a permission ended.
            self.check_access()?;
            self.event(event)?;
        }
        Ok(())
    }
}
