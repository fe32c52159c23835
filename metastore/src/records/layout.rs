//! Maps records to their paths in the tree, and paths back to the kind of record.

use std::sync::{Arc, LazyLock};

use crate::tree::{Component, Condition, Path, Pattern, Step, Symbol};

/// The symbols that many paths have. Decoding one of them allocates nothing.
pub(crate) const SCHEMA_WORDS: &[&str] = &[
    ROOT,
    VHOSTS,
    USER_PERMISSIONS,
    EXCHANGES,
    BINDINGS,
    QUEUE,
    EXCHANGE,
    QUEUES,
    USERS,
    RUNTIME_PARAMS,
    NODES,
    NODE_METADATA,
    NODE_MAINTENANCE,
    FEATURE_FLAGS,
    SERIAL,
    MQTT_SESSIONS,
    MQTT_SHARES,
    MQTT_RETAINED,
    MQTT_WILLS,
    MQTT_TAKEOVERS,
    MQTT_ASSIGNMENTS,
];

const ROOT: &str = "warren";
const VHOSTS: &str = "vhosts";
const USER_PERMISSIONS: &str = "user_permissions";
const EXCHANGES: &str = "exchanges";
const BINDINGS: &str = "bindings";
const QUEUE: &str = "queue";
const EXCHANGE: &str = "exchange";
const QUEUES: &str = "queues";
const USERS: &str = "users";
const RUNTIME_PARAMS: &str = "runtime_params";
const NODES: &str = "nodes";
const NODE_METADATA: &str = "node_metadata";
const NODE_MAINTENANCE: &str = "node_maintenance";
const FEATURE_FLAGS: &str = "feature_flags";
const SERIAL: &str = "serial";
const MQTT_SESSIONS: &str = "mqtt_sessions";
const MQTT_SHARES: &str = "mqtt_shares";
const MQTT_ASSIGNMENTS: &str = "mqtt_assignments";
const MQTT_RETAINED: &str = "mqtt_retained";
const MQTT_WILLS: &str = "mqtt_wills";
const BACKUP_SCHEDULE: &str = "backup_schedule";
const MARKS: &str = "marks";
const RELOCATION: &str = "relocation";
const RESTORES: &str = "restores";
const SETTINGS_VERSION: &str = "settings_version";
const SHOVEL_POSITIONS: &str = "shovel_positions";
const SHOVEL_QUEUES: &str = "shovel_queues";
const UPSTREAM_QUEUES: &str = "upstream_queues";
const STANDBY: &str = "standby";
const STANDBY_DRILL: &str = "standby_drill";
const STANDBY_FOLLOWS_ALL: &str = "standby_follows_all";
const STANDBY_FOLLOWS: &str = "standby_follows";
const STANDBY_HEARTBEATS: &str = "standby_heartbeats";
const STANDBY_ORIGIN: &str = "standby_origin";
const MQTT_TAKEOVERS: &str = "mqtt_takeovers";

/// Components of runtime parameters that are records of their own.
const POLICY: &str = "policy";
const OPERATOR_POLICY: &str = "operator_policy";

fn word(word: &'static str) -> Component {
    Component::Symbol(Symbol::of_schema(word))
}

fn path<const N: usize>(components: [Component; N]) -> Path {
    Path::new(components.into())
}

pub(crate) fn vhosts() -> Path {
    path([word(ROOT), word(VHOSTS)])
}

pub(crate) fn vhost(name: &str) -> Path {
    path([word(ROOT), word(VHOSTS), Component::name(name)])
}

pub(crate) fn permissions(vhost: &str) -> Path {
    path([word(ROOT), word(VHOSTS), Component::name(vhost), word(USER_PERMISSIONS)])
}

pub(crate) fn permission(vhost: &str, user: &str) -> Path {
    permissions(vhost).child(Component::name(user))
}

pub(crate) fn exchanges(vhost: &str) -> Path {
    path([word(ROOT), word(VHOSTS), Component::name(vhost), word(EXCHANGES)])
}

