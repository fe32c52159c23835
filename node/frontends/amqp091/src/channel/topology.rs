//! Exchanges, queues and bindings: translation between methods and the broker's operations.

use warren_broker::BrokerError;
use warren_broker::direct_reply::REPLY_TO;
use warren_broker::error::no_queue;
use warren_broker::operations::{BindingSpec, ExchangeSpec, QueueDeclared, QueueSpec};
use warren_metastore::records::DestinationKind;
use warren_proto::amqp091::{
    EXACT_PUTS, ExchangeBind, ExchangeBindOk, ExchangeDeclare, ExchangeDeclareOk, ExchangeDelete, ExchangeDeleteOk,
    ExchangeUnbind, ExchangeUnbindOk, FieldTable, Method, PUT_EXCHANGE, ProtocolError, QueueBind, QueueBindOk,
    QueueDeclare, QueueDeclareOk, QueueDelete, QueueDeleteOk, QueuePurge, QueuePurgeOk, QueueUnbind, QueueUnbindOk,
    ReplyCode, ShortStr,
};

use super::{Channel, Context, MethodReply};
use crate::errors::from_broker;

fn reply(nowait: bool, method: impl Into<Method>) -> MethodReply {
    if nowait { MethodReply::Silence } else { MethodReply::Method(method.into()) }
}

fn count(messages: u64) -> u32 {
    u32::try_from(messages).unwrap_or(u32::MAX)
}

impl Channel {
    /// Runs a method of the exchange or queue class.
    pub(super) async fn topology(&mut self, method: Method, context: &Context) -> Result<MethodReply, ProtocolError> {
        match method {
            Method::ExchangeDeclare(declare) if declare.passive && &*declare.exchange == PUT_EXCHANGE => {
                self.offer_puts(&declare)
            }
            Method::ExchangeDeclare(declare) if declare.passive && &*declare.exchange == EXACT_PUTS => {
                self.offer_exact_puts(&declare, context).await
            }
            Method::ExchangeDeclare(declare) => exchange_declare(declare, context).await,
            Method::ExchangeDelete(delete) => exchange_delete(delete, context).await,
            Method::ExchangeBind(bind) => exchange_bind(bind, context).await,
            Method::ExchangeUnbind(unbind) => exchange_unbind(unbind, context).await,
            Method::QueueDeclare(declare) if declare.passive && &*declare.queue == EXACT_PUTS => {
                Ok(reply(declare.nowait, self.read_mark(&declare, context).await?))
            }
            Method::QueueDeclare(declare) => self.queue_declare(declare, context).await,
            Method::QueueBind(bind) => self.queue_bind(bind, context).await,
            Method::QueueUnbind(unbind) => self.queue_unbind(unbind, context).await,
            Method::QueuePurge(purge) => self.queue_purge(purge, context).await,
            Method::QueueDelete(delete) => self.queue_delete(delete, context).await,
            other => {
                debug_assert!(false, "not a method of the exchange or queue class: {other:?}");
                Err(ProtocolError::new(ReplyCode::CommandInvalid, "unexpected method"))
            }
        }
    }

    /// The queue that a name means: an empty one is the last that was declared on the channel.
    pub(super) fn queue_name(&self, name: &ShortStr) -> Result<ShortStr, ProtocolError> {
        if !name.is_empty() {
            return Ok(name.clone());
        }
        self.last_queue.clone().ok_or_else(|| ProtocolError::new(ReplyCode::NotFound, "no previously declared queue"))
    }

    async fn queue_declare(&mut self, declare: QueueDeclare, context: &Context) -> Result<MethodReply, ProtocolError> {
        let name = declare.queue;
        if name.starts_with(REPLY_TO) {
            return declare_reply_queue(name, declare.nowait, context).await;
        }

        let spec = QueueSpec {
            name: name.to_string(),
            passive: declare.passive,
            durable: declare.durable,
            exclusive: declare.exclusive,
            auto_delete: declare.auto_delete,
            nowait: declare.nowait,
            arguments: declare.arguments,
        };
        let declared = declare_queue(spec, context).await.map_err(from_broker)?;

        let queue = ShortStr::truncated(&declared.name);
        self.last_queue = Some(queue.clone());
        let ok = QueueDeclareOk {
            queue,
            message_count: count(declared.messages),
            consumer_count: count(declared.consumers),
        };
        Ok(reply(declare.nowait, ok))
    }

    async fn queue_bind(&mut self, bind: QueueBind, context: &Context) -> Result<MethodReply, ProtocolError> {
        let queue = self.queue_name(&bind.queue)?;
        // If both the queue and the key are empty, the key is the name of the last declared queue.
        let key = match bind.queue.is_empty() && bind.routing_key.is_empty() {
            true => &queue,
            false => &bind.routing_key,
        };
        let spec = binding(&bind.exchange, DestinationKind::Queue, &queue, key, bind.arguments);
        context.broker.topology().bind(&context.caller, spec).await.map_err(from_broker)?;
        Ok(reply(bind.nowait, QueueBindOk::default()))
    }

    async fn queue_unbind(&mut self, unbind: QueueUnbind, context: &Context) -> Result<MethodReply, ProtocolError> {
        let queue = self.queue_name(&unbind.queue)?;
        let key = match unbind.queue.is_empty() && unbind.routing_key.is_empty() {
            true => &queue,
            false => &unbind.routing_key,
        };
        let spec = binding(&unbind.exchange, DestinationKind::Queue, &queue, key, unbind.arguments);
        ignore_missing(context.broker.topology().unbind(&context.caller, spec).await)?;
        Ok(MethodReply::Method(QueueUnbindOk::default().into()))
    }

