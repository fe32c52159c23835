//! Every kind of record by name, and its fields as JSON, for operators who inspect the tree.
//!
//! Secrets are masked, and a message is shown only by its size. Ids use all 64 bits, so they are shown as text:
//! JavaScript would round such numbers. Unlike [`Fields`](super::Fields), these fields take no part in commands, so
//! they may change in any release.

use serde_json::{Map, Value, json};

use super::{
    BackupRun, BackupSchedule, BindingNode, DestinationKind, Exchange, FeatureFlags, GlobalParameter, ImportProgress,
    LatestJob, MqttSession, MqttWill, Node, NodeMaintenance, OperatorPolicy, Parameter, Permission, Place, Policy,
    Queue, QueueMark, Record, Relocation, RestoreProgress, ShovelPosition, Standby, StandbyDrill, StandbyHeartbeat,
    StandbyOrigin, TopicPermission, UpstreamQueue, User, Vhost, binding, described, mqtt_assignment, mqtt_retained,
    mqtt_session, mqtt_takeover, standby, standby_followed,
};
use crate::export;
use crate::tree::{COUNTER_KIND, FieldValue, Path, Payload, counter_value};

const MASK: &str = "[redacted]";

/// Turns an AMQP 0-9-1 field table without its length into JSON.
pub type TableToJson = fn(&[u8]) -> Value;

/// A payload at its place in the tree.
struct Entry<'a> {
    path: &'a Path,
    payload: &'a Payload,
    table: TableToJson,
}

struct Kind {
    number: u16,
    name: &'static str,
    /// Returns an object, or `None` for a payload that cannot be read.
    fields: fn(&Entry<'_>) -> Option<Value>,
}

const fn record<R: Record>(fields: fn(&Entry<'_>) -> Option<Value>) -> Kind {
    Kind { number: R::KIND, name: R::WHAT, fields }
}

const KINDS: &[Kind] = &[
    record::<Vhost>(named),
    record::<User>(|entry| masked(entry, "password_hash")),
    record::<Permission>(named),
    record::<TopicPermission>(named),
    record::<Exchange>(named),
    record::<Queue>(named),
    record::<Policy>(named),
    record::<OperatorPolicy>(named),
    // A parameter's value has no schema, so any part of it may be a secret.
    record::<Parameter>(|entry| masked(entry, "value")),
    record::<GlobalParameter>(|entry| masked(entry, "value")),
    record::<Node>(named),
    record::<NodeMaintenance>(named),
    record::<FeatureFlags>(named),
    record::<MqttSession>(session),
    record::<MqttWill>(will),
    record::<RestoreProgress>(restore),
    record::<Standby>(standby_state),
    record::<StandbyOrigin>(standby_origin),
    record::<StandbyDrill>(|entry| Some(json!({"vhosts": entry.decode::<StandbyDrill>()?.vhosts}))),
    record::<StandbyHeartbeat>(|entry| Some(json!({"at_ms": entry.decode::<StandbyHeartbeat>()?.at_ms}))),
    record::<BackupSchedule>(backup_schedule),
    record::<QueueMark>(|entry| Some(mark(&entry.decode()?))),
    record::<ImportProgress>(import),
    record::<LatestJob>(|entry| Some(json!({"id": entry.decode::<LatestJob>()?.id}))),
    record::<Relocation>(relocation),
    record::<ShovelPosition>(shovel_position),
    record::<UpstreamQueue>(upstream_queue),
    Kind { number: binding::KIND, name: "binding", fields: bindings },
    Kind {
        number: COUNTER_KIND,
        name: "counter",
        fields: |entry| Some(json!({"value": counter_value(entry.payload)?})),
    },
    Kind {
        number: mqtt_retained::KIND,
        name: "retained MQTT message",
        fields: |entry| Some(json!({"message_bytes": entry.payload.bytes.len()})),
    },
    Kind {
        number: mqtt_session::MEMBER_KIND,
        name: "MQTT share member",
        fields: |entry| Some(json!({"queue": entry.step(1)?, "client_id": entry.step(0)?})),
    },
    Kind { number: mqtt_assignment::KIND, name: "MQTT assignment", fields: assignment },
    Kind {
        number: mqtt_takeover::KIND,
        name: "MQTT takeover",
        fields: |entry| Some(json!({"epoch": id(mqtt_takeover::decode(entry.payload)?)})),
    },
    Kind { number: standby::CLAIM_KIND, name: "standby claim", fields: |entry| Some(json!({"name": entry.step(0)?})) },
    Kind {
        number: standby_followed::KIND,
        name: "followed mark",
        fields: |entry| Some(json!({"name": entry.step(0)?})),
    },
];

fn kind_of(payload: &Payload) -> Option<&'static Kind> {
    KINDS.iter().find(|kind| kind.number == payload.kind)
}

/// What a payload is, such as `binding`. `None` for a kind that this release does not know.
pub fn record_name(payload: &Payload) -> Option<&'static str> {
    kind_of(payload).map(|kind| kind.name)
}

