//! One end of a shovel or link: a connection to another broker, or a session in this node.

pub mod amqp091;
mod amqp10;
pub mod detached;
mod local;
mod returns;
pub mod topology;

use std::ops::RangeInclusive;

use futures_util::future::BoxFuture;
use warren_broker::moves::MOVER_ARGUMENT;
use warren_client::Uri;
use warren_proto::amqp091::{FieldTable, Method, QueueDeclareOk};
use warren_proto::message::Message;

use crate::error::{Error, Result};
use crate::job::hash;
use crate::unroutable::OnUnroutable;
use crate::worker::Worker;

/// Heartbeat timeout in seconds, unless the URI sets one.
pub const HEARTBEAT: u16 = 10;
/// What the tags of the brief consumers of [`End::fetch`] begin with.
pub const FETCH_TAG: &str = "warren-cutover-return-";

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Protocol {
    Amqp091,
    Amqp10,
    Local,
}

impl Protocol {
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Amqp091 => "amqp091",
            Protocol::Amqp10 => "amqp10",
            Protocol::Local => "local",
        }
    }

    /// Whether the URI means this node.
    pub fn is_local(self, uri: &Uri) -> bool {
        self == Protocol::Local || !uri.given.address
    }

    /// A hash of the broker's address and the virtual host. Credentials and options do not count.
    pub fn address(self, uri: &Uri) -> u64 {
        let host = if self.is_local(uri) { String::new() } else { format!("{}:{}", uri.host, uri.port) };
        hash(hash(0, host.as_bytes()), uri.vhost.as_bytes())
    }
}

pub struct Delivery {
    /// Ascends in delivery order.
    pub tag: u64,
    pub redelivered: bool,
    /// How many earlier deliveries another broker has counted towards its delivery limit. It is 0 for a source in this
    /// node, which counts neither the shovel's timeouts nor its reconnects.
    pub failures: u32,
    pub message: Message,
}

pub enum Event {
    Delivery(Delivery),
    /// Publishes that the broker has taken over, by sequence number.
    Confirmed(RangeInclusive<u64>),
    Rejected(RangeInclusive<u64>),
    /// Publishes that have reached no queue.
    Unroutable(RangeInclusive<u64>),
}

pub struct Subscription<'a> {
    /// A queue name; over AMQP 1.0, an address.
    pub queue: &'a str,
    pub tag: &'a str,
    pub prefetch: u16,
    pub arguments: &'a FieldTable,
}

impl Subscription<'_> {
    /// Its arguments, and the one that has a standby of the source keep what is acknowledged.
    fn marked_arguments(&self) -> FieldTable {
        let mut arguments = self.arguments.clone();
        arguments.set(MOVER_ARGUMENT, true);
        arguments
    }
}

/// What is published to.
#[derive(Clone, Copy)]
pub enum Sink<'a> {
    /// The queue that each message's routing key names. It is an error if there is none.
    Queue,
    /// This queue of this node's cluster, whatever each message's exchange and key are.
    Put(&'a str),
    /// Each message's exchange. Only messages that are to be kept are reported as unroutable.
    Exchange(OnUnroutable),
    /// An AMQP 1.0 address.
    Address(&'a str),
}

/// An end either consumes or publishes. Methods that are not `async` take effect at the next [`flush`](End::flush).
///
/// Its futures are boxed by hand. `async_trait` gives each method bounds of its own, under which the compiler proves
/// anew that the whole broker is `Send`.
pub trait End: Send {
    fn server_properties(&self) -> FieldTable;

    /// Declares, binds and deletes, in order. Returns the reply to the last `queue.declare`. An end that does not
    /// consume or publish yet stays usable after a refusal.
    fn apply(&mut self, methods: Vec<Method>) -> BoxFuture<'_, Result<QueueDeclareOk>>;

    /// Whether a queue is a stream. `None` if this end cannot tell.
    fn is_stream(&self, _queue: &str) -> Option<bool> {
        None
    }

    /// A number that tells a queue from a later one of the same name. `None` if this end cannot tell.
    fn identity(&self, _queue: &str) -> Option<u64> {
        None
    }

    fn subscribe<'a>(&'a mut self, subscription: &'a Subscription<'_>) -> BoxFuture<'a, Result>;

    /// Frees the prefetch window of the deliveries so far, which can still be acknowledged. AMQP 0-9-1 has no other way
    /// to do that than a new consumer, so `subscription` needs a new tag. The old consumer is cancelled afterwards, or an
    /// auto-delete queue would be deleted.
    fn resubscribe<'a>(&'a mut self, subscription: &'a Subscription<'_>) -> BoxFuture<'a, Result>;

    /// Stops further deliveries. Earlier ones can still be acknowledged.
    fn unsubscribe(&mut self) -> BoxFuture<'_, Result>;

    /// Takes up to `count` ready messages, without remaining a consumer of the queue.
    fn fetch<'a>(&'a mut self, _queue: &'a str, _count: u16) -> BoxFuture<'a, Result<Vec<Delivery>>> {
        Box::pin(async { Err(Error::Unsupported("fetching a batch")) })
    }

    /// Acknowledges ascending `tags`. No other delivery before `oldest_kept` is unacknowledged.
    fn acknowledge(&mut self, tags: &[u64], oldest_kept: u64);

    /// Has the source deliver a message again.
    fn requeue(&mut self, tag: u64);

    /// Stops or resumes taking deliveries into memory.
    fn pause(&mut self, paused: bool);

    fn start_publishing<'a>(&'a mut self, sink: Sink<'a>) -> BoxFuture<'a, Result>;

    /// Where messages wait for current routes, if this node routes them. [`wait`](Self::wait) returns once it opens.
    fn routes(&mut self) -> Option<&mut warren_broker::metadata::RouteBarrier> {
        None
    }

    /// Publishes a message and returns its sequence number, or `None` if there is no room for it now.
    fn publish(&mut self, message: &Message) -> Result<Option<u64>>;

    /// Whether the retry of a rejected message may give the queues that have taken it another copy.
    fn may_repeat_retries(&self) -> bool {
        false
    }

    /// Whether a resource alarm holds publishes back.
    fn is_blocked(&self) -> bool;

    /// Whether it takes only what the pump holds already. That frees memory, and so may end a memory alarm.
    fn is_draining(&self) -> bool {
        false
    }

    fn flush(&mut self) -> Result;

    /// Waits until something may have changed, and appends the events. Cancel safe.
    fn wait<'a>(&'a mut self, events: &'a mut Vec<Event>) -> BoxFuture<'a, Result>;

    /// Requeues what is unacknowledged, and disconnects.
    fn close(self: Box<Self>) -> BoxFuture<'static, ()>;
}

