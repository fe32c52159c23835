//! Writes a batch's changes to the metadata before the client or a queue sees their effects.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;
use warren_broker::metadata::WriteError;
use warren_broker::session::confirms::Token;
use warren_broker::{BrokerError, PublishOptions, QueuedMessage, Route, Settlement};
use warren_metastore::machine::Write;
use warren_proto::message::Message;
use warren_proto::mqtt::Reason;

use super::Connection;
use crate::fault::{Fault, is_fenced};
use crate::retained::{Update, Updates, WRITES_PER_COMMAND};

impl Connection {
    #[inline]
    pub(super) fn needs_commit(&self) -> bool {
        self.has_unsaved_flows() || self.staged.has_retained()
    }

    fn has_unsaved_flows(&self) -> bool {
        (self.flows.unsaved && self.record.keeps_flows())
            || self.assignments.requested() > 0
            || self.staged.needs_owner()
    }

    #[inline]
    pub(super) fn submit(
        &mut self,
        route: &Route,
        message: QueuedMessage,
        options: PublishOptions,
    ) -> Result<(), BrokerError> {
        if !self.needs_commit() {
            return self.session.submit(route, message, options);
        }
        self.staged.publish(route, message, options);
        Ok(())
    }

    pub(super) fn settle(&mut self, delivery_tag: u64, settlement: Settlement) {
        if self.needs_commit() {
            self.staged.settle(delivery_tag, settlement);
        } else {
            self.assignments.settle(delivery_tag, settlement);
            let settled = self.session.settle(delivery_tag, false, settlement);
            debug_assert!(settled.is_ok());
        }
    }

    pub(super) async fn commit(&mut self) -> Result<(), Fault> {
        let unsaved = self.has_unsaved_flows();
        let requested = self.assignments.requested();
        let mut staged = self.staged.take();
        if unsaved {
            let write = self.take_requests().into_iter().chain(self.record.save(&mut self.flows)).reduce(Write::and);
            if let Some(write) = write
                && let Err(error) = self.change_session(|_| write).await
            {
                // Send nothing more and save nothing, so that the client and the queues see the same as if this node
                // had crashed before the batch.
                self.transport.mute();
                self.record.abandon();
                return Err(error.into());
            }
        }

        let retains = !staged.retained.is_empty();
        let failed = self.retain(staged.retained).await;
        // Drop the batch if a newer connection has replaced this one during the write, whether or not the write
        // succeeded. That connection may have published newer values.
        if retains && self.is_replaced() {
            return Err(Fault::replaced());
        }
        // Fail the publishes that could not be retained, without enqueuing them. Those with QoS 0 cannot be told, and are
        // routed all the same.
        let failed = failed?;
        staged.publishes.retain(|(.., options)| options.token.is_none_or(|token| !failed.contains_key(&token)));
        failed.into_iter().for_each(|(token, reason)| self.acks.resolve(token, reason));

        for (route, message, options) in staged.publishes {
            let route = self.refresh(route, &message).await;
            self.session.submit(&route, message, options)?;
        }
        staged.settlements.into_iter().for_each(|(tag, settlement)| self.settle(tag, settlement));
        // Send the newly assigned messages even if the output is full, since no other member of the group may send
        // them.
        let _ = (0..requested).all(|_| self.deliver_next());
        Ok(())
    }

    /// Stores retained messages, and returns the publishes that fail. It does not wait for a lost majority to return,
    /// because the connection delivers nothing meanwhile.
    async fn retain(&mut self, updates: Updates) -> Result<BTreeMap<Token, Reason>, Fault> {
        let updates = Vec::from_iter(updates);
        let mut failed = BTreeMap::new();
        for (number, chunk) in updates.chunks(WRITES_PER_COMMAND).enumerate() {
            match self.retain_chunk(chunk).await {
                Ok(refused) => failed.extend(refused.into_iter().map(|token| (token, Reason::QUOTA_EXCEEDED))),
                Err(error) if is_fenced(&error) => return Err(error.into()),
                Err(error) => {
                    if self.mqtt.warnings.retain_failed.is_due() {
                        tracing::warn!(client_id = &*self.client_id, %error, "failed to retain messages");
                    }
                    let rest = updates[number * WRITES_PER_COMMAND..].iter().flat_map(|(_, updates)| updates);
                    self.mqtt.count_not_retained(rest.clone().count());
                    failed
                        .extend(rest.filter_map(|update| Some((update.token?, Reason::IMPLEMENTATION_SPECIFIC_ERROR))));
                    break;
                }
            }
        }
        Ok(failed)
    }

    async fn retain_chunk(&mut self, chunk: &[(String, Vec<Update>)]) -> Result<Vec<Token>, WriteError> {
        let mqtt = Arc::clone(&self.mqtt);
        let vhost = Arc::clone(&self.caller.vhost);
        let writes = Arc::clone(&self.writes);

        // Only the connections that have a turn watch the majority. If it is lost, the whole line fails at once.
        let since = Instant::now();
        let _turn = self.await_turn(&writes.retaining, since).await?;
        let storing = mqtt.with_majority(mqtt.retain(&vhost, chunk, self.fence(), since));
        let refused = self.await_write(Box::pin(storing), since).await.unwrap_or(Err(WriteError::NoQuorum))?;
        self.fenced();
        Ok(refused)
    }

    /// Whoever subscribed just before a message was retained must get it live. A route that was drawn or narrowed
    /// stays.
    async fn refresh(&mut self, route: Route, message: &QueuedMessage) -> Route {
        if !route.repeatable || self.publisher.may_reuse(&route) {
            return route;
        }
        let Ok(head) = Message::parse(message.head.clone()) else { return route };
        self.route_waiting(&head).await.unwrap_or(route)
    }
}