/// The fields of the record at `path`. `None` for a payload that this release cannot read.
pub fn readable_fields(path: &Path, payload: &Payload, table: TableToJson) -> Option<Map<String, Value>> {
    let Value::Object(mut fields) = (kind_of(payload)?.fields)(&Entry { path, payload, table })? else { return None };
    fields.retain(|_, value| !value.is_null());
    Some(fields)
}

impl Entry<'_> {
    fn decode<R: Record>(&self) -> Option<R> {
        R::decode(self.payload).ok()
    }

    /// The name in the path component that is `up` steps before the last one.
    fn step(&self, up: usize) -> Option<String> {
        Some(String::from_utf8_lossy(self.path.components().iter().nth_back(up)?.as_name()?).into_owned())
    }
}

fn id(number: u64) -> String {
    number.to_string()
}

fn ids(numbers: &[u64]) -> Vec<String> {
    numbers.iter().copied().map(id).collect()
}

/// The fields of a record that conditions can also refer to.
fn named(entry: &Entry<'_>) -> Option<Value> {
    let shown = described(entry.payload)?.1.into_iter().map(|(name, value)| match (name, value) {
        ("arguments", FieldValue::Bytes(table)) => (name, (entry.table)(&table)),
        (_, value) => (name, export::json(&value)),
    });
    Some(shown.collect())
}

fn masked(entry: &Entry<'_>, secret: &str) -> Option<Value> {
    let mut fields = named(entry)?;
    fields[secret] = MASK.into();
    Some(fields)
}

/// Bindings that differ only in their arguments share one tree node, so `arguments` is a list of tables.
fn bindings(entry: &Entry<'_>) -> Option<Value> {
    let of = BindingNode::of_place(Place::of(entry.path.components())?)?;
    let tables = binding::arguments(entry.payload).ok()?;
    Some(json!({
        "vhost": &*of.vhost,
        "source": &*of.source,
        "destination": &*of.destination,
        "destination_type": match of.destination_kind {
            DestinationKind::Queue => "queue",
            DestinationKind::Exchange => "exchange",
        },
        "routing_key": String::from_utf8_lossy(&of.key),
        "arguments": tables.iter().map(|table| (entry.table)(table)).collect::<Value>(),
    }))
}

fn session(entry: &Entry<'_>) -> Option<Value> {
    let session: MqttSession = entry.decode()?;
    let shares = session.shares.iter().map(|it| json!({"queue": it.queue, "options": it.options, "id": it.id}));
    Some(json!({
        "vhost": session.vhost,
        "client_id": session.client_id,
        "expiry_seconds": session.expiry,
        "node": id(session.node),
        "incarnation": id(session.incarnation),
        "consumer": id(session.consumer),
        "disconnected_ms": session.disconnected_ms,
        "will_due_ms": session.will_due_ms,
        "will_bytes": session.will.len(),
        "shares": shares.collect::<Value>(),
        "flows_bytes": session.flows.len(),
        "queues": session.queues,
        "user": session.user,
        "is_internal_user": session.is_internal_user,
        "has_exact_filters": session.has_exact_filters,
    }))
}

fn will(entry: &Entry<'_>) -> Option<Value> {
    let will: MqttWill = entry.decode()?;
    Some(json!({
        "client_id": entry.step(0)?,
        "node": id(will.node),
        "incarnation": id(will.incarnation),
        "consumer": id(will.consumer),
        "message_bytes": will.message.len(),
        "delay_seconds": will.delay,
        "internal_user": will.internal_user,
    }))
}

