//! SEND: checks a message, declares what it needs, and publishes it.

use bytes::Bytes;
use warren_broker::error::no_queue;
use warren_broker::operations::{QueueDeclared, QueueSpec};
use warren_broker::{Attributes, BrokerError, PublishOptions, QueuedMessage, Route};
use warren_connection::Demand;
use warren_proto::amqp091::{Properties, PropertiesRef};
use warren_proto::message::{Format, Message, parse_expiration};
use warren_proto::stomp::{Destination, Frame, Headers, InvalidHeader, properties};

use super::{Connection, Scratch};
use crate::arguments::{self, Defaults};
use crate::fault::{End, Fault};

/// Memory that the heads of messages are built in at a time.
const ARENA: usize = 16 << 10;

/// What the headers of a SEND come to.
pub struct Envelope<'a> {
    pub destination: Destination<'a>,
    properties: Properties,
    attributes: Attributes,
}

impl Connection {
    pub(super) fn envelope<'a>(&self, frame: &Frame, headers: &'a Headers<'_>) -> Result<Envelope<'a>, Fault> {
        let destination = arguments::destination(headers)?;
        if headers.get("message-id").is_some() {
            return Err(
                InvalidHeader { name: "message-id", expected: "left out of a SEND; use amqp-message-id" }.into()
            );
        }
        if let Some(name) = ["CC", "BCC"].into_iter().find(|name| headers.get(name).is_some()) {
            return Err(Fault::Unacceptable(InvalidHeader { name, expected: "an array, which STOMP cannot express" }));
        }
        let size = frame.body.len();
        let limit = self.stomp.settings.max_message_size;
        if size > limit {
            return Err(Fault::MessageTooLarge { size, limit });
        }
        let properties = properties::from_headers(headers)?;
        if let Some(claimed) = &properties.user_id {
            self.publisher.check_user_id(claimed.as_bytes())?;
        }
        let invalid =
            |_| Fault::Unacceptable(InvalidHeader { name: "expiration", expected: "a number of milliseconds" });
        let ttl_ms = properties.expiration.as_deref().map(parse_expiration).transpose().map_err(invalid)?;
        let attributes = Attributes { delivery_count: 0, priority: properties.priority, ttl_ms };
        Ok(Envelope { destination, properties, attributes })
    }

    pub(super) async fn send(&mut self, frame: &Frame, headers: &Headers<'_>) -> Result<(), End> {
        let (mut route, mut message) = self.prepare_send(frame, headers).await?;
        if route.is_empty() && Box::pin(self.require_queue(headers)).await? {
            (route, message) = Box::pin(self.prepare_send(frame, headers)).await?;
        }
        while !self.gate.admit(&route) {
            self.socket.held_bytes = frame.size();
            Box::pin(self.wait_out(|_| Demand::default())).await?;
            self.socket.held_bytes = 0;
            // Bindings and permissions may have changed during the wait.
            (route, message) = Box::pin(self.prepare_send(frame, headers)).await?;
        }

        let needs_confirm = headers.get("receipt").or(headers.get("transaction")).is_some();
        let token = needs_confirm.then(|| self.receipts.next_token());
        Ok(self.session.submit(&route, message, PublishOptions { token, mandatory: false }).map_err(Fault::from)?)
    }

    /// Fails if a SEND asks for a receipt and its `/amq/queue` does not exist, since STOMP has no other way to return a
    /// message. Returns true if it has found the queue. A `/reply-queue` ends with its requester, which must not cost
    /// the server its connection.
    async fn require_queue(&mut self, headers: &Headers<'_>) -> Result<bool, Fault> {
        let is_reply = headers.get("destination").is_some_and(|text| text.starts_with(b"/reply-queue/"));
        let Destination::ExistingQueue(name) = arguments::destination(headers)? else { return Ok(false) };
        if is_reply || headers.get("receipt").is_none() {
            return Ok(false);
        }

        let metadata = self.stomp.broker.metadata();
        let vhost = &self.caller.vhost;
        let found = self.socket.while_waiting(metadata.find(|| metadata.queue_target(vhost, &name))).await;
        found.map(|_| true).ok_or_else(|| no_queue(vhost, &name).into())
    }