pub(crate) fn exchange(vhost: &str, name: &str) -> Path {
    exchanges(vhost).child(Component::name(name))
}

pub(crate) fn serial(vhost: &str, exchange: &str) -> Path {
    self::exchange(vhost, exchange).child(word(SERIAL))
}

pub(crate) fn topic_permissions(vhost: &str, exchange: &str) -> Path {
    self::exchange(vhost, exchange).child(word(USER_PERMISSIONS))
}

pub(crate) fn topic_permission(vhost: &str, exchange: &str, user: &str) -> Path {
    topic_permissions(vhost, exchange).child(Component::name(user))
}

pub(crate) fn all_topic_permissions(vhost: &str) -> Pattern {
    let any = || Step::Where(Condition::AnyName);
    Pattern::from(exchanges(vhost)).join([any(), Step::Literal(word(USER_PERMISSIONS)), any()])
}

pub(crate) fn bindings(vhost: &str, source: &str) -> Path {
    exchange(vhost, source).child(word(BINDINGS))
}

/// Components in the path of the node that the bindings of one key share. Its leaves have one more, and the same
/// [`Place`].
pub(crate) const SHARED_BINDING_DEPTH: usize = 9;

pub(crate) fn bindings_to(vhost: &str, source: &str, to_queue: bool, destination: &str) -> Path {
    let kind = if to_queue { QUEUE } else { EXCHANGE };
    bindings(vhost, source).join([word(kind), Component::name(destination)])
}

pub(crate) fn queues(vhost: &str) -> Path {
    path([word(ROOT), word(VHOSTS), Component::name(vhost), word(QUEUES)])
}

pub(crate) fn queue(vhost: &str, name: &str) -> Path {
    queues(vhost).child(Component::name(name))
}

pub(crate) fn parameters(vhost: &str) -> Path {
    path([word(ROOT), word(VHOSTS), Component::name(vhost), word(RUNTIME_PARAMS)])
}

pub(crate) fn parameter(vhost: &str, component: &str, name: &str) -> Path {
    parameters(vhost).join([Component::name(component), Component::name(name)])
}

pub(crate) fn policies(vhost: &str) -> Path {
    parameters(vhost).child(Component::name(POLICY))
}

pub(crate) fn policy(vhost: &str, name: &str) -> Path {
    policies(vhost).child(Component::name(name))
}

pub(crate) fn operator_policies(vhost: &str) -> Path {
    parameters(vhost).child(Component::name(OPERATOR_POLICY))
}

pub(crate) fn operator_policy(vhost: &str, name: &str) -> Path {
    operator_policies(vhost).child(Component::name(name))
}

/// Whether policies or operator policies lie at this component of a vhost's runtime parameters.
pub(crate) fn holds_policies(component: &Component) -> bool {
    matches!(text(component), Some(POLICY | OPERATOR_POLICY))
}

pub(crate) fn settings_version(vhost: &str) -> Path {
    self::vhost(vhost).child(word(SETTINGS_VERSION))
}

pub(crate) fn mark(vhost: &str, queue: &str, tool: &str) -> Path {
    self::vhost(vhost).child(word(MARKS)).child(Component::name(tool)).child(Component::name(queue))
}

pub(crate) fn restore(vhost: &str, queue: &str) -> Path {
    self::vhost(vhost).child(word(RESTORES)).child(Component::name(queue))
}

/// A static shovel has no virtual host.
pub(crate) fn shovel_position(vhost: Option<&str>, shovel: &str) -> Path {
    vhost.map_or_else(|| path([word(ROOT)]), self::vhost).join([word(SHOVEL_POSITIONS), Component::name(shovel)])
}

pub(crate) fn shovel_queues() -> Path {
    path([word(ROOT), word(SHOVEL_QUEUES)])
}

pub(crate) fn shovel_queue(id: u64) -> Path {
    shovel_queues().child(Component::name(format!("{id:016x}")))
}

pub(crate) fn upstream_queues(vhost: &str) -> Path {
    self::vhost(vhost).child(word(UPSTREAM_QUEUES))
}