    async fn queue_purge(&mut self, purge: QueuePurge, context: &Context) -> Result<MethodReply, ProtocolError> {
        let queue = self.queue_name(&purge.queue)?;
        let purged = context.broker.topology().queue_purge(&context.caller, &queue).await.map_err(from_broker)?;
        Ok(reply(purge.nowait, QueuePurgeOk { message_count: count(purged) }))
    }

    async fn queue_delete(&mut self, delete: QueueDelete, context: &Context) -> Result<MethodReply, ProtocolError> {
        let queue = self.queue_name(&delete.queue)?;
        let Context { broker, caller, .. } = context;
        let deleted = match broker.topology().queue_delete(caller, &queue, delete.if_unused, delete.if_empty).await {
            // Another client deleted the queue meanwhile, which counts as success.
            Err(BrokerError::NotFound(_)) if broker.metadata().queue(&caller.vhost, &queue).is_none() => 0,
            outcome => outcome.map_err(from_broker)?,
        };
        Ok(reply(delete.nowait, QueueDeleteOk { message_count: count(deleted) }))
    }
}

/// Declares a queue. Once the client has left, the wait for an existing but unavailable queue is cut short.
async fn declare_queue(mut spec: QueueSpec, context: &Context) -> Result<QueueDeclared, BrokerError> {
    let Context { broker, caller, departure, .. } = context;
    // Only the declare of an existing, non-exclusive queue may be interrupted. An exclusive queue whose creation was
    // interrupted would outlive its connection.
    if !spec.nowait && !spec.exclusive && broker.metadata().queue_target(&caller.vhost, &spec.name).is_some() {
        if let Some(outcome) =
            departure.unless_overdue(broker.topology().queue_declare_waiting(caller, spec.clone())).await
        {
            return outcome;
        }
        // Declare again with `nowait`, which skips only the message and consumer counts. Later methods depend on the
        // declare's checks, and may refer to the queue by an empty name.
        spec.nowait = true;
    }
    broker.topology().queue_declare_waiting(caller, spec).await
}

/// Declaring a direct reply address creates nothing, and succeeds if its requester still exists. Clients also declare
/// the pseudo-queue itself, to find out whether the server supports direct replies.
async fn declare_reply_queue(name: ShortStr, nowait: bool, context: &Context) -> Result<MethodReply, ProtocolError> {
    let alive = match context.broker.reply_addresses().reply_address(&context.caller.vhost, name.as_bytes()) {
        Some(address) => context.broker.reply_addresses().has_requester(&address).await,
        None => &*name == REPLY_TO,
    };
    if !alive {
        return Err(from_broker(no_queue(&context.caller.vhost, &name)));
    }
    Ok(reply(nowait, QueueDeclareOk { queue: name, message_count: 0, consumer_count: 1 }))
}

async fn exchange_declare(declare: ExchangeDeclare, context: &Context) -> Result<MethodReply, ProtocolError> {
    let spec = ExchangeSpec {
        name: declare.exchange.to_string(),
        kind: declare.kind.to_string(),
        passive: declare.passive,
        durable: declare.durable,
        auto_delete: declare.auto_delete,
        internal: declare.internal,
        arguments: declare.arguments,
    };
    context.broker.topology().exchange_declare(&context.caller, spec).await.map_err(from_broker)?;
    Ok(reply(declare.nowait, ExchangeDeclareOk::default()))
}

async fn exchange_delete(delete: ExchangeDelete, context: &Context) -> Result<MethodReply, ProtocolError> {
    let deleted = context.broker.topology().exchange_delete(&context.caller, &delete.exchange, delete.if_unused).await;
    deleted.map_err(from_broker)?;
    Ok(reply(delete.nowait, ExchangeDeleteOk::default()))
}

async fn exchange_bind(bind: ExchangeBind, context: &Context) -> Result<MethodReply, ProtocolError> {
    let kind = DestinationKind::Exchange;
    let spec = binding(&bind.source, kind, &bind.destination, &bind.routing_key, bind.arguments);
    context.broker.topology().bind(&context.caller, spec).await.map_err(from_broker)?;
    Ok(reply(bind.nowait, ExchangeBindOk::default()))
}

async fn exchange_unbind(unbind: ExchangeUnbind, context: &Context) -> Result<MethodReply, ProtocolError> {
    let kind = DestinationKind::Exchange;
    let spec = binding(&unbind.source, kind, &unbind.destination, &unbind.routing_key, unbind.arguments);
    ignore_missing(context.broker.topology().unbind(&context.caller, spec).await)?;
    Ok(reply(unbind.nowait, ExchangeUnbindOk::default()))
}

/// Treats a missing queue or exchange as a successful unbind.
fn ignore_missing(outcome: Result<(), BrokerError>) -> Result<(), ProtocolError> {
    match outcome {
        Ok(()) | Err(BrokerError::NotFound(_)) => Ok(()),
        Err(error) => Err(from_broker(error)),
    }
}

fn binding(
    source: &ShortStr,
    kind: DestinationKind,
    destination: &ShortStr,
    key: &ShortStr,
    arguments: FieldTable,
) -> BindingSpec {
    BindingSpec {
        source: source.to_string(),
        kind,
        destination: destination.to_string(),
        key: key.as_bytes().to_vec(),
        arguments,
    }
}
