//! Which member of a shared subscription a QoS 2 message belongs to.
//!
//! A queue can hand a message to several members in turn, and a publisher's crash can enqueue it twice. Only the member
//! whose assignment is written first may send it. An assignment is *settled* once the queue has let go of the message,
//! and is then kept only for a publisher's second copy.

use super::layout;
use crate::machine::Write;
use crate::tree::{Component, Condition, Guard, Node, Op, Path, Payload, Tree};

pub(super) const KIND: u16 = 23;
/// Settled assignments that are kept of each publishing connection. Only its last messages can be enqueued again.
const KEPT_PER_ORIGIN: usize = 128;
/// Assignments of one shared subscription beyond which the oldest are evicted.
const KEPT_PER_QUEUE: usize = 16_384;

/// The place of one message's assignment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MqttAssignment(Path);

impl MqttAssignment {
    /// The assignment of message `sequence` of the publishing connection `origin`, in the queue of a shared
    /// subscription.
    pub fn new(vhost: &str, queue: &str, origin: u64, sequence: u64) -> Self {
        let numbers = [origin, sequence].map(|number| Component::name(number.to_be_bytes()));
        MqttAssignment(layout::mqtt_assignments(vhost).child(Component::name(queue)).join(numbers))
    }

    /// The client identifier of the member, if the message is assigned.
    pub fn member<'t>(&self, tree: &'t Tree) -> Option<&'t str> {
        Some(read(tree.node(&self.0)?)?.1)
    }

    /// Assigns the message, unless that has been done.
    pub fn assign(&self, client_id: &str) -> Write {
        Op::If(Guard::Absent(self.0.clone().into()), vec![self.put(false, client_id)], Vec::new()).into()
    }

    /// Marks assignments as settled, and deletes those that this makes old. Returns one write for each change.
    pub fn settle(tree: &Tree, mut assignments: Vec<Self>) -> Vec<Write> {
        assignments.sort_unstable_by(|a, b| a.0.components().cmp(b.0.components()));
        let mut writes = Vec::new();
        for of_origin in assignments.chunk_by(|a, b| a.0.parent() == b.0.parent()) {
            let Some((path, origin)) = of_origin[0].0.parent().and_then(|path| Some((path.clone(), tree.node(&path)?)))
            else {
                continue;
            };
            let settles = |sequence| of_origin.binary_search_by(|other| other.0.last().cmp(&Some(sequence))).is_ok();
            let settled: Vec<_> = (origin.children())
                .filter_map(|(sequence, node)| Some((sequence, read(node)?)))
                .filter(|(sequence, (settled, _))| *settled || settles(*sequence))
                .collect();
            let (old, kept) = settled.split_at(settled.len().saturating_sub(KEPT_PER_ORIGIN));
            writes.extend(old.iter().map(|(sequence, _)| delete(path.child((*sequence).clone()))));
            for (sequence, (_, member)) in kept.iter().filter(|(_, (settled, _))| !settled) {
                let assignment = MqttAssignment(path.child((*sequence).clone()));
                let put = assignment.put(true, member);
                writes.push(Op::If(Guard::Exists(assignment.0.into()), vec![put], Vec::new()).into());
            }
        }
        writes
    }

    /// Deletes what the shared subscriptions of a vhost have beyond their limit: settled assignments first, oldest
    /// first. One stays unsettled if its member's node dies at the wrong moment.
    pub fn evict(tree: &Tree, vhost: &str) -> Vec<Write> {
        let root = layout::mqtt_assignments(vhost);
        let mut writes = Vec::new();
        for (name, queue) in tree.node(&root).into_iter().flat_map(Node::children) {
            let count: u64 = queue.children().map(|(_, origin)| origin.properties().child_list_length).sum();
            let Some(excess @ 1..) = (count as usize).checked_sub(KEPT_PER_QUEUE) else { continue };
            let mut all = Vec::new();
            for (origin, of_origin) in queue.children() {
                all.extend(of_origin.children().map(|(sequence, node)| {
                    let unsettled = read(node).is_some_and(|(settled, _)| !settled);
                    ((unsettled, node.properties().mod_revision), [name, origin, sequence])
                }));
            }
            all.sort_unstable_by_key(|(order, _)| *order);
            writes
                .extend(all.into_iter().take(excess).map(|(_, below)| delete(root.join(below.map(Component::clone)))));
        }
        writes
    }

    fn put(&self, settled: bool, client_id: &str) -> Op {
        let bytes = [&[u8::from(settled)], client_id.as_bytes()].concat().into();
        let payload = Some(Payload { kind: KIND, schema: 1, bytes });
        Op::Put { path: self.0.clone(), condition: Condition::always(), payload, keep_while: None }
    }
}

/// Whether it is settled, and its member.
fn read(node: &Node) -> Option<(bool, &str)> {
    decode(node.payload().filter(|payload| payload.kind == KIND)?)
}

pub(super) fn decode(payload: &Payload) -> Option<(bool, &str)> {
    let (settled, member) = payload.bytes.split_first()?;
    Some((*settled != 0, std::str::from_utf8(member).ok()?))
}

fn delete(path: Path) -> Write {
    Op::Delete(path.into()).into()
}
