//! Address format version 1: the deprecated feature `amqp_address_v1`.

use warren_broker::Publisher;
use warren_broker::error::no_queue;
use warren_broker::feature_flags::Feature;
use warren_broker::operations::{BindingSpec, QueueSpec};
use warren_metastore::records::{DestinationKind, QueueKind};
use warren_proto::amqp10::address::{Address, MAX_NAME};
use warren_proto::amqp10::{Source, Target, Value};
use warren_proto::table::{FieldTable, FieldValue};

use super::{
    Destination, TOPIC_EXCHANGE, TemporaryQueue, Terminus, bad_address, from_queue, jms, to_exchange, to_queue,
};
use crate::context::Context;
use crate::fault::Fault;

enum Parsed {
    Exchange(String, Option<String>),
    ExistingQueue(String),
    /// Declared if it is missing.
    Queue(String),
    /// A plain name that stands for a JMS topic.
    Topic(String),
}

fn parse(address: &str) -> Option<Parsed> {
    let name = |text: &str| Some(text.replace("%2F", "/")).filter(|name| name.len() <= MAX_NAME);
    let queue = |text| name(text).filter(|name| !name.is_empty() && !name.contains(['\r', '\n']));
    let Some(path) = address.strip_prefix('/') else { return queue(address).map(Parsed::Queue) };
    Some(match path.splitn(4, '/').collect::<Vec<_>>()[..] {
        ["exchange", exchange] => Parsed::Exchange(name(exchange)?, None),
        ["exchange", exchange, key] => Parsed::Exchange(name(exchange)?, Some(name(key)?)),
        ["topic", key] => Parsed::Exchange(TOPIC_EXCHANGE.into(), Some(name(key)?)),
        ["queue"] => Parsed::Exchange(String::new(), None),
        ["queue", text] => Parsed::Queue(queue(text)?),
        ["amq", "queue", text] => Parsed::ExistingQueue(queue(text)?),
        _ => return None,
    })
}

fn permitted(cx: &Context, address: &str, marked_as_topic: bool) -> Result<Parsed, Fault> {
    let parsed = parse(address).filter(|_| !Address::is_v2(address)).ok_or_else(|| bad_address(address))?;
    let permit = cx.broker.feature_flags().permits(Feature::AmqpAddressV1);
    permit.map_err(|why| Fault::invalid(format!("address format v1 is not permitted: '{address}'. {why}")))?;

    // Treat a bare name as a JMS topic only if no queue has that name, since programs may rely on that queue.
    let is_topic = |name: &str| {
        !address.starts_with('/') && marked_as_topic && cx.broker.metadata().queue(&cx.caller.vhost, name).is_none()
    };
    Ok(match parsed {
        Parsed::Queue(name) if is_topic(&name) => Parsed::Topic(name),
        other => other,
    })
}

pub async fn target(cx: &Context, address: &str, target: &Target<'_>) -> Result<Destination, Fault> {
    match permitted(cx, address, jms::is_topic(target.capabilities))? {
        Parsed::Topic(key) => to_exchange(cx, TOPIC_EXCHANGE, None).await.map(|_| Destination::Topic(key)),
        Parsed::Exchange(name, key) => to_exchange(cx, &name, key.as_deref()).await,
        Parsed::ExistingQueue(name) => to_queue(cx, &name).await,
        Parsed::Queue(name) => {
            declare_if_missing(cx, &name, target.durable, target.capabilities).await?;
            to_queue(cx, &name).await
        }
    }
}

/// Where an anonymous JMS producer's message to a plain name goes. A missing queue is not declared, because a transfer
/// cannot wait for the metadata.
pub fn jms_destination(
    cx: &Context,
    publisher: &mut Publisher,
    name: &str,
    kind: jms::Kind,
) -> Result<Destination, Fault> {
    match permitted(cx, name, kind == jms::Kind::Topic)? {
        Parsed::Topic(key) => Ok(Destination::Topic(key)),
        Parsed::Queue(name) => {
            // Check the permission first, so that the error does not tell which queues exist.
            publisher.route("", &[], None).map_err(|error| cx.fault(error))?;
            let vhost = &cx.caller.vhost;
            let queue = cx.broker.metadata().queue_target(vhost, &name);
            queue.map(Destination::Queue).ok_or_else(|| cx.fault(no_queue(vhost, &name)))
        }
        Parsed::Exchange(..) | Parsed::ExistingQueue(_) => Err(bad_address(name)),
    }
}

pub async fn source(cx: &Context, address: &str, source: &Source<'_>) -> Result<Terminus, Fault> {
    match permitted(cx, address, jms::is_topic(source.capabilities))? {
        Parsed::Topic(key) => subscribe(cx, source, TOPIC_EXCHANGE.into(), key).await,
        Parsed::Exchange(_, None) => Err(bad_address(address)),
        Parsed::Exchange(exchange, Some(key)) => subscribe(cx, source, exchange, key).await,
        Parsed::ExistingQueue(name) => from_queue(cx, &name).await.map(Terminus::from),
        Parsed::Queue(name) => {
            declare_if_missing(cx, &name, source.durable, source.capabilities).await?;
            from_queue(cx, &name).await.map(Terminus::from)
        }
    }
}

/// Binds a queue that lives as long as the link.
async fn subscribe(cx: &Context, source: &Source<'_>, exchange: String, key: String) -> Result<Terminus, Fault> {
    jms::check_subscription(source)?;
    let queue = TemporaryQueue::declare(cx, "amq.gen").await?;
    let kind = DestinationKind::Queue;
    let destination = queue.name().to_owned();
    let binding = BindingSpec { source: exchange, kind, destination, key: key.into(), arguments: FieldTable::new() };
    cx.broker.topology().bind(&cx.caller, binding).await.map_err(|error| cx.fault(error))?;
    Ok(Terminus { node: from_queue(cx, queue.name()).await?, temporary: Some(queue) })
}

async fn declare_if_missing(
    cx: &Context,
    name: &str,
    durable: Option<u32>,
    capabilities: Value<'_>,
) -> Result<(), Fault> {
    let exists = || cx.broker.metadata().queue(&cx.caller.vhost, name).is_some();
    if exists() {
        return Ok(());
    }

    let mut spec = QueueSpec {
        name: name.to_owned(),
        passive: false,
        durable: durable.unwrap_or(0) > 0,
        exclusive: false,
        auto_delete: false,
        nowait: false,
        arguments: FieldTable::new(),
    };

    // JMS clients never ask for a durable terminus, but expect a queue to keep its persistent messages.
    if !spec.durable && jms::is_queue(capabilities) {
        spec.durable = true;
        // A stream would give each message to every consumer.
        if cx.broker.topology().default_kind(&cx.caller.vhost, &spec) == QueueKind::Stream {
            spec.arguments.set("x-queue-type", FieldValue::text(QueueKind::Classic.name()));
        }
    }

    match cx.broker.topology().queue_declare(&cx.caller, spec).await {
        Err(error) if !exists() => Err(cx.fault(error)),
        _ => Ok(()),
    }
}
