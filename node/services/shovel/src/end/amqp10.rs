//! An end at another broker, over AMQP 1.0.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use warren_broker::moves::MOVER_ARGUMENT;
use warren_client::Uri;
use warren_client::amqp10::{self as client, Client, LinkSpec};
use warren_proto::amqp10::{
    Accepted, DeliveryId, DeliveryState, Encode, Encoded, Released, Role, Sections, Symbol, Value, address,
};
use warren_proto::amqp091::{FieldTable, Method, QueueDeclareOk};
use warren_proto::message::Message;

use super::{Delivery, End, Event, Sink, Subscription};
use crate::error::{Error, Result};

const OFFSET_FILTER: Symbol<'static> = Symbol("rabbitmq:stream-offset-spec");
const MAX_WAIT: Duration = Duration::from_secs(60);

pub struct Remote {
    client: Client,
    uri: Uri,
    name: String,
    handle: usize,
    prefetch: u32,
    unsettled: u32,
    /// Whether the link's target is a queue. A released message then counts as rejected rather than unroutable.
    is_to_queue: bool,
    /// The latest delivery id, widened so that it never wraps.
    latest: u64,
    scratch: BytesMut,
}

impl Remote {
    #[warren_env::boxed]
    pub async fn open(uri: &Uri, name: String) -> Result<Self> {
        let client = Client::open_as(uri, 1, &name).await?;
        Ok(Remote {
            client,
            uri: uri.clone(),
            name,
            handle: 0,
            prefetch: 0,
            unsettled: 0,
            is_to_queue: false,
            latest: 1 << 32,
            scratch: BytesMut::new(),
        })
    }

    /// Brokers without RabbitMQ's management node may close the connection, so this takes one of its own.
    async fn declare(&mut self, queue: &str) -> Result {
        let mut client = Client::open_as(&self.uri, 1, &self.name).await?;
        let declared = client.declare_queue(&address::of_queue(queue)).await;
        client.close().await;
        Ok(declared?)
    }
}

fn widen(id: DeliveryId, near: u64) -> u64 {
    near.saturating_add_signed(id.since(DeliveryId(near as u32)).into())
}

fn delivery(tag: u64, encoded: &[u8], arena: &mut BytesMut) -> Result<Event> {
    let sections = Sections::parse(encoded)?;
    let text = |name| sections.annotations.get(name).and_then(Value::as_str).unwrap_or_default();
    let body = Bytes::copy_from_slice(sections.body);
    let message = Message::from_amqp10(arena, text("x-exchange"), text("x-routing-key").as_bytes(), &sections, body);
    let redelivered = sections.header.first_acquirer != Some(true);
    let failures = sections.header.delivery_count.unwrap_or(0);
    Ok(Event::Delivery(Delivery { tag, redelivered, failures, message }))
}

impl End for Remote {
    fn server_properties(&self) -> FieldTable {
        FieldTable::new()
    }

