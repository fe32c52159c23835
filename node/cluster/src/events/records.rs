//! Derives events from changes of the metadata, so that cascades and imports have them too.

use std::sync::Arc;

use serde_json::{Map, Value, json};
use warren_metastore::field_json;
use warren_metastore::projections::{Applied, QueueTarget};
use warren_metastore::records::{
    BindingNode, Delta, DestinationKind, Exchange, FeatureFlags, MaintenanceStatus, Parameter, Permission, Policy,
    Queue, RecordChange, TopicPermission, User, Vhost, object_changes, record_differences,
};
use warren_metastore::tree::Changes;
use warren_proto::table::FieldTable;

use super::EventKind::{self, *};
use super::{ACTOR, Events, INTERNAL_USER, Importance, RequestDetails, Requester, UNKNOWN_USER, table, texts};
use crate::identity::queue_type;

impl Events {
    /// Reports what one command of `user` did.
    pub(crate) fn metadata_changed(&self, changes: &Changes, user: &str, request: Option<&RequestDetails>) {
        let report = |change: RecordChange| {
            let details = request.map(|request| details(&change, request)).unwrap_or_default();
            Command { events: self, user, importance: importance(&change, user), details }.report(&change);
        };
        if self.is_enabled() {
            record_differences(changes).for_each(report);
        } else {
            // Skip the changes of bindings if only the history listens. It does not need them, and one command can
            // delete millions.
            object_changes(changes).for_each(report);
        }
    }

    /// Emits an event if the policies that apply to a queue have changed.
    pub fn policies_changed(&self, queue: &QueueTarget, before: &Applied, now: &Applied) {
        if before == now {
            return;
        }
        let kind = if *now == Applied::default() { QueuePolicyCleared } else { QueuePolicyUpdated };
        Command { events: self, user: INTERNAL_USER, importance: None, details: Map::new() }.emit(kind, || {
            let mut fields = named(&queue.vhost, &queue.name).with("type", queue_type(queue.kind));
            for (name, policy) in [("policy", &now.policy), ("operator_policy", &now.operator_policy)] {
                if let Some(policy) = policy {
                    fields.push(name, &*policy.name);
                }
            }
            fields
        });
    }
}

/// The importance of a change for the history. `None` leaves out built-in exchanges, and the creation and automatic
/// deletion of temporary objects.
fn importance(change: &RecordChange, user: &str) -> Option<Importance> {
    fn latest<T>(delta: &Delta<T>) -> Option<&T> {
        delta.new.as_ref().or(delta.old.as_ref()).map(|stored| &stored.record)
    }

    let is_automatic = user == INTERNAL_USER;
    match change {
        RecordChange::Queue(delta) => {
            let queue = latest(delta)?;
            if (queue.auto_delete || queue.exclusive_owner.is_some()) && (delta.new.is_some() || is_automatic) {
                return None;
            }

            // The legacy store does not say who deleted a queue, so with that store a deleted queue with `x-expires` is
            // assumed to have expired.
            let may_have_expired = delta.new.is_none()
                && (is_automatic || (user == UNKNOWN_USER && table(&queue.arguments).get("x-expires").is_some()));
            Some(if may_have_expired { Importance::Routine } else { Importance::of_queue_change(queue, user) })
        }
        RecordChange::Exchange(delta) => {
            let exchange = latest(delta)?;
            let is_built_in = exchange.name.is_empty() || exchange.name.starts_with("amq.");
            if is_built_in || (exchange.auto_delete && (delta.new.is_some() || is_automatic)) {
                return None;
            }

            let is_own = *exchange.user == *user || user == UNKNOWN_USER;
            Some(if exchange.auto_delete && is_own { Importance::Routine } else { Importance::Notable })
        }
        _ => Some(Importance::Notable),
    }
}

/// What the history adds to a change that can destroy messages: the client, and the depth of a deleted queue.
fn details(change: &RecordChange, request: &RequestDetails) -> Map<String, Value> {
    let client = || request.requester.as_ref().map(Requester::fields).unwrap_or_default();
    match change {
        RecordChange::Queue(Delta { old: Some(queue), new: None, .. }) => {
            let mut details = client();
            details.extend(request.depths.get(&queue.group).map(|depth| ("messages".to_owned(), json!(depth))));
            details
        }
        RecordChange::Exchange(Delta { new: None, .. })
        | RecordChange::Vhost(Delta { new: None, .. })
        | RecordChange::Policy(_)
        | RecordChange::OperatorPolicy(_) => client(),
        _ => Map::new(),
    }
}

