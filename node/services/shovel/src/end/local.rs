//! An end inside this node: a session without a connection.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};
use warren_broker::access::{Client, Principal, Watch};
use warren_broker::alarms::Resource as Alarm;
use warren_broker::error::Refusal;
use warren_broker::metadata::RouteBarrier;
use warren_broker::moves::{Moved, Put};
use warren_broker::operations::{BindingSpec, Context, ExchangeSpec, QueueSpec};
use warren_broker::quota::PublishGate;
use warren_broker::session::confirms::Cause;
use warren_broker::session::registry::Sessions;
use warren_broker::{
    Attributes, Broker, BrokerError, ConsumerSpec, EventReceiver, EventSender, Output, PublishOptions, Publisher,
    QueuedMessage, Route, Session, SessionEvent, Settlement,
};
use warren_client::Uri;
use warren_metastore::records::DestinationKind::{self, Exchange, Queue};
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{FieldTable, FieldValue, Method, QueueDeclareOk};
use warren_proto::message::{KeysHeader, Message};

use super::topology::short;
use super::{Delivery, End, Event, FETCH_TAG, Sink, Subscription, acks};
use crate::error::{Error, Result};
use crate::unroutable::OnUnroutable;
use crate::worker::Worker;

/// Also the longest time for which an idle end keeps rights that were revoked.
const TICK: Duration = Duration::from_millis(500);
/// Queue events that one wait takes, at most.
const BATCH: usize = 32;
/// Silence after which a fetch stops waiting for messages that have expired, or that their queue holds back.
const FETCH_IDLE: Duration = Duration::from_millis(500);

pub fn system(worker: &Worker) -> Arc<Principal> {
    Principal::system(if worker.key.kind.is_shovel() { "rmq-shovel" } else { "rmq-federation" })
}

/// The user that a URI names, who needs no password, or else the unrestricted one.
#[warren_env::boxed]
pub async fn login(worker: &Worker, uri: &Uri) -> Result<Arc<Principal>> {
    if !uri.given.user {
        return Ok(system(worker));
    }
    if !uri.password.is_empty() {
        return Ok(worker.broker.access().authenticate(&uri.user, uri.password.as_bytes(), Client::local()).await?);
    }
    let missing = || BrokerError::from(Refusal::NoSuchUser { user: uri.user.to_string() });
    let user = worker.broker.metadata().user(&uri.user).ok_or_else(missing)?;
    Ok(Principal::internal(&user))
}

pub struct Local {
    broker: Arc<Broker>,
    caller: Context,
    access: Watch,
    cluster_name: String,
    session: Session,
    sender: EventSender,
    receiver: EventReceiver,
    gate: PublishGate,
    routes: RouteBarrier,
    next_tick: Instant,
    outputs: Vec<Output>,
    consumer: Option<Bytes>,
    publisher: Publisher,
    /// The latest message's head, and what follows from it.
    cached: (Bytes, Route, Attributes),
    max_message_size: usize,
    /// Whether messages go to one queue, whose absence is an error.
    is_to_queue: bool,
    /// Whether a message that an exchange cannot route is reported.
    mandatory: bool,
    /// The queue of [`Sink::Put`].
    put_into: Option<String>,
    published: u64,
    /// The last message waits for a full backlog of closed channels, whose end no event announces.
    lacks_room: bool,
}

impl Local {
    pub fn new(worker: &Worker, user: Arc<Principal>, vhost: &str) -> Result<Self> {
        let broker = Arc::clone(&worker.broker);
        broker.access().recheck_vhost(&user, vhost)?;
        broker.check_not_standby(vhost)?;
        let (sender, receiver) = Sessions::channel(broker.entry_reader());
        let mut session = Session::open(broker.router(), sender.clone());
        session.resend_after_restarts();
        session.retry_refused();
        session.count_as(warren_broker::stats::Protocol::Amqp091, &Arc::from(vhost));
        Ok(Local {
            publisher: Publisher::new(Arc::clone(&broker), Arc::clone(&user), vhost.into()),
            caller: Context { user, vhost: vhost.into(), connection: broker.connections().add_internal() },
            access: Watch::default(),
            cluster_name: worker.cluster_name(),
            session,
            sender,
            receiver,
            gate: broker.publish_gate(&vhost.into()),
            routes: broker.metadata().route_barrier(vhost),
            next_tick: Instant::now(),
            outputs: Vec::new(),
            consumer: None,
            cached: Default::default(),
            max_message_size: worker.settings.max_message_size,
            is_to_queue: false,
            mandatory: false,
            put_into: None,
            published: 0,
            lacks_room: false,
            broker,
        })
    }

