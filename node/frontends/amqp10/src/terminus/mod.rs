//! Finds or creates the node that a link's source or target names.

pub mod jms;
mod temporary;
mod v1;

use std::sync::Arc;

use warren_broker::error::{no_exchange, no_queue};
use warren_metastore::projections::QueueTarget;
use warren_proto::amqp10::address::Address;
use warren_proto::amqp10::{Attach, Decode, Role, SenderSettleMode, Source, Symbol, Target, Value};

use crate::context::Context;
use crate::fault::Fault;
pub use temporary::{ReplyEndpoint, TemporaryQueue};
pub use v1::jms_destination;

/// The distribution mode that leaves messages where they are.
pub const COPY: Symbol<'static> = Symbol("copy");
pub const TOPIC_EXCHANGE: &str = "amq.topic";
pub const TEMPORARY_QUEUE: &str = "temporary-queue";
pub const VOLATILE_QUEUE: &str = "rabbitmq:volatile-queue";

/// Where a publisher's messages go.
pub enum Destination {
    /// Each message has the address in its `to` property.
    Anonymous,
    /// An exchange. Without a routing key, each message's subject is used (address v1).
    Exchange { name: String, key: Option<String> },
    /// A JMS topic: a key of [`TOPIC_EXCHANGE`] whose messages are accepted even without a subscriber.
    Topic(String),
    /// A queue, through the default exchange.
    Queue(Arc<QueueTarget>),
    /// The management node.
    Management,
}

/// Where a consumer's messages come from.
pub enum Origin {
    Queue(Arc<QueueTarget>),
    Replies(ReplyEndpoint),
    Management,
}

pub enum Node {
    Destination(Destination),
    Origin(Origin),
}

/// The broker's end of a link.
pub struct Terminus {
    pub node: Node,
    /// A queue that lives as long as the link.
    pub temporary: Option<TemporaryQueue>,
}

impl From<Node> for Terminus {
    fn from(node: Node) -> Self {
        Terminus { node, temporary: None }
    }
}

/// Checks permissions too. Waits only if a queue has to be declared, or if this node does not know the name.
pub async fn resolve(cx: &Context, attach: &Attach<'_>) -> Result<Terminus, Fault> {
    let invalid = |what, error| Fault::invalid(format!("invalid {what}: {error}"));
    match attach.role {
        Role::Sender => {
            let target = Option::<Target<'_>>::decode(attach.target).map_err(|error| invalid("target", error))?;
            resolve_target(cx, &target.unwrap_or_default(), attach.name).await
        }
        Role::Receiver => {
            let source = Option::<Source<'_>>::decode(attach.source).map_err(|error| invalid("source", error))?;
            resolve_source(cx, &source.unwrap_or_default(), attach.name, attach.snd_settle_mode).await
        }
    }
}

async fn resolve_target(cx: &Context, target: &Target<'_>, link: &str) -> Result<Terminus, Fault> {
    if target.dynamic {
        check_dynamic(target.address, target.capabilities, TEMPORARY_QUEUE)?;
        cx.check_exchange("").await?;
        let queue = TemporaryQueue::declare(cx, &temporary::dynamic_prefix(cx, link)).await?;
        return Ok(Terminus { node: Node::Destination(to_queue(cx, queue.name()).await?), temporary: Some(queue) });
    }
    let destination = match target.address {
        None => Destination::Anonymous,
        Some(address) => match Address::parse(address) {
            Some(Address::Queue(name)) => to_queue(cx, &name).await?,
            Some(Address::Exchange(name, key)) => to_exchange(cx, &name, Some(&key)).await?,
            None => v1::target(cx, address, target).await?,
        },
    };
    Ok(Node::Destination(destination).into())
}

async fn resolve_source(
    cx: &Context,
    source: &Source<'_>,
    link: &str,
    mode: SenderSettleMode,
) -> Result<Terminus, Fault> {
    jms::check_source(source)?;
    if source.dynamic && source.capabilities.multiple().any(|name| name.as_str() == Some(VOLATILE_QUEUE)) {
        check_dynamic(source.address, source.capabilities, VOLATILE_QUEUE)?;
        let expires = source.expiry_policy == Some(Symbol("link-detach")) && source.timeout.unwrap_or(0) == 0;
        if mode != SenderSettleMode::Settled || source.durable.unwrap_or(0) != 0 || !expires {
            return Err(Fault::unsupported("a volatile queue that is unsettled, durable or outlives its link"));
        }
        return Ok(Node::Origin(Origin::Replies(ReplyEndpoint::new(cx)?)).into());
    }
    if source.dynamic {
        check_dynamic(source.address, source.capabilities, TEMPORARY_QUEUE)?;
        let queue = TemporaryQueue::declare(cx, &temporary::dynamic_prefix(cx, link)).await?;
        return Ok(Terminus { node: from_queue(cx, queue.name()).await?, temporary: Some(queue) });
    }
    let address = source.address.ok_or_else(|| Fault::invalid("the source has no address"))?;
    match Address::parse(address) {
        Some(Address::Queue(name)) => from_queue(cx, &name).await.map(Terminus::from),
        Some(Address::Exchange(..)) => Err(bad_address(address)),
        None => v1::source(cx, address, source).await,
    }
}

fn check_dynamic(address: Option<&str>, capabilities: Value<'_>, expected: &str) -> Result<(), Fault> {
    if address.is_some() || capabilities.multiple().any(|name| name.as_str() != Some(expected)) {
        return Err(Fault::unsupported("a dynamic terminus with an address or with these capabilities"));
    }
    Ok(())
}

fn bad_address(address: &str) -> Fault {
    Fault::invalid(format!(
        "bad address '{address}': expected /queues/NAME or, for a target, /exchanges/NAME/KEY, percent-encoded"
    ))
}

async fn to_queue(cx: &Context, name: &str) -> Result<Destination, Fault> {
    cx.check_exchange("").await?;
    if let Some(address) = cx.broker.reply_addresses().reply_address(&cx.caller.vhost, name.as_bytes())
        && cx.broker.reply_addresses().has_requester(&address).await
    {
        return Ok(Destination::Exchange { name: String::new(), key: Some(name.to_owned()) });
    }
    let metadata = cx.broker.metadata();
    let vhost = &cx.caller.vhost;
    let queue = metadata.find(|| metadata.queue_target(vhost, name)).await;
    queue.map(Destination::Queue).ok_or_else(|| cx.fault(no_queue(vhost, name)))
}

async fn to_exchange(cx: &Context, name: &str, key: Option<&str>) -> Result<Destination, Fault> {
    let metadata = cx.broker.metadata();
    let vhost = &cx.caller.vhost;
    let exists = name.is_empty() || metadata.find(|| metadata.exchange(vhost, name)).await.is_some();
    cx.check_exchange(name).await?;
    if !exists {
        return Err(cx.fault(no_exchange(vhost, name)));
    }
    Ok(Destination::Exchange { name: name.to_owned(), key: key.map(str::to_owned) })
}

async fn from_queue(cx: &Context, name: &str) -> Result<Node, Fault> {
    let queue = cx.broker.topology().queue_to_read(&cx.caller, name).await.map_err(|error| cx.fault(error))?;
    Ok(Node::Origin(Origin::Queue(queue)))
}
