//! Creates the log exchange, and converts log lines to its messages.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use warren_cluster::events::{BoundedQueue, INTERNAL_USER};
use warren_cluster::metadata::Metadata;
use warren_metastore::records::{Exchange, ExchangeKind};
use warren_proto::amqp091::{Properties, ShortStr};
use warren_proto::message::Message;
use warren_proto::table::FieldTable;

use super::relay;
use crate::node::Broker;
use crate::operations::Actor;
use crate::operations::admin::VhostChange;

pub(crate) const LOG_EXCHANGE: &str = "amq.rabbitmq.log";
/// Delay before another attempt to create the exchange.
const RETRY: Duration = Duration::from_secs(5);

/// A line of the log that waits to be published.
#[derive(Debug)]
pub struct LogLine {
    /// The name of its level, which is its routing key.
    pub level: &'static str,
    /// When it was logged, in seconds since the Unix epoch.
    pub at_s: u64,
    /// The media type of `text`.
    pub content_type: &'static str,
    /// The formatted line.
    pub text: Bytes,
}

/// Creates the exchange in the default virtual host, and publishes to it what is put into the returned backlog.
#[warren_env::boxed]
pub async fn start(broker: &Broker) -> Arc<BoundedQueue<LogLine>> {
    let vhost = Arc::<str>::from(broker.config.defaults.vhost.as_str());
    // Create the virtual host if it is missing. A node that imports definitions at its first boot has none yet, and
    // those definitions may bind queues to the log exchange.
    if broker.metadata.vhost(&vhost).is_none()
        && let Err(error) = broker.accounts.add_vhost(&Actor::Operator, &vhost, &VhostChange::default()).await
    {
        tracing::warn!(vhost = &*vhost, %error, "failed to create the log exchange's vhost");
    }
    declare(&broker.metadata, &vhost).await;
    let state = (broker.metadata.clone(), Arc::clone(&vhost));
    broker.tasks.spawn("log exchange", state, |(metadata, vhost)| maintain(metadata, vhost));

    let lines = Arc::<BoundedQueue<LogLine>>::default();
    let state = (Arc::clone(&broker.router), Arc::clone(&lines), vhost, Arc::<str>::from(broker.name()));
    broker.tasks.spawn("log lines", state, |(router, lines, vhost, node)| async move {
        relay::run(&router, &lines, |line| Some((Arc::clone(&vhost), message(line, &node)))).await;
    });
    lines
}

fn message(line: LogLine, node: &str) -> Message {
    let properties = Properties {
        content_type: Some(ShortStr::truncated(line.content_type)),
        headers: Some(FieldTable::new().with("node", node)),
        timestamp: Some(line.at_s),
        ..Properties::default()
    };
    Message::new(&mut BytesMut::new(), LOG_EXCHANGE, line.level.as_bytes(), &properties.to_bytes(), line.text)
}

/// Creates the exchange whenever its virtual host appears.
async fn maintain(metadata: Metadata, vhost: Arc<str>) {
    let mut changes = metadata.vhost_created();
    loop {
        if !declare(&metadata, &vhost).await {
            tokio::time::sleep(RETRY).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Returns `false` if it has to be tried again.
async fn declare(metadata: &Metadata, vhost: &str) -> bool {
    if metadata.vhost(vhost).is_none() || metadata.exchange(vhost, LOG_EXCHANGE).is_some() {
        return true;
    }

    let topic = Exchange::named(vhost, LOG_EXCHANGE, ExchangeKind::Topic);
    let exchange = Exchange { durable: true, internal: true, user: INTERNAL_USER.into(), ..topic };
    let written = metadata.write(exchange.create_if_absent()).await;
    written.inspect_err(|error| tracing::warn!(vhost, %error, "failed to create the log exchange")).is_ok()
}
