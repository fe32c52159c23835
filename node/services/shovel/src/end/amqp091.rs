//! An end at another broker, over AMQP 0-9-1.

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use warren_client::Uri;
use warren_client::amqp091::{self as client, Client};
use warren_proto::amqp091::{
    BasicAck, BasicCancel, BasicConsume, BasicNack, BasicQos, ConfirmSelect, Content, FieldTable, Method,
    QueueDeclareOk, RawPublish, ShortStr,
};
use warren_proto::message::{DeliveryCounts, Format, Message};

use super::returns::Returns;
use super::topology::short;
use super::{Delivery, End, Event, Sink, Subscription, acks};
use crate::error::{Error, Result};
use crate::unroutable::OnUnroutable;

/// Bytes that are allocated at a time for the heads of messages.
const ARENA: usize = 16 << 10;
/// The capability that keeps Warren from making a dead letter or a second copy of a retry. RabbitMQ ignores it.
const RETRIES_REJECTED: &str = "retries_rejected_publishes";

pub struct Remote {
    client: Client,
    arena: BytesMut,
    consumer: Option<ShortStr>,
    is_to_exchange: bool,
    mandatory: bool,
    /// Set if a return concerns one message. Otherwise it means that the destination queue is gone.
    returns: Option<Returns>,
    published: u64,
    max_body: usize,
    /// The first delivery that was over `max_body`. Those stay unacknowledged.
    first_left: u64,
}

impl Remote {
    #[warren_env::boxed]
    pub async fn open(uri: &Uri, name: &str) -> Result<Self> {
        Ok(Remote::new(Client::open_with(uri, name, &[RETRIES_REJECTED]).await?))
    }

    pub fn new(client: Client) -> Self {
        Remote {
            client,
            arena: BytesMut::new(),
            consumer: None,
            is_to_exchange: false,
            mandatory: false,
            returns: None,
            published: 0,
            max_body: usize::MAX,
            first_left: u64::MAX,
        }
    }

    /// Leaves larger messages at the broker, so that they hold up no others.
    pub fn leaving_above(self, max_body: usize) -> Self {
        Remote { max_body, ..self }
    }

    fn translate(&mut self, event: client::Event, events: &mut Vec<Event>) -> Result {
        match event {
            client::Event::Delivery(Content { method, properties, body }) => {
                if self.arena.capacity() < ARENA / 16 {
                    self.arena.reserve(ARENA);
                }
                let exchange = &method.exchange;
                let key = method.routing_key.as_bytes();
                let message =
                    Message::published(Format::Annotated, &mut self.arena, exchange, key, &properties, false, body);
                // On a first delivery, the header is left over from another queue.
                let count = method.redelivered.then(|| message.header("x-delivery-count")).flatten();
                let failures = count.and_then(|count| u32::try_from(count.as_int()?).ok()).unwrap_or(0);
                let delivery =
                    Delivery { tag: method.delivery_tag, redelivered: method.redelivered, failures, message };
                events.push(Event::Delivery(delivery));
            }
            client::Event::Confirm { tag, multiple, accepted } => {
                let range = if multiple { 0..=tag } else { tag..=tag };
                match &mut self.returns {
                    Some(returns) if accepted => returns.confirm(range, events),
                    None if accepted => events.push(Event::Confirmed(range)),
                    returns => {
                        returns.iter_mut().for_each(|returns| returns.reject(range.clone()));
                        events.push(Event::Rejected(range));
                    }
                }
            }
            client::Event::Returned(returned) => {
                self.returns.as_mut().ok_or(Error::Unroutable)?.note_returned(returned)
            }
            client::Event::Cancelled => return Err(Error::Cancelled),
        }
        Ok(())
    }
}

impl End for Remote {
    fn server_properties(&self) -> FieldTable {
        self.client.server_properties().clone()
    }

