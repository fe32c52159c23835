//! MQTT sessions, and their membership in shared subscriptions.

use prost::Message;
use warren_proto::ids::Reference;

use super::layout;
use super::policy::put_in_vhost;
use super::stored::{self, Invalid, Record, Stored, Unknown};
use crate::machine::Write;
use crate::tree::{AbortCode, Comparison, Component, Condition, Guard, Op, Path, Payload, Tree};

/// The payload kind of a member of a shared subscription. The payload is empty.
pub(super) const MEMBER_KIND: u16 = 22;

/// What an MQTT session has besides its queues and bindings.
///
/// Each connection creates the record anew, so its `create_revision` fences the writes of earlier connections.
#[derive(Clone, PartialEq, Message)]
pub struct MqttSession {
    /// The vhost.
    #[prost(string, tag = "1")]
    pub vhost: String,
    /// The client identifier.
    #[prost(string, tag = "2")]
    pub client_id: String,
    /// The session expiry interval in seconds; `u32::MAX` is for ever.
    #[prost(uint32, tag = "3")]
    pub expiry: u32,
    /// The node of its latest connection.
    #[prost(fixed64, tag = "4")]
    pub node: u64,
    /// The start of that node's process.
    #[prost(fixed64, tag = "5")]
    pub incarnation: u64,
    /// The id of that connection at queues.
    #[prost(uint64, tag = "6")]
    pub consumer: u64,
    /// When that connection ended, in ms since 1970.
    #[prost(uint64, optional, tag = "7")]
    pub disconnected_ms: Option<u64>,
    /// When the will is due, in ms since 1970.
    #[prost(uint64, optional, tag = "8")]
    pub will_due_ms: Option<u64>,
    /// The delayed will, as a stored message.
    #[prost(bytes = "vec", tag = "9")]
    pub will: Vec<u8>,
    /// Its shared subscriptions.
    #[prost(message, repeated, tag = "10")]
    pub shares: Vec<MqttShare>,
    /// The unfinished QoS 1 and 2 flows, encoded by the frontend.
    #[prost(bytes = "vec", tag = "11")]
    pub flows: Vec<u8>,
    /// How many queues of its own it has, to notice one that was deleted.
    #[prost(uint32, tag = "12")]
    pub queues: u32,
    /// The user of its latest connection. Empty if that connection began before `warren_0.10.0` was enabled.
    #[prost(string, tag = "13")]
    pub user: String,
    /// Whether that user's permissions are those in the metadata, which any node can check later.
    #[prost(bool, tag = "14")]
    pub is_internal_user: bool,
    /// Whether each of its bindings tells the dots of its filter from the slashes. Not so if the session began before
    /// `warren_0.10.0` was enabled, or was imported.
    #[prost(bool, tag = "15")]
    pub has_exact_filters: bool,
}

/// A session's membership in a shared subscription.
#[derive(Clone, PartialEq, Message)]
pub struct MqttShare {
    /// The queue that the members consume from.
    #[prost(string, tag = "1")]
    pub queue: String,
    /// The subscription options byte.
    #[prost(uint32, tag = "2")]
    pub options: u32,
    /// The subscription identifier.
    #[prost(uint32, optional, tag = "3")]
    pub id: Option<u32>,
    /// Whether a dot in the filter is an ordinary character. Not so if it joined before `warren_0.10.0` was enabled.
    #[prost(bool, tag = "4")]
    pub is_exact: bool,
}

impl Record for MqttSession {
    const KIND: u16 = 20;
    const WHAT: &'static str = "MQTT session";

    fn encode(&self) -> Payload {
        stored::encode::<Self>(self, &Unknown::default())
    }

    fn decode(payload: &Payload) -> Result<Self, Invalid> {
        Ok(stored::decode::<Self, Self>(payload, 15)?.0)
    }
}

impl MqttSession {
    /// How the names of a session's own queues begin.
    pub const QUEUE_PREFIX: &str = "mqtt-subscription-";

