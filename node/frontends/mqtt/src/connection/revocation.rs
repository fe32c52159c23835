//! Keeps a message from a user who may no longer read its topic.
//!
//! A session outlives the check of its SUBSCRIBE: permissions change, and another user may resume it. So all
//! subscriptions are reviewed after each resume and each change. MQTT cannot tell a client that a subscription has
//! ended, so a forbidden one is only *suspended*: it keeps its binding, and delivers nothing until it is permitted again.
//!
//! | the user may not read | effect |
//! |---|---|
//! | the exchange or the topic of a subscription | Its messages are rejected, since they share a queue with others. |
//! | the topic or the queue of a shared subscription | The member stops consuming, and the group keeps its messages. |
//! | one of the session's own queues | All deliveries wait, and no message is lost. |
//!
//! The messages of a subscription that has ended may still be in the session's queue, so a message that no subscription
//! routes is checked by its own topic.

use std::collections::BTreeSet;

use warren_broker::BrokerError;
use warren_broker::access::{Permission, Resource, Standing};
use warren_connection::log_client;
use warren_metastore::records::MqttShare;
use warren_proto::message::{KeysHeader, Message};

use super::Connection;
use super::state::Refusals;
use crate::encoder::Unsendable;
use crate::fault::Fault;
use crate::filter::Keys;
use crate::subscriptions::{SessionQueue, Subscription};

fn standing(is_suspended: bool) -> Standing {
    if is_suspended { Standing::Withdrawn } else { Standing::InUse }
}

impl Connection {
    /// Whether the session has anything that a [review](Self::review_subscriptions) could suspend.
    pub(super) fn has_anything_to_read(&self) -> bool {
        self.queues.iter().next().is_some() || !self.record.shares().is_empty()
    }

    /// Suspends the subscriptions that the user could not make now, and resumes the others.
    pub(super) async fn review_subscriptions(&mut self) -> Result<(), Fault> {
        let mut refusals = Refusals { keys: self.refused_keys().await?, ..Refusals::default() };
        for queue in self.queues.iter().filter(|queue| !self.review_queue(&queue.name)) {
            refusals.queues.insert(queue.name.to_string());
            refusals.has_own_queue = true;
        }
        for share in self.record.shares() {
            if !self.review_queue(&share.queue) {
                refusals.queues.insert(share.queue.clone());
            }
            if refusals.queues.contains(&share.queue) || refusals.keys.contains(&self.key_of(share)) {
                refusals.shares.insert(share.queue.clone());
            }
        }
        self.suspensions.replace(refusals);

        for share in self.record.shares().to_vec() {
            match (self.suspensions.has_share(&share.queue), self.session.has_consumer(share.queue.as_bytes())) {
                (true, true) => self.suspend_share(&share.queue),
                (false, false) => self.detached = true,
                (true, false) | (false, true) => {}
            }
        }
        Ok(())
    }

    /// The binding key of a shared subscription.
    pub(super) fn key_of(&self, share: &MqttShare) -> String {
        Subscription::of_share(share, self.mqtt.settings.translation).binding_key()
    }

    /// The binding keys of the session's subscriptions that the user may not read.
    async fn refused_keys(&mut self) -> Result<BTreeSet<String>, Fault> {
        let own = self.subscriptions.iter().map(|(subscription, _)| subscription.binding_key());
        let keys: BTreeSet<String> = own.chain(self.record.shares().iter().map(|share| self.key_of(share))).collect();

        // A resumed session waits for its backend, which has granted nothing yet. If the backend does not answer, the
        // connection is closed, so that the outage costs no message. Later reviews ask in the background.
        let must_wait = self.publisher.has_backend() && self.caller.user.revision() == 0;
        let mut refused = BTreeSet::new();
        for key in keys {
            let standing = standing(self.suspensions.has_key(&key));
            let outcome = if must_wait {
                self.ask_backend(key.as_bytes()).await?
            } else {
                let caller = &self.caller;
                let exchange = &self.mqtt.settings.exchange;
                let access = self.mqtt.broker.access();
                access.review_subscription(&caller.user, &caller.vhost, exchange, key.as_bytes(), standing)
            };

            self.log_change(&key, standing, &outcome);
            if outcome.is_err() {
                refused.insert(key);
            }
        }
        Ok(refused)
    }

    /// Whether the user may read a queue.
    fn review_queue(&self, name: &str) -> bool {
        let standing = standing(self.suspensions.has_queue(name));
        let caller = &self.caller;
        let access = self.mqtt.broker.access();
        let outcome = access.review(&caller.user, &caller.vhost, Permission::Read, Resource::Queue(name), standing);
        self.log_change(name, standing, &outcome);
        outcome.is_ok()
    }

