//! SUBSCRIBE and UNSUBSCRIBE, and the subscriptions behind `/temp-queue`.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use warren_broker::access::Standing;
use warren_broker::feature_flags::Release;
use warren_broker::operations::{BindingSpec, QueueDeclared};
use warren_broker::{ConsumerSpec, SessionEvent};
use warren_connection::unless_departed;
use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{DestinationKind, QueueKind};
use warren_proto::amqp091::ShortStr;
use warren_proto::stomp::{Destination, Headers, InvalidHeader};
use warren_proto::table::{FieldTable, FieldValue};

use super::acknowledge::AckMode;
use super::{Connection, GRACE, TEARDOWN_TIMEOUT};
use crate::arguments::{self, Defaults};
use crate::fault::Fault;
use crate::framed_socket::{IDLE, Reading};

pub struct Subscription {
    /// STOMP 1.0 needs none.
    pub id: Option<Box<str>>,
    pub ack: AckMode,
    queue: String,
    /// Whether the broker has named the queue for this subscription, which may then read it although it is private.
    owns_queue: bool,
    /// Whether it was made with `durable:true`, at a `/topic` or an `/exchange`.
    is_durable: bool,
    /// The exchange and the key with which it has bound its queue.
    binding: Option<Box<(String, String)>>,
}

/// The consumer tag, as RabbitMQ makes it.
fn tag(headers: &Headers<'_>) -> Result<String, Fault> {
    match (arguments::name(headers, "id")?, headers.text("destination")?) {
        (Some(id), _) => Ok(format!("T_{id}")),
        (None, Some(destination)) => Ok(format!("Q_{destination}")),
        (None, None) => Err(Fault::UnnamedSubscription),
    }
}

impl Connection {
    pub(super) async fn subscribe(&mut self, headers: &Headers<'_>) -> Result<(), Fault> {
        let destination = arguments::destination(headers)?;
        let tag = tag(headers)?;
        if self.subscriptions.contains_key(tag.as_bytes()) {
            return Err(Fault::DuplicateSubscription { tag });
        }
        let id = headers.text("id")?;
        let ack = AckMode::of(headers)?;
        let table = arguments::consumer(headers)?;
        self.prefetch = headers.number("prefetch-count")?.unwrap_or(self.prefetch);

        let (queue, created) = match &destination {
            Destination::ExistingQueue(name) => (name.to_string(), false),
            // Skip the declare of a known queue, unless it is auto-delete. After an UNSUBSCRIBE such a queue may be
            // about to be deleted, which only a declare detects.
            Destination::Queue(name)
                if self.has_declared(name)
                    && !arguments::queue(&destination, headers, Defaults::Lasting)?.auto_delete =>
            {
                (name.to_string(), false)
            }
            Destination::Queue(_) => (self.declare_to_read(&destination, headers).await?.name, false),
            Destination::Topic(_) | Destination::Exchange { .. } => {
                let declared = self.declare_to_read(&destination, headers).await?;
                (declared.name, declared.created)
            }
        };

        let (exchange, key) = destination.address(&self.stomp.settings.topic_exchange);
        let binding = (!exchange.is_empty()).then(|| Box::new((exchange.to_owned(), key.to_owned())));
        let is_durable = binding.is_some() && arguments::durable(headers) == Some(true);
        let owns_queue = matches!(destination, Destination::Topic(_) | Destination::Exchange { .. })
            && arguments::name(headers, "x-queue-name")?.is_none();
        let subscription =
            Subscription { id: id.map(Box::from), ack, queue: queue.clone(), owns_queue, is_durable, binding };
        let started = match self.bind(&destination, &queue).await {
            Ok(()) => self.consume(tag.into(), subscription, &table).await,
            Err(fault) => Err(fault),
        };
        if started.is_err() && created {
            // Delete the queue that was created for the failed subscription. An auto-delete queue that never had a
            // consumer is not deleted by itself, so each refused attempt would leave one behind.
            let deleting = self.stomp.broker.topology().queue_delete(&self.caller, &queue, true, false);
            if let Err(error) = self.socket.while_waiting(deleting).await {
                tracing::warn!(queue, reason = error.to_string(), "failed to delete a refused subscription's queue");
            }
        }
        started?;

        self.add_receipt(headers);
        self.catch_up(None)
    }