    /// Declares the queues that a SEND needs, and returns its routed message.
    pub(super) async fn prepare_send(
        &mut self,
        frame: &Frame,
        headers: &Headers<'_>,
    ) -> Result<(Route, QueuedMessage), Fault> {
        let mut envelope = self.envelope(frame, headers)?;
        if let Destination::Queue(name) = &envelope.destination
            && !self.has_declared(name)
        {
            Box::pin(self.declare_for(&envelope.destination, headers)).await?;
        }
        if let Some(reply_to) = envelope.properties.reply_to.as_mut().filter(|to| to.starts_with("/temp-queue/")) {
            *reply_to = Box::pin(self.temporary_queue(reply_to)).await?;
        }
        loop {
            match self.route(&envelope, frame.body.clone()) {
                Err(_) if self.publisher.awaits_backend() => {}
                outcome => return outcome,
            }
            Box::pin(self.ask_backend()).await?;
        }
    }

    /// Waits for the backend's decision on a SEND. Pending deliveries and receipts are sent first, as they are before a
    /// declare.
    async fn ask_backend(&mut self) -> Result<(), Fault> {
        self.catch_up(None)?;
        self.flush()?;
        self.socket.while_waiting(self.publisher.ask_backend()).await;
        Ok(())
    }

    fn route(&mut self, envelope: &Envelope<'_>, body: Bytes) -> Result<(Route, QueuedMessage), Fault> {
        let Scratch { arena, properties: block, .. } = &mut self.scratch;
        block.clear();
        envelope.properties.encode(block);
        let properties = PropertiesRef::locate(block).unwrap_or(PropertiesRef::EMPTY);
        let (exchange, key) = envelope.destination.address(&self.stomp.settings.topic_exchange);
        let route = self.publisher.route(exchange, &[key.as_bytes()], Some(&properties))?;
        if arena.capacity() == 0 {
            arena.reserve(ARENA);
        }
        let message = Message::published(Format::Annotated, arena, exchange, key.as_bytes(), block, false, body);
        let message = QueuedMessage {
            head: message.head().clone(),
            body: message.body().clone(),
            attributes: envelope.attributes,
        };
        Ok((route, message))
    }

    /// Whether the connection has declared a queue of this name, and that still exists.
    pub(super) fn has_declared(&self, name: &str) -> bool {
        let target = self.stomp.broker.metadata().queue_target(&self.caller.vhost, name);
        target.is_some_and(|target| self.declared.contains(&target.group))
    }

    /// Declares the queue of a frame's destination. A queue that the same frame has created with the legacy defaults is
    /// accepted as it is, so that its clients keep working after an upgrade or a migration.
    ///
    /// The defaults are not chosen from the queue's record beforehand: this node's metadata may be behind, and another
    /// client may create or delete the queue before the declare. So the declare's own conflict decides.
    pub(super) async fn declare_for(
        &mut self,
        destination: &Destination<'_>,
        headers: &Headers<'_>,
    ) -> Result<QueueDeclared, Fault> {
        let mut spec = arguments::queue(destination, headers, Defaults::Lasting)?;
        if let Some(name) = self.own_queue(destination, headers, &spec.name)? {
            spec.name = name;
        }
        let name = spec.name.clone();
        let declared = match self.declare(spec).await {
            Err(fault) if fault.is_lifetime_conflict() => {
                self.declare(QueueSpec { name, ..arguments::queue(destination, headers, Defaults::Legacy)? }).await
            }
            declared => declared,
        };

        let has_met_durable = || {
            let Destination::Queue(name) = destination else { return false };
            let queue = self.stomp.broker.metadata().queue(&self.caller.vhost, name);
            headers.flag("durable") == Some(false) && queue.is_some_and(|queue| queue.durable)
        };
        declared.map_err(|fault| match fault {
            Fault::Broker(error @ (BrokerError::ResourceLocked(_) | BrokerError::PreconditionFailed(_)))
                if has_met_durable() =>
            {
                Fault::DurableQueue(error)
            }
            fault => fault,
        })
    }

    /// Declares a queue. The declare is not interrupted if the client leaves: an exclusive queue would outlive its
    /// connection.
    pub(super) async fn declare(&mut self, spec: QueueSpec) -> Result<QueueDeclared, Fault> {
        // Handle events and flush first. Frames keep arriving during a declare, so a long run of declares would
        // otherwise starve deliveries and receipts.
        self.catch_up(None)?;
        self.flush()?;
        let topology = self.stomp.broker.topology();
        let metadata = self.stomp.broker.metadata();
        let queue = self.socket.while_waiting(topology.queue_declare(&self.caller, spec)).await?;
        if self.declared.len() == self.declared.capacity() {
            self.declared.retain(|group| metadata.has_queue(*group));
            self.declared.reserve(self.declared.len());
        }
        self.declared.extend(metadata.queue_target(&self.caller.vhost, &queue.name).map(|target| target.group));
        Ok(queue)
    }
}
