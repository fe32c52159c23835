//! Names the objects that Warren's defaults treat differently than RabbitMQ's.
//!
//! Only defaults that definitions can reveal are covered. The manual's "Defaults that differ" lists them all.

use std::collections::{BTreeMap, HashMap};

use serde_json::Value;
use warren_metastore::projections::Policies;
use warren_metastore::records::{ApplyTo, HashingAlgorithm, MqttSession, Policy, QueueKind};

use super::normalize::OPERATOR_POLICY;
use super::{Definitions, Kind, password_hash};
use crate::api::{SHOVEL, text};
use crate::report::some_of;

/// The `x-expires` of an MQTT session's queue under RabbitMQ's default limit of one day.
const DEFAULT_SESSION_EXPIRY_MS: u64 = 86_400_000;

/// The broker that definitions come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    /// Its quorum queues have no delivery limit by default.
    RabbitMq3,
    /// Version 4 or later. Also assumed for an export that names no version.
    #[default]
    RabbitMq4,
    Warren,
}

/// A default that differs. Notices are printed in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Difference {
    ClassicReplicas,
    ClassicDurability,
    StreamSync,
    DeadLettersWait,
    PoisonMessagesStay,
    DeliveryLimit,
    SessionExpiry,
    MandatoryMessages,
    UnroutableMessagesWait,
    DurableShovelQueue,
    GuestPassword,
}

impl Difference {
    /// What Warren does, and how to get RabbitMQ's behaviour.
    fn describe(self) -> &'static str {
        match self {
            Difference::ClassicReplicas => {
                "on three or more nodes, a durable classic queue gets three replicas and needs two of them; for one \
                 copy, set classic_queue.default_replicas = 1 before the import"
            }
            Difference::ClassicDurability => {
                "a durable classic queue syncs before it confirms, and keeps every message whatever its delivery mode; \
                 to confirm before the sync on one node, as RabbitMQ does, set classic_queue.fsync = false"
            }
            Difference::StreamSync => "a stream syncs before it confirms, and no setting changes that",
            Difference::DeadLettersWait => {
                "a dead letter waits in its queue until a target takes it; to drop it as RabbitMQ does, set \
                 \"dead-letter-strategy\": \"at-most-once\" in the queue's policy"
            }
            Difference::PoisonMessagesStay => {
                "a quorum queue without a dead-letter exchange keeps a message that always fails; to drop it as \
                 RabbitMQ does, set \"delivery-limit\": 20 in the queue's policy"
            }
            Difference::DeliveryLimit => {
                "a quorum queue dead-letters a message at its 21st failure; to retry for ever as RabbitMQ 3 does, set \
                 \"delivery-limit\": -1 in the queue's policy"
            }
            Difference::SessionExpiry => {
                "an MQTT session is not limited to a day; for RabbitMQ's limit, set \
                 mqtt.max_session_expiry_interval_seconds = 86400"
            }
            Difference::MandatoryMessages => {
                "an exchange that delays or deduplicates returns or keeps a mandatory message that has no route; to \
                 drop it, publish without mandatory"
            }
            Difference::UnroutableMessagesWait => {
                "a shovel keeps a message that its destination cannot route; to drop it as RabbitMQ does, add \
                 \"dest-unroutable\": \"drop\" to the shovel"
            }
            Difference::DurableShovelQueue => {
                "a shovel reads an exchange through a durable queue, whose name begins with \"shovel: \" and needs all \
                 three permissions; for a temporary queue, add \"src-queue-args\": {\"x-expires\": 10000} to the shovel"
            }
            Difference::GuestPassword => {
                "the password guest works only on loopback; to allow it from other hosts, set \
                 loopback_users.NAME = false"
            }
        }
    }
}

/// One line for each differing default that affects some of the `definitions`, with the first of those objects.
///
/// Pass the definitions after their transformation, which can change queue types and policies.
pub fn notices(definitions: &Definitions, origin: Origin) -> Vec<String> {
    if origin == Origin::Warren {
        return Vec::new();
    }

    let policies = policies_by_vhost(definitions);
    let no_policies = Policies::default();
    let mut affected: BTreeMap<Difference, Vec<String>> = BTreeMap::new();
    // Skip bindings before parsing their keys, since there may be millions.
    for (key, body) in definitions.iter().filter(|(key, _)| key.kind != Kind::Binding) {
        let fields = key.fields();
        let name = text(&fields, "name");
        let differences = match key.kind {
            Kind::Queue => of_queue(name, body, policies.get(text(&fields, "vhost")).unwrap_or(&no_policies), origin),
            Kind::Parameter if text(&fields, "component") == SHOVEL => of_shovel(&body["value"]),
            Kind::Exchange if matches!(text(body, "type"), "x-delayed-message" | "x-message-deduplication") => {
                vec![Difference::MandatoryMessages]
            }
            // RabbitMQ restricts the user guest to loopback too.
            Kind::User if name != "guest" && has_guest_password(body) => vec![Difference::GuestPassword],
            _ => Vec::new(),
        };
        for difference in differences {
            affected.entry(difference).or_default().push(key.to_string());
        }
    }

    affected
        .into_iter()
        .filter_map(|(difference, names)| Some(format!("{}. Affected: {}", difference.describe(), some_of(&names)?)))
        .collect()
}

