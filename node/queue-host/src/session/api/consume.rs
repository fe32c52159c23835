//! Consumers, gets and settlements.

use std::sync::Arc;

use bytes::Bytes;
use warren_cluster::feature_flags::Feature;
use warren_error::{BrokerError, Precondition, not_for_streams};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::peer::StreamTracked;
use warren_queues::quorum::Key;
use warren_queues::stream::Operation;

use crate::queue_rpc::protocol::{Modification, QueueRequest, Settlement};
use crate::session::barrier::Barrier;
use crate::session::consume::deliver::Delivered;
use crate::session::consume::feed::Demand;
use crate::session::consume::flow::claims::MAX_CLAIM_BYTES;
use crate::session::consume::flow::credit::CreditGrant;
use crate::session::consume::unacked::UnknownTag;
use crate::session::report::events::is_traced;
use crate::session::{ConsumerSpec, Session};
use crate::stats::Metric;
use crate::stream::ReadOptions;

impl Session {
    /// Consumers that were not cancelled.
    pub fn consumer_count(&self) -> usize {
        self.consuming.consumers().tags().len()
    }

    /// Whether the tag is in use.
    pub fn has_consumer(&self, tag: &[u8]) -> bool {
        self.consuming.consumers().number_of(tag).is_some()
    }

    /// The tags of consumers that were not cancelled, with their queues.
    pub fn consumed(&self) -> impl Iterator<Item = (&Bytes, &Arc<QueueTarget>)> {
        self.consuming.consumers().tags().filter_map(|(tag, number)| {
            let stream = self.driver.streams.get(&self.consuming.consumers()[number as usize].group)?;
            Some((tag, stream.target()))
        })
    }

    /// Subscribes to a queue. Deliveries follow through [`handle`](Self::handle).
    #[warren_env::boxed]
    pub async fn consume(&mut self, target: &Arc<QueueTarget>, spec: ConsumerSpec) -> Result<(), BrokerError> {
        self.consuming.check_consumer(self.driver.router.sessions().budget(), target, &spec)?;
        if target.kind == QueueKind::Stream {
            return Box::pin(self.consume_stream(target, spec)).await;
        }

        self.flush();
        self.consuming.subscribe(&mut self.driver, &mut self.reporting, target, spec).await
    }

    /// Subscribes to a classic or quorum queue without waiting for it. Deliveries begin whenever the queue is available.
    pub fn consume_when_available(&mut self, target: &Arc<QueueTarget>, spec: ConsumerSpec) -> Result<(), BrokerError> {
        self.consuming.check_consumer(self.driver.router.sessions().budget(), target, &spec)?;
        self.flush();
        self.consuming.subscribe_in_background(&mut self.driver, &mut self.reporting, target, spec, None);
        Ok(())
    }

    async fn consume_stream(&mut self, target: &Arc<QueueTarget>, spec: ConsumerSpec) -> Result<(), BrokerError> {
        if spec.no_ack {
            return Err(not_for_streams("automatic acknowledgement", &target.vhost, &target.name));
        }
        if spec.prefetch == 0 {
            return Err(
                Precondition::NoPrefetch { queue: target.name.to_string(), vhost: target.vhost.to_string() }.into()
            );
        }

        let options = ReadOptions::from_arguments(&spec.arguments)?;
        let reader = self.driver.router.read_stream(target, options.offset).await?;
        let demand = Demand { limit: spec.prefetch.into(), ..Demand::default() };

        self.flush();
        let feeder = self.consuming.add_feed(&mut self.driver, &mut self.reporting, target, spec, options, demand);
        tokio::spawn(feeder.run(reader));
        self.flush();
        Ok(())
    }

