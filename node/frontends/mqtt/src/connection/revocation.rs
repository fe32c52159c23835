//! Keeps a message from a user who may no longer read its topic.
//!
//! A session outlives the check of its SUBSCRIBE: permissions change, and another user may resume it. So all
//! subscriptions are checked again after each resume and each change, and the forbidden ones end. Their messages may
//! still be in the session's queue, so a message that no subscription routes is checked by its own topic.

use std::sync::Arc;

use warren_broker::BrokerError;
use warren_connection::log_client;
use warren_metastore::records::{Binding, DestinationKind};
use warren_proto::message::{KeysHeader, Message};

use super::Connection;
use super::subscribe::{Changes, FILTERS_PER_COMMAND};
use crate::encoder::Unsendable;
use crate::fault::Fault;
use crate::filter::Keys;
use crate::subscriptions::{SessionQueue, Subscription};

impl Connection {
    /// Whether [`end_forbidden_subscriptions`](Self::end_forbidden_subscriptions) has to run after a reported change.
    pub(super) fn may_have_forbidden_subscriptions(&self) -> bool {
        let user = &self.caller.user;
        let is_review = self.publisher.has_backend() && user.revision() > 0;
        if !is_review {
            return !self.subscriptions.is_empty() || !self.record.shares().is_empty();
        }

        // The periodic review asks the backend in the background, so that its outage neither holds nor closes the
        // connection. A refusal is reported as another change.
        let settings = &self.mqtt.settings;
        let access = self.mqtt.broker.access();
        let own = self.subscriptions.iter().map(|(subscription, _)| subscription.binding_key());
        let shared =
            self.record.shares().iter().map(|share| Subscription::of_share(share, settings.translation).binding_key());
        own.chain(shared).any(|key| {
            access.recheck_subscription(user, &self.caller.vhost, &settings.exchange, key.as_bytes()).is_err()
        })
    }

    /// Ends the subscriptions that the user could not make now. The connection stays open for the others. A backend
    /// that does not answer closes the connection instead, so that its outage costs no subscription or message.
    pub(super) async fn end_forbidden_subscriptions(&mut self) -> Result<(), Fault> {
        let own: Vec<(Subscription, Arc<[u8]>)> = self.subscriptions.iter().cloned().collect();
        let mut forbidden = Vec::new();
        for (subscription, arguments) in own {
            if self.is_forbidden(&subscription).await? {
                forbidden.push((subscription, arguments));
            }
        }
        let mut forbidden_shares = Vec::new();
        for share in self.record.shares().to_vec() {
            if self.is_forbidden(&Subscription::of_share(&share, self.mqtt.settings.translation)).await? {
                forbidden_shares.push(share.queue);
            }
        }
        if forbidden.is_empty() && forbidden_shares.is_empty() {
            return Ok(());
        }

        self.finish_earlier_packets().await?;
        let mut writes = Vec::new();
        for (subscription, arguments) in forbidden {
            self.forget_subscription(&subscription.filter);
            let binding = Binding {
                vhost: Arc::clone(&self.caller.vhost),
                source: self.mqtt.settings.exchange.as_str().into(),
                destination_kind: DestinationKind::Queue,
                destination: subscription.queue().name(&self.client_id).into(),
                key: subscription.binding_key().into_bytes().into(),
                arguments,
            };
            writes.push(binding.delete());
        }
        for chunk in writes.chunks(FILTERS_PER_COMMAND) {
            self.apply(Changes::of(chunk.to_vec())).await?;
        }

        // Each command also saves the session's record, which must list exactly the groups that it is a member of.
        for chunk in forbidden_shares.chunks(FILTERS_PER_COMMAND) {
            let writes = chunk.iter().filter_map(|queue| self.remove_share(queue)).collect();
            self.apply(Changes::of(writes)).await?;
        }
        Ok(())
    }

    /// Logs the refusal, because MQTT has no packet that tells a client of a subscription's end.
    async fn is_forbidden(&mut self, subscription: &Subscription) -> Result<bool, Fault> {
        let Err(refusal) = self.ask_backend(subscription.binding_key().as_bytes()).await? else { return Ok(false) };
        let client = self.registration.client();
        log_client!(
            warn,
            client,
            client_id = &*self.client_id,
            reason = refusal.to_string(),
            "MQTT subscription ended"
        );
        Ok(true)
    }

    async fn ask_backend(&mut self, key: &[u8]) -> Result<Result<(), BrokerError>, Fault> {
        let _asking = self.claim.asking();
        let caller = &self.caller;
        let access = self.mqtt.broker.access();
        Ok(access.ask_subscription(&caller.user, &caller.vhost, &self.mqtt.settings.exchange, key).await?)
    }

    /// Whether a current subscription accounts for a message in one of the session's own queues.
    pub(super) fn is_subscribed(&self, message: &Message, queue: SessionQueue) -> bool {
        let keys = Keys::of(message);
        let is_routed = |keys: Keys<'_>| self.subscriptions.routing(keys, queue).next().is_some();
        let is_shared = |queue: &str| self.record.has_share(queue);
        // A subscription that has moved to the other queue with a new QoS still covers its earlier messages.
        let is_covered = || self.subscriptions.iter().any(|(other, _)| other.filter.routes(keys));

        is_routed(keys)
            || message.mqtt_share().is_some_and(is_shared)
            || message.keys_in(KeysHeader::Cc).is_ok_and(|copies| copies.map(Keys::routing_only).any(is_routed))
            || is_covered()
    }

    /// Whether the user may read a topic; `None` if a server has yet to say.
    pub(super) fn may_read_topic(&self, key: &[u8]) -> Option<bool> {
        let answered = self.topic_check.answer_for(key);
        let caller = &self.caller;
        let exchange = &self.mqtt.settings.exchange;
        answered.or_else(|| self.mqtt.broker.access().may_subscribe(&caller.user, &caller.vhost, exchange, key))
    }

    /// Decides on a message that no subscription accounts for. One that cannot wait for a server is admitted.
    pub(super) fn admit_unsubscribed(&mut self, key: &[u8], can_wait: bool) -> Result<(), Unsendable> {
        match self.may_read_topic(key) {
            None if can_wait => {
                self.topic_check.ask(key);
                Err(Unsendable::Undecided)
            }
            None | Some(true) => Ok(()),
            Some(false) => {
                if self.mqtt.warnings.withheld.is_due() {
                    let user = &*self.caller.user.name;
                    let key = &*String::from_utf8_lossy(key);
                    tracing::warn!(
                        client_id = &*self.client_id,
                        user,
                        key,
                        "MQTT message withheld: no read permission for its topic"
                    );
                }
                Err(Unsendable::Forbidden)
            }
        }
    }

    /// Asks the backend about the topic for which deliveries wait.
    pub(super) async fn check_topic(&mut self) -> Result<(), Fault> {
        let Some(question) = self.topic_check.take_question() else { return Ok(()) };
        let is_allowed = self.ask_backend(question.key()).await?.is_ok();
        self.topic_check.answer(question, is_allowed);
        Ok(())
    }
}
