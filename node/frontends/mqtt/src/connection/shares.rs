//! Membership in shared subscriptions (section 4.8.2). The members of a group compete as consumers of one queue.
//!
//! A group whose members all have QoS 0 and no persistent session has a transient queue, which drops the oldest
//! messages. The first other member makes that queue durable in place, so its messages and consumers stay.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use warren_broker::access::Permission;
use warren_broker::mqtt::mailbox;
use warren_broker::{BrokerError, Settlement};
use warren_metastore::machine::Write;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Conversion, MqttShare, Queue, QueueKind};
use warren_proto::mqtt::{Qos, Reason, SubscriptionOptions};
use warren_proto::table::FieldTable;

use super::Connection;
use super::queues::{Lifetime, queue_deleted};
use super::subscribe::Changes;
use crate::fault::Fault;
use crate::sessions;
use crate::subscriptions::{SessionQueue, Subscription, shared_queue};

/// Shared subscriptions of one session, which are all in its record.
const MAX_SHARES: usize = 256;
/// Messages in the queue of a QoS 0 group, at most. Its limit in bytes counts payloads only.
const MAX_BUFFERED: i64 = 100_000;
/// Times that a member tries to attach, while others may replace the queue.
const ATTACH_ATTEMPTS: usize = 4;
/// How long a member waits for the group's queue to get its replicas, and how often it looks.
const CONVERSION_TIMEOUT: Duration = Duration::from_secs(30);
const CONVERSION_POLL: Duration = Duration::from_millis(20);

/// The record of a transient group's queue once it is durable, without its limits and on its way to the type `kind`.
fn durable(queue: &Queue, kind: QueueKind) -> Queue {
    let mut arguments = FieldTable::decode_bare(&queue.arguments).unwrap_or_default();
    for name in ["x-max-length", "x-max-length-bytes", "x-overflow"] {
        arguments.remove(name);
    }
    let conversion = Conversion { to_quorum: kind == QueueKind::Quorum, ..queue.conversion() };
    Queue { durable: true, arguments: arguments.to_bytes()[..].into(), ..queue.with_conversion(conversion) }
}

impl Connection {
    pub(super) async fn join_share(
        &mut self,
        filter: &str,
        options: SubscriptionOptions,
        id: Option<u32>,
        changes: &mut Changes,
    ) -> Result<Reason, Fault> {
        if !self.mqtt.settings.shared_subscriptions {
            return Ok(Reason::SHARED_SUBSCRIPTIONS_NOT_SUPPORTED);
        }
        let Some(queue) = shared_queue(filter) else { return Ok(Reason::TOPIC_FILTER_INVALID) };
        let options = SubscriptionOptions { qos: options.qos.min(self.mqtt.settings.max_qos), ..options };
        let share = MqttShare { queue, options: options.to_byte().into(), id, is_exact: true };
        if !self.record.has_share(&share.queue) && self.record.shares().len() >= MAX_SHARES {
            return Ok(Reason::QUOTA_EXCEEDED);
        }

        let writes = self.declare_group(&share).await?;
        self.permit_again(&self.key_of(&share));
        self.suspensions.permit_share(&share.queue);
        let pattern = Subscription::of_share(&share, self.mqtt.settings.translation).filter.pattern;
        self.mqtt.warn_of_literal_star(&self.client_id, filter, &pattern);
        if options.qos == Qos::Two && self.record.is_persistent() {
            // The session needs its own queue, to which other members hand over the messages that are assigned to it.
            self.require_session_queue(SessionQueue::Qos1, changes).await?;
        }

        if !self.record.is_stored() {
            return Ok(Reason::UNSPECIFIED_ERROR);
        }
        changes.writes.extend([writes, share.join(&self.caller.vhost, &self.client_id)]);
        self.record.put_share(share);
        Ok(Reason(options.qos as u8))
    }

    pub(super) async fn leave_share(&mut self, queue: &str) -> Result<Option<Write>, Fault> {
        if !self.record.has_share(queue) {
            return Ok(None);
        }
        // Check the configure permission again: the last member to leave deletes the queue, and another user may have
        // resumed the session since it subscribed.
        self.check_queue(Permission::Configure, queue).await?;
        let share = self.record.remove_share(queue);
        self.detach(queue);
        Ok(share.map(|share| share.leave(&self.caller.vhost, &self.client_id)))
    }

