//! What a client's session reports: its consumers as events, and its messages to the firehose.

use std::sync::Arc;

use bytes::Bytes;
use warren_cluster::events::{ACTOR, Trace, table, texts};
use warren_cluster::metadata::Metadata;
use warren_metastore::projections::QueueTarget;
use warren_proto::table::FieldTable;

use super::Reporting;
use crate::queue_rpc::protocol::QueuedMessage;
use crate::route::{Route, Traced};
use crate::session::ConsumerSpec;

/// The connection that a session belongs to, as events and traces name it.
pub trait Owner: Send + Sync {
    /// The connection's name.
    fn name(&self) -> String;
    /// Who has logged in on it.
    fn user(&self) -> &str;
}

impl Reporting {
    pub fn report_as(&mut self, connection: &Arc<impl Owner + 'static>, channel: u16) {
        self.channel = Some((Arc::clone(connection) as Arc<dyn Owner>, channel));
    }

    fn fields(&self, vhost: &str) -> FieldTable {
        let fields = FieldTable::new().with("vhost", vhost);
        let Some((connection, number)) = &self.channel else { return fields };
        fields.with("connection", connection.name()).with("channel", i64::from(*number)).with("user", connection.user())
    }

    pub fn trace_delivery(&self, metadata: &Metadata, queue: &QueueTarget, container: &[u8], redelivered: bool) {
        metadata.events().traces.push(|| {
            let fields = self.fields(&queue.vhost).with("redelivered", i64::from(redelivered)).to_bytes();
            // Copy the message, or the queued trace would keep alive the whole buffer that the message is part of.
            let vhost = Arc::clone(&queue.vhost);
            let container = Bytes::copy_from_slice(container);
            (fields.len() + container.len(), Trace { vhost, queue: Some(Arc::clone(&queue.name)), fields, container })
        });
    }

    #[cold]
    pub fn trace_publish(&self, metadata: &Metadata, traced: &Traced, route: &Route, message: &QueuedMessage) {
        metadata.events().traces.push(|| {
            let mut fields = self.fields(&traced.vhost);
            fields.set("user", &*traced.user);
            let fields = fields.with("routed_queues", texts(route.queues.iter().map(|queue| &queue.name))).to_bytes();
            let head = crate::queue::put::Mark::split(&message.head).map_or(&message.head[..], |(_, head)| head);
            let container = Bytes::from([head, &message.body[..]].concat());
            (fields.len() + container.len(), Trace { vhost: Arc::clone(&traced.vhost), queue: None, fields, container })
        });
    }

    /// The next flush reports the consumer, unless its queue has refused it by then.
    pub fn note_consumer(&mut self, metadata: &Metadata, queue: &QueueTarget, spec: &ConsumerSpec) {
        if metadata.events().is_enabled() {
            let fields = self
                .fields(&queue.vhost)
                .with("queue", &*queue.name)
                .with("consumer_tag", &*String::from_utf8_lossy(&spec.tag))
                .with("exclusive", spec.exclusive)
                .with("ack_required", !spec.no_ack)
                .with("prefetch_count", i64::from(spec.prefetch))
                .with("arguments", table(&spec.arguments))
                .with(ACTOR, &*spec.user);
            self.consumers.add(spec.tag.clone(), fields);
        }
    }

    /// Reports the consumers that have started or ended since the last call. The session has `count` of them now.
    pub fn report_consumers(&mut self, metadata: &Metadata, count: usize, exists: impl Fn(&[u8]) -> bool) {
        self.consumers.report(metadata.events(), count, exists);
    }
}

/// Whether the queue's virtual host is traced.
pub(in crate::session) fn is_traced(metadata: &Metadata, queue: &QueueTarget) -> bool {
    metadata.projections().peek().vhost(&queue.vhost).and_then(|view| view.record()).is_some_and(|vhost| vhost.tracing)
}
