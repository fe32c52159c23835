//! Declares and consumes the queues behind subscriptions.

use std::sync::Arc;

use bytes::Bytes;
use warren_broker::access::{Permission, Resource};
use warren_broker::error::no_queue;
use warren_broker::operations::QueueSpec;
use warren_broker::stats::Recorder;
use warren_broker::{BrokerError, ConsumerSpec};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Queue, QueueKind};
use warren_proto::mqtt::Reason;
use warren_proto::table::FieldTable;
use warren_queues::quorum::EXACT_MARKS_ARGUMENT;

use super::Connection;
use crate::fault::Fault;
use crate::login::protocol;
use crate::sessions;
use crate::subscriptions::SessionQueue;

/// The prefetch for queues that hold only QoS 0 deliveries, which are settled when they are sent.
const QOS0_PREFETCH: u16 = 256;

/// How long a queue and its messages last.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lifetime {
    /// As long as a session with this expiry interval. With 0 the queue is exclusive.
    Session(u32),
    /// Transient, and the oldest messages are dropped beyond these limits.
    Buffer { messages: i64, bytes: i64 },
}

pub fn queue_deleted() -> Fault {
    Fault::new(Reason::ADMINISTRATIVE_ACTION, "the queue of a subscription was deleted")
}

impl Connection {
    pub(super) fn check_queue<'a>(
        &'a self,
        permission: Permission,
        name: &'a str,
    ) -> impl Future<Output = Result<(), BrokerError>> + 'a {
        let asking = self.claim.asking();
        let (access, caller) = (self.mqtt.broker.access(), &self.caller);
        let checking = access.check(&caller.user, &caller.vhost, permission, Resource::Queue(name));
        async move {
            let _asking = asking;
            checking.await
        }
    }

    /// Checks that the client may have one of its own queues, and returns the record to write.
    pub(super) async fn plan_session_queue(&mut self, which: SessionQueue) -> Result<Queue, Fault> {
        let kind = match (which, self.record.expiry()) {
            (SessionQueue::Qos0, 0) => QueueKind::MqttQos0,
            (SessionQueue::Qos1, 0) => QueueKind::Classic,
            (SessionQueue::Qos0 | SessionQueue::Qos1, 1..) => self.mqtt.settings.durable_queue_type,
        };
        let queue = self.plan_queue(which.name(&self.client_id), kind, Lifetime::Session(self.record.expiry())).await?;
        if kind == QueueKind::MqttQos0 {
            let broker = &self.mqtt.broker;
            let recorder = Recorder::new(broker.stats(), protocol(self.version), &self.caller.vhost, None);
            self.queues.open_mailbox(broker, queue.group, self.mqtt.settings.mailbox_soft_limit, recorder);
        }
        Ok(queue)
    }

    /// The same for any queue.
    pub(super) async fn plan_queue(
        &mut self,
        name: String,
        kind: QueueKind,
        lifetime: Lifetime,
    ) -> Result<Queue, Fault> {
        let broker = &self.mqtt.broker;
        self.check_queue(Permission::Configure, &name).await?;
        self.check_queue(Permission::Read, &name).await?;
        if broker.metadata().queue_target(&self.caller.vhost, &name).is_none() {
            broker
                .topology()
                .check_queue_limit(&self.caller.vhost, &name)
                .map_err(|error| Fault::new(Reason::QUOTA_EXCEEDED, error))?;
        }

        let mut arguments = FieldTable::new();
        if kind == QueueKind::Quorum {
            arguments.push("x-queue-type", kind.name());
        }
        match lifetime {
            Lifetime::Session(expiry) => sessions::set_expiry(&mut arguments, expiry),
            Lifetime::Buffer { messages, bytes } => {
                arguments.push("x-max-length", messages);
                arguments.push("x-max-length-bytes", bytes);
                arguments.push("x-overflow", "drop-head");
            }
        }

        let spec = QueueSpec {
            name,
            passive: false,
            durable: matches!(lifetime, Lifetime::Session(1..)),
            exclusive: lifetime == Lifetime::Session(0),
            auto_delete: false,
            nowait: true,
            arguments,
        };
        Ok(broker.topology().plan_queue(&self.caller, kind, &spec))
    }

    /// Starts to consume a queue whose record was just written.
    pub(super) async fn attach(&mut self, name: &str) -> Result<(), BrokerError> {
        let broker = &self.mqtt.broker;
        let vhost = &self.caller.vhost;
        let queue = broker.metadata().queue_target(vhost, name).ok_or_else(|| no_queue(vhost, name))?;
        broker.replicas().start_here(&queue.record()).await;
        if let Some(which) = self.session_queue(name) {
            self.queues.insert(which, Arc::clone(&queue));
        }
        if queue.kind == QueueKind::MqttQos0 { Ok(()) } else { self.consume(&queue).await }
    }

    /// The consumer tag of a shared subscription is the name of its queue.
    pub(super) async fn consume(&mut self, queue: &Arc<QueueTarget>) -> Result<(), BrokerError> {
        let own = self.session_queue(&queue.name);
        let only_qos0 = own.map_or(!queue.durable, |own| own == SessionQueue::Qos0);
        let arguments = if own.is_some() { FieldTable::new() } else { self.member_arguments() };
        let spec = ConsumerSpec {
            tag: own.map_or_else(|| queue.name.to_string().into(), |own| Bytes::from(own.consumer_tag())),
            no_ack: false,
            exclusive: false,
            prefetch: if only_qos0 { QOS0_PREFETCH } else { self.window },
            priority: 0,
            arguments: arguments.with(EXACT_MARKS_ARGUMENT, true).to_bytes(),
            user: self.caller.user.name.to_string(),
            timeout_ms: None,
        };
        if own.is_some() || !queue.durable {
            return self.session.consume(queue, spec).await;
        }

        // A shared subscription ends with its last member, so a member must outlast an outage of the group's queue.
        if !self.mqtt.broker.router().is_paused(queue) {
            match self.session.consume(queue, spec.clone()).await {
                Err(error) if self.is_outage(queue, &error) => {}
                outcome => return outcome,
            }
        }
        self.session.consume_when_available(queue, spec)
    }

    /// Whether `error` means that the queue exists, but lacks its node or a leader.
    pub(super) fn is_outage(&self, queue: &QueueTarget, error: &BrokerError) -> bool {
        matches!(error, BrokerError::NotFound(_) | BrokerError::Timeout(_))
            && self.mqtt.broker.metadata().has_queue(queue.group)
    }

    pub(super) fn session_queue(&self, name: &str) -> Option<SessionQueue> {
        SessionQueue::BOTH.into_iter().find(|queue| queue.name(&self.client_id) == name)
    }
}
