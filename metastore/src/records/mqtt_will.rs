//! The wills of open MQTT connections, which the cluster publishes if their node cannot.

use prost::Message;
use warren_proto::ids::{NodeId, Reference, SessionRef};

use super::layout;
use super::policy::put_in_vhost;
use super::stored::{self, Invalid, Record, Stored, Unknown};
use crate::machine::Write;
use crate::tree::{AbortCode, Comparison, Component, Condition, Guard, Node, Op, Path, Payload, Tree};

/// The will of the latest connection with a client identifier. Its virtual host and that identifier are in its path.
#[derive(Clone, PartialEq, Message)]
pub struct MqttWill {
    /// The node that is responsible for publishing the will: the connection's node, or the one that took the will over.
    #[prost(fixed64, tag = "1")]
    pub node: u64,
    /// The start of that node's process.
    #[prost(fixed64, tag = "2")]
    pub incarnation: u64,
    /// The id of the connection at queues; 0 once a node has taken the will over to publish it.
    #[prost(uint64, tag = "3")]
    pub consumer: u64,
    /// The will, as a stored message.
    #[prost(bytes = "vec", tag = "4")]
    pub message: Vec<u8>,
    /// The Will Delay Interval, in seconds.
    #[prost(uint32, tag = "5")]
    pub delay: u32,
    /// The client's user if its permissions are those in the metadata, which any node can check later.
    #[prost(string, optional, tag = "6")]
    pub internal_user: Option<String>,
}

/// The first fields of a will, which decode without an allocation.
#[derive(Message)]
struct Owner {
    #[prost(fixed64, tag = "1")]
    node: u64,
    #[prost(fixed64, tag = "2")]
    incarnation: u64,
    #[prost(uint64, tag = "3")]
    consumer: u64,
}

impl Record for MqttWill {
    const KIND: u16 = 25;
    const WHAT: &'static str = "MQTT will";

    fn encode(&self) -> Payload {
        stored::encode::<Self>(self, &Unknown::default())
    }

    fn decode(payload: &Payload) -> Result<Self, Invalid> {
        Ok(stored::decode::<Self, Self>(payload, 6)?.0)
    }
}

impl MqttWill {
    /// The will of a client.
    pub fn get(tree: &Tree, vhost: &str, client_id: &str) -> Result<Option<Stored<Self>>, Invalid> {
        stored::get(tree, &path(vhost, client_id))
    }

    /// The client identifier and the [owner](Self::owner) of each readable will in a vhost.
    pub fn owners<'t>(tree: &'t Tree, vhost: &str) -> impl Iterator<Item = (&'t str, SessionRef)> + use<'t> {
        let children = tree.node(&layout::mqtt_wills(vhost)).into_iter().flat_map(|all| all.children());
        children.filter_map(|(name, stored)| Some((std::str::from_utf8(name.as_name()?).ok()?, read_owner(stored)?)))
    }

    /// The [owner](Self::owner) of a client's will, and the command that last changed that will.
    pub fn owner_of(tree: &Tree, vhost: &str, client_id: &str) -> Option<(SessionRef, Reference)> {
        let stored = tree.node(&path(vhost, client_id))?;
        Some((read_owner(stored)?, stored.properties().mod_revision))
    }

    /// Who answers for it.
    pub fn owner(&self) -> SessionRef {
        SessionRef { node: NodeId(self.node), incarnation: self.incarnation, id: self.consumer }
    }

    /// The same will with another owner.
    pub fn owned_by(self, owner: SessionRef) -> Self {
        MqttWill { node: owner.node.0, incarnation: owner.incarnation, consumer: owner.id, ..self }
    }

    /// Sets the will of a client; aborts with `NoSuchVhost`.
    pub fn put(&self, vhost: &str, client_id: &str) -> Write {
        put_in_vhost(vhost, path(vhost, client_id), Record::encode(self))
    }

    /// Deletes the will of a client if it was last changed at `revision`.
    pub fn delete(vhost: &str, client_id: &str, revision: Reference) -> Write {
        let delete = Op::Delete(path(vhost, client_id).into());
        Op::If(unchanged(vhost, client_id, revision), vec![delete], Vec::new()).into()
    }

    /// Deletes the will of a client, whoever owns it.
    pub fn cancel(vhost: &str, client_id: &str) -> Write {
        Op::Delete(path(vhost, client_id).into()).into()
    }

    /// Aborts with `InUse` unless the will of a client was last changed at `revision`.
    pub fn require_unchanged(vhost: &str, client_id: &str, revision: Reference) -> Write {
        Op::If(unchanged(vhost, client_id, revision), Vec::new(), vec![Op::Abort(AbortCode::InUse)]).into()
    }
}

fn read_owner(stored: &Node) -> Option<SessionRef> {
    let Owner { node, incarnation, consumer } = Owner::decode(&stored.payload()?.bytes[..]).ok()?;
    Some(SessionRef { node: NodeId(node), incarnation, id: consumer })
}

fn unchanged(vhost: &str, client_id: &str, revision: Reference) -> Guard {
    Guard::Test(path(vhost, client_id), Condition::ModRevision(Comparison::Eq, revision))
}

fn path(vhost: &str, client_id: &str) -> Path {
    layout::mqtt_wills(vhost).child(Component::name(client_id))
}
