//! The tree as rows. There is one row for each tree node, whatever its payload, so new kinds of records need no code
//! here.

use prost::Message;
use sha2::{Digest, Sha256};

use crate::machine::{encode_node, take_node};
use crate::records::{LegacyTable, Place};
use crate::tree::{Node, Path, Tree};

/// A node with its revisions and keep-while conditions, or its removal.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Row {
    /// The encoded path. In byte order, parents precede their children.
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    /// The node as a snapshot encodes it; `None` deletes the row.
    #[prost(bytes = "vec", optional, tag = "2")]
    pub value: Option<Vec<u8>>,
}

impl Row {
    /// The row's path.
    pub fn path(&self) -> Option<Path> {
        Path::decode(&self.key)
    }

    /// The table in which RabbitMQ keeps such a record, if it has one.
    pub fn table(&self) -> Option<LegacyTable> {
        Some(match Place::of(self.path()?.components())? {
            Place::Vhost(_) => LegacyTable::Vhost,
            Place::User(_) => LegacyTable::User,
            Place::Permission { .. } => LegacyTable::UserPermission,
            Place::TopicPermission { .. } => LegacyTable::TopicPermission,
            Place::Exchange { .. } => LegacyTable::Exchange,
            Place::Queue { .. } => LegacyTable::Queue,
            Place::Binding { .. } => LegacyTable::Route,
            Place::Maintenance(_) => LegacyTable::NodeMaintenanceStates,
            Place::Policy { .. }
            | Place::OperatorPolicy { .. }
            | Place::Parameter { .. }
            | Place::GlobalParameter(_) => LegacyTable::RuntimeParameters,
            _ => return None,
        })
    }
}

/// A row cannot be decoded, lacks its parent, or deletes something other than a leaf.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid metadata row")]
pub struct InvalidRow;

/// One version of all rows. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Tables {
    tree: Tree,
    digest: u64,
}

impl Tables {
    /// The rows as a tree.
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// A checksum of all rows. It is a sum of row hashes that is updated with each change, so comparing two stores
    /// while writes are frozen takes no time.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// All rows, parents first.
    pub fn rows(&self) -> Vec<Row> {
        self.rows_since(&Tables::default())
    }

    /// The rows that turn `old` into this version when loaded in order.
    pub fn rows_since(&self, old: &Tables) -> Vec<Row> {
        let mut rows = Vec::new();
        diff(&old.tree, &self.tree, |row, _| rows.push(row));
        rows
    }

    /// Applies rows in order. After an error the tables must be discarded.
    pub fn load(&mut self, rows: &[Row]) -> Result<(), InvalidRow> {
        let mut conditions = (&[][..], None);
        for row in rows {
            let path = row.path().ok_or(InvalidRow)?;
            let old = self.tree.node(&path).map(encode);
            let applied = match row.value.as_deref() {
                Some(mut value) => {
                    take_node(&mut value, &mut conditions).and_then(|node| self.tree.put_raw(&path, node))
                }
                None => self.tree.remove_raw(&path),
            };
            applied.ok_or(InvalidRow)?;
            // Hash what the tree now holds, not the input: the digest then covers decoding too.
            let new = self.tree.node(&path).map(encode);
            self.update_digest(&row.key, old.as_deref(), new.as_deref());
        }
        Ok(())
    }

    /// Moves on to `tree` and returns the changed rows.
    pub(super) fn advance(&mut self, tree: Tree) -> Vec<Row> {
        let old = std::mem::replace(&mut self.tree, tree.clone());
        let mut rows = Vec::new();
        diff(&old, &tree, |row, old| {
            self.update_digest(&row.key, old, row.value.as_deref());
            rows.push(row);
        });
        rows
    }

    fn update_digest(&mut self, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        let of = |value: Option<&[u8]>| value.map_or(0, |value| hash([key, value]));
        self.digest = self.digest.wrapping_sub(of(old)).wrapping_add(of(new));
    }
}

/// Calls `changed` with each row that differs, and its old value.
fn diff(old: &Tree, new: &Tree, mut changed: impl FnMut(Row, Option<&[u8]>)) {
    new.visit_unshared(old, &mut |path, old, new| {
        let old = old.map(encode);
        let value = new.map(encode);
        if old != value {
            let mut key = Vec::new();
            path.iter().for_each(|component| component.encode(&mut key));
            changed(Row { key, value }, old.as_deref());
        }
    });
}

fn encode(node: &Node) -> Vec<u8> {
    let mut out = Vec::new();
    encode_node(node, &mut out);
    out
}

/// The first 64 bits of the SHA-256 of length-prefixed parts.
pub(super) fn hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    hasher.finalize().first_chunk().map_or(0, |head| u64::from_le_bytes(*head))
}
