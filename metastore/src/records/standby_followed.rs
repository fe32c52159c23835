//! A primary's marks on the virtual hosts that a standby follows.

use super::layout;
use crate::tree::{Condition, Op, Path, Payload, Tree};

/// The payload kind of a mark. The payload is empty.
pub(super) const KIND: u16 = 37;

/// What a standby has asked to copy. A mark is never deleted, since a primary cannot tell a standby that is gone from
/// one that is away.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Followed<'a> {
    /// All virtual hosts, also those that are created later.
    All,
    /// The virtual host of this name.
    Vhost(&'a str),
}

impl Followed<'_> {
    /// Whether this mark exists, or the mark for all virtual hosts.
    pub fn is_marked(self, tree: &Tree) -> bool {
        [Followed::All, self].iter().any(|mark| tree.node(&mark.path()).is_some())
    }

    /// Sets the mark.
    pub fn put(self) -> Op {
        let payload = Some(Payload { kind: KIND, schema: 1, bytes: Vec::new().into() });
        Op::Put { path: self.path(), condition: Condition::always(), payload, keep_while: None }
    }

    fn path(self) -> Path {
        match self {
            Followed::All => layout::all_followed(),
            Followed::Vhost(name) => layout::followed_vhost(name),
        }
    }
}