    /// Subscribes without waiting; [`CreditEvent::Attached`] follows, or [`Output::Failed`] if the queue does not
    /// reply. The queue holds at most `batch` credit at a time. The caller settles every delivery, also with `no_ack`.
    ///
    /// [`CreditEvent::Attached`]: crate::session::CreditEvent::Attached
    /// [`Output::Failed`]: crate::session::Output::Failed
    pub fn consume_with_credit(&mut self, target: &Arc<QueueTarget>, spec: ConsumerSpec, batch: u32) {
        if target.kind == QueueKind::Stream {
            let options = ReadOptions::from_arguments(&spec.arguments).unwrap_or_default();
            return self.consume_stream_with_credit(target, spec, options);
        }

        self.flush();
        self.consuming.subscribe_with_credit(&mut self.driver, &mut self.reporting, target, spec, batch);
    }

    /// [`consume_with_credit`](Self::consume_with_credit) for a stream.
    pub fn consume_stream_with_credit(&mut self, target: &Arc<QueueTarget>, spec: ConsumerSpec, options: ReadOptions) {
        let demand = Demand { grant: Some(Default::default()), ..Demand::default() };

        self.flush();
        let feeder = self.consuming.add_feed(&mut self.driver, &mut self.reporting, target, spec, options, demand);
        tokio::spawn(feeder.attach_and_run());
    }

    /// Replaces a consumer's credit. The next flush tells its queue.
    pub fn grant(&mut self, tag: &[u8], grant: CreditGrant) {
        self.consuming.grant(tag, grant);
    }

    /// Claims the deferred messages of a quorum queue for a consumer that grants credit, by the digests of their tokens.
    /// The next flush sends the claim ahead of any new credit. [`Output::Failed`] follows if the queue's machine version
    /// has no claims.
    ///
    /// [`Output::Failed`]: crate::session::Output::Failed
    pub fn claim(&mut self, tag: &[u8], tokens: Vec<Key>) {
        self.consuming.claim(&mut self.driver, tag, tokens);
    }

    /// Whether the client has to wait for the replies to its claims before it may send another.
    pub fn has_too_many_claims(&self) -> bool {
        self.driver.streams.load().claim_bytes >= MAX_CLAIM_BYTES
    }

    /// Cancels a consumer; its deliveries can still be settled. `None` for an unknown tag.
    ///
    /// This cannot fail: the cancel is resent until the queue has applied it or is gone. Deliveries keep arriving until
    /// [`cancelled`](Self::cancelled) is called, normally once the barrier has passed.
    pub fn cancel(&mut self, tag: &[u8]) -> Option<Barrier> {
        if !self.has_consumer(tag) {
            return None;
        }

        self.flush();
        let group = self.consuming.cancel(&mut self.driver, tag)?;
        Some(self.barrier(group))
    }

    /// Forgets a consumer that was [cancelled](Self::cancel), and requeues what has not reached the client.
    pub fn cancelled(&mut self, tag: &[u8]) {
        self.consuming.cancelled(&mut self.driver, tag);
    }

    /// [Cancels](Self::cancel) and [forgets](Self::cancelled) a consumer whose client takes no further delivery.
    pub fn unsubscribe(&mut self, tag: &[u8]) -> Option<Barrier> {
        self.consuming.remove_if_settled(&mut self.driver, tag);
        let barrier = self.cancel(tag);
        self.cancelled(tag);
        barrier
    }

    /// Ends a consumer, and requeues what it holds in its original order without counting a failure.
    pub fn remove_consumer(&mut self, tag: &[u8]) {
        self.consuming.remove_consumer(&mut self.driver, &mut self.reporting, tag);
    }

    /// Whether the session has a consumer or an unsettled delivery.
    pub fn is_consuming(&self) -> bool {
        self.consumer_count() > 0 || self.unacknowledged() > 0
    }

    /// Cancels all consumers and requeues their deliveries, for a client that has left while its publishes still wait.
    /// Deliveries up to the tag `last_kept` stay, so that the settlements behind those publishes can take effect.
    ///
    /// A single active consumer with such deliveries stays until the session closes. Its successor would otherwise
    /// start on later messages while earlier ones may yet be requeued.
    pub fn release_consumers(&mut self, last_kept: u64) {
        self.flush();
        self.consuming.release(&mut self.driver, &mut self.reporting, last_kept);
        self.flush();
    }