    /// Declares a subscription's queue, unless the client leaves while a backend checks its permission.
    async fn declare_to_read(
        &mut self,
        destination: &Destination<'_>,
        headers: &Headers<'_>,
    ) -> Result<QueueDeclared, Fault> {
        unless_departed(self.socket.abandoned(), self.declare_for(destination, headers)).await.ok_or(Fault::Left)?
    }

    /// The queue that a durable subscription takes instead of the `shared` one, which RabbitMQ gives to all users with the
    /// same key and id. A shared queue that exists has the subscriber's messages, so it is kept.
    pub(super) fn own_queue(
        &self,
        destination: &Destination<'_>,
        headers: &Headers<'_>,
        shared: &str,
    ) -> Result<Option<String>, Fault> {
        let broker = &self.stomp.broker;
        // A node of the previous release would not find the queue.
        if matches!(destination, Destination::Queue(_)) || !broker.feature_flags().has(Release::V0_11) {
            return Ok(None);
        }
        let address = destination.address(&self.stomp.settings.topic_exchange);
        let exists = |name: &str| broker.metadata().queue_target(&self.caller.vhost, name).is_some();
        let own = arguments::own_queue(&self.caller.user.name, address, headers)?;
        Ok(own.filter(|own| exists(own) || !exists(shared)))
    }

    async fn bind(&mut self, destination: &Destination<'_>, queue: &str) -> Result<(), Fault> {
        let (exchange, key) = destination.address(&self.stomp.settings.topic_exchange);
        if exchange.is_empty() {
            return Ok(());
        }
        let binding = BindingSpec {
            source: exchange.to_owned(),
            kind: DestinationKind::Queue,
            destination: queue.to_owned(),
            key: key.into(),
            arguments: FieldTable::new(),
        };
        self.socket.while_waiting(self.stomp.broker.topology().bind(&self.caller, binding)).await?;
        Ok(())
    }

    /// The queue behind a `/temp-queue`. Its first use declares it and subscribes to it.
    pub(super) async fn temporary_queue(&mut self, destination: &str) -> Result<ShortStr, Fault> {
        let tag = Bytes::from(format!("T_{destination}"));
        if let Some(subscription) = self.subscriptions.get(&tag) {
            return Ok(ShortStr::truncated(&subscription.queue));
        }
        let queue = self.declare(arguments::temporary_queue()).await?.name;
        let name = ShortStr::truncated(&queue);
        let subscription = Subscription {
            id: Some(destination.into()),
            ack: AckMode::Auto,
            queue,
            owns_queue: true,
            is_durable: false,
            binding: None,
        };
        self.consume(tag, subscription, &FieldTable::new()).await?;
        self.catch_up(None).map(|()| name)
    }

    /// Starts a subscription's consumer. The caller then catches up with the events that came meanwhile.
    async fn consume(&mut self, tag: Bytes, subscription: Subscription, table: &FieldTable) -> Result<(), Fault> {
        let limit = self.stomp.settings.max_subscriptions;
        if self.subscriptions.len() >= limit {
            return Err(Fault::TooManySubscriptions { limit });
        }
        let topology = self.stomp.broker.topology();
        let finding = async {
            match subscription.owns_queue {
                true => topology.own_queue_to_read(&self.caller, &subscription.queue).await,
                false => topology.queue_to_read(&self.caller, &subscription.queue).await,
            }
        };
        let finding = unless_departed(self.socket.abandoned(), finding);
        let target = self.socket.while_waiting(finding).await.ok_or(Fault::Left)??;
        if target.kind != QueueKind::Stream
            && let Some(name) = arguments::STREAM_ARGUMENTS.into_iter().find(|name| table.get(name).is_some())
        {
            return Err(Fault::Unacceptable(InvalidHeader { name, expected: "left out unless the queue is a stream" }));
        }
        let spec = ConsumerSpec {
            tag: tag.clone(),
            no_ack: matches!(subscription.ack, AckMode::Auto),
            exclusive: false,
            prefetch: self.prefetch,
            priority: table.get("x-priority").and_then(FieldValue::as_int).unwrap_or(0) as i32,
            arguments: table.to_bytes(),
            user: self.caller.user.name.to_string(),
            timeout_ms: None,
        };
        self.attach(&target, spec).await?;
        self.subscriptions.insert(tag, subscription);
        Ok(())
    }