    /// Fails once the user is deleted, its token has expired, or it may not use the virtual host or read its queue.
    /// The publisher checks the rights to write.
    fn check_access(&mut self) -> Result {
        let Context { user, vhost, .. } = &self.caller;
        self.broker.check_not_standby(vhost)?;
        let changed = self.access.poll(&self.broker, user, vhost);
        let checked = changed.map_err(Error::from).and_then(|changed| {
            if changed {
                self.broker.access().recheck_vhost(user, vhost)?;
                for (_, queue) in self.session.consumed() {
                    self.broker.access().recheck_queue(user, queue)?;
                }
            }
            Ok(())
        });
        // Reset the watch after a refusal, so that the next call checks again. A watch reports each change only once.
        checked.inspect_err(|_| self.access = Watch::default())
    }

    fn route(&mut self, message: &Message) -> Result {
        let mut keys = vec![message.routing_key()];
        if !self.is_to_queue {
            keys.extend(message.keys_in(KeysHeader::Cc).into_iter().flatten());
        }
        let route = match &self.put_into {
            Some(queue) => self.publisher.route_put(queue)?,
            None => self.publisher.route(message.exchange(), &keys, Some(message))?,
        };
        if self.is_to_queue && route.is_empty() {
            return Err(Error::Unroutable);
        }
        let attributes =
            Attributes { delivery_count: 0, priority: message.priority(), ttl_ms: message.expiration_ms() };
        self.cached = (message.head().clone(), route, attributes);
        Ok(())
    }

    fn submit(&mut self, message: &Message) -> Result<Option<u64>> {
        let blockers = self.gate.now();
        if blockers.quota || blockers.alarms.contains(Alarm::Disk) || self.session.is_blocked() {
            return Ok(None);
        }
        if message.body_size() > self.max_message_size {
            return Err(Error::TooLarge(message.body_size()));
        }
        if self.cached.0 != message.head() || !self.publisher.may_reuse(&self.cached.1) {
            match self.route(message) {
                // The pump offers the message again after the next `wait`.
                Err(_) if self.publisher.awaits_backend() => return Ok(None),
                routed => routed?,
            }
        }

        let (head, route, attributes) = &self.cached;
        self.lacks_room = !self.broker.router().has_room_for_all(route);
        if self.lacks_room {
            return Ok(None);
        }
        self.published += 1;
        let queued = match &self.put_into {
            Some(queue) => {
                let moved = Moved { delivery_count: carried_failures(message, queue), ..Moved::ready(message.clone()) };
                self.publisher.put(route, moved, Put::WithinLimit)
            }
            None => QueuedMessage { head: head.clone(), body: message.body().clone(), attributes: *attributes },
        };
        self.session.submit(
            route,
            queued,
            PublishOptions { token: Some(self.published), mandatory: self.mandatory },
        )?;
        Ok(Some(self.published))
    }

    fn handle(&mut self, event: SessionEvent) {
        match event {
            SessionEvent::Queue(to) => self.session.handle(to, &mut self.outputs),
            SessionEvent::Missed { group, .. } => self.session.missed(group),
            SessionEvent::NodeUp(node) => self.session.node_up(node),
            SessionEvent::Close(_) => {}
        }
    }

