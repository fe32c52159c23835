//! Applies events from queues and timers to a session's links.

use warren_broker::Output;
use warren_broker::direct_reply::NO_QUEUE;
use warren_broker::queue_rpc::protocol::ToSession;
use warren_broker::session::CreditEvent;
use warren_connection::log_client;
use warren_proto::amqp10::condition;
use warren_proto::ids::{GroupId, NodeId, SessionRef};

use super::detach::deleted;
use super::outgoing::handle_of;
use super::{Io, Link, Session};
use crate::fault::Fault;
use crate::terminus::Origin;

impl Session {
    /// Whether events for this identity are the session's.
    pub fn owns(&self, identity: SessionRef) -> bool {
        self.queues.owns(identity) || self.reply_link(identity).is_some()
    }

    fn reply_link(&self, identity: SessionRef) -> Option<u32> {
        self.links.iter().find_map(|(handle, link)| {
            let Link::Outgoing(link) = link else { return None };
            matches!(&link.origin, Origin::Replies(endpoint) if endpoint.identity == identity).then_some(*handle)
        })
    }

    pub fn event(&mut self, to: ToSession, io: &mut Io) -> Result<(), Fault> {
        if to.group == NO_QUEUE {
            return self.reply_link(to.session).map_or(Ok(()), |handle| self.deliver_replies(handle, to.event, io));
        }
        if self.windows.is_backlogged() && to.event.body_bytes() > 0 {
            self.missed(to.group);
            return Ok(());
        }
        self.queues.handle(to, &mut io.outputs);
        self.write_outputs(io)
    }

    /// Deliveries of a queue were dropped. They are requested again once the client's window has room.
    pub fn missed(&mut self, group: GroupId) {
        if !self.missed.contains(&group) {
            self.missed.push(group);
        }
    }

    pub fn node_up(&mut self, node: NodeId) {
        self.queues.node_up(node);
    }

    /// Whether a request to a queue has no reply yet, or a browsing link needs the timer.
    pub fn is_waiting(&self) -> bool {
        self.queues.is_waiting() || !self.browsers.is_empty()
    }

    pub fn has_links(&self) -> bool {
        !self.links.is_empty()
    }

    pub fn tick(&mut self, io: &mut Io) -> Result<(), Fault> {
        self.tick_queues(io)?;
        self.update_listing();
        self.check_links(false, io)
    }

    /// Whether it must be flushed, and perhaps hear from its queues, before it gets another transfer.
    #[inline]
    pub fn is_saturated(&self) -> bool {
        self.queues.is_saturated()
    }

    /// Frees the caches of idle links.
    pub fn shrink(&mut self) {
        for link in self.links.values_mut() {
            match link {
                Link::Incoming(link) => link.prepared = Default::default(),
                Link::Outgoing(link) => link.prefix = Default::default(),
                Link::Attaching(_) | Link::Detached { .. } => {}
            }
        }
    }

    pub(super) fn tick_queues(&mut self, io: &mut Io) -> Result<(), Fault> {
        self.queues.tick(&mut io.outputs);
        self.write_outputs(io)
    }

    fn write_outputs(&mut self, io: &mut Io) -> Result<(), Fault> {
        let mut outputs = std::mem::take(&mut io.outputs);
        for output in outputs.drain(..) {
            match output {
                Output::Deliver(delivered) => self.deliver(delivered, io)?,
                Output::Credit { tag, event } => self.credit_event(handle_of(&tag), event, io)?,
                Output::Cancelled { tag } => {
                    let handle = handle_of(&tag);
                    if let Some(Link::Outgoing(link)) = self.links.get(&handle)
                        && let Origin::Queue(queue) = &link.origin
                    {
                        self.fail(handle, deleted(queue), io)?;
                    }
                }
                Output::Failed { tag, reason } => {
                    self.fail(handle_of(&tag), Fault::new(condition::PRECONDITION_FAILED, reason), io)?;
                }
                Output::TimedOut { tag: Some(tag), queue, count } => {
                    let text = format!("{count} deliveries from queue '{}' exceeded the consumer timeout", queue.name);
                    self.fail(handle_of(&tag), Fault::new(condition::PRECONDITION_FAILED, text), io)?;
                }
                Output::TimedOut { tag: None, .. } => {}
            }
        }
        io.outputs = outputs;
        Ok(())
    }

    fn credit_event(&mut self, handle: u32, event: CreditEvent, io: &mut Io) -> Result<(), Fault> {
        let Some(Link::Outgoing(link)) = self.links.get_mut(&handle) else { return Ok(()) };
        match event {
            CreditEvent::Attached => {
                link.unsent_attach.take().into_iter().for_each(|reply| io.send(self.channel, &reply))
            }
            CreditEvent::Locked => {
                return self.fail(
                    handle,
                    Fault::new(condition::RESOURCE_LOCKED, "the queue has an exclusive consumer"),
                    io,
                );
            }
            CreditEvent::State { available, drained, active } => {
                self.windows.send_flow(link.report(available, drained, active), io)
            }
            CreditEvent::Released { delivery_tags } => {
                if let (Origin::Queue(queue), count @ 1..) = (&link.origin, delivery_tags.len()) {
                    let client = &self.cx.connection.info;
                    log_client!(
                        warn,
                        client,
                        queue = &*queue.name,
                        count,
                        "consumer timed out; requeued its deliveries"
                    );
                }
                self.report_released(&delivery_tags, io)
            }
        }
        Ok(())
    }
}
