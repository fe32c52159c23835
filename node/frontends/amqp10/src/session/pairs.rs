//! Link pairs to the management node. Each executes its requests one at a time, in order.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use warren_proto::amqp10::{Accepted, Attach, Decode, Role, SenderSettleMode, Source, Target, Value, condition};

use super::confirms::write_dispositions;
use super::incoming::Delivery;
use super::{Completion, Io, Link, Session};
use crate::fault::Fault;
use crate::management;
use crate::terminus::{Destination, Node, Origin};

/// Two links with the same name and client address.
#[derive(Default)]
pub struct Pair {
    id: u32,
    name: String,
    address: Option<String>,
    request_link: Option<u32>,
    response_link: Option<u32>,
    /// The first is being executed.
    requests: VecDeque<Bytes>,
    /// How many of the first requests have lost their response link. A new link has granted no credit for them.
    orphans: usize,
    flow: Option<DueFlow>,
}

/// The reply to a drain or an echo on the response link.
#[derive(Clone, Copy)]
struct DueFlow {
    drain: bool,
    /// Responses that go first.
    behind: usize,
}

impl Pair {
    /// Responses that the response link's credit is promised to.
    fn promised(&self) -> usize {
        self.requests.len() - self.orphans
    }

    pub fn queued_bytes(&self) -> usize {
        self.requests.iter().map(Bytes::len).sum()
    }
}

impl Session {
    /// Adds a link to its pair. `None` if it is not for the management node.
    pub(super) fn join_pair(&mut self, attach: &Attach<'_>) -> Option<Result<Node, Fault>> {
        let source = Source::decode(attach.source).unwrap_or_default().address;
        let target = Target::decode(attach.target).unwrap_or_default().address;
        let (node, client) = if attach.role == Role::Sender { (target, source) } else { (source, target) };
        (node == Some(management::ADDRESS)).then(|| self.add_half(attach, client))
    }

    fn add_half(&mut self, attach: &Attach<'_>, address: Option<&str>) -> Result<Node, Fault> {
        if attach.properties.get("paired") != Some(Value::Bool(true)) {
            return Err(Fault::invalid("a link to /management needs the property paired=true"));
        }
        if attach.role == Role::Sender && attach.snd_settle_mode != SenderSettleMode::Settled {
            return Err(Fault::invalid("a link to /management needs snd-settle-mode settled"));
        }
        let at = self.pairs.iter().position(|pair| pair.name == attach.name).unwrap_or_else(|| {
            let name = attach.name.to_owned();
            let address = address.map(str::to_owned);
            self.pairs.push(Pair { id: self.last_serial, name, address, ..Pair::default() });
            self.pairs.len() - 1
        });
        let pair = &mut self.pairs[at];
        let (half, node) = match attach.role {
            Role::Sender => (&mut pair.request_link, Node::Destination(Destination::Management)),
            Role::Receiver => (&mut pair.response_link, Node::Origin(Origin::Management)),
        };
        if half.is_some() || pair.address.as_deref() != address {
            let text = format!("link pair '{}' has this half already, or another address", attach.name);
            return Err(Fault::new(condition::PRECONDITION_FAILED, text));
        }
        *half = Some(attach.handle);
        Ok(node)
    }

    pub(super) fn leave_pair(&mut self, handle: u32) {
        self.pairs.retain_mut(|pair| {
            pair.request_link.take_if(|link| *link == handle);
            if pair.response_link.take_if(|link| *link == handle).is_some() {
                pair.orphans = pair.requests.len();
                pair.flow = None;
            }
            pair.request_link.or(pair.response_link).is_some()
        });
    }