    fn collect(&mut self, events: &mut Vec<Event>) -> Result {
        self.check_access()?;
        for output in self.outputs.drain(..) {
            match output {
                Output::Deliver(delivered) => events.push(Event::Delivery(Delivery {
                    tag: delivered.delivery_tag,
                    redelivered: delivered.redelivered,
                    failures: 0,
                    message: Message::parse(delivered.container)?,
                })),
                Output::Credit { .. } => {}
                Output::Cancelled { .. } | Output::Failed { .. } | Output::TimedOut { .. } => {
                    return Err(Error::Cancelled);
                }
            }
        }
        let Some(resolved) = self.session.take_confirms() else { return Ok(()) };
        if self.is_to_queue && resolved.failures.iter().any(|failure| failure.cause == Cause::Deleted) {
            return Err(Error::Unroutable);
        }

        // A message whose queues were all deleted on its way may be among the acks. The first outcome counts.
        let deleted = resolved.failures.iter().filter(|failure| self.mandatory && failure.cause == Cause::Deleted);
        let dropped = deleted.map(|failure| failure.token).filter(|token| resolved.acks.binary_search(token).is_ok());
        let unroutable = resolved.unroutable.iter().filter_map(|message| message.token).chain(dropped);
        events.extend(unroutable.map(|token| Event::Unroutable(token..=token)));
        events.extend(
            resolved.acks.chunk_by(|a, b| a + 1 == *b).map(|run| Event::Confirmed(run[0]..=run[run.len() - 1])),
        );
        events.extend(resolved.nacks.iter().map(|token| Event::Rejected(*token..=*token)));
        Ok(())
    }

    /// Takes up to `count` messages with a brief consumer, whose prefetch keeps it from getting more.
    async fn consume_batch(&mut self, queue: &str, count: u16) -> Result<Vec<Delivery>> {
        let tag = format!("{FETCH_TAG}{:x}", warren_env::random::id());
        let arguments = FieldTable::new().with("x-priority", -1_i64);
        self.subscribe(&Subscription { queue, tag: &tag, prefetch: count, arguments: &arguments }).await?;

        let mut taken = Vec::new();
        let mut deadline = Instant::now() + FETCH_IDLE;
        while taken.len() < usize::from(count) {
            let mut events = Vec::new();
            self.session.flush();
            let Ok(waited) = timeout_at(deadline, self.wait(&mut events)).await else { break };
            waited?;
            for event in events {
                if let Event::Delivery(delivery) = event {
                    taken.push(delivery);
                    deadline = Instant::now() + FETCH_IDLE;
                }
            }
        }
        self.unsubscribe().await?;
        Ok(taken)
    }

    /// Requeues first, so that a worker's restarts do not count towards a delivery limit.
    fn close_session(&mut self) -> oneshot::Receiver<()> {
        if let Some(consumer) = self.consumer.take() {
            self.session.remove_consumer(&consumer);
        }
        self.session.recover(false);
        let blank = Session::open(self.broker.router(), self.sender.clone());
        std::mem::replace(&mut self.session, blank).close()
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        drop(self.close_session());
        let broker = Arc::clone(&self.broker);
        let connection = self.caller.connection;
        broker.connections().remove_internal(connection);
        tokio::spawn(async move { broker.topology().delete_exclusive_queues(connection).await });
    }
}

/// The failed deliveries that a message brings along into `queue`: at least one if it is a redelivery, and otherwise
/// none. They do not count towards the queue's delivery limit.
fn carried_failures(message: &Message, queue: &str) -> u32 {
    if !message.is_redelivered_in(queue) {
        return 0;
    }
    let counted = message.header("x-delivery-count").and_then(|count| u32::try_from(count.as_int()?).ok());
    counted.unwrap_or(0).max(1)
}

fn binding(source: &str, kind: DestinationKind, destination: &str, key: &str, arguments: FieldTable) -> BindingSpec {
    BindingSpec { source: source.into(), kind, destination: destination.into(), key: key.into(), arguments }
}

