//! Takeovers of MQTT client identifiers that a node has missed.
//!
//! A node that was stalled or cut off may still have a connection of a client that has since connected elsewhere. The
//! new connection stores its epoch in a record for that node. A connection's writes succeed only if its node has no
//! such record with a higher epoch. The node deletes the record once its older connections have ended.

use warren_proto::ids::{NodeId, Reference};

use super::layout;
use crate::machine::Write;
use crate::tree::{AbortCode, Comparison, Component, Condition, Guard, Node, Op, Path, Payload, Tree};

pub(super) const KIND: u16 = 24;
/// Bytes of the records for one node, if all were the size of the one to add.
const MAX_BYTES: usize = 32 << 20;
/// Bytes of a record in memory, besides its name.
const OVERHEAD: usize = 256;

/// The place of the latest takeover of one client identifier that one node has missed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MqttTakeover(Path);

impl MqttTakeover {
    /// The place for a takeover of `client_id` that `node` has missed.
    pub fn new(node: NodeId, vhost: &str, client_id: &str) -> Self {
        // The separator is unambiguous, because a client identifier cannot contain a zero byte.
        MqttTakeover(directory(node).child(Component::name(format!("{vhost}\0{client_id}"))))
    }

    /// The nodes that have missed takeovers.
    pub fn nodes(tree: &Tree) -> Vec<NodeId> {
        let names = tree.children(&layout::mqtt_takeovers());
        names.iter().filter_map(|name| Some(NodeId(u64::from_be_bytes(name.as_name()?.try_into().ok()?)))).collect()
    }

    /// The virtual host, client identifier and epoch of each takeover that `node` has missed.
    pub fn list(tree: &Tree, node: NodeId) -> impl Iterator<Item = (&str, &str, u64)> {
        tree.node(&directory(node)).into_iter().flat_map(Node::children).filter_map(|(name, stored)| {
            let (vhost, client_id) = std::str::from_utf8(name.as_name()?).ok()?.rsplit_once('\0')?;
            Some((vhost, client_id, read(stored)?.0))
        })
    }

    /// The epoch of the connection that took over, if there was one.
    pub fn epoch(&self, tree: &Tree) -> Option<u64> {
        Some(read(tree.node(&self.0)?)?.0)
    }

    /// Records the takeover by the connection with `epoch`. `None` if the node has too many records: the earliest are
    /// kept, since they belong to the clients that lost their connections to it.
    pub fn put(&self, tree: &Tree, epoch: u64) -> Option<Write> {
        let count = tree.node(&self.0.parent()?).map_or(0, |all| all.properties().child_list_length as usize);
        let fits = count * (self.0.last()?.as_name()?.len() + OVERHEAD) < MAX_BYTES;
        (fits || tree.node(&self.0).is_some()).then(|| {
            let payload = Some(Payload { kind: KIND, schema: 1, bytes: epoch.to_be_bytes().into() });
            Op::Put { path: self.0.clone(), condition: Condition::always(), payload, keep_while: None }.into()
        })
    }

    /// Aborts with `InUse` if a connection with an epoch above `epoch` has taken over, or any has that `tree` lacks.
    pub fn require_none_after(&self, tree: &Tree, epoch: u64) -> Write {
        let mut allowed = vec![Guard::Absent(self.0.clone().into())];
        let earlier = tree.node(&self.0).and_then(read).filter(|(stored, _)| *stored <= epoch);
        allowed.extend(earlier.map(|(_, revision)| self.unchanged(revision)));
        Op::If(Guard::Any(allowed), Vec::new(), vec![Op::Abort(AbortCode::InUse)]).into()
    }

    /// Deletes the record that `tree` has, unless another has replaced it.
    pub fn delete(&self, tree: &Tree) -> Option<Write> {
        let (_, revision) = read(tree.node(&self.0)?)?;
        Some(Op::If(self.unchanged(revision), vec![Op::Delete(self.0.clone().into())], Vec::new()).into())
    }

    fn unchanged(&self, revision: Reference) -> Guard {
        Guard::Test(self.0.clone(), Condition::ModRevision(Comparison::Eq, revision))
    }
}

fn directory(node: NodeId) -> Path {
    layout::mqtt_takeovers().child(Component::name(node.0.to_be_bytes()))
}

/// The epoch, and the command that stored it.
fn read(node: &Node) -> Option<(u64, Reference)> {
    let epoch = decode(node.payload().filter(|payload| payload.kind == KIND)?)?;
    Some((epoch, node.properties().mod_revision))
}

pub(super) fn decode(payload: &Payload) -> Option<u64> {
    Some(u64::from_be_bytes(*payload.bytes.first_chunk()?))
}