    /// Starts a consumer and waits for its queue. The wait is cut short once the client has left or the node closes the
    /// connection, because the other subscriptions hold messages meanwhile. Frames that the client sent after the
    /// SUBSCRIBE still take effect.
    async fn attach(&mut self, target: &Arc<QueueTarget>, spec: ConsumerSpec) -> Result<(), Fault> {
        // The session cannot handle events while it attaches, so they are postponed. Deliveries stay in the event
        // channel, where the memory budget counts their bodies.
        self.events.pause_deliveries(true);
        let since = Instant::now();
        let mut attaching = pin!(self.session.consume(target, spec));
        loop {
            let deadline = self.socket.left_at().map_or(since + IDLE, |at| at.max(since) + GRACE);
            if deadline <= Instant::now() {
                return Ok(());
            }
            self.socket.transport.cooperate().await;
            tokio::select! {
                biased;
                attached = &mut attaching => return Ok(attached?),
                Some(event) = self.events.recv() => match event {
                    SessionEvent::Close(reason) => return Err(Fault::Forced(reason)),
                    event => self.postponed.push(event),
                },
                () = self.socket.wait(Reading::Ahead, deadline) => {}
            }
        }
    }

    pub(super) async fn unsubscribe(&mut self, headers: &Headers<'_>) -> Result<(), Fault> {
        let tag = Bytes::from(tag(headers)?);
        let subscription = self.subscriptions.get(&tag).ok_or(Fault::UnknownSubscription)?;
        let deletes_queue = subscription.is_durable && arguments::durable(headers) == Some(true);
        let durable_queue = deletes_queue.then(|| subscription.queue.clone());

        // Forget the consumer before waiting. The client has dropped its handler, and needs no error when an
        // auto-delete queue is deleted as a result.
        if let Some(barrier) = self.session.unsubscribe(&tag) {
            let is_done = |this: &Self| this.session.has_passed(barrier) || this.socket.has_been_gone(GRACE);
            self.wait_until(TEARDOWN_TIMEOUT, is_done).await?;
        }
        self.end_subscription(&tag);
        if let Some(queue) = durable_queue {
            let deleting = self.stomp.broker.topology().queue_delete(&self.caller, &queue, false, false);
            self.socket.while_waiting(deleting).await?;
        }
        Ok(())
    }

    /// Ends the subscriptions whose queues, exchanges or topics the user may no longer read.
    pub(super) fn revoke_subscriptions(&mut self) {
        let access = self.stomp.broker.access();
        let user = &self.caller.user;
        let vhost = &self.caller.vhost;
        let refused = self.session.consumed().filter_map(|(tag, queue)| {
            let subscription = self.subscriptions.get(tag);
            let of_queue = match subscription.is_some_and(|subscription| subscription.owns_queue) {
                true => access.recheck_own_queue(user, queue),
                false => access.recheck_queue(user, queue),
            };
            let binding = subscription.and_then(|subscription| subscription.binding.as_deref());
            let recheck_binding = |(exchange, key): &(String, String)| {
                access.review_subscription(user, vhost, exchange, key.as_bytes(), Standing::InUse).err()
            };
            let error = of_queue.err().or_else(|| binding.and_then(recheck_binding))?;
            Some((tag.clone(), error.to_string()))
        });
        for (tag, reason) in refused.collect::<Vec<_>>() {
            tracing::warn!(consumer = &*String::from_utf8_lossy(&tag), reason, "consumer cancelled");
            self.session.unsubscribe(&tag);
            self.note_activity();
            self.report_cancelled(&tag, reason);
        }
    }

    /// Its messages can still be settled afterwards.
    fn end_subscription(&mut self, tag: &[u8]) -> Option<Subscription> {
        let (tag, mut subscription) = self.subscriptions.remove_entry(tag)?;
        if let AckMode::Client { unsettled } = &mut subscription.ack
            && !unsettled.is_empty()
        {
            self.ended.entry(tag).or_default().push(std::mem::take(unsettled));
        }
        Some(subscription)
    }

    /// Forgets a subscription whose consumer has ended, and tells the client.
    pub(super) fn report_cancelled(&mut self, tag: &[u8], reason: String) {
        if let Some(subscription) = self.end_subscription(tag) {
            self.socket.send_error(&Fault::Cancelled { subscription: subscription.id, reason }, None);
        }
    }
}