pub(crate) fn upstream_queues_of(vhost: &str, exchange: &str) -> Path {
    upstream_queues(vhost).child(Component::name(exchange))
}

pub(crate) fn upstream_queue(vhost: &str, exchange: &str, id: u64) -> Path {
    upstream_queues_of(vhost, exchange).child(Component::name(format!("{id:016x}")))
}

pub(crate) fn mqtt_sessions(vhost: &str) -> Path {
    self::vhost(vhost).child(word(MQTT_SESSIONS))
}

pub(crate) fn mqtt_wills(vhost: &str) -> Path {
    self::vhost(vhost).child(word(MQTT_WILLS))
}

pub(crate) fn mqtt_shares(vhost: &str) -> Path {
    self::vhost(vhost).child(word(MQTT_SHARES))
}

pub(crate) fn mqtt_share(vhost: &str, queue: &str) -> Path {
    mqtt_shares(vhost).child(Component::name(queue))
}

pub(crate) fn mqtt_assignments(vhost: &str) -> Path {
    self::vhost(vhost).child(word(MQTT_ASSIGNMENTS))
}

pub(crate) fn mqtt_retained(vhost: &str) -> Path {
    self::vhost(vhost).child(word(MQTT_RETAINED))
}

/// The vhost among whose retained messages a path lies.
pub(crate) fn retained_in(path: &Path) -> Option<&str> {
    let [root, vhosts, vhost, retained, ..] = path.components() else { return None };
    let symbols = [root, vhosts, retained].map(Component::as_symbol);
    text(vhost).filter(|_| symbols == [ROOT, VHOSTS, MQTT_RETAINED].map(Some))
}

pub(crate) fn mqtt_takeovers() -> Path {
    path([word(ROOT), word(MQTT_TAKEOVERS)])
}

pub(crate) fn standby() -> Path {
    // Built once, because it is looked up for each new connection.
    static PATH: LazyLock<Path> = LazyLock::new(|| path([word(ROOT), word(STANDBY)]));
    PATH.clone()
}

pub(crate) fn standby_drill() -> Path {
    path([word(ROOT), word(STANDBY_DRILL)])
}

pub(crate) fn backup_schedule() -> Path {
    path([word(ROOT), word(BACKUP_SCHEDULE)])
}

pub(crate) fn relocation() -> Path {
    path([word(ROOT), word(RELOCATION)])
}

pub(crate) fn standby_origin() -> Path {
    path([word(ROOT), word(STANDBY_ORIGIN)])
}

pub(crate) fn all_followed() -> Path {
    path([word(ROOT), word(STANDBY_FOLLOWS_ALL)])
}

pub(crate) fn followed_vhost(name: &str) -> Path {
    path([word(ROOT), word(STANDBY_FOLLOWS), Component::name(name)])
}

pub(crate) fn standby_heartbeat(cluster: u64) -> Path {
    path([word(ROOT), word(STANDBY_HEARTBEATS), Component::name(cluster.to_be_bytes())])
}

/// A standby's claims mirror the paths of the objects that they are for.
pub(crate) fn standby_claim(object: &Path) -> Path {
    standby().join(object.components().iter().skip(1).cloned())
}

pub(crate) fn users() -> Path {
    path([word(ROOT), word(USERS)])
}

pub(crate) fn user(name: &str) -> Path {
    users().child(Component::name(name))
}

pub(crate) fn global_parameters() -> Path {
    path([word(ROOT), word(RUNTIME_PARAMS)])
}

pub(crate) fn global_parameter(key: &str) -> Path {
    global_parameters().child(Component::name(key))
}

pub(crate) fn nodes() -> Path {
    path([word(ROOT), word(NODES)])
}

pub(crate) fn node(name: &str) -> Path {
    path([word(ROOT), word(NODES), Component::name(name), word(NODE_METADATA)])
}

pub(crate) fn maintenance_states() -> Path {
    path([word(ROOT), word(NODE_MAINTENANCE)])
}

pub(crate) fn maintenance(node: &str) -> Path {
    maintenance_states().child(Component::name(node))
}

