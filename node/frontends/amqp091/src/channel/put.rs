//! Puts: publishes that go to one queue and keep the address that they had in another broker.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use warren_broker::moves::{Moved, Put, check_dead_letter_route, is_deliverable, queue_config, queue_mark};
use warren_broker::operations::QueueSpec;
use warren_broker::publisher::adopt_deaths;
use warren_broker::{BrokerError, PublishOptions, Route};
use warren_metastore::records::Hold;
use warren_proto::amqp091::{
    ExchangeDeclare, ExchangeDeclareOk, FieldTable, FieldValue, Original, PUT_EXCHANGE, PropertiesRef, ProtocolError,
    PutTerms, QueueDeclare, QueueDeclareOk, ReplyCode, ShortStr,
};
use warren_proto::message::{Format, Message};

use super::{Channel, Context, MethodReply};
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
        let terms = PutTerms::read(envelope).ok_or_else(invalid_envelope)?;

        let PutTerms { head, delivery_count, expires_at, due_at, after_previous } = terms;
        let message = match head {
            Some(head) => stored(&head, &body).ok_or_else(invalid_envelope)?,
            None => {
                let Original { exchange, routing_key, properties } =
                    Original::read(envelope).ok_or_else(invalid_envelope)?;
                PropertiesRef::locate(properties)?;
                adopt_deaths(Message::published(
                    Format::Annotated,
                    arena,
                    exchange,
                    routing_key,
                    properties,
                    false,
                    body,
                ))?
            }
        };

        let put = if after_previous { Put::AfterPrevious } else { Put::WithinLimit };
        let message = self.publisher.put(&route, Moved { message, delivery_count, expires_at, due_at }, put);
        let options = PublishOptions { token: self.session.next_token(), mandatory: false };
        self.session.submit(&route, message, options).map_err(from_broker)
    }

    /// Replies to a passive declare of the exchange of exact puts. Its arguments ask whether a queue is ready for them.
    pub(super) async fn offer_exact_puts(
        &mut self,
        declare: &ExchangeDeclare,
        context: &Context,
    ) -> Result<MethodReply, ProtocolError> {
        let reply = self.offer_puts(declare)?;
        let broker = &context.broker;

        // An exchange's holding queue is normally created with it. The one for MQTT's `$delayed` is created on first
        // use.
        if let Some(name) = declare.arguments.get("delays-for").and_then(FieldValue::as_str)
            && let Some(exchange) = broker.metadata().exchange(&context.caller.vhost, name)
        {
            self.publisher.with_backend(|publisher| publisher.route(name, &[], None)).await.map_err(from_broker)?;
            broker.topology().ensure_holding_queue(&exchange, Hold::Delay).await.map_err(from_broker)?;
        }

        if let Some(queue) = declare.arguments.get("dead-letters-of").and_then(FieldValue::as_str) {
            let route = self.route_put(queue).await.map_err(from_broker)?;
            let [any_of, all_of] = ["binding-keys", "required-keys"].map(|argument| {
                let keys = declare.arguments.get(argument).and_then(FieldValue::as_array).unwrap_or_default();
                keys.iter().filter_map(FieldValue::as_str).collect::<Vec<&str>>()
            });
            check_dead_letter_route(broker, &route.queues[0], &any_of, &all_of)
                .map_err(|missing| ProtocolError::new(ReplyCode::PreconditionFailed, missing.to_string()))?;
        }

        if let Some(queue) = declare.arguments.get("lifetimes-of").and_then(FieldValue::as_str) {
            let route = self.route_put(queue).await.map_err(from_broker)?;
            let config = queue_config(broker, &route.queues[0]);
            check_lifetime(declare, "message-ttl", config.message_ttl_ms)?;
            check_lifetime(declare, "expires", config.expires_ms)?;
        }
        Ok(reply)
    }

    /// Returns the mark of the queue that the argument `mark-of` names, base64-encoded in the reply's queue name. The
    /// user must be allowed to put messages into that queue, or to declare it passively.
    pub(super) async fn read_mark(
        &mut self,
        declare: &QueueDeclare,
        context: &Context,
    ) -> Result<QueueDeclareOk, ProtocolError> {
        let name = declare.arguments.get("mark-of").and_then(FieldValue::as_str).unwrap_or_default();
        let Context { broker, caller, .. } = context;
        if self.route_put(name).await.is_err() {
            let spec = QueueSpec {
                name: name.to_owned(),
                passive: true,
                durable: false,
                exclusive: false,
                auto_delete: false,
                nowait: true,
                arguments: FieldTable::new(),
            };
            broker.topology().queue_declare_waiting(caller, spec).await.map_err(from_broker)?;
        }

        let queue = broker.metadata().queue_target(&caller.vhost, name);
        let queue =
            queue.ok_or_else(|| ProtocolError::new(ReplyCode::NotFound, format!("no mark of queue '{name}'")))?;

        // An unavailable queue closes only the channel.
        let refusal = |text: String| ProtocolError::new(ReplyCode::PreconditionFailed, text);
        let mark = queue_mark(broker, &queue).await.map_err(|error| refusal(error.to_string()))?;
        let mark = mark.ok_or_else(|| refusal("the queue has no mark".to_owned()))?;
        Ok(QueueDeclareOk { queue: ShortStr::truncated(&STANDARD.encode(mark.to_bytes())), ..Default::default() })
    }

    async fn route_put(&mut self, queue: &str) -> Result<Route, BrokerError> {
        self.publisher.with_backend(|publisher| publisher.route_put(queue)).await
    }

    /// Replies to a passive declare of the exchange of puts.
    pub(super) fn offer_puts(&self, declare: &ExchangeDeclare) -> Result<MethodReply, ProtocolError> {
        self.publisher.check_put().map_err(from_broker)?;
        Ok(if declare.nowait { MethodReply::Silence } else { MethodReply::Method(ExchangeDeclareOk::default().into()) })
    }
}

/// Fails if the queue's `limit_ms` is shorter than the lifetime that the declare asks for in its argument `key`. A
/// missing or invalid argument asks for an unlimited lifetime.
fn check_lifetime(question: &ExchangeDeclare, key: &str, limit_ms: Option<u64>) -> Result<(), ProtocolError> {
    let wanted = question.arguments.get(key).and_then(FieldValue::as_int).and_then(|ms| u64::try_from(ms).ok());
    match limit_ms.filter(|ms| wanted.is_none_or(|wanted| *ms < wanted)) {
        Some(ms) => Err(ProtocolError::new(ReplyCode::PreconditionFailed, format!("the queue's {key} is {ms} ms"))),
        None => Ok(()),
    }
}

/// Rebuilds a message from the head and body that another Warren broker stored. `None` if they are invalid.
fn stored(head: &[u8], body: &[u8]) -> Option<Message> {
    let message = Message::parse([head, body].concat().into()).ok()?;
    // Reject a message whose stored exchange is the put exchange. Forwarding such a message to its own exchange would
    // be treated as another put.
    (message.meta_size() == head.len() && message.exchange() != PUT_EXCHANGE && is_deliverable(&message))
        .then_some(message)
}

fn invalid_envelope() -> ProtocolError {
    let text = "a direct enqueue needs valid headers 'exchange', 'routing-key' and 'properties', or 'head'";
    ProtocolError::new(ReplyCode::PreconditionFailed, text)
}