/// Connects to the first of `uris` that works, in random order.
#[warren_env::boxed]
pub async fn connect(worker: &Worker, protocol: Protocol, uris: &[Uri]) -> Result<(Box<dyn End>, Uri)> {
    let mut uris = uris.to_vec();
    warren_env::random::rng().shuffle(&mut uris);
    let mut error = Error::NoUri;
    for mut uri in uris {
        uri.heartbeat.get_or_insert(HEARTBEAT);
        match open(worker, protocol, &uri).await {
            // The login succeeded, so the URI was parsed correctly and its address need no longer be hidden.
            Ok(end) => return Ok((end, Uri { ambiguous: false, ..uri })),
            Err(cause) => error = Error::connect(&uri, cause),
        }
    }
    Err(error)
}

/// A session in the worker's own virtual host.
pub fn downstream(worker: &Worker) -> Result<Box<dyn End>> {
    Ok(Box::new(local::Local::new(worker, local::system(worker), &worker.key.vhost)?))
}

async fn open(worker: &Worker, protocol: Protocol, uri: &Uri) -> Result<Box<dyn End>> {
    let name = worker.key.to_string();
    // Not an error: RabbitMQ's tools add TLS options to every URI, whatever its scheme.
    if !uri.secure && !uri.tls_options.is_empty() {
        let parameters: Vec<&str> =
            uri.tls_options.iter().map(|(key, _)| if uri.ambiguous { "[hidden]" } else { key.as_str() }).collect();
        tracing::warn!(worker = name.as_str(), %uri, ?parameters, "ignoring query parameters of a URI without TLS");
    }
    Ok(if protocol.is_local(uri) {
        let user = local::login(worker, uri).await?;
        worker.broker.access().check_vhost_access(&user, &uri.vhost).await?;
        Box::new(local::Local::new(worker, user, &uri.vhost)?)
    } else if protocol == Protocol::Amqp10 {
        Box::new(amqp10::Remote::open(&worker.settings.amqp10_tls.apply(uri), name).await?)
    } else {
        Box::new(amqp091::Remote::open(&worker.settings.amqp091_tls.apply(uri), &name).await?)
    })
}

/// The fewest pairs of a tag and a `multiple` flag that acknowledge exactly `tags`.
fn acks(tags: &[u64], oldest_kept: u64) -> impl Iterator<Item = (u64, bool)> {
    let (prefix, rest) = tags.split_at(tags.partition_point(|tag| *tag < oldest_kept));
    prefix.last().map(|tag| (*tag, true)).into_iter().chain(rest.iter().map(|tag| (*tag, false)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_multiple_ack_never_covers_a_kept_delivery() {
        assert!(super::acks(&[1, 2, 4, 5], 3).eq([(2, true), (4, false), (5, false)]));
        assert!(super::acks(&[2], 1).eq([(2, false)]));
    }
}