    /// Only the log can tell of a suspension. `subject` is a binding key or the name of a queue.
    fn log_change(&self, subject: &str, before: Standing, outcome: &Result<(), BrokerError>) {
        let client = self.registration.client();
        let client_id = &*self.client_id;
        match (before, outcome) {
            (Standing::InUse, Err(refusal)) => {
                log_client!(
                    warn,
                    client,
                    client_id = client_id,
                    reason = refusal.to_string(),
                    "MQTT subscription suspended"
                );
            }
            (Standing::Withdrawn, Ok(())) => {
                log_client!(info, client, client_id = client_id, permitted = subject, "MQTT subscription resumed");
            }
            (Standing::InUse, Ok(())) | (Standing::Withdrawn, Err(_)) => {}
        }
    }

    async fn ask_backend(&mut self, key: &[u8]) -> Result<Result<(), BrokerError>, Fault> {
        let _asking = self.claim.asking();
        let caller = &self.caller;
        let access = self.mqtt.broker.access();
        Ok(access.ask_subscription(&caller.user, &caller.vhost, &self.mqtt.settings.exchange, key).await?)
    }

    /// The subscriptions that route a message to one of the session's own queues, without the suspended ones.
    pub(super) fn permitted_routing(&self, keys: Keys<'_>, queue: SessionQueue) -> impl Iterator<Item = &Subscription> {
        self.subscriptions.routing(keys, queue).filter(|subscription| !self.suspensions.has_subscription(subscription))
    }

    /// Whether the subscriptions that account for a message in one of the session's own queues let it pass. `None` if
    /// no current subscription accounts for it.
    pub(super) fn is_permitted_by_subscription(&self, message: &Message, queue: SessionQueue) -> Option<bool> {
        if let Some(share) = message.mqtt_share().filter(|share| self.record.has_share(share)) {
            return Some(!self.suspensions.has_share(share));
        }

        let keys = Keys::of(message);
        let by_key = self.is_any_permitted(self.subscriptions.routing(keys, queue));
        if by_key == Some(true) {
            return by_key;
        }

        let copies = message.keys_in(KeysHeader::Cc).into_iter().flatten().map(Keys::routing_only);
        let by_copy = self.is_any_permitted(copies.flat_map(|keys| self.subscriptions.routing(keys, queue)));
        by_copy.or(by_key).or_else(|| {
            // A subscription that has moved to the other queue with a new QoS still covers its earlier messages.
            let all = self.subscriptions.iter().map(|(subscription, _)| subscription);
            self.is_any_permitted(all.filter(|subscription| subscription.filter.routes(keys)))
        })
    }

    /// `None` if there is no subscription.
    fn is_any_permitted<'a>(&self, subscriptions: impl Iterator<Item = &'a Subscription>) -> Option<bool> {
        let mut subscriptions = subscriptions.peekable();
        subscriptions.peek()?;
        Some(subscriptions.any(|subscription| !self.suspensions.has_subscription(subscription)))
    }

    /// Whether the user may read a topic; `None` if a server has yet to say.
    pub(super) fn may_read_topic(&self, key: &[u8]) -> Option<bool> {
        let answered = self.topic_check.answer_for(key);
        let caller = &self.caller;
        let exchange = &self.mqtt.settings.exchange;
        answered.or_else(|| self.mqtt.broker.access().may_subscribe(&caller.user, &caller.vhost, exchange, key))
    }

    /// Decides whether the client may get a message from one of the session's own queues.
    pub(super) fn admit_message(&mut self, message: &Message, queue: SessionQueue) -> Result<(), Unsendable> {
        let key = message.routing_key();
        let is_permitted = match self.is_permitted_by_subscription(message, queue).or_else(|| self.may_read_topic(key))
        {
            Some(is_permitted) => is_permitted,
            // A mailbox cannot wait for a server. It has only what this connection's subscriptions have collected,
            // which the user may read unless one of them was suspended.
            None if queue == SessionQueue::Qos0 && self.queues.mailbox().is_some() => {
                !self.suspensions.has_had_refusal()
            }
            None => {
                self.topic_check.ask(key);
                return Err(Unsendable::Undecided);
            }
        };
        if is_permitted {
            return Ok(());
        }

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

    /// Asks the backend about the topic for which deliveries wait.
    pub(super) async fn check_topic(&mut self) -> Result<(), Fault> {
        let Some(question) = self.topic_check.take_question() else { return Ok(()) };
        let is_allowed = self.ask_backend(question.key()).await?.is_ok();
        self.topic_check.answer(question, is_allowed);
        Ok(())
    }
}
