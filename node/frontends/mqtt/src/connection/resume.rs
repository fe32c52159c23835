//! Resumes or discards what a client's earlier connections have left (section 4.1).

use std::sync::Arc;

use warren_broker::access::Permission;
use warren_broker::alarms::Work;
use warren_broker::clock::now_ms;
use warren_broker::queue_rpc::protocol::QueueRequest;
use warren_metastore::machine::Write;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Binding, DestinationKind, Invalid, MqttSession, Record, Stored};
use warren_proto::mqtt::{Connect, Reason};

use super::Connection;
use crate::expiry::Expiry;
use crate::fault::Fault;
use crate::flows::Flows;
use crate::sessions;
use crate::subscriptions::{SessionQueue, Subscription};

impl Connection {
    /// Returns whether a session was resumed.
    pub(super) async fn open_session(&mut self, connect: &Connect<'_>) -> Result<bool, Fault> {
        Box::pin(self.accept_will(connect)).await;
        match self.try_open_session(connect).await {
            // Retry once: the record was changed by the session's expiry or delayed will, not by another connection.
            Err(fault) if fault.reason == Reason::SESSION_TAKEN_OVER && self.is_session_unowned() => {
                self.flows = Flows::default();
                self.try_open_session(connect).await
            }
            result => result,
        }
    }

    fn is_session_unowned(&self) -> bool {
        let stored = self.mqtt.record_of(&self.caller.vhost, &self.client_id);
        stored.is_ok_and(|stored| stored.is_none_or(|record| record.disconnected_ms.is_some()))
    }

    async fn try_open_session(&mut self, connect: &Connect<'_>) -> Result<bool, Fault> {
        let mqtt = Arc::clone(&self.mqtt);
        let clean_start = connect.clean_start;
        let stored = self.current_record(clean_start).await?;
        // Check the right to take over again, since this node's metadata may have been behind at the first check.
        mqtt.check_takeover(&self.caller.user, &self.caller.vhost, &self.client_id, clean_start).await?;
        let same_session = stored.as_ref().map(|stored| stored.require_created(stored.create_revision));
        let mut writes: Vec<Write> =
            stored.iter().map(|stored| stored.require_unchanged(stored.mod_revision)).collect();
        let mut previous = stored.map(|stored| stored.record);
        let discard = clean_start
            || previous.as_ref().is_some_and(|record| {
                record.expiry == 0 || Expiry::new(&mqtt.broker).expires_ms(record).is_some_and(|at| at <= now_ms())
            });
        writes.extend(previous.take_if(|_| discard).as_ref().map(sessions::delete_record));
        let mut queues = mqtt.queues_of(&self.caller.vhost, &self.client_id);
        for slot in &mut queues {
            if let Some(stale) = slot.take_if(|queue| discard || queue.record().exclusive_owner.is_some()) {
                self.check_queue(Permission::Configure, &stale.name).await?;
                writes.push(sessions::delete_queue(&stale));
            }
        }
        // Queues without a session record count as a session too: they were imported.
        let survived = previous.is_some() || queues.iter().any(Option::is_some);
        if !survived && !self.record.is_persistent() {
            // Record the takeover now if a node has missed it and this client has a will. The client's earlier
            // connection on that node may have a will too, which must not be published after this CONNECT.
            let fences = connect.will.is_some() && !self.claim.missed_by.is_empty();
            let all: Vec<Write> = writes.iter().cloned().chain(self.store_will()).collect();
            if (fences || !all.is_empty()) && mqtt.with_majority(self.write(all)).await.transpose()?.is_none() {
                // Without a majority, defer the writes. Require the same session instead of an unchanged record,
                // because a sweep may change the record before they are retried.
                self.record.defer(same_session.iter().chain(&writes[same_session.iter().len()..]).cloned().collect());
            } else {
                self.will.note_stored();
            }
            return Ok(false);
        }
        if let Some(previous) = &previous
            && self.record.expiry() < previous.expiry
            && !self.may_end(&previous.shares).await
        {
            self.record.set_expiry(previous.expiry);
        }

        let mut record = MqttSession { queues: queues.iter().flatten().count() as u32, ..self.new_record() };
        // Bindings that were imported, or are from an earlier release, stay until their client subscribes again.
        record.has_exact_filters &= record.queues == 0 || previous.as_ref().is_some_and(|it| it.has_exact_filters);
        writes.extend(self.admit_session(connect, &record, same_session.is_none() && !survived)?);
        let intact = previous.as_ref().is_none_or(|previous| self.inherit(previous, &mut record, &mut writes));
        self.flows = Flows::decode(&record.flows).ok_or(Invalid { what: MqttSession::WHAT })?;
        let shared = mqtt.shared_queues(&record);
        let consumed: Vec<Arc<QueueTarget>> = queues.iter().flatten().cloned().chain(shared).collect();
        for queue in &consumed {
            self.check_queue(Permission::Read, &queue.name).await?;
            if let Some(previous) = &previous {
                // Tell the queue that the previous connection is gone. The queue would otherwise wait for a dead node's
                // consumer, and deliver newer messages ahead of that consumer's unacknowledged ones.
                let request = QueueRequest::SessionGone { session: sessions::owner(previous) };
                match mqtt.broker.call_queue(mqtt.broker.router().nobody(), queue, request).await {
                    // A shared subscription promises no order, and its queue finds out about the old consumer by itself.
                    Err(error) if self.session_queue(&queue.name).is_none() && self.is_outage(queue, &error) => {}
                    outcome => drop(outcome?),
                }
            }
        }
        writes.extend(sessions::change_expiry(&queues, self.record.expiry()));
        writes.extend(self.store_will());
        self.acquire(writes, record).await?;
        self.will.note_stored();
        self.queues.resume(queues);
        self.load_subscriptions()?;
        for queue in &consumed {
            // A member that is about to be suspended would only take messages from its group and return them.
            let share = self.record.shares().iter().find(|share| *share.queue == *queue.name);
            if share.is_none_or(|share| self.may_read_topic(self.key_of(share).as_bytes()) != Some(false)) {
                self.consume(queue).await?;
            }
        }
        Ok(survived && intact)
    }