    /// Takes one message (`basic.get`), and returns it with the number of messages that are still ready.
    #[warren_env::boxed]
    pub async fn get(
        &mut self,
        target: &Arc<QueueTarget>,
        no_ack: bool,
    ) -> Result<Option<(Delivered, u64)>, BrokerError> {
        if target.kind == QueueKind::Stream {
            return Err(not_for_streams("basic.get", &target.vhost, &target.name));
        }
        if !no_ack {
            let budget = self.driver.router.sessions().budget();
            budget.check_room_beyond_allowance("an unacknowledged message", self.consuming.consumers().len())?;
        }

        self.flush();
        let Some((delivered, ready)) =
            self.consuming.get(&mut self.driver, &mut self.reporting, target, no_ack).await?
        else {
            self.reporting.count(target, Metric::GetEmpty, 1);
            self.flush_counts();
            return Ok(None);
        };

        self.reporting.count(target, if no_ack { Metric::GetNoAck } else { Metric::Get }, 1);
        self.reporting.count(target, Metric::Redeliver, delivered.redelivered.into());
        self.flush_counts();
        let metadata = self.driver.router.metadata();
        if is_traced(metadata, target) {
            self.reporting.trace_delivery(metadata, target, &delivered.container, delivered.redelivered);
        }
        Ok(Some((delivered, ready)))
    }

    /// Takes the next delivery tag for a message that needs no settlement and came from no queue.
    pub fn deliver_settled(&mut self) -> u64 {
        self.consuming.deliver_settled()
    }

    /// Deliveries that the client has not settled.
    pub fn unacknowledged(&self) -> usize {
        self.consuming.unacknowledged()
    }

    /// Settles deliveries; see [`UnackedDeliveries::settle`](crate::session::unacked::UnackedDeliveries::settle).
    /// Sent by the next flush, or by a transaction's commit.
    pub fn settle(&mut self, delivery_tag: u64, multiple: bool, settlement: Settlement) -> Result<(), UnknownTag> {
        match &mut self.transaction {
            Some(tx) => self.consuming.defer_settlement(tx, delivery_tag, multiple, settlement),
            None => self.consuming.settle(&mut self.driver, &mut self.reporting, delivery_tag, multiple, settlement),
        }
    }

    /// Requeues every unsettled delivery (`basic.recover`), at once even in a transaction.
    pub fn recover(&mut self, failed: bool) {
        let _ = self.consuming.settle(&mut self.driver, &mut self.reporting, 0, true, Settlement::Requeue { failed });
    }

    /// Requeues or dead-letters deliveries with annotations. Unknown tags are ignored.
    pub fn modify(&mut self, delivery_tags: &[u64], modification: &Modification) {
        self.consuming.modify(&mut self.driver, delivery_tags, modification);
    }

    /// The limit that [`limit_all`](Self::limit_all) set.
    pub fn shared_limit(&self) -> u16 {
        self.consuming.shared_limit()
    }

    /// Limits the unacknowledged deliveries of all consumers of classic queues together, running ones included; 0 is
    /// no limit. Returns false, and changes nothing, if the deprecated feature `global_qos` is denied.
    pub fn limit_all(&mut self, limit: u16) -> bool {
        if self.driver.router.feature_flags().permits(Feature::GlobalQos).is_err() {
            return false;
        }

        self.flush();
        self.consuming.limit_all(&mut self.driver, limit);
        self.flush();
        true
    }

    /// Stores a consumer's offset in a stream. The next flush sends it, and it is resent until it is applied.
    pub fn store_offset(&mut self, target: &Arc<QueueTarget>, reference: String, offset: u64) {
        let operation = Operation::StoreOffset(StreamTracked { reference, value: offset, updated_ms: 0 });
        self.driver.stream_to(target).command(QueueRequest::Stream(Box::new(operation)));
    }

    /// Commands that their queues have not applied yet.
    pub fn pending_commands(&self) -> usize {
        self.driver.streams.values().map(|stream| stream.pending().commands.len()).sum()
    }
}