struct Command<'a> {
    events: &'a Events,
    user: &'a str,
    /// `None` keeps its events out of the history.
    importance: Option<Importance>,
    /// Fields that only the history gets.
    details: Map<String, Value>,
}

impl Command<'_> {
    fn emit(&self, kind: EventKind, fields: impl FnOnce() -> FieldTable) {
        self.events.report(kind, self.importance, &self.details, || fields().with(ACTOR, self.user));
    }

    fn report(&self, change: &RecordChange) {
        match change {
            RecordChange::Vhost(delta) => self.vhost(delta),
            RecordChange::User(delta) => self.user(delta),
            RecordChange::Queue(delta) => self.object(delta, [QueueCreated, QueueDeleted], queue),
            RecordChange::Exchange(delta) => self.object(delta, [ExchangeCreated, ExchangeDeleted], exchange),
            RecordChange::Node(delta) => self.object(delta, [NodeAdded, NodeDeleted], |record| node(&record.name)),
            RecordChange::Permission(delta) => self.setting(delta, [PermissionCreated, PermissionDeleted], permission),
            RecordChange::TopicPermission(delta) => {
                self.setting(delta, [TopicPermissionCreated, TopicPermissionDeleted], topic_permission);
            }
            RecordChange::Policy(delta) => self.setting(delta, [PolicySet, PolicyCleared], |p| policy(p, "policy")),
            RecordChange::OperatorPolicy(delta) => {
                self.setting(delta, [PolicySet, PolicyCleared], |p| policy(&p.0, "operator_policy"));
            }
            RecordChange::Parameter(delta) => self.setting(delta, [ParameterSet, ParameterCleared], parameter),
            RecordChange::Bindings { of, old, new } => {
                self.bindings(BindingDeleted, of, old);
                self.bindings(BindingCreated, of, new);
            }
            RecordChange::Maintenance(delta) => {
                if delta.new.as_ref().is_none_or(|new| new.status != MaintenanceStatus::Regular) {
                    self.object(delta, [MaintenanceDraining, MaintenanceRevived], |record| node(&record.node));
                }
            }
            RecordChange::FeatureFlags(delta) => self.feature_flags(delta),
        }
    }

    /// Records newly enabled flags in the history. Those that a cluster is formed with are left out.
    fn feature_flags(&self, delta: &Delta<FeatureFlags>) {
        let Some((old, new)) = delta.old.as_ref().zip(delta.new.as_ref()) else { return };
        for name in new.enabled.difference(&old.enabled) {
            self.events.history.record("feature_flag.enabled", None, || json!({"name": name}));
        }
    }

    fn object<T>(&self, delta: &Delta<T>, [created, deleted]: [EventKind; 2], fields: fn(&T) -> FieldTable) {
        for (kind, stored) in [(deleted, delta.removed()), (created, delta.created())] {
            if let Some(stored) = stored {
                self.emit(kind, || fields(&stored.record));
            }
        }
    }

    /// Like [`object`](Self::object), but an update of the record emits the same event as its creation.
    fn setting<T>(&self, delta: &Delta<T>, kinds: [EventKind; 2], fields: fn(&T) -> FieldTable) {
        match delta.changed() {
            Some(new) => self.emit(kinds[0], || fields(&new.record)),
            None => self.object(delta, kinds, fields),
        }
    }

    fn bindings(&self, kind: EventKind, of: &BindingNode, tables: &[Arc<[u8]>]) {
        for arguments in tables {
            self.emit(kind, || binding(of).with("arguments", table(arguments)));
        }
    }

    fn vhost(&self, delta: &Delta<Vhost>) {
        let Some((old, new)) = delta.old.as_ref().zip(delta.changed()) else {
            return self.object(delta, [VhostCreated, VhostDeleted], vhost);
        };
        let limits = |vhost: &Vhost| [("max-connections", vhost.max_connections), ("max-queues", vhost.max_queues)];
        if limits(old) == limits(new) {
            self.emit(VhostUpdated, || vhost(new));
        } else {
            self.limits([VhostLimitsSet, VhostLimitsCleared], named(&new.name, "limits"), limits(new));
        }
    }

    fn user(&self, delta: &Delta<User>) {
        let Some((old, new)) = delta.old.as_ref().zip(delta.changed()) else {
            return self.object(delta, [UserCreated, UserDeleted], user);
        };
        if old.password_hash != new.password_hash && !new.is_rehash_of(old) {
            self.emit(if new.password_hash.is_empty() { UserPasswordCleared } else { UserPasswordChanged }, || {
                user(new)
            });
        }
        if old.tags != new.tags {
            self.emit(UserTagsSet, || user(new));
        }
        let limits = |user: &User| [("max-connections", user.max_connections), ("max-channels", user.max_channels)];
        if limits(old) != limits(new) {
            self.limits([UserLimitsSet, UserLimitsCleared], user(new), limits(new));
        }
    }

    fn limits(&self, [set, cleared]: [EventKind; 2], owner: FieldTable, limits: [(&str, Option<i64>); 2]) {
        let mut limits = limits.into_iter().filter_map(|(name, limit)| Some((name, limit?))).peekable();
        let kind = if limits.peek().is_some() { set } else { cleared };
        self.emit(kind, || limits.fold(owner, |fields, (name, limit)| fields.with(name, limit)));
    }
}