fn assignment(entry: &Entry<'_>) -> Option<Value> {
    let (is_settled, client_id) = mqtt_assignment::decode(entry.payload)?;
    Some(json!({"client_id": client_id, "is_settled": is_settled}))
}

fn restore(entry: &Entry<'_>) -> Option<Value> {
    let progress: RestoreProgress = entry.decode()?;
    Some(json!({
        "backup": id(progress.backup),
        "pages": progress.pages,
        "node": progress.node.map(id),
        "first_id": id(progress.first_id),
        "replicated": progress.replicated,
    }))
}

fn standby_state(entry: &Entry<'_>) -> Option<Value> {
    let state: Standby = entry.decode()?;
    let switchover = state.switchover.as_ref();
    let behind = state.behind.iter();
    Some(json!({
        "role": format!("{:?}", state.role()).to_lowercase(),
        "epoch": state.epoch,
        "cluster": id(state.cluster),
        "urls": MASK,
        "addresses": state.addresses,
        "all_vhosts": state.all_vhosts,
        "revision": state.revision,
        "clock_offset_ms": state.clock_offset_ms,
        "complete_ms": state.complete_ms,
        "measured_ms": state.measured_ms,
        "lag_bytes": state.lag_bytes,
        "error": state.error,
        "is_halted": state.is_halted,
        "switchover": switchover.map(|it| json!({"id": id(it.id), "deadline_ms": it.deadline_ms, "is_frozen": it.is_frozen})),
        "behind": behind.map(|it| json!({"group": id(it.group), "state": it.state, "lag_bytes": it.lag_bytes})).collect::<Value>(),
        "other_vhosts": state.other_vhosts,
        "heartbeat_ms": state.heartbeat_ms,
    }))
}

fn standby_origin(entry: &Entry<'_>) -> Option<Value> {
    let origin: StandbyOrigin = entry.decode()?;
    Some(json!({
        "cluster": id(origin.cluster),
        "primary_revision": origin.primary_revision,
        "own_revision": origin.own_revision,
        "followed_vhosts": origin.followed_vhosts,
        "own_vhosts": origin.own_vhosts,
        "own_users": origin.own_users,
        "own_parameters": origin.own_parameters,
    }))
}

fn backup_schedule(entry: &Entry<'_>) -> Option<Value> {
    let run = |run: BackupRun| {
        json!({
            "address": run.address,
            "node": run.node,
            "started_ms": run.started_ms,
            "updated_ms": run.updated_ms,
            "is_retry": run.is_retry,
            "error": run.error,
            "prune_error": run.prune_error,
        })
    };
    let schedule: BackupSchedule = entry.decode()?;
    Some(json!({
        "since_ms": schedule.since_ms,
        "running": schedule.running.map(run),
        "last": schedule.last.map(run),
        "last_clean": schedule.last_clean.map(run),
    }))
}

fn mark(mark: &QueueMark) -> Value {
    let drops = mark.drops.as_ref().map(|drops| {
        json!({
            "evicted": drops.evicted,
            "expired": drops.expired,
            "length_raises": drops.length_raises,
            "ttl_raises": drops.ttl_raises,
        })
    });
    json!({
        "queue": mark.queue.map(id),
        "purge": mark.purge.map(id),
        "process": id(mark.process),
        "boot": mark.boot.map(id),
        "is_replicated": mark.is_replicated,
        "depth": mark.depth,
        "has_consumers": mark.has_consumers,
        "message_ttl_ms": mark.message_ttl_ms,
        "max_length": mark.max_length,
        "max_length_bytes": mark.max_length_bytes,
        "published": mark.published,
        "delivered": mark.delivered,
        "started_ms": mark.started_ms,
        "drops": drops,
    })
}

fn import(entry: &Entry<'_>) -> Option<Value> {
    let progress: ImportProgress = entry.decode()?;
    Some(json!({
        "mark": progress.mark.as_ref().map(mark),
        "messages": progress.messages,
        "crc32c": progress.crc32c,
        "unverified": progress.unverified,
        "written_ms": progress.written_ms,
    }))
}

