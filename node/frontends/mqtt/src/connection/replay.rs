//! Sends retained messages to new subscriptions (section 3.3.1.3).
//!
//! A topic's newest value must come last. Live messages wait while retained ones are sent directly. Those that go
//! through a persistent session's queue mix with live ones there, and are dropped if a newer value has overtaken them.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use warren_broker::clock::now_ms;
use warren_metastore::records::MqttRetained;
use warren_proto::message::{Message, MqttAttributes};
use warren_proto::mqtt::{Publish, Qos};

use super::{Connection, queued};
use crate::encoder::Template;
use crate::filter::{Filter, Keys};
use crate::flows::Identity;
use crate::retained;
use crate::subscriptions::Subscription;

/// Filters are looked up one at a time, so a client that does not read holds one list of references.
#[derive(Default)]
pub struct Replay {
    filters: VecDeque<Filter>,
    /// The same as a set.
    requested: BTreeSet<Filter>,
    /// The filter that `messages` were found for.
    current: Filter,
    messages: VecDeque<Arc<[u8]>>,
    /// Each replay of a QoS 2 message is a new message.
    last_identity: Option<Identity>,
}

impl Replay {
    pub fn request(&mut self, filter: Filter) {
        if self.requested.insert(filter.clone()) {
            self.filters.push_back(filter);
        }
    }
}

impl Connection {
    /// Sends what was found. Leaves `replay` set if that has to wait, or another filter is to be searched.
    pub(super) fn replay_retained(&mut self) {
        let Some(mut replay) = self.replay.take() else { return };
        if let Some(mailbox) = &self.mailbox {
            mailbox.messages.hold_back();
        }
        let subscription = self.subscriptions.get(&replay.current).map(|(subscription, _)| subscription.clone());
        while let (Some(subscription), Some(container)) = (&subscription, replay.messages.front()) {
            let live =
                retained::parse(container).filter(|message| message.expires_at_ms().is_none_or(|at| at > now_ms()));
            if live.is_some_and(|message| !self.replay_one(&message, subscription, &mut replay.last_identity)) {
                self.replay = Some(replay);
                return;
            }
            replay.messages.pop_front();
        }
        replay.messages = VecDeque::new();
        self.replay = Some(replay).filter(|replay| !replay.filters.is_empty());
    }

    /// Whether the replay goes on after [`search_retained`](Self::search_retained).
    pub(super) fn needs_search(&self) -> bool {
        self.replay.as_ref().is_some_and(|replay| replay.messages.is_empty() && !replay.filters.is_empty())
    }

    /// Finds the messages of the next filter.
    pub(super) async fn search_retained(&mut self) {
        let Some(Replay { filters, requested, current, messages, .. }) = self.replay.as_deref_mut() else { return };
        let Some(filter) = filters.pop_front() else { return };
        requested.remove(&filter);
        *current = filter;

        // A message is under its exact key, or under its routing key if an earlier release stored it. A filter with dots
        // has a pattern for each, and each search takes only its own kind, so that no message is found twice.
        let settings = &self.mqtt.settings;
        let searches = match current.dotted().filter(|_| !settings.is_binding_key(current)) {
            Some(exact) => vec![(exact, Some(true)), (&*current.pattern, Some(false))],
            None => vec![(&*current.pattern, None)],
        };
        let tree = self.mqtt.broker.metadata().tree();
        for (pattern, wants_exact) in searches {
            retained::search(&tree, &self.caller.vhost, &settings.standard_pattern(pattern), |stored, message| {
                let is_wanted = wants_exact.is_none_or(|is_exact| is_exact == message.exact_mqtt_key().is_some());
                messages
                    .extend((is_wanted && current.matches(Keys::of(&message), settings)).then_some(stored.container));
            })
            .await;
        }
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
        self.queued_replays.get_or_insert_default().is_outdated(publish.topic, publish.payload, is_current)
    }

    /// False if it has to wait.
    fn replay_one(&mut self, message: &Message, subscription: &Subscription, last: &mut Option<Identity>) -> bool {
        let template = Template::new(message, [subscription].into_iter(), Qos::Zero, self.version, &self.mqtt.settings);
        let Ok(template) = template else { return true };
        let mut publish = Publish { retain: true, ..template.publish(message.body()) };

        if let (Qos::One | Qos::Two, 1.., [_, Some(queue)]) = (publish.qos, self.expiry, &self.queues) {
            // Send the retained message through the session's queue, which redelivers it until it is acknowledged.
            if self.session.is_blocked() {
                return false;
            }
            let last = last.get_or_insert_with(Identity::random);
            last.sequence += 1;
            let attributes = MqttAttributes {
                qos: publish.qos,
                retain: true,
                replayed: true,
                origin: last.origin,
                sequence: last.sequence,
            };
            self.session.publish(std::slice::from_ref(queue), queued(&message.with_mqtt_attributes(attributes)));
            let limit = self.mqtt.settings.max_retained_messages;
            self.queued_replays.get_or_insert_default().enqueued(publish.topic, publish.payload, limit);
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
