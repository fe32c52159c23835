//! Hands events from queues and from the broker to the channels.

use warren_broker::SessionEvent;
use warren_connection::DeferredClose;
use warren_proto::ids::SessionRef;

use super::close::forced;
use super::{End, FLUSH_AT, Running, Slot};

/// Events taken in one batch at most, so that reading is not starved.
const EVENTS_PER_BATCH: usize = 256;

impl Running {
    pub(super) fn event(&mut self, event: SessionEvent) -> Result<(), End> {
        match event {
            SessionEvent::Queue(to) => {
                let known = self.sessions.get(&to.session).copied();
                let number = known.or_else(|| self.adopt(to.session));
                let Some(number) = number else { return Ok(()) };
                let channel = match self.channels.get_mut(&number) {
                    Some(Slot::Open(channel)) => channel,
                    Some(Slot::Busy(busy)) => {
                        busy.keep_event(to, &mut self.bodies);
                        return Ok(());
                    }
                    Some(Slot::Closing) | None => return Ok(()),
                };

                if !self.touched.contains(&number) {
                    self.touched.push(number);
                }
                self.active = true;
                if let Err(error) =
                    self.framed.write_deliveries(|out| channel.event(to, &self.context, out, &mut self.outputs))
                {
                    self.faulty.push((number, error));
                }
                Ok(())
            }

            SessionEvent::Missed { session, group } => {
                self.active = true;
                let number = self.sessions.get(&session);
                match number.and_then(|number| self.channels.get_mut(number)) {
                    Some(Slot::Open(channel)) => channel.missed(group),
                    Some(Slot::Busy(busy)) => busy.missed(group),
                    Some(Slot::Closing) | None => {}
                }
                Ok(())
            }

            SessionEvent::NodeUp(node) => {
                self.active = true;
                for slot in self.channels.values_mut() {
                    match slot {
                        Slot::Open(channel) => channel.node_up(node),
                        Slot::Busy(busy) => busy.node_up(node),
                        Slot::Closing => {}
                    }
                }
                Ok(())
            }
            SessionEvent::Close(reason) if reason.is_planned() => {
                self.deferred_close.get_or_insert_with(|| DeferredClose::new(reason));
                self.check_deferred_close()
            }
            SessionEvent::Close(reason) => Err(End::Error(forced(&reason))),
        }
    }

    /// Finds the channel of an identity that a session took on later, and remembers it.
    fn adopt(&mut self, session: SessionRef) -> Option<u16> {
        let number = self.channels.iter().find_map(|(number, slot)| match slot {
            Slot::Open(channel) if channel.owns(session) => Some(*number),
            Slot::Open(_) | Slot::Busy(_) | Slot::Closing => None,
        })?;
        self.sessions.insert(session, number);
        Some(number)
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
