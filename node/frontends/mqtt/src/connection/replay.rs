//! Sends retained messages to new subscriptions (section 3.3.1.3).
//!
//! A topic's newest value must come last. Live messages wait while retained ones are sent directly. Those that go
//! through a persistent session's queue mix with live ones there, and are dropped if a newer value has overtaken them.

use std::collections::VecDeque;

use warren_broker::clock::now_ms;
use warren_metastore::records::MqttRetained;
use warren_proto::message::{Message, MqttAttributes};
use warren_proto::mqtt::{Publish, Qos};

use super::{Connection, queued};
use crate::encoder::Template;
use crate::filter::Keys;
use crate::retained;
use crate::subscriptions::{SessionQueue, Subscription};

impl Connection {
    /// Sends what was found. The replay stays pending if that has to wait, or another filter is to be searched.
    pub(super) fn replay_retained(&mut self) {
        let Some(filter) = self.replay.current_filter() else { return };
        if let Some(mailbox) = self.queues.mailbox() {
            mailbox.hold_back();
        }

        let subscription = self.subscriptions.get(filter).map(|(subscription, _)| subscription.clone());
        let subscription = subscription.filter(|subscription| !self.suspensions.has_subscription(subscription));
        while let (Some(subscription), Some(container)) = (&subscription, self.replay.front()) {
            let live =
                retained::parse(container).filter(|message| message.expires_at_ms().is_none_or(|at| at > now_ms()));
            if live.is_some_and(|message| !self.replay_one(&message, subscription)) {
                return;
            }
            self.replay.pop_front();
        }
        self.replay.end_filter();
    }

    /// Finds the messages of the next filter.
    pub(super) async fn search_retained(&mut self) {
        let Some(filter) = self.replay.next_filter() else { return };

        // A message is under its exact key, or under its routing key if an earlier release stored it. A filter with dots
        // has a pattern for each, and each search takes only its own kind, so that no message is found twice.
        let settings = &self.mqtt.settings;
        let searches = match filter.dotted().filter(|_| !settings.is_binding_key(&filter)) {
            Some(exact) => vec![(exact, Some(true)), (&*filter.pattern, Some(false))],
            None => vec![(&*filter.pattern, None)],
        };
        let tree = self.mqtt.broker.metadata().tree();
        let mut messages = VecDeque::new();
        for (pattern, wants_exact) in searches {
            retained::search(&tree, &self.caller.vhost, &settings.standard_pattern(pattern), |stored, message| {
                let is_wanted = wants_exact.is_none_or(|is_exact| is_exact == message.exact_mqtt_key().is_some());
                messages
                    .extend((is_wanted && filter.matches(Keys::of(&message), settings)).then_some(stored.container));
            })
            .await;
        }
        self.replay.begin_filter(filter, messages);
    }

    /// Whether the client gets a newer value than this retained message from its queue.
    pub(super) fn is_replay_outdated(&mut self, publish: &Publish<'_>) -> bool {
        let is_current = || {
            let key = self.mqtt.settings.translation.exact_key(publish.topic);
            let stored = MqttRetained::get(&self.mqtt.broker.metadata().tree(), &self.caller.vhost, &key);
            stored
                .and_then(|stored| retained::parse(&stored.container))
                .is_some_and(|now| now.body()[..] == *publish.payload)
        };
        self.replay.is_outdated(publish.topic, publish.payload, is_current)
    }

    /// False if it has to wait.
    fn replay_one(&mut self, message: &Message, subscription: &Subscription) -> bool {
        let template = Template::new(message, [subscription].into_iter(), Qos::Zero, self.version, &self.mqtt.settings);
        let Ok(template) = template else { return true };
        let mut publish = Publish { retain: true, ..template.publish(message.body()) };

        if publish.qos != Qos::Zero
            && self.record.is_persistent()
            && let Some(queue) = self.queues.get(SessionQueue::Qos1)
        {
            // Send the retained message through the session's queue, which redelivers it until it is acknowledged.
            if self.session.is_blocked() {
                return false;
            }
            let identity = self.replay.next_identity();
            let attributes = MqttAttributes {
                qos: publish.qos,
                retain: true,
                replayed: true,
                origin: identity.origin,
                sequence: identity.sequence,
            };
            self.session.publish(std::slice::from_ref(queue), queued(&message.with_mqtt_attributes(attributes)));
            let limit = self.mqtt.settings.max_retained_messages;
            self.replay.enqueued(publish.topic, publish.payload, limit);
            return true;
        }

        if !self.has_room() || (publish.qos != Qos::Zero && self.is_window_full()) {
            return false;
        }
        if self.encoder.fits(&publish) {
            if publish.qos != Qos::Zero {
                publish.packet_id = self.flows.begin(publish.qos, None, None);
            }
            self.encoder.write(&publish, message.body(), &mut self.transport.output);
        }
        true
    }
}
