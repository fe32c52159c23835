//! Resumes or discards what a client's earlier connections have left (section 4.1).

use std::sync::Arc;

use warren_broker::access::Permission;
use warren_broker::clock::now_ms;
use warren_broker::queue_rpc::protocol::QueueRequest;
use warren_metastore::machine::Write;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Binding, DestinationKind, Invalid, MqttSession, Record, Stored};
use warren_proto::mqtt::Reason;

use super::Connection;
use crate::fault::Fault;
use crate::flows::Flows;
use crate::sessions;
use crate::subscriptions::{SessionQueue, Subscription};

impl Connection {
    /// Returns whether a session was resumed.
    pub(super) async fn open_session(&mut self, clean_start: bool) -> Result<bool, Fault> {
        match self.try_open_session(clean_start).await {
            // A deadline of the session has changed its record, rather than another connection.
            Err(fault) if fault.reason == Reason::SESSION_TAKEN_OVER && self.is_session_unowned() => {
                self.flows = Flows::default();
                self.try_open_session(clean_start).await
            }
            result => result,
        }
    }

    fn is_session_unowned(&self) -> bool {
        let stored = self.mqtt.record_of(&self.caller.vhost, &self.client_id);
        stored.is_ok_and(|stored| stored.is_none_or(|record| record.disconnected_ms.is_some()))
    }

    async fn try_open_session(&mut self, clean_start: bool) -> Result<bool, Fault> {
        let mqtt = Arc::clone(&self.mqtt);
        let stored = self.current_record(clean_start).await?;
        let mut writes: Vec<Write> =
            stored.iter().map(|stored| stored.require_unchanged(stored.mod_revision)).collect();
        let mut previous = stored.map(|stored| stored.record);
        let discard = clean_start
            || previous
                .as_ref()
                .is_some_and(|record| record.expiry == 0 || record.expires_ms().is_some_and(|at| at <= now_ms()));
        writes.extend(previous.take_if(|_| discard).as_ref().map(sessions::delete_record));
        let mut queues = mqtt.queues_of(&self.caller.vhost, &self.client_id);
        for slot in &mut queues {
            if let Some(stale) = slot.take_if(|queue| discard || queue.record().exclusive_owner.is_some()) {
                self.check_queue(Permission::Configure, &stale.name)?;
                writes.push(sessions::delete_queue(&stale));
            }
        }
        // Queues without a record were imported.
        let survived = previous.is_some() || queues.iter().any(Option::is_some);
        if !survived && self.expiry == 0 {
            return mqtt.write(writes).await.map(|()| false);
        }

        let mut record = MqttSession { queues: queues.iter().flatten().count() as u32, ..self.new_record() };
        let intact = previous.as_ref().is_none_or(|previous| self.inherit(previous, &mut record, &mut writes));
        self.flows = Flows::decode(&record.flows).ok_or(Invalid { what: MqttSession::WHAT })?;
        let shared =
            record.shares.iter().filter_map(|share| mqtt.broker.metadata().queue_target(&record.vhost, &share.queue));
        let consumed: Vec<Arc<QueueTarget>> = queues.iter().flatten().cloned().chain(shared).collect();
        for queue in &consumed {
            self.check_queue(Permission::Read, &queue.name)?;
            if let Some(previous) = &previous {
                // A queue would wait for a dead node's consumer, and deliver newer messages ahead of those that it holds.
                let request = QueueRequest::SessionGone { session: sessions::owner(previous) };
                mqtt.broker.call_queue(mqtt.broker.nobody(), queue, request).await?;
            }
        }
        writes.extend(sessions::change_expiry(&queues, self.expiry));
        self.record = Some(mqtt.acquire(writes, record).await?);
        self.queues = queues;
        self.load_subscriptions()?;
        for queue in &consumed {
            self.consume(queue).await?;
        }
        Ok(survived && intact)
    }

    /// The session's record as the cluster has it now. A client that wants no session gets by without a majority.
    async fn current_record(&mut self, clean_start: bool) -> Result<Option<Stored<MqttSession>>, Fault> {
        let (mqtt, vhost) = (&self.mqtt, &self.caller.vhost);
        let metadata = mqtt.broker.metadata();
        if !clean_start || self.expiry > 0 {
            metadata.fence(mqtt.broker.config().metadata_limits.timeout).await?;
        } else if metadata.has_majority() {
            let _ = metadata.fence(std::time::Duration::from_secs(1)).await;
        }
        if mqtt.apply_deadlines(vhost, &self.client_id).await.is_err() {
            // A timer may have done the same just now.
            mqtt.apply_deadlines(vhost, &self.client_id).await?;
        }
        mqtt.record_of(vhost, &self.client_id)
    }

    /// Carries the previous record over. Returns false if a queue was deleted meanwhile: the client is then told that
    /// it has no session, so that it subscribes again.
    fn inherit(&self, previous: &MqttSession, record: &mut MqttSession, writes: &mut Vec<Write>) -> bool {
        for share in &previous.shares {
            match self.mqtt.broker.metadata().queue_target(&record.vhost, &share.queue) {
                Some(queue) if queue.durable => record.shares.push(share.clone()),
                _ => writes.push(share.leave(&record.vhost, &record.client_id)),
            }
        }
        let intact = record.queues >= previous.queues && record.shares == previous.shares;
        if intact {
            record.flows.clone_from(&previous.flows);
        }
        intact
    }

    pub(super) fn new_record(&self) -> MqttSession {
        let owner = self.session.id();
        MqttSession {
            vhost: self.caller.vhost.to_string(),
            client_id: self.client_id.to_string(),
            expiry: self.expiry,
            node: owner.node.0,
            incarnation: owner.incarnation,
            consumer: owner.id,
            flows: Flows::default().encode(),
            ..MqttSession::default()
        }
    }

    fn load_subscriptions(&mut self) -> Result<(), Invalid> {
        let (tree, exchange) = (self.mqtt.broker.metadata().tree(), &self.mqtt.settings.exchange);
        for queue in SessionQueue::BOTH {
            for binding in Binding::list_between(
                &tree,
                &self.caller.vhost,
                exchange,
                DestinationKind::Queue,
                &queue.name(&self.client_id),
            )? {
                self.subscriptions.insert(Subscription::of_binding(&binding, queue), binding.arguments);
            }
        }
        Ok(())
    }
}