    /// Whether the queue of this name is kept for a client's session, also while the client is away.
    pub fn is_session_queue(name: &str) -> bool {
        name.starts_with(Self::QUEUE_PREFIX)
    }

    /// The session of a client.
    pub fn get(tree: &Tree, vhost: &str, client_id: &str) -> Result<Option<Stored<Self>>, Invalid> {
        stored::get(tree, &path(vhost, client_id))
    }

    /// The readable sessions of a vhost.
    pub fn list<'t>(tree: &'t Tree, vhost: &str) -> impl Iterator<Item = Stored<Self>> + use<'t> {
        let children = tree.node(&layout::mqtt_sessions(vhost)).into_iter().flat_map(|all| all.children());
        children.filter_map(|(_, node)| Self::of_node(&node.info()).ok().flatten())
    }

    /// The number of sessions in a vhost.
    pub fn count(tree: &Tree, vhost: &str) -> usize {
        tree.node(&layout::mqtt_sessions(vhost)).map_or(0, |all| all.children.len())
    }

    /// When it expires, in ms since 1970, unless the cluster was stopped meanwhile.
    pub fn expires_ms(&self) -> Option<u64> {
        self.disconnected_ms.filter(|_| self.expiry != u32::MAX).map(|since| since + u64::from(self.expiry) * 1000)
    }

    /// Sets the record; aborts with `NoSuchVhost`.
    pub fn put(&self) -> Write {
        put_in_vhost(&self.vhost, path(&self.vhost, &self.client_id), Record::encode(self))
    }

    /// Aborts with `LIMIT_REACHED` if it is new and its vhost has `limit` sessions.
    pub fn require_room(&self, limit: usize) -> Write {
        stored::require_room(path(&self.vhost, &self.client_id), limit)
    }

    /// Deletes the record.
    pub fn delete(&self) -> Write {
        Op::Delete(path(&self.vhost, &self.client_id).into()).into()
    }

    /// Aborts with `InUse` unless the stored record was created at `revision`.
    pub fn require_created(&self, revision: Reference) -> Write {
        self.require(Condition::CreateRevision(Comparison::Eq, revision))
    }

    /// Aborts with `InUse` unless the stored record was last changed at `revision`.
    pub fn require_unchanged(&self, revision: Reference) -> Write {
        self.require(Condition::ModRevision(Comparison::Eq, revision))
    }

    fn require(&self, condition: Condition) -> Write {
        let guard = Guard::Test(path(&self.vhost, &self.client_id), condition);
        Op::If(guard, Vec::new(), vec![Op::Abort(AbortCode::InUse)]).into()
    }
}

impl MqttShare {
    /// How the names of shared subscriptions' queues begin.
    pub const QUEUE_PREFIX: &str = "mqtt-shared-";

    /// The number of shared subscriptions in a vhost.
    pub fn count(tree: &Tree, vhost: &str) -> usize {
        tree.node(&layout::mqtt_shares(vhost)).map_or(0, |all| all.children.len())
    }

    /// Adds a member.
    pub fn join(&self, vhost: &str, client_id: &str) -> Write {
        let member = layout::mqtt_share(vhost, &self.queue).child(Component::name(client_id));
        put_in_vhost(vhost, member, Payload { kind: MEMBER_KIND, schema: 1, bytes: Vec::new().into() })
    }

    /// Removes a member, and with the last one the queue and its assignments.
    pub fn leave(&self, vhost: &str, client_id: &str) -> Write {
        let members = layout::mqtt_share(vhost, &self.queue);
        let assignments = layout::mqtt_assignments(vhost).child(Component::name(&self.queue));
        Write::new(vec![
            Op::Delete(members.child(Component::name(client_id)).into()),
            Op::If(
                Guard::Absent(members.into()),
                vec![Op::Delete(layout::queue(vhost, &self.queue).into()), Op::Delete(assignments.into())],
                Vec::new(),
            ),
        ])
    }
}

fn path(vhost: &str, client_id: &str) -> Path {
    layout::mqtt_sessions(vhost).child(Component::name(client_id))
}