fn shovel_position(entry: &Entry<'_>) -> Option<Value> {
    let position: ShovelPosition = entry.decode()?;
    Some(json!({
        "shovel": entry.step(0)?,
        "started_ms": position.started_ms,
        "offset": position.offset,
        "is_copied": position.is_copied,
        "remaining": position.remaining,
    }))
}

fn upstream_queue(entry: &Entry<'_>) -> Option<Value> {
    let record: UpstreamQueue = entry.decode()?;
    Some(json!({
        "vhost": record.vhost,
        "exchange": record.exchange,
        "link": id(record.link),
        "queue": record.queue,
        "source": record.source,
        "source_vhost": record.source_vhost,
        "address": record.address,
        "definition": MASK,
        "is_former": record.is_former,
        "shovel": record.shovel,
        "binding_key": record.binding_key,
        "error": record.error,
    }))
}

fn relocation(entry: &Entry<'_>) -> Option<Value> {
    let relocation: Relocation = entry.decode()?;
    Some(json!({
        "id": format!("{:016x}", relocation.id),
        "state": format!("{:?}", relocation.state()).to_lowercase(),
        "nodes": relocation.nodes().collect::<Value>(),
        "allows_fewer": relocation.allows_fewer,
        "accepts_loss": relocation.accepts_loss,
        "vhost_pattern": relocation.vhost_pattern,
        "queue_pattern": relocation.queue_pattern,
        "queue_type": relocation.queue_type,
        "participants": ids(&relocation.participants),
        "moves": relocation.moves,
        "moves_left": relocation.moves_left,
        "bytes_left": relocation.bytes_left,
        "waiting": relocation.waiting,
        "spared": ids(&relocation.spared),
    }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::records::layout;
    use crate::tree::Component;

    /// The numbers of all constants under `directory` whose names end in `KIND`.
    fn declared_kinds(directory: &std::path::Path) -> BTreeSet<u16> {
        let constant = regex::Regex::new(r"const \w*KIND: u16 = (\d+);").unwrap();
        let mut kinds = BTreeSet::new();
        for path in directory.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                kinds.extend(declared_kinds(&path));
            } else {
                let source = std::fs::read_to_string(path).unwrap();
                kinds.extend(constant.captures_iter(&source).map(|found| found[1].parse::<u16>().unwrap()));
            }
        }
        kinds
    }

    /// A record of default values.
    fn sample(kind: u16) -> Payload {
        let bytes = match kind {
            Policy::KIND | OperatorPolicy::KIND => Policy::default().encode().bytes,
            Parameter::KIND => Parameter::default().encode().bytes,
            mqtt_assignment::KIND | mqtt_takeover::KIND => [0; 8].into(),
            _ => [].into(),
        };
        Payload { kind, schema: 1, bytes }
    }

    fn shown(payload: &Payload) -> Option<Map<String, Value>> {
        let binding = layout::bindings_to("shop", "events", true, "orders").child(Component::name("eu.#"));
        readable_fields(&binding, payload, |table| table.len().into())
    }

    #[test]
    fn every_kind_of_record_has_a_name_and_fields() {
        let declared = declared_kinds(&std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
        assert_eq!(declared, KINDS.iter().map(|kind| kind.number).collect(), "each kind needs a row in KINDS");

        for payload in declared.into_iter().map(sample) {
            let name = record_name(&payload).unwrap();
            assert!(shown(&payload).is_some_and(|fields| !fields.is_empty()), "a {name} has no fields");
        }
        assert_eq!((record_name(&sample(60_000)), shown(&sample(60_000))), (None, None));
    }

    #[test]
    fn neither_secrets_nor_messages_are_shown() {
        let secret = "hunter2";
        for payload in [
            Standby { sealed_urls: secret.into(), ..Standby::default() }.encode(),
            MqttSession { will: secret.into(), ..MqttSession::default() }.encode(),
            MqttWill { message: secret.into(), ..MqttWill::default() }.encode(),
            Parameter { value: secret.into(), ..Parameter::default() }.encode(),
            Payload { bytes: secret.as_bytes().into(), ..sample(mqtt_retained::KIND) },
        ] {
            let text = Value::Object(shown(&payload).unwrap()).to_string();
            assert!(!text.contains(secret) && !text.contains(&export::hex(secret.as_bytes())), "{text}");
        }
    }
}
