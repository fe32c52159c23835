//! SUBSCRIBE and UNSUBSCRIBE (sections 3.8 to 3.11). A packet's queues and bindings change in one metadata command.

use std::sync::Arc;

use warren_broker::access::Permission;
use warren_broker::error::no_exchange;
use warren_broker::operations::BindingSpec;
use warren_connection::unless_departed;
use warren_metastore::machine::Write;
use warren_metastore::records::{Binding, DestinationKind};
use warren_proto::egress::FrameSink;
use warren_proto::mqtt::{Reason, RetainHandling, SubscriptionOptions, Violation, topic, write};
use warren_proto::table::FieldTable;

use super::Connection;
use crate::fault::Fault;
use crate::filter::Filter;
use crate::retained::STORE_TIMEOUT;
use crate::subscriptions::{SessionQueue, Subscription, shared_queue};
use crate::transport::write_or_mute;

/// These keep a command within the metadata store's size limit.
const FILTERS_PER_COMMAND: usize = 64;
const MAX_FILTER_BYTES: usize = 4096;

#[derive(Default)]
pub struct Changes {
    pub writes: Vec<Write>,
    /// The session's own queues to consume once they are written.
    queues: Vec<Arc<str>>,
}

impl Connection {
    pub(super) async fn subscribe(
        &mut self,
        packet_id: u16,
        id: Option<u32>,
        filters: Vec<(&str, SubscriptionOptions)>,
    ) -> Result<(), Fault> {
        let shallow = filters.iter().all(|(filter, _)| topic::depth(filter) <= self.mqtt.settings.max_topic_slashes);
        Violation::malformed("the topic filter has too many levels").unless(shallow)?;
        self.check_reply_fits(filters.len())?;
        self.finish_earlier_packets().await?;
        self.write_deferred().await?;
        if !self.record.is_stored() && filters.iter().any(|(filter, _)| filter.starts_with(topic::SHARE)) {
            let record = self.new_record();
            self.acquire(Vec::new(), record).await?;
        }
        let mut reasons = Vec::new();
        let mut result = Ok(());
        for chunk in filters.chunks(FILTERS_PER_COMMAND) {
            result = self.subscribe_chunk(chunk, id, &mut reasons).await;
            if let Err(fault) = &result {
                let specific = [Reason::NOT_AUTHORIZED, Reason::QUOTA_EXCEEDED].contains(&fault.reason);
                reasons.resize(filters.len(), if specific { fault.reason } else { Reason::UNSPECIFIED_ERROR });
                break;
            }
        }
        write::suback(self.transport.output.buffer(), self.version, packet_id, &reasons);
        result
    }

    /// Sends on what earlier packets have caused, including their replies, since the next write may wait behind a crowd.
    pub(super) async fn finish_earlier_packets(&mut self) -> Result<(), Fault> {
        self.commit().await?;
        self.session.flush();
        // The commit may have added deliveries whose state is not saved yet.
        if !self.needs_commit() {
            write_or_mute(&mut self.transport);
        }
        Ok(())
    }

    /// A SUBACK or UNSUBACK has a byte for each filter and cannot be split. A request that could get no reply is
    /// refused before it changes anything.
    fn check_reply_fits(&self, filters: usize) -> Result<(), Violation> {
        // The packet identifier and the length of the properties come first. A length takes a byte for every seven
        // bits.
        let remaining = 3 + filters;
        let size = 2 + remaining.ilog2() as usize / 7 + remaining;
        let text = "too many filters for the maximum packet size";
        Violation { reason: Reason::PACKET_TOO_LARGE, text }.unless(size <= self.encoder.max_packet_size)
    }