async fn execute(broker: &Broker, cx: &Context, method: Method, declared: &mut QueueDeclareOk) -> Result {
    match method {
        Method::QueueDeclare(m) => {
            let spec = QueueSpec {
                name: m.queue.to_string(),
                passive: m.passive,
                durable: m.durable,
                exclusive: m.exclusive,
                auto_delete: m.auto_delete,
                nowait: false,
                arguments: m.arguments,
            };
            let queue = broker.topology().queue_declare(cx, spec).await?;
            (declared.queue, declared.message_count) =
                (short(&queue.name), queue.messages.try_into().unwrap_or(u32::MAX));
            declared.consumer_count = queue.consumers as u32;
        }
        Method::ExchangeDeclare(m) => {
            let spec = ExchangeSpec {
                name: m.exchange.to_string(),
                kind: m.kind.to_string(),
                passive: m.passive,
                durable: m.durable,
                auto_delete: m.auto_delete,
                internal: m.internal,
                arguments: m.arguments,
            };
            broker.topology().exchange_declare(cx, spec).await?;
        }
        Method::QueueBind(m) => {
            broker.topology().bind(cx, binding(&m.exchange, Queue, &m.queue, &m.routing_key, m.arguments)).await?
        }
        Method::QueueUnbind(m) => {
            broker.topology().unbind(cx, binding(&m.exchange, Queue, &m.queue, &m.routing_key, m.arguments)).await?
        }
        Method::ExchangeBind(m) => {
            broker
                .topology()
                .bind(cx, binding(&m.source, Exchange, &m.destination, &m.routing_key, m.arguments))
                .await?
        }
        Method::ExchangeUnbind(m) => {
            broker
                .topology()
                .unbind(cx, binding(&m.source, Exchange, &m.destination, &m.routing_key, m.arguments))
                .await?
        }
        Method::QueueDelete(m) => _ = broker.topology().queue_delete(cx, &m.queue, m.if_unused, m.if_empty).await?,
        Method::ExchangeDelete(m) => broker.topology().exchange_delete(cx, &m.exchange, m.if_unused).await?,
        _ => return Err(Error::Unsupported("this declaration")),
    }
    Ok(())
}

impl End for Local {
    fn server_properties(&self) -> FieldTable {
        FieldTable::new()
            .with("cluster_name", &*self.cluster_name)
            .with("capabilities", FieldTable::new().with("consumer_priorities", true))
    }

