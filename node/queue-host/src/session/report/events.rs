//! What a client's session reports: its consumers as events, and its messages to the firehose.

use std::sync::Arc;

use bytes::Bytes;
use warren_cluster::events::{ACTOR, EventKind, Events, Trace, table, texts};
use warren_cluster::metadata::Metadata;
use warren_metastore::projections::QueueTarget;
use warren_proto::table::FieldTable;

use crate::queue_rpc::protocol::QueuedMessage;
use crate::route::{Route, Traced};
use crate::session::{ConsumerSpec, Session};

/// The connection that a session belongs to, as events and traces name it.
pub trait Owner: Send + Sync {
    /// The connection's name.
    fn name(&self) -> String;
    /// Who has logged in on it.
    fn user(&self) -> &str;
}

#[derive(Default)]
pub(in crate::session) struct Reporting {
    channel: Option<(Arc<dyn Owner>, u16)>,
    consumers: Vec<ReportedConsumer>,
    /// The session's number of consumers when they were last compared.
    compared: usize,
}

/// Reports the consumer's end when it is dropped, if its start was reported.
struct ReportedConsumer {
    tag: Bytes,
    fields: FieldTable,
    reported_to: Option<Arc<Events>>,
}

impl Drop for ReportedConsumer {
    fn drop(&mut self) {
        if let Some(events) = &self.reported_to {
            events.emit(EventKind::ConsumerDeleted, || std::mem::take(&mut self.fields));
        }
    }
}

impl Reporting {
    fn fields(&self, vhost: &str) -> FieldTable {
        let fields = FieldTable::new().with("vhost", vhost);
        let Some((connection, number)) = &self.channel else { return fields };
        fields.with("connection", connection.name()).with("channel", i64::from(*number)).with("user", connection.user())
    }

    pub fn trace_delivery(&self, metadata: &Metadata, queue: &QueueTarget, container: &[u8], redelivered: bool) {
        metadata.events().traces.push(|| {
            let fields = self.fields(&queue.vhost).with("redelivered", i64::from(redelivered)).to_bytes();
            // A copy, or the backlog would pin the whole buffer that the message is part of.
            let vhost = Arc::clone(&queue.vhost);
            let container = Bytes::copy_from_slice(container);
            (fields.len() + container.len(), Trace { vhost, queue: Some(Arc::clone(&queue.name)), fields, container })
        });
    }
}

/// Whether the queue's virtual host is traced.
pub(in crate::session) fn is_traced(metadata: &Metadata, queue: &QueueTarget) -> bool {
    metadata.projections().peek().vhost(&queue.vhost).and_then(|view| view.record()).is_some_and(|vhost| vhost.tracing)
}

impl Session {
    /// Names the session's connection and channel in events and traces.
    pub fn report_as(&mut self, connection: &Arc<impl Owner + 'static>, channel: u16) {
        self.reporting.channel = Some((Arc::clone(connection) as Arc<dyn Owner>, channel));
    }

    /// Traces deliveries that bypass the session, if the queue's virtual host is traced.
    pub fn trace_deliveries<'a>(&self, queue: &QueueTarget, containers: impl Iterator<Item = &'a [u8]>) {
        let metadata = self.router.metadata();
        if is_traced(metadata, queue) {
            containers.for_each(|container| self.reporting.trace_delivery(metadata, queue, container, false));
        }
    }

    #[cold]
    pub(in crate::session) fn trace_publish(&self, traced: &Traced, route: &Route, message: &QueuedMessage) {
        self.router.metadata().events().traces.push(|| {
            let mut fields = self.reporting.fields(&traced.vhost);
            fields.set("user", &*traced.user);
            let fields = fields.with("routed_queues", texts(route.queues.iter().map(|queue| &queue.name))).to_bytes();
            let head = crate::queue::put::Mark::split(&message.head).map_or(&message.head[..], |(_, head)| head);
            let container = Bytes::from([head, &message.body[..]].concat());
            (fields.len() + container.len(), Trace { vhost: Arc::clone(&traced.vhost), queue: None, fields, container })
        });
    }

    /// The next flush reports the consumer, unless its queue has refused it by then.
    pub(in crate::session) fn note_consumer(&mut self, queue: &QueueTarget, spec: &ConsumerSpec) {
        if self.router.metadata().events().is_enabled() {
            let fields = self
                .reporting
                .fields(&queue.vhost)
                .with("queue", &*queue.name)
                .with("consumer_tag", &*String::from_utf8_lossy(&spec.tag))
                .with("exclusive", spec.exclusive)
                .with("ack_required", !spec.no_ack)
                .with("prefetch_count", i64::from(spec.prefetch))
                .with("arguments", table(&spec.arguments))
                .with(ACTOR, &*spec.user);
            self.reporting.consumers.push(ReportedConsumer { tag: spec.tag.clone(), fields, reported_to: None });
        }
    }

    /// Reports the consumers that have started or ended since the last flush.
    pub(in crate::session) fn report_consumers(&mut self) {
        let Reporting { consumers, compared, .. } = &mut self.reporting;
        if consumers.last().is_none_or(|last| last.reported_to.is_some() && *compared == self.by_tag.len()) {
            return;
        }

        *compared = self.by_tag.len();
        consumers.retain(|consumer| self.by_tag.contains_key(&consumer.tag));
        for consumer in consumers.iter_mut().filter(|consumer| consumer.reported_to.is_none()) {
            let events = consumer.reported_to.insert(Arc::clone(self.router.metadata().events()));
            events.emit(EventKind::ConsumerCreated, || consumer.fields.clone());
        }
    }
}
