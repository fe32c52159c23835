//! Records of any kind in a form that another cluster can write into its own tree.

use warren_proto::ids::Reference;

use super::layout::{Place, SHARED_BINDING_DEPTH};
use crate::legacy::{InvalidRow, Row};
use crate::machine::{encode_node, take_node};
use crate::tree::{Component, Keep, Node, Path, Payload, Tree, Watch};

/// Receives a path, and the node that the old and the new tree have there.
type Visitor<'v> = dyn FnMut(&[Component], Option<&Node>, Option<&Node>) + 'v;

/// A record with what it depends on.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct Portable {
    /// The encoded record.
    pub payload: Payload,
    /// It is deleted when one of these no longer holds.
    pub watches: Vec<Watch>,
    /// When the cluster of its origin created it.
    pub create_revision: Reference,
}

impl Portable {
    /// Visits the places whose record was created, changed or deleted. It skips what the two trees share.
    pub fn visit_changes(old: &Tree, new: &Tree, visit: &mut Visitor<'_>) {
        fn version(node: Option<&Node>) -> Option<(Reference, &Payload)> {
            Some((node?.create_revision, node?.payload()?))
        }
        new.visit_unshared(old, &mut |path, before, after| {
            if version(before) != version(after) {
                visit(path, before, after);
            }
        });
    }

    /// Encodes a node with the given payload in place of its own, or with `None` its removal.
    pub fn to_row(path: &[Component], content: Option<(&Node, Payload)>) -> Row {
        let mut key = Vec::new();
        path.iter().for_each(|component| component.encode(&mut key));

        let value = content.map(|(node, payload)| {
            let mut bare = Node::new(node.create_revision, node.keep.clone());
            bare.payload = Some(payload);
            let mut value = Vec::new();
            encode_node(&bare, &mut value);
            value
        });
        Row { key, value }
    }

    /// The inverse of [`to_row`](Self::to_row).
    pub fn from_row(row: &Row) -> Result<(Path, Option<Self>), InvalidRow> {
        let path = row.path().ok_or(InvalidRow)?;
        let Some(mut value) = row.value.as_deref() else { return Ok((path, None)) };

        let node = take_node(&mut value, &mut (&[][..], None)).ok_or(InvalidRow)?;
        let watches = match &node.keep {
            Keep::While(keep) => keep.0.clone(),
            Keep::Always | Keep::Placeholder => Vec::new(),
        };
        let payload = node.payload.ok_or(InvalidRow)?;
        Ok((path, Some(Portable { payload, watches, create_revision: node.create_revision })))
    }

    /// For the path of a binding: the part that all bindings between its two ends share, and the path of its
    /// destination.
    pub fn binding_ends(path: &[Component]) -> Option<(&[Component], Path)> {
        let Place::Binding { vhost, to_queue, destination, .. } = Place::of(path)? else { return None };
        let locate = if to_queue { super::layout::queue } else { super::layout::exchange };
        Some((&path[..SHARED_BINDING_DEPTH - 1], locate(vhost, destination)))
    }

    /// Whether a path is that of a retained MQTT message.
    pub fn is_retained(path: &Path) -> bool {
        super::layout::retained_in(path).is_some()
    }
}