    fn apply(&mut self, methods: Vec<Method>) -> BoxFuture<'_, Result<QueueDeclareOk>> {
        Box::pin(async move {
            methods.iter().for_each(|method| self.client.request(method));
            let mut declared = QueueDeclareOk::default();
            for _ in methods {
                match self.client.reply().await {
                    Ok(Method::QueueDeclareOk(reply)) => declared = reply,
                    Ok(_) => {}
                    Err(error @ client::Error::ChannelClosed(..)) => {
                        self.client.open_channel().await?;
                        return Err(error.into());
                    }
                    Err(error) => return Err(error.into()),
                }
            }
            Ok(declared)
        })
    }

    fn subscribe<'a>(&'a mut self, subscription: &'a Subscription<'_>) -> BoxFuture<'a, Result> {
        Box::pin(async move {
            let qos = BasicQos { prefetch_count: subscription.prefetch, ..Default::default() };
            let consume = BasicConsume {
                queue: short(subscription.queue),
                consumer_tag: short(subscription.tag),
                arguments: subscription.marked_arguments(),
                ..Default::default()
            };
            self.consumer = Some(consume.consumer_tag.clone());
            self.apply(vec![qos.into(), consume.into()]).await.map(drop)
        })
    }

    fn resubscribe<'a>(&'a mut self, subscription: &'a Subscription<'_>) -> BoxFuture<'a, Result> {
        Box::pin(async move {
            let old = self.consumer.clone();
            self.subscribe(subscription).await?;
            if let Some(consumer_tag) = old {
                self.client.call(BasicCancel { consumer_tag, nowait: false }).await?;
            }
            Ok(())
        })
    }

    fn unsubscribe(&mut self) -> BoxFuture<'_, Result> {
        Box::pin(async move {
            if let Some(consumer_tag) = self.consumer.take() {
                self.client.call(BasicCancel { consumer_tag, nowait: false }).await?;
            }
            Ok(())
        })
    }

    fn acknowledge(&mut self, tags: &[u64], oldest_kept: u64) {
        acks(tags, oldest_kept.min(self.first_left))
            .for_each(|(delivery_tag, multiple)| self.client.send(BasicAck { delivery_tag, multiple }));
    }

    fn requeue(&mut self, delivery_tag: u64) {
        self.client.send(BasicNack { delivery_tag, multiple: false, requeue: true });
    }

    fn pause(&mut self, paused: bool) {
        self.client.pause(paused);
    }

    fn start_publishing<'a>(&'a mut self, sink: Sink<'a>) -> BoxFuture<'a, Result> {
        Box::pin(async move {
            self.is_to_exchange = matches!(sink, Sink::Exchange(_));
            self.returns = matches!(sink, Sink::Exchange(OnUnroutable::Keep)).then(Returns::default);
            self.mandatory = matches!(sink, Sink::Queue) || self.returns.is_some();
            self.apply(vec![ConfirmSelect::default().into()]).await.map(drop)
        })
    }

    fn publish(&mut self, message: &Message) -> Result<Option<u64>> {
        if !self.client.can_publish() {
            return Ok(None);
        }
        let message = message.clone().into_amqp091();
        let publish = RawPublish {
            exchange: message.exchange(),
            routing_key: message.routing_key(),
            mandatory: self.mandatory,
            immediate: false,
        };
        self.client.publish(
            publish,
            |out| message.write_delivered_properties(DeliveryCounts::default(), out),
            message.body(),
        );
        self.published += 1;
        if let Some(returns) = &mut self.returns {
            returns.note_sent(self.published, message);
        }
        Ok(Some(self.published))
    }

    fn may_repeat_retries(&self) -> bool {
        self.is_to_exchange
    }

    fn is_blocked(&self) -> bool {
        self.client.is_blocked()
    }

    fn flush(&mut self) -> Result {
        Ok(self.client.flush()?)
    }

    fn wait<'a>(&'a mut self, events: &'a mut Vec<Event>) -> BoxFuture<'a, Result> {
        Box::pin(async move {
            let exchanged = if self.client.events().is_empty() { self.client.exchange().await } else { Ok(()) };
            while let Some(event) = self.client.events().pop_front() {
                if let client::Event::Delivery(Content { method, body, .. }) = &event
                    && body.len() > self.max_body
                {
                    tracing::warn!(
                        size = body.len(),
                        "message left at the upstream: it is larger than max_message_size"
                    );
                    self.first_left = self.first_left.min(method.delivery_tag);
                    continue;
                }
                self.translate(event, events)?;
            }
            Ok(exchanged?)
        })
    }

    fn close(mut self: Box<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if self.consumer.is_some() && self.unsubscribe().await.is_ok() {
                // Requeue with a nack before closing. Unlike a lost consumer, a nack does not count towards Warren's
                // delivery limit.
                self.client.send(BasicNack { delivery_tag: 0, multiple: true, requeue: true });
                self.client.close_channel().await;
            }
            self.client.close().await;
        })
    }
}
