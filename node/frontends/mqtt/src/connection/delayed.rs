//! Publishes to `$delayed/SECONDS/TOPIC`. They wait in a holding queue of the MQTT exchange.

use warren_broker::Route;
use warren_metastore::records::Hold;
use warren_proto::message::directives::{DEDUPLICATION_KEY, DELAY, DELIVERY_DELAY, DELIVERY_TIME};
use warren_proto::message::{Message, MqttAttributes, annotations};
use warren_proto::mqtt::properties::Value;
use warren_proto::mqtt::{Publish, Qos, Reason, Violation};
use warren_proto::table::FieldValue;

use super::Connection;
use crate::fault::Fault;

pub const PREFIX: &str = "$delayed/";
/// The longest delay of an exchange, 2^32 - 1 ms.
const MAX_SECONDS: u32 = u32::MAX / 1000;

/// The delay in seconds, which is 0 for an ordinary topic, and the topic that subscribers see.
#[inline]
pub fn split(topic: &str, retain: bool) -> Result<(u32, &str), Violation> {
    let Some(rest) = topic.strip_prefix(PREFIX) else { return Ok((0, topic)) };
    Violation { reason: Reason::RETAIN_NOT_SUPPORTED, text: "a delayed message cannot be retained" }.unless(!retain)?;
    rest.split_once('/')
        .and_then(|(seconds, topic)| Some((seconds.parse().ok()?, topic)))
        .filter(|(seconds, topic)| *seconds <= MAX_SECONDS && !topic.is_empty())
        .ok_or(Violation {
            reason: Reason::TOPIC_NAME_INVALID,
            text: "expected $delayed/SECONDS/TOPIC, with up to 4294967 seconds",
        })
}

/// A QoS 2 message that may be held on its way can arrive far behind the newest of its origin. So it gets an origin of
/// its own, which is the same when it is resent.
#[inline]
pub fn identify(publish: &Publish<'_>, seconds: u32, attributes: MqttAttributes) -> MqttAttributes {
    let asks_for_hold =
        |(_, value)| matches!(value, Value::Pair(DELAY | DELIVERY_DELAY | DELIVERY_TIME | DEDUPLICATION_KEY, _));
    if publish.qos == Qos::Two && (seconds > 0 || publish.properties.iter().any(asks_for_hold)) {
        return MqttAttributes { origin: attributes.origin ^ !attributes.sequence, ..attributes };
    }
    attributes
}

impl Connection {
    /// Creates the holding queue with the first delayed publish of a user who may publish at all.
    pub(super) async fn ensure_holding_queue(&mut self) -> Result<(), Fault> {
        let broker = &self.mqtt.broker;
        let name = &self.mqtt.settings.exchange;
        let asking = self.claim.asking();
        let may_publish = self.publisher.with_backend(|publisher| publisher.route(name, &[], None)).await.is_ok();
        drop(asking);
        if let Some(exchange) = broker.metadata().exchange(&self.caller.vhost, name).filter(|_| may_publish) {
            broker.topology().ensure_holding_queue(&exchange, Hold::Delay).await?;
        }
        Ok(())
    }

    /// Turns an authorised message and its route towards the holding queue.
    pub(super) fn delay(&self, seconds: u32, message: &mut Message, route: &mut Route) -> Result<(), Fault> {
        let name = Hold::Delay.queue_name(message.exchange());
        let queue = self.mqtt.broker.metadata().queue_target(&self.caller.vhost, &name);
        let deleted = || Fault::new(Reason::IMPLEMENTATION_SPECIFIC_ERROR, format!("queue '{name}' was deleted"));
        route.queues = [queue.ok_or_else(deleted)?].into_iter().collect();
        route.history.exchanges.clear();
        // Keep the message from being routed again, which would bypass the holding queue and deliver it at once.
        route.repeatable = false;
        route.narrowed = true;
        *message = message.with_annotation(annotations::DELAY, FieldValue::I64(i64::from(seconds) * 1000));
        Ok(())
    }
}
