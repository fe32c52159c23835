//! Recognises the queues of MQTT and STOMP subscribers.
//!
//! A queue that the broker has named for a subscriber is *private*: only that subscriber's session and administrators
//! read it. Its bindings cannot tell who else might, since its messages stay when a subscription ends.

use warren_metastore::records::{MqttSession, MqttShare, Queue};
use warren_proto::table::TableRef;

pub(super) const STOMP_PREFIX: &str = "stomp-subscription-";
/// The characters that the broker puts after that prefix: 16 bytes in Base64.
const STOMP_ID_LENGTH: usize = 22;
/// The queue argument that marks a STOMP subscription's queue whose name its client has chosen.
pub const SUBSCRIPTION_ARGUMENT: &str = "x-stomp-subscription";

/// Whether a STOMP client has declared the queue for its subscription.
pub fn is_stomp_subscription(queue: &Queue) -> bool {
    queue.name.starts_with(STOMP_PREFIX) || is_named_by_stomp_client(queue)
}

/// Whether only its subscriber's session and administrators may read the queue.
pub fn is_private_queue(queue: &Queue) -> bool {
    let is_of_stomp = queue.name.strip_prefix(STOMP_PREFIX).is_some_and(|id| id.len() == STOMP_ID_LENGTH);
    is_private_to_mqtt(&queue.name) || (is_of_stomp && !is_named_by_stomp_client(queue))
}

/// Whether an MQTT session or a shared subscription would take a queue of this name for its own.
pub(super) fn is_private_to_mqtt(name: &str) -> bool {
    let is_of_session =
        name.starts_with(MqttSession::QUEUE_PREFIX) && (name.ends_with("qos0") || name.ends_with("qos1"));
    is_of_session || (name.starts_with(MqttShare::QUEUE_PREFIX) && name.contains('/'))
}

fn is_named_by_stomp_client(queue: &Queue) -> bool {
    TableRef::new(&queue.arguments).get(SUBSCRIPTION_ARGUMENT).is_some()
}

#[cfg(test)]
mod tests {
    use warren_proto::table::FieldTable;

    use super::*;

    fn is_private(name: &str, arguments: &FieldTable) -> bool {
        is_private_queue(&Queue { name: name.into(), arguments: arguments.to_bytes()[..].into(), ..Queue::default() })
    }

    #[test]
    fn only_the_names_that_the_broker_gives_are_private() {
        let none = FieldTable::new();
        for name in ["mqtt-subscription-aqos0", "mqtt-shared-g/a/#", "stomp-subscription-gEcUF2j2rfrNYilAmbA5tg"] {
            assert!(is_private(name, &none), "{name}");
        }
        for name in ["orders", "mqtt-subscription-audit", "mqtt-shared-events", "stomp-subscription-audit"] {
            assert!(!is_private(name, &none), "{name}");
        }
    }

    #[test]
    fn a_stomp_client_can_choose_a_name_of_stomp_but_cannot_open_an_mqtt_queue() {
        let named = FieldTable::new().with(SUBSCRIPTION_ARGUMENT, true);
        assert!(!is_private("stomp-subscription-gEcUF2j2rfrNYilAmbA5tg", &named));
        assert!(is_private("mqtt-subscription-aqos1", &named));
    }
}