    /// Appends the reason codes of the filters before the first fatal error.
    async fn subscribe_chunk(
        &mut self,
        filters: &[(&str, SubscriptionOptions)],
        id: Option<u32>,
        reasons: &mut Vec<Reason>,
    ) -> Result<(), Fault> {
        let mut changes = Changes::default();
        let mut planned = Vec::new();
        let mut result = Ok(());
        for (filter, options) in filters {
            let added = self.add_filter(filter, *options, id, &mut changes).await;
            result = added.or_else(|fault| self.tolerate(fault)).map(|reason| planned.push(reason));
            if result.is_err() {
                break;
            }
        }
        // Catch up with the metadata, so that the subscription gets every retained message that was acknowledged before
        // it. If there are writes, they have the same effect.
        if changes.writes.is_empty()
            && self.replay.is_pending()
            && !matches!(self.mqtt.with_majority(self.mqtt.broker.metadata().fence(STORE_TIMEOUT)).await, Some(Ok(())))
        {
            tracing::warn!(client_id = &*self.client_id, "retained messages may be out of date");
        }
        self.apply(changes).await?;
        reasons.append(&mut planned);
        result
    }

    async fn add_filter(
        &mut self,
        filter: &str,
        options: SubscriptionOptions,
        id: Option<u32>,
        changes: &mut Changes,
    ) -> Result<Reason, Fault> {
        if filter.len() > MAX_FILTER_BYTES {
            return Ok(Reason::TOPIC_FILTER_INVALID);
        }
        if filter.starts_with(topic::SHARE) {
            return self.join_share(filter, options, id, changes).await;
        }

        let options = SubscriptionOptions { qos: options.qos.min(self.mqtt.settings.max_qos), ..options };
        let new = Subscription { filter: self.parse_filter(filter), options, id };
        // A session without a record is never read back from its bindings.
        let has_exact_filters = self.record.stored().is_none_or(|record| record.has_exact_filters);
        let (spec, binding) =
            self.plan_binding(&new, new.queue().name(&self.client_id), new.arguments(has_exact_filters))?;
        let asking = self.claim.asking();
        let check = self.mqtt.broker.topology().check_binding(&self.caller, &spec);
        // A client that has left gives up its place at the backend. Its further packets are still handled.
        let Some(checked) = unless_departed(self.transport.hung_up(), check).await else {
            return Ok(Reason::UNSPECIFIED_ERROR);
        };
        drop(asking);
        checked?;
        self.permit_again(&new.binding_key());
        self.mqtt.warn_of_literal_star(&self.client_id, filter, &new.filter.pattern);

        let old = self.subscriptions.get(&new.filter).map(|(old, _)| old.clone());
        let is_new = old.as_ref().is_none_or(|old| (old.options, old.id) != (options, id));
        if old.as_ref() != Some(&new) || !binding.exists(&self.mqtt.broker.metadata().tree())? {
            let room = self.mqtt.broker.topology().check_room_for(&binding);
            room.map_err(|error| Fault::new(Reason::QUOTA_EXCEEDED, error))?;
            let replaced = self.stored_binding(&new.filter).await?.filter(|old| *old != binding);
            self.require_session_queue(new.queue(), changes).await?;
            changes.writes.push(binding.put());
            changes.writes.extend(replaced.map(|old| old.delete()));
            if let Some(old) = old {
                self.subscriptions.remove(&old.filter);
            }
            self.subscriptions.insert(new.clone(), binding.arguments);
        }

        if self.mqtt.settings.retain
            && matches!((options.retain_handling, is_new), (RetainHandling::Always, _) | (RetainHandling::IfNew, true))
        {
            self.replay.request(new.filter);
        }
        Ok(Reason(options.qos as u8))
    }

    /// Resumes the subscriptions with a binding key that a SUBSCRIBE was just allowed, ahead of the next review.
    pub(super) fn permit_again(&mut self, key: &str) {
        self.suspensions.permit_key(key);
        self.last_delivery = None;
    }

    fn parse_filter(&self, filter: &str) -> Filter {
        Filter::new(filter, self.mqtt.settings.translation, true)
    }

    pub(super) async fn require_session_queue(
        &mut self,
        which: SessionQueue,
        changes: &mut Changes,
    ) -> Result<(), Fault> {
        let name: Arc<str> = which.name(&self.client_id).into();
        if self.queues.get(which).is_none() && !changes.queues.contains(&name) {
            let queue = self.plan_session_queue(which).await?;
            changes.writes.push(self.mqtt.broker.topology().within_queue_limit(&queue, queue.create_or_get()));
            changes.queues.push(name);
            self.record.count_queue();
        }
        Ok(())
    }