    fn apply(&mut self, methods: Vec<Method>) -> BoxFuture<'_, Result<QueueDeclareOk>> {
        Box::pin(async move {
            let mut declared = QueueDeclareOk::default();
            for method in methods {
                execute(&self.broker, &self.caller, method, &mut declared).await?;
            }
            Ok(declared)
        })
    }

    fn is_stream(&self, queue: &str) -> Option<bool> {
        self.broker.metadata().queue_target(&self.caller.vhost, queue).map(|queue| queue.kind == QueueKind::Stream)
    }

    fn identity(&self, queue: &str) -> Option<u64> {
        self.broker.metadata().queue_target(&self.caller.vhost, queue).map(|queue| queue.group.0)
    }

    fn subscribe<'a>(&'a mut self, subscription: &'a Subscription<'_>) -> BoxFuture<'a, Result> {
        Box::pin(async move {
            let queue = self.broker.topology().queue_to_read(&self.caller, subscription.queue).await?;
            let number = |name| subscription.arguments.get(name).and_then(FieldValue::as_int);
            let spec = ConsumerSpec {
                tag: short(subscription.tag).into_bytes(),
                no_ack: false,
                exclusive: false,
                prefetch: subscription.prefetch,
                priority: number("x-priority").unwrap_or(0).clamp(i32::MIN.into(), i32::MAX.into()) as i32,
                arguments: subscription.marked_arguments().to_bytes(),
                user: self.caller.user.name.to_string(),
                timeout_ms: number("x-consumer-timeout").and_then(|ms| ms.try_into().ok()),
            };
            self.consumer = Some(spec.tag.clone());
            Ok(self.session.consume(&queue, spec).await?)
        })
    }

    fn resubscribe<'a>(&'a mut self, subscription: &'a Subscription<'_>) -> BoxFuture<'a, Result> {
        Box::pin(async move {
            let old = self.consumer.clone();
            self.subscribe(subscription).await?;
            if let Some(tag) = old {
                self.session.unsubscribe(&tag);
            }
            Ok(())
        })
    }

    fn unsubscribe(&mut self) -> BoxFuture<'_, Result> {
        Box::pin(async move {
            if let Some(tag) = self.consumer.take() {
                self.session.unsubscribe(&tag);
            }
            Ok(())
        })
    }

    fn fetch<'a>(&'a mut self, queue: &'a str, count: u16) -> BoxFuture<'a, Result<Vec<Delivery>>> {
        Box::pin(async move {
            self.pause(false);
            let target = self.broker.topology().queue_to_read(&self.caller, queue).await?;
            // A quorum queue needs a commit for each get. A classic queue gets no consumer, which would lock out an
            // exclusive one, and whose end would delete an auto-delete queue.
            if target.kind == QueueKind::Quorum {
                return self.consume_batch(queue, count).await;
            }

            let mut taken = Vec::new();
            for _ in 0..count {
                let Some((got, _)) = self.session.get(&target, false).await? else { break };
                let message = Message::parse(got.container)?;
                taken.push(Delivery { tag: got.delivery_tag, redelivered: got.redelivered, failures: 0, message });
            }
            Ok(taken)
        })
    }

    fn acknowledge(&mut self, tags: &[u64], oldest_kept: u64) {
        for (tag, multiple) in acks(tags, oldest_kept) {
            let settled = self.session.settle(tag, multiple, Settlement::Ack);
            debug_assert!(settled.is_ok(), "each delivery is acknowledged once");
        }
    }

    fn requeue(&mut self, tag: u64) {
        let settled = self.session.settle(tag, false, Settlement::Requeue { failed: false });
        debug_assert!(settled.is_ok(), "each delivery is settled once");
    }

    fn pause(&mut self, paused: bool) {
        self.receiver.pause_deliveries(paused);
    }

    fn start_publishing<'a>(&'a mut self, sink: Sink<'a>) -> BoxFuture<'a, Result> {
        Box::pin(async move {
            self.is_to_queue = matches!(sink, Sink::Queue | Sink::Put(_));
            self.mandatory = matches!(sink, Sink::Exchange(OnUnroutable::Keep));
            self.put_into = if let Sink::Put(queue) = sink { Some(queue.to_owned()) } else { None };
            Ok(())
        })
    }

    fn routes(&mut self) -> Option<&mut RouteBarrier> {
        Some(&mut self.routes)
    }

    fn publish(&mut self, message: &Message) -> Result<Option<u64>> {
        self.submit(message)
    }

    fn is_blocked(&self) -> bool {
        !self.gate.now().is_empty()
    }

    fn is_draining(&self) -> bool {
        self.gate.now().alarms.contains(Alarm::Memory)
    }

    fn flush(&mut self) -> Result {
        self.session.flush();
        Ok(())
    }

    fn wait<'a>(&'a mut self, events: &'a mut Vec<Event>) -> BoxFuture<'a, Result> {
        Box::pin(async move {
            // Some publishes are resolved without any queue's reply.
            self.collect(events)?;
            if !events.is_empty() {
                return Ok(());
            }
            let awaits_backend = self.publisher.awaits_backend();
            tokio::select! {
                Some(event) = self.receiver.recv() => self.handle(event),
                () = async { self.publisher.ask_backend().await }, if awaits_backend => {}
                () = self.gate.changed() => {}
                () = self.routes.pass(), if self.routes.is_closed() => {}
                () = sleep_until(self.next_tick), if self.lacks_room || self.session.needs_tick() || self.caller.user.is_revocable() => {
                    self.next_tick = Instant::now() + TICK;
                    self.session.tick(&mut self.outputs);
                }
            }
            // Handle only one event while the memory budget is spent, since each can bring 128 KiB.
            for _ in 1..if self.broker.sessions().budget().forwarding.is_spent() { 1 } else { BATCH } {
                let Some(event) = self.receiver.try_recv() else { break };
                self.handle(event);
            }
            self.session.flush();
            self.collect(events)
        })
    }

    fn close(mut self: Box<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let _ = self.close_session().await;
        })
    }
}