fn named(vhost: &str, name: &str) -> FieldTable {
    FieldTable::new().with("vhost", vhost).with("name", name)
}

fn node(name: &str) -> FieldTable {
    FieldTable::new().with("node", name)
}

fn user(user: &User) -> FieldTable {
    FieldTable::new().with("name", &*user.name).with("tags", texts(&user.tags))
}

fn vhost(vhost: &Vhost) -> FieldTable {
    FieldTable::new()
        .with("name", &*vhost.name)
        .with("description", &*vhost.description)
        .with("tags", texts(&vhost.tags))
        .with("tracing", vhost.tracing)
        .with("default_queue_type", vhost.default_queue_type.as_deref().unwrap_or("undefined"))
        .with("protected_from_deletion", vhost.protected_from_deletion)
}

fn queue(queue: &Queue) -> FieldTable {
    named(&queue.vhost, &queue.name)
        .with("type", queue_type(queue.kind))
        .with("durable", queue.durable)
        .with("auto_delete", queue.auto_delete)
        .with("exclusive", queue.exclusive_owner.is_some())
        .with("arguments", table(&queue.arguments))
}

fn exchange(exchange: &Exchange) -> FieldTable {
    named(&exchange.vhost, &exchange.name)
        .with("type", exchange.kind.name())
        .with("durable", exchange.durable)
        .with("auto_delete", exchange.auto_delete)
        .with("internal", exchange.internal)
        .with("arguments", table(&exchange.arguments))
}

fn binding(binding: &BindingNode) -> FieldTable {
    let kind = match binding.destination_kind {
        DestinationKind::Queue => "queue",
        DestinationKind::Exchange => "exchange",
    };
    FieldTable::new()
        .with("vhost", &*binding.vhost)
        .with("source_name", &*binding.source)
        .with("source_kind", "exchange")
        .with("destination_name", &*binding.destination)
        .with("destination_kind", kind)
        .with("routing_key", &*String::from_utf8_lossy(&binding.key))
}

fn permission(grant: &Permission) -> FieldTable {
    let fields = FieldTable::new().with("user", &*grant.user).with("vhost", &*grant.vhost);
    fields.with("configure", &*grant.configure).with("write", &*grant.write).with("read", &*grant.read)
}

fn topic_permission(grant: &TopicPermission) -> FieldTable {
    let fields = FieldTable::new().with("user", &*grant.user).with("vhost", &*grant.vhost);
    fields.with("exchange", &*grant.exchange).with("write", &*grant.write).with("read", &*grant.read)
}

fn policy(policy: &Policy, component: &str) -> FieldTable {
    named(&policy.vhost, &policy.name)
        .with("component", component)
        .with("pattern", &*policy.pattern)
        .with("apply-to", policy.apply_to.name())
        .with("priority", policy.priority)
        .with("definition", field_json::table(&policy.definition.clone().into()).unwrap_or_default())
}

/// The fields of a parameter's event. They omit the value, which holds passwords for shovels and upstreams.
fn parameter(parameter: &Parameter) -> FieldTable {
    let fields = named(&parameter.vhost, &parameter.name).with("component", &*parameter.component);
    match &*parameter.component {
        // Include the value for limits. They hold no secrets, and the virtual host's record does not have all of them.
        "vhost-limits" => fields.with("value", field_json::table(&parameter.value).unwrap_or_default()),
        _ => fields,
    }
}
