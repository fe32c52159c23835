//! Puts: publishes that go to one queue and keep the address that they had in another broker.

use bytes::{Bytes, BytesMut};
use warren_broker::publisher::adopt_deaths;
use warren_broker::{Attributes, PublishOptions, QueuedMessage};
use warren_proto::amqp091::{ExchangeDeclare, ExchangeDeclareOk, Original, PropertiesRef, ProtocolError, ReplyCode};
use warren_proto::message::Message;

use super::{Channel, MethodReply};
use crate::errors::from_broker;

impl Channel {
    /// Hands the message in an envelope to its queue. It is never cached, so each one is authorised.
    pub(super) fn put(
        &mut self,
        queue: &str,
        envelope: &PropertiesRef<'_>,
        body: Bytes,
        arena: &mut BytesMut,
    ) -> Result<(), ProtocolError> {
        let route = self.publisher.route_put(queue).map_err(from_broker)?;
        let Original { exchange, routing_key, properties } = Original::read(envelope).ok_or_else(|| {
            let text = "a put needs valid headers 'exchange', 'routing-key' and 'properties'";
            ProtocolError::new(ReplyCode::PreconditionFailed, text)
        })?;
        self.publisher.check_readable(routing_key, &PropertiesRef::locate(properties)?).map_err(from_broker)?;
        let format = self.publisher.format();
        let message = adopt_deaths(Message::published(format, arena, exchange, routing_key, properties, false, body))?;
        let attributes =
            Attributes { delivery_count: 0, priority: message.priority(), ttl_ms: message.expiration_ms() };
        let message = QueuedMessage { head: message.head().clone(), body: message.body().clone(), attributes };
        let options = PublishOptions { token: self.session.next_token(), mandatory: false };
        self.session.submit(&route, message, options).map_err(from_broker)
    }

    /// Replies to a passive declare of the exchange of puts.
    pub(super) fn offer_puts(&self, declare: &ExchangeDeclare) -> Result<MethodReply, ProtocolError> {
        self.publisher.check_put().map_err(from_broker)?;
        Ok(if declare.nowait { MethodReply::Silence } else { MethodReply::Method(ExchangeDeclareOk::default().into()) })
    }
}