    /// Checks that the cluster can store the session. A new one counts against the limit on queues, also before it has
    /// any. Returns what enforces that limit in the write.
    fn admit_session(&self, connect: &Connect<'_>, record: &MqttSession, is_new: bool) -> Result<Option<Write>, Fault> {
        let broker = &self.mqtt.broker;
        let stores_will = super::open::will_delay(connect) > 0;
        if is_new && stores_will && broker.alarms().pressure(Work::Metadata).is_some() {
            return Err(Fault::new(Reason::QUOTA_EXCEEDED, "cannot store a delayed will during a memory alarm"));
        }
        if is_new || stores_will {
            let room = broker.sessions().budget().check_room(if is_new { "a session" } else { "a delayed will" });
            room.map_err(|error| Fault::new(Reason::QUOTA_EXCEEDED, error))?;
        }
        let limit = broker.metadata().vhost(&record.vhost).and_then(|vhost| usize::try_from(vhost.max_queues?).ok());
        Ok(limit.filter(|_| is_new).map(|limit| record.require_room(limit)))
    }

    /// Makes the writes that a clean start deferred for lack of a majority. They must precede any other change of the
    /// session.
    pub(super) async fn write_deferred(&mut self) -> Result<(), Fault> {
        let Some(writes) = self.record.deferred().map(<[Write]>::to_vec) else { return Ok(()) };
        match self.write(writes).await {
            // Nothing is left to do: the old session has ended meanwhile, or another session has taken its place.
            Err(fault) if fault.reason == Reason::SESSION_TAKEN_OVER && !self.is_replaced() => {}
            result => result?,
        }
        if let Some(write) = self.store_will() {
            self.write(vec![write]).await?;
            self.will.note_stored();
        }
        self.record.take_deferred();
        Ok(())
    }

    /// Runs `write_deferred`, but gives up for now if the majority is lost again.
    pub(super) async fn try_write_deferred(&mut self) -> Result<(), Fault> {
        Arc::clone(&self.mqtt).with_majority(self.write_deferred()).await.unwrap_or(Ok(()))
    }

    /// The session's record as the cluster has it now. A client that wants no session gets by without a majority.
    async fn current_record(&mut self, clean_start: bool) -> Result<Option<Stored<MqttSession>>, Fault> {
        let mqtt = &self.mqtt;
        let vhost = &self.caller.vhost;
        let client_id = &self.client_id;
        let metadata = mqtt.broker.metadata();
        let apply_deadlines = async {
            if mqtt.apply_deadlines(vhost, client_id, clean_start, None).await.is_ok() {
                return Ok(());
            }
            // Retry once: the write may have conflicted with a timer that applied the same deadlines.
            mqtt.apply_deadlines(vhost, client_id, clean_start, None).await
        };
        if !clean_start || self.record.is_persistent() {
            metadata.fence(mqtt.broker.config().metadata.limits.timeout).await?;
            apply_deadlines.await?;
        } else {
            if metadata.has_majority() {
                let _ = metadata.fence(std::time::Duration::from_secs(1)).await;
            }
            mqtt.with_majority(apply_deadlines).await.transpose()?;
        }
        mqtt.record_of(vhost, client_id)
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
        let user = &self.caller.user;
        MqttSession {
            vhost: self.caller.vhost.to_string(),
            client_id: self.client_id.to_string(),
            expiry: self.record.expiry(),
            node: owner.node.0,
            incarnation: owner.incarnation,
            consumer: owner.id,
            flows: Flows::default().encode(),
            user: user.name.to_string(),
            is_internal_user: user.is_internal(),
            has_exact_filters: true,
            ..MqttSession::default()
        }
    }

    fn load_subscriptions(&mut self) -> Result<(), Invalid> {
        let tree = self.mqtt.broker.metadata().tree();
        let exchange = &self.mqtt.settings.exchange;
        let has_exact_filters = self.record.stored().is_some_and(|record| record.has_exact_filters);
        for queue in SessionQueue::BOTH {
            for binding in Binding::list_between(
                &tree,
                &self.caller.vhost,
                exchange,
                DestinationKind::Queue,
                &queue.name(&self.client_id),
            )? {
                self.subscriptions
                    .insert(Subscription::of_binding(&binding, queue, has_exact_filters), binding.arguments);
            }
        }
        Ok(())
    }
}