    /// Stops consuming for a member that stays in its group, and gives back the messages that the client has not had.
    pub(super) fn suspend_share(&mut self, queue: &str) {
        self.detach(queue);
        for delivery_tag in self.backlog.take_waiting(queue) {
            self.settle(delivery_tag, Settlement::Requeue { failed: false });
        }
    }

    /// The queues of the shared subscriptions that have a consumer.
    pub(super) fn consumed_shares(&self) -> impl Iterator<Item = &str> {
        self.record
            .shares()
            .iter()
            .map(|share| &*share.queue)
            .filter(|queue| self.session.has_consumer(queue.as_bytes()))
    }

    /// Leaves the shared subscriptions to their other members, once the client is gone. The session's own queues have no
    /// other consumer. Unsettled messages stay if `expects_acks`, or if some are assigned to this session for QoS 2.
    pub(super) fn release_shares(&mut self, expects_acks: bool) {
        for queue in self.consumed_shares().map(str::to_owned).collect::<Vec<_>>() {
            if expects_acks || self.assignments.is_in_use() || self.needs_commit() {
                self.detach(&queue);
            } else {
                self.backlog.remove_consumer(&queue);
                self.session.flush();
                self.session.remove_consumer(queue.as_bytes());
            }
        }
        self.session.flush();
    }

    fn detach(&mut self, queue: &str) {
        self.session.unsubscribe(queue.as_bytes());
    }

    fn needs_storage(&self, share: &MqttShare) -> bool {
        self.record.is_persistent()
            || Subscription::of_share(share, self.mqtt.settings.translation).options.qos != Qos::Zero
    }

    /// A transient queue holds nothing that would be worth waiting for its node.
    fn must_change(&self, queue: &QueueTarget, share: &MqttShare) -> bool {
        !queue.durable && (self.needs_storage(share) || self.mqtt.broker.home_is_lost(queue))
    }

    /// Whether a group's transient queue is on a node that is gone, so that its members have to replace it.
    pub(super) fn has_lost_transient_share(&self) -> bool {
        self.session.consumed().any(|(_, queue)| self.mqtt.broker.home_is_lost(queue) && !queue.record().durable)
    }

    fn queue_of(&self, share: &MqttShare) -> Option<Arc<QueueTarget>> {
        self.mqtt.broker.metadata().queue_target(&self.caller.vhost, &share.queue)
    }

    /// Gives the group a bound queue unless it has one, if the client may.
    async fn declare_group(&mut self, share: &MqttShare) -> Result<Write, Fault> {
        let mqtt = Arc::clone(&self.mqtt);
        let settings = &mqtt.settings;
        let name = share.queue.clone();
        let binding =
            self.binding(&Subscription::of_share(share, settings.translation), name.clone(), Arc::default()).await?;
        let queue = match self.needs_storage(share) {
            true => self.plan_queue(name, settings.durable_queue_type, Lifetime::Session(u32::MAX)).await?,
            false => {
                let lifetime = Lifetime::Buffer { messages: MAX_BUFFERED, bytes: mailbox::MAX_BYTES as i64 };
                self.plan_queue(name, QueueKind::Classic, lifetime).await?
            }
        };
        Ok(self.mqtt.broker.topology().within_queue_limit(&queue, queue.create_if_absent()).and(binding.put()))
    }

    /// Makes the existing queues of a persistent session's shared subscriptions durable. This precedes storing them,
    /// since a session that is resumed with a transient queue counts as lost.
    pub(super) async fn make_shares_durable(&mut self) -> Result<(), Fault> {
        let shares = if self.record.is_persistent() { self.record.shares().to_vec() } else { Vec::new() };
        for share in shares {
            if let Some(queue) = self.queue_of(&share).filter(|queue| !queue.durable) {
                self.check_queue(Permission::Read, &share.queue).await?;
                self.change_queue(&queue, &share).await?;
            }
        }
        Ok(())
    }