    fn apply(&mut self, methods: Vec<Method>) -> BoxFuture<'_, Result<QueueDeclareOk>> {
        Box::pin(async move {
            for method in methods {
                let Method::QueueDeclare(declare) = method else {
                    return Err(Error::Unsupported("this declaration over AMQP 1.0"));
                };
                // The queue may exist anyway; if not, attaching fails.
                if let Err(error) = self.declare(&declare.queue).await {
                    tracing::warn!(queue = ?declare.queue, %error, "failed to declare a queue over AMQP 1.0");
                }
            }
            Ok(QueueDeclareOk::default())
        })
    }

    fn subscribe<'a>(&'a mut self, subscription: &'a Subscription<'_>) -> BoxFuture<'a, Result> {
        Box::pin(async move {
            let filter = Encoded::map(|map| {
                if let Some(offset) = subscription.arguments.get("x-stream-offset") {
                    let described = map.key(OFFSET_FILTER);
                    described.extend_from_slice(&[0]);
                    OFFSET_FILTER.encode(described);
                    // Name the trait: the inherent method `encode` writes AMQP 0-9-1.
                    Encode::encode(offset, described);
                }
            });
            let properties = Encoded::map(|map| {
                map.entry(Symbol(MOVER_ARGUMENT), Value::Bool(true));
                if let Some(priority) = subscription.arguments.get("x-priority").and_then(|value| value.as_int()) {
                    map.entry(Symbol("rabbitmq:priority"), Value::Int(priority as i32));
                }
            });
            let spec = LinkSpec {
                name: subscription.tag,
                role: Role::Receiver,
                address: subscription.queue,
                settled: false,
                filter: filter.as_map(),
                properties: properties.as_map(),
            };
            self.handle = self.client.attach_link(spec).await?;
            self.prefetch = subscription.prefetch.into();
            Ok(())
        })
    }

    fn resubscribe<'a>(&'a mut self, _subscription: &'a Subscription<'_>) -> BoxFuture<'a, Result> {
        Box::pin(async move {
            self.unsettled = 0;
            Ok(())
        })
    }

    fn unsubscribe(&mut self) -> BoxFuture<'_, Result> {
        Box::pin(async move {
            self.prefetch = 0;
            Ok(())
        })
    }

    fn acknowledge(&mut self, tags: &[u64], _oldest_kept: u64) {
        for run in tags.chunk_by(|a, b| a + 1 == *b) {
            self.client.settle(DeliveryId(run[0] as u32), DeliveryId(run[run.len() - 1] as u32), Accepted {});
        }
        self.unsettled = self.unsettled.saturating_sub(tags.len() as u32);
    }

    fn requeue(&mut self, tag: u64) {
        self.client.settle(DeliveryId(tag as u32), DeliveryId(tag as u32), Released {});
        self.unsettled = self.unsettled.saturating_sub(1);
    }

    fn pause(&mut self, paused: bool) {
        self.client.pause(paused);
    }

    fn start_publishing<'a>(&'a mut self, sink: Sink<'a>) -> BoxFuture<'a, Result> {
        Box::pin(async move {
            let Sink::Address(address) = sink else { return Err(Error::Unsupported("publishing without an address")) };
            self.is_to_queue = matches!(address::Address::parse(address), Some(address::Address::Queue(_)));
            // The property keeps a full queue of Warren from dead-lettering each attempt.
            let properties = Encoded::map(|map| map.entry(Symbol(MOVER_ARGUMENT), true));
            let spec = LinkSpec { name: &self.name, address, properties: properties.as_map(), ..LinkSpec::default() };
            self.handle = self.client.attach_link(spec).await?;
            Ok(())
        })
    }

    fn publish(&mut self, message: &Message) -> Result<Option<u64>> {
        self.scratch.clear();
        message.write_forwarded_amqp10_prefix(&mut self.scratch);
        if !self.client.can_send(self.handle, self.scratch.len() + message.body_size()) {
            return Ok(None);
        }
        self.scratch.extend_from_slice(message.body());
        self.latest = widen(self.client.send(self.handle, &self.scratch), self.latest);
        Ok(Some(self.latest))
    }

    fn may_repeat_retries(&self) -> bool {
        !self.is_to_queue
    }

    /// AMQP 1.0 does not tell an alarm from other flow control.
    fn is_blocked(&self) -> bool {
        false
    }

    fn flush(&mut self) -> Result {
        self.client.top_up(self.prefetch.saturating_sub(self.unsettled));
        Ok(self.client.flush()?)
    }

    fn wait<'a>(&'a mut self, events: &'a mut Vec<Event>) -> BoxFuture<'a, Result> {
        Box::pin(async move {
            let mut outcome = Ok(());
            let on_event = |event: client::Event<'_>| match event {
                client::Event::Message(id, encoded) => {
                    (self.latest, self.unsettled) = (widen(id, self.latest), self.unsettled + 1);
                    match delivery(self.latest, encoded, &mut self.scratch) {
                        Ok(event) => events.push(event),
                        Err(error) => outcome = Err(error),
                    }
                }
                client::Event::Outcome(first, last, state) => {
                    let range = widen(first, self.latest)..=widen(last, self.latest);
                    match state {
                        DeliveryState::Received => {}
                        DeliveryState::Accepted => events.push(Event::Confirmed(range)),
                        DeliveryState::Released if !self.is_to_queue => events.push(Event::Unroutable(range)),
                        DeliveryState::Rejected | DeliveryState::Released | DeliveryState::Modified(_) => {
                            events.push(Event::Rejected(range))
                        }
                    }
                }
            };
            self.client.exchange(MAX_WAIT, on_event).await?;
            outcome
        })
    }

    fn close(mut self: Box<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.client.pause(false);
            self.client.close().await;
        })
    }
}