/// Uses the broker's own type, so that each queue gets the policies that it will have in Warren.
fn policies_by_vhost(definitions: &Definitions) -> HashMap<String, Policies> {
    let mut by_vhost: HashMap<String, Policies> = HashMap::new();
    for (key, body) in definitions.iter().filter(|(key, _)| matches!(key.kind, Kind::Policy | Kind::Parameter)) {
        let fields = key.fields();
        let draft = |policy: &Value| Policy {
            name: text(&fields, "name").into(),
            pattern: text(policy, "pattern").to_owned(),
            apply_to: ApplyTo::from_name(text(policy, "apply-to")),
            priority: policy["priority"].as_i64().unwrap_or_default(),
            definition: policy["definition"].as_object().cloned().unwrap_or_default(),
            ..Policy::default()
        };

        let policies = by_vhost.entry(text(&fields, "vhost").to_owned()).or_default();
        if key.kind == Kind::Policy {
            *policies = policies.with_draft(draft(body));
        } else if text(&fields, "component") == OPERATOR_POLICY {
            *policies = policies.with_operator_draft(draft(&body["value"]));
        }
    }
    by_vhost
}

fn of_queue(name: &str, queue: &Value, policies: &Policies, origin: Origin) -> Vec<Difference> {
    let kind = match text(queue, "type") {
        "classic" => QueueKind::Classic,
        "quorum" => QueueKind::Quorum,
        "stream" => return vec![Difference::StreamSync],
        _ => return Vec::new(),
    };
    let applied = policies.of_queue(name, kind);
    let arguments = &queue["arguments"];
    let in_policy = |key: &str| {
        [applied.definition(), applied.operator_definition()].into_iter().flatten().any(|keys| keys.contains_key(key))
    };
    let is_set = |key: &str| in_policy(key) || arguments.get(format!("x-{key}")).is_some();

    let is_durable_classic = kind == QueueKind::Classic && queue["durable"] == true;
    let is_of_session = name.starts_with(MqttSession::QUEUE_PREFIX);
    let gets_default_replicas = queue["auto_delete"] != true && !is_of_session && !in_policy("ha-mode");
    let has_default_limit = kind == QueueKind::Quorum && !is_set("delivery-limit");
    let dead_letters = is_set("dead-letter-exchange");
    selected([
        (Difference::ClassicReplicas, is_durable_classic && gets_default_replicas),
        (Difference::ClassicDurability, is_durable_classic),
        (Difference::DeadLettersWait, dead_letters && !is_set("dead-letter-strategy")),
        (Difference::PoisonMessagesStay, has_default_limit && !dead_letters && origin == Origin::RabbitMq4),
        (Difference::DeliveryLimit, has_default_limit && dead_letters && origin == Origin::RabbitMq3),
        (Difference::SessionExpiry, is_of_session && arguments["x-expires"] == DEFAULT_SESSION_EXPIRY_MS),
    ])
}

fn of_shovel(shovel: &Value) -> Vec<Difference> {
    let has = |key: &str| shovel.get(key).is_some();
    // A shovel that names no destination publishes to each message's own exchange.
    let publishes_to_exchange = has("dest-uri") && !has("dest-queue") && !has("dest-address");
    let waits_for_confirms = matches!(text(shovel, "ack-mode"), "" | "on-confirm");
    selected([
        (Difference::UnroutableMessagesWait, publishes_to_exchange && waits_for_confirms && !has("dest-unroutable")),
        (Difference::DurableShovelQueue, has("src-exchange") && shovel["src-queue-args"]["x-expires"].is_null()),
    ])
}

fn selected(candidates: impl IntoIterator<Item = (Difference, bool)>) -> Vec<Difference> {
    candidates.into_iter().filter_map(|(difference, applies)| applies.then_some(difference)).collect()
}

/// A PBKDF2 hash never matches: checking one for each user would be too slow.
fn has_guest_password(user: &Value) -> bool {
    password_hash(user).is_some_and(|hash| hash.algorithm != HashingAlgorithm::PBKDF2_SHA256 && hash.is_of(b"guest"))
}