pub(crate) fn feature_flags() -> Path {
    path([word(ROOT), word(FEATURE_FLAGS)])
}

/// What lies at a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Place<'a> {
    Vhost(&'a str),
    Permission { vhost: &'a str, user: &'a str },
    Exchange { vhost: &'a str, name: &'a str },
    TopicPermission { vhost: &'a str, exchange: &'a str, user: &'a str },
    Binding { vhost: &'a str, source: &'a str, to_queue: bool, destination: &'a str, key: &'a Arc<[u8]> },
    Queue { vhost: &'a str, name: &'a str },
    Policy { vhost: &'a str, name: &'a str },
    OperatorPolicy { vhost: &'a str, name: &'a str },
    Parameter { vhost: &'a str, component: &'a str, name: &'a str },
    User(&'a str),
    GlobalParameter(&'a str),
    Node(&'a str),
    Maintenance(&'a str),
    FeatureFlags,
}

impl<'a> Place<'a> {
    /// `None` for places that hold no record: placeholders, and what a newer schema keeps there.
    pub(crate) fn of(path: &'a [Component]) -> Option<Self> {
        use Component::{Name, Symbol};
        let (root, path) = path.split_first()?;
        if root.as_symbol() != Some(ROOT) {
            return None;
        }
        Some(match path {
            [only] if only.as_symbol() == Some(FEATURE_FLAGS) => Place::FeatureFlags,
            [Symbol(_), Name(_)] | [Symbol(_), Name(_), Symbol(_)] => match (path[0].as_symbol()?, path.len()) {
                (VHOSTS, 2) => Place::Vhost(text(&path[1])?),
                (USERS, 2) => Place::User(text(&path[1])?),
                (RUNTIME_PARAMS, 2) => Place::GlobalParameter(text(&path[1])?),
                (NODE_MAINTENANCE, 2) => Place::Maintenance(text(&path[1])?),
                (NODES, 3) if path[2].as_symbol() == Some(NODE_METADATA) => Place::Node(text(&path[1])?),
                _ => return None,
            },
            [vhosts, vhost, rest @ ..] if vhosts.as_symbol() == Some(VHOSTS) => Self::in_vhost(text(vhost)?, rest)?,
            _ => return None,
        })
    }

    fn in_vhost(vhost: &'a str, path: &'a [Component]) -> Option<Self> {
        let (collection, name, rest) = match path {
            [collection, name, rest @ ..] => (collection.as_symbol()?, text(name)?, rest),
            _ => return None,
        };
        Some(match (collection, rest) {
            (USER_PERMISSIONS, []) => Place::Permission { vhost, user: name },
            (QUEUES, []) => Place::Queue { vhost, name },
            (EXCHANGES, []) => Place::Exchange { vhost, name },
            (RUNTIME_PARAMS, [below]) => match (name, text(below)?) {
                (POLICY, name) => Place::Policy { vhost, name },
                (OPERATOR_POLICY, name) => Place::OperatorPolicy { vhost, name },
                (component, name) => Place::Parameter { vhost, component, name },
            },
            (EXCHANGES, [below, user]) if below.as_symbol() == Some(USER_PERMISSIONS) => {
                Place::TopicPermission { vhost, exchange: name, user: text(user)? }
            }
            (EXCHANGES, [below, kind, destination, key] | [below, kind, destination, key, _])
                if below.as_symbol() == Some(BINDINGS) =>
            {
                let to_queue = match kind.as_symbol()? {
                    QUEUE => true,
                    EXCHANGE => false,
                    _ => return None,
                };
                Place::Binding { vhost, source: name, to_queue, destination: text(destination)?, key: bytes(key)? }
            }
            _ => return None,
        })
    }
}

fn bytes(component: &Component) -> Option<&Arc<[u8]>> {
    match component {
        Component::Name(bytes) => Some(bytes),
        Component::Symbol(_) => None,
    }
}

fn text(component: &Component) -> Option<&str> {
    std::str::from_utf8(component.as_name()?).ok()
}