    pub(super) async fn unsubscribe(&mut self, packet_id: u16, filters: Vec<&str>) -> Result<(), Fault> {
        self.check_reply_fits(filters.len())?;
        self.finish_earlier_packets().await?;
        let mut reasons = Vec::new();
        for chunk in filters.chunks(FILTERS_PER_COMMAND) {
            let mut changes = Changes::default();
            for filter in chunk {
                reasons.push(match self.remove_filter(filter).await {
                    Ok(Some(write)) => {
                        changes.writes.push(write);
                        Reason::SUCCESS
                    }
                    Ok(None) => Reason::NO_SUBSCRIPTION_EXISTED,
                    Err(fault) => fault.reason,
                });
            }
            self.apply(changes).await?;
        }
        write::unsuback(self.transport.output.buffer(), self.version, packet_id, &reasons);
        Ok(())
    }

    async fn remove_filter(&mut self, filter: &str) -> Result<Option<Write>, Fault> {
        if let Some(queue) = shared_queue(filter) {
            return self.leave_share(&queue).await;
        }
        let wanted = self.parse_filter(filter);
        let filter = self.subscriptions.get(&wanted).map_or(wanted, |(old, _)| old.filter.clone());
        let binding = self.stored_binding(&filter).await?;
        self.subscriptions.remove(&filter);
        if self.record.is_persistent() {
            self.replay.note_unsubscribe();
        }
        Ok(binding.map(|binding| binding.delete()))
    }

    pub(super) async fn apply(&mut self, Changes { mut writes, queues }: Changes) -> Result<(), Fault> {
        if writes.is_empty() {
            return Ok(());
        }
        self.last_publish = None;
        self.last_delivery = None;
        // After a failure the record here may be ahead of the stored one, and must not be saved.
        self.make_shares_durable().await.inspect_err(|_| self.record.abandon())?;
        writes.extend(self.record.save(&mut self.flows));
        self.write(writes).await.inspect_err(|_| self.record.abandon())?;
        for name in queues {
            self.attach(&name).await?;
        }
        self.attach_shares().await
    }

    async fn stored_binding(&mut self, filter: &Filter) -> Result<Option<Binding>, Fault> {
        let stored = self.subscriptions.get(filter).map(|(old, arguments)| (old.clone(), Arc::clone(arguments)));
        let Some((old, arguments)) = stored else { return Ok(None) };
        let queue = old.queue().name(&self.client_id);
        // A client may give up a suspended subscription, although it lacks the permission to make that binding.
        if self.suspensions.has_subscription(&old) {
            self.check_queue(Permission::Write, &queue).await?;
            return self.plan_binding(&old, queue, arguments).map(|(_, binding)| Some(binding));
        }
        self.binding(&old, queue, arguments).await.map(Some)
    }

    /// The binding of a subscription, if the user may add and remove it.
    pub(super) async fn binding(
        &mut self,
        subscription: &Subscription,
        queue: String,
        arguments: Arc<[u8]>,
    ) -> Result<Binding, Fault> {
        let (spec, binding) = self.plan_binding(subscription, queue, arguments)?;
        let _asking = self.claim.asking();
        self.mqtt.broker.topology().check_binding(&self.caller, &spec).await?;
        Ok(binding)
    }

    /// The binding of a subscription, in the forms for checking permissions and for storing it.
    fn plan_binding(
        &self,
        subscription: &Subscription,
        queue: String,
        arguments: Arc<[u8]>,
    ) -> Result<(BindingSpec, Binding), Fault> {
        let broker = &self.mqtt.broker;
        let vhost = &self.caller.vhost;
        let spec = BindingSpec {
            source: self.mqtt.settings.exchange.clone(),
            kind: DestinationKind::Queue,
            destination: queue,
            key: subscription.binding_key().into_bytes(),
            arguments: FieldTable::new(),
        };
        let exchange =
            broker.metadata().exchange(vhost, &spec.source).ok_or_else(|| no_exchange(vhost, &spec.source))?;
        let binding = Binding {
            vhost: Arc::clone(vhost),
            source: Arc::clone(&exchange.name),
            destination_kind: spec.kind,
            destination: spec.destination.as_str().into(),
            key: spec.key.as_slice().into(),
            arguments,
        };
        Ok((spec, binding))
    }
}
