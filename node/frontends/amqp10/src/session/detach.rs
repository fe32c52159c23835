//! Ends links, at the client's request or with an error.

use warren_broker::HomeStatus;
use warren_broker::access::{Permission, Resource};
use warren_metastore::projections::QueueTarget;
use warren_proto::amqp10::{Attach, Decode, Detach, Value, condition};

use super::outgoing::consumer_tag;
use super::{Io, Link, Session, unattached};
use crate::fault::Fault;
use crate::settings::ErrorScope;
use crate::terminus::{Destination, Origin, TOPIC_EXCHANGE};

impl Session {
    /// Links cannot be resumed, so `closed` is only echoed.
    pub(super) fn detach(&mut self, detach: &Detach<'_>, io: &mut Io) -> Result<(), Fault> {
        if !self.links.contains_key(&detach.handle) {
            return Err(unattached(detach.handle));
        }
        self.remove_link(&Detach { error: None, ..*detach }, io);
        Ok(())
    }

    /// Detaches a link with an error, or passes on an error that ends the session.
    pub(super) fn fail(&mut self, handle: u32, fault: Fault, io: &mut Io) -> Result<(), Fault> {
        if fault.scope == ErrorScope::Session {
            return Err(fault);
        }
        fault.log(&self.cx.connection.info, "link detached with an error");
        let credit = self.remove_link(&Detach { handle, closed: true, error: Some(fault.error()) }, io);
        self.links.insert(handle, Link::Detached { credit });
        Ok(())
    }

    /// Returns how many deliveries the client may still complete on the link.
    fn remove_link(&mut self, detach: &Detach<'_>, io: &mut Io) -> u32 {
        self.write_outcomes(io);
        let mut credit = 0;
        match self.links.remove(&detach.handle) {
            None => return 0,
            Some(Link::Detached { credit }) => return credit,
            Some(Link::Attaching(link)) => {
                let refusal = link.refusal(io);
                io.send(self.channel, &refusal);
            }
            // Add one credit for a delivery that may be partly received.
            Some(Link::Incoming(link)) => credit = link.credit + 1,
            Some(Link::Outgoing(link)) => {
                if let Some(Ok(reply)) = link.unsent_attach.as_ref().map(|reply| Attach::decode(reply.value())) {
                    io.send(self.channel, &Attach { source: Value::Null, ..reply });
                }
                self.browsers.remove(&detach.handle);
                self.windows.forget(detach.handle, &mut self.queues, io);
                self.queues.remove_consumer(&consumer_tag(detach.handle));
            }
        }
        self.leave_pair(detach.handle);
        io.send(self.channel, detach);
        self.links_changed(io);
        credit
    }

    /// Ends the links whose queue is deleted or unreachable, and consumers that have lost their permission.
    pub fn check_links(&mut self, permissions_changed: bool, io: &mut Io) -> Result<(), Fault> {
        let faults = self
            .links
            .iter()
            .filter_map(|(handle, link)| Some((*handle, self.check_link(link, permissions_changed).err()?)));
        let faults: Vec<_> = faults.collect();
        faults.into_iter().try_for_each(|(handle, fault)| self.fail(handle, fault, io))
    }

    fn check_link(&self, link: &Link, permissions_changed: bool) -> Result<(), Fault> {
        let broker = &self.cx.broker;
        let refreshed = permissions_changed && self.cx.caller.user.revision() > 0;
        let may_write = |exchange: &str| self.cx.recheck(Permission::Write, Resource::Exchange(exchange));
        match link {
            Link::Incoming(link) => match &link.destination {
                // Detach from a deleted queue only after pending operations and publishes have been answered. A client
                // that deleted the queue must get its response first, because some clients raise an error at the
                // detach.
                Destination::Queue(queue)
                    if self.operations == 0
                        && !broker.metadata().has_queue(queue.group)
                        && !self.queues.has_publishes_for(queue.group) =>
                {
                    Err(deleted(queue))
                }
                Destination::Queue(_) if refreshed => may_write(""),
                Destination::Exchange { name, .. } if refreshed => may_write(name),
                Destination::Topic(_) if refreshed => may_write(TOPIC_EXCHANGE),
                _ => Ok(()),
            },
            Link::Outgoing(link) => match &link.origin {
                // Fail the link if the queue's node is lost, unless the link is still attaching and may wait for the
                // crashed node to return.
                Origin::Queue(queue)
                    if broker.router().home_status(queue) == HomeStatus::Lost
                        && !(link.unsent_attach.is_some()
                            && broker.router().waits_for_home(queue, link.created_at)) =>
                {
                    let text = format!("the node of queue '{}' in vhost '{}' is down", queue.name, queue.vhost);
                    Err(Fault::new(condition::ILLEGAL_STATE, text))
                }
                Origin::Queue(queue) if permissions_changed => {
                    broker.access().recheck_queue(&self.cx.caller.user, queue).map_err(|error| self.cx.fault(error))
                }
                _ => Ok(()),
            },
            Link::Attaching(_) | Link::Detached { .. } => Ok(()),
        }
    }
}

pub(super) fn deleted(queue: &QueueTarget) -> Fault {
    Fault::new(condition::RESOURCE_DELETED, format!("queue '{}' in vhost '{}' was deleted", queue.name, queue.vhost))
}