    pub(super) fn request(
        &mut self,
        handle: u32,
        delivery: Delivery,
        message: &[u8],
        io: &mut Io,
    ) -> Result<(), Fault> {
        let Some(at) = self.pairs.iter().position(|pair| pair.request_link == Some(handle)) else { return Ok(()) };
        let pair = &mut self.pairs[at];
        let Some(Link::Outgoing(responses)) = pair.response_link.and_then(|handle| self.links.get(&handle)) else {
            return Err(Fault::new(condition::PRECONDITION_FAILED, "the response link is not attached"));
        };
        if responses.credit as usize <= pair.promised() || pair.flow.is_some_and(|flow| flow.drain) {
            return Err(Fault::new(condition::PRECONDITION_FAILED, "the response link has no credit"));
        }
        write_dispositions(self.channel, (!delivery.settled).then_some(delivery.id), Accepted {}, io);
        pair.requests.push_back(Bytes::copy_from_slice(message));
        if pair.requests.len() == 1 {
            self.execute_next(at, io);
        }
        Ok(())
    }

    fn execute_next(&mut self, at: usize, io: &mut Io) {
        let Some(request) = self.pairs[at].requests.front().cloned() else { return };
        let cx = Arc::clone(&self.cx);
        let session = self.id();
        let pair = self.pairs[at].id;
        self.operations += 1;
        io.operations.push(Box::pin(async move {
            (session, Completion::Responded { pair, response: management::execute(&cx, &request).await })
        }));
    }

    /// A request link gets no credit while its requests, or the session's output, pile up.
    pub(super) fn pace_requests(&mut self, at: usize) {
        let pair = &self.pairs[at];
        if let Some(Link::Incoming(link)) = pair.request_link.and_then(|handle| self.links.get_mut(&handle)) {
            link.unconfirmed = pair.requests.len() as u32;
            link.paused = self.windows.is_backlogged();
            link.note_if_low(&mut self.low_on_credit);
        }
    }

    /// Takes a `flow` of a response link. It replaces an earlier one that has no reply yet.
    pub(super) fn response_flow(&mut self, handle: u32, drain: bool, echo: bool, io: &mut Io) {
        let Some(at) = self.pairs.iter().position(|pair| pair.response_link == Some(handle)) else { return };
        let pair = &mut self.pairs[at];
        match &mut pair.flow {
            _ if drain || echo => pair.flow = Some(DueFlow { drain, behind: pair.promised() }),
            Some(flow) => flow.drain = false,
            None => {}
        }
        self.send_due_flow(at, io);
    }

    fn send_due_flow(&mut self, at: usize, io: &mut Io) {
        let pair = &mut self.pairs[at];
        if let Some(flow) = pair.flow.take_if(|flow| flow.behind == 0 || pair.requests.is_empty())
            && let Some(Link::Outgoing(link)) = pair.response_link.and_then(|handle| self.links.get_mut(&handle))
        {
            self.windows.send_flow(link.report(0, flow.drain, None), io);
        }
    }

    pub(super) fn responded(&mut self, pair: u32, response: Result<Bytes, Fault>, io: &mut Io) -> Result<(), Fault> {
        let Some(at) = self.pairs.iter().position(|candidate| candidate.id == pair) else { return Ok(()) };
        self.pairs[at].requests.pop_front();
        let Pair { request_link, response_link, .. } = self.pairs[at];
        let response = match response {
            Ok(response) => response,
            Err(fault) => {
                self.pairs[at].requests.clear();
                self.pairs[at].orphans = 0;
                self.send_due_flow(at, io);
                return request_link.or(response_link).map_or(Ok(()), |handle| self.fail(handle, fault, io));
            }
        };

        self.execute_next(at, io);
        if self.pairs[at].orphans > 0 {
            self.pairs[at].orphans -= 1;
            return Ok(());
        }

        let Some(handle) = response_link else { return Ok(()) };
        let Some(Link::Outgoing(link)) = self.links.get_mut(&handle) else { return Ok(()) };
        match link.admit(response.len(), None) {
            Ok(envelope) => self.windows.send(envelope, &[], response, &mut self.queues, io),
            Err(fault) => return self.fail(handle, fault, io),
        }

        if let Some(flow) = &mut self.pairs[at].flow {
            flow.behind -= 1;
        }
        self.send_due_flow(at, io);
        Ok(())
    }
}