    /// Consumes the queues of the session's shared subscriptions, where it does not yet, once they suit this member.
    pub(super) async fn attach_shares(&mut self) -> Result<(), Fault> {
        let is_due = |share: &&MqttShare| {
            !self.session.has_consumer(share.queue.as_bytes())
                || self.queue_of(share).is_some_and(|queue| self.must_change(&queue, share))
                || self.lacks_replicas(share)
        };
        let permitted = self.record.shares().iter().filter(|share| !self.suspensions.has_share(&share.queue));
        for share in permitted.filter(is_due).cloned().collect::<Vec<_>>() {
            self.attach_share(&share).await?;
        }
        Ok(())
    }

    async fn attach_share(&mut self, share: &MqttShare) -> Result<(), Fault> {
        self.check_queue(Permission::Read, &share.queue).await?;
        for _ in 0..ATTACH_ATTEMPTS {
            let queue = self.queue_of(share).ok_or_else(queue_deleted)?;
            if self.must_change(&queue, share) {
                self.change_queue(&queue, share).await?;
                continue;
            }

            self.await_replicas(share).await?;
            if self.session.has_consumer(share.queue.as_bytes()) {
                return Ok(());
            }
            match self.attach(&share.queue).await {
                Err(BrokerError::NotFound(_)) if !queue.durable => self.catch_up().await?,
                result => return Ok(result?),
            }
        }
        Err(queue_deleted())
    }

    /// Makes a transient queue durable, or replaces one that cannot be. Also succeeds if another member came first.
    async fn change_queue(&mut self, queue: &Arc<QueueTarget>, share: &MqttShare) -> Result<(), Fault> {
        let broker = Arc::clone(&self.mqtt.broker);
        let stored = queue.record();
        if stored.durable {
            return Ok(());
        }

        let can_convert = !broker.metadata().is_legacy();
        let is_lasting = !broker.home_is_lost(queue) && !stored.auto_delete && stored.exclusive_owner.is_none();
        let writes = if can_convert && is_lasting {
            vec![durable(&stored, self.mqtt.settings.durable_queue_type).update(stored.mod_revision)]
        } else {
            self.detach(&share.queue);
            // Guard the deletion with an update that changes nothing but checks the record's revision. If the queue has
            // become durable since this node read the record, all the writes fail and the queue survives.
            let unchanged = can_convert.then(|| stored.update(stored.mod_revision));
            unchanged.into_iter().chain([sessions::delete_queue(queue), self.declare_group(share).await?]).collect()
        };

        let Err(fault) = self.write(writes).await else { return Ok(()) };
        self.catch_up().await?;
        let has_changed = self.queue_of(share).is_none_or(|now| now.record().mod_revision != stored.mod_revision);
        if has_changed && fault.reason != Reason::SESSION_TAKEN_OVER { Ok(()) } else { Err(fault) }
    }

    /// Whether this member is promised a quorum queue, and the group's queue may still confirm on one node alone.
    fn lacks_replicas(&self, share: &MqttShare) -> bool {
        // Accept a queue that has several voters, since its conversion cannot finish while too few nodes run. Every
        // running node then gets a replica, so the local replica can be asked.
        let has_voters = |queue: &QueueTarget| {
            self.mqtt.broker.queues().status(queue.group).is_some_and(|status| status.membership.voters().count() > 1)
        };
        self.mqtt.settings.durable_queue_type == QueueKind::Quorum
            && self.needs_storage(share)
            && self.queue_of(share).is_some_and(|queue| queue.record().conversion().to_quorum && !has_voters(&queue))
    }

    async fn await_replicas(&mut self, share: &MqttShare) -> Result<(), Fault> {
        let deadline = Instant::now() + CONVERSION_TIMEOUT;
        while self.lacks_replicas(share) {
            if Instant::now() >= deadline {
                let text = format!("queue '{}' is not replicated yet", share.queue);
                return Err(Fault::new(Reason::IMPLEMENTATION_SPECIFIC_ERROR, text));
            }
            tokio::time::sleep(CONVERSION_POLL).await;
        }
        Ok(())
    }

    /// Attaches to the queues that have replaced those of cancelled consumers. Fails if one was deleted instead.
    pub(super) async fn reattach_shares(&mut self) -> Result<(), Fault> {
        self.catch_up().await?;
        self.attach_shares().await
    }

    /// A queue's node can learn of its replacement before this one does.
    async fn catch_up(&mut self) -> Result<(), Fault> {
        let broker = &self.mqtt.broker;
        Ok(broker.metadata().fence(broker.config().metadata.limits.timeout).await?)
    }
}
