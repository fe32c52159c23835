//! The state of a cluster that is, or was, a warm standby.
//!
//! Beneath the record lie its *claims*: one for each virtual host, user and global parameter that belongs to the
//! primary. Everything else is the cluster's own, and replication from the primary does not change it.

use prost::Message;
use warren_proto::ids::{GroupId, NodeId, Reference};

use super::stored::{self, Invalid, Record, Stored, Unknown};
use super::{Queue, layout};
use crate::machine::Write;
use crate::tree::{AbortCode, Comparison, Component, Condition, Guard, Node, Op, Path, Payload, Tree};

/// The payload kind of a claim. The payload is empty.
pub(super) const CLAIM_KIND: u16 = 32;

/// What a cluster does with the virtual hosts that it has claimed. It serves no client in them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum StandbyRole {
    /// It is an ordinary cluster again, and has no claims.
    Promoted = 0,
    /// It copies them from the primary.
    Following = 1,
    /// It turns its copies into queues that serve.
    Promoting = 2,
    /// It is the primary, and has stopped for a planned promotion of its standby.
    Yielding = 3,
}

/// A cluster's link to its primary, and how far it has come. Times are this cluster's, in ms since 1970.
#[derive(Clone, PartialEq, Message)]
pub struct Standby {
    /// Read it with [`role`](Self::role).
    #[prost(enumeration = "StandbyRole", tag = "1")]
    pub role: i32,
    /// When this following began. It rises with each, and fences the work of earlier ones.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// The id of the other cluster.
    #[prost(fixed64, tag = "3")]
    pub cluster: u64,
    /// Its URLs with their credentials, as JSON that is encrypted like a parameter's URI.
    #[prost(string, tag = "4")]
    pub sealed_urls: String,
    /// The same without secrets, for display.
    #[prost(string, repeated, tag = "5")]
    pub addresses: Vec<String>,
    /// Whether virtual hosts that the primary creates are followed too.
    #[prost(bool, tag = "6")]
    pub all_vhosts: bool,
    /// The newest revision of the primary's metadata of which anything was copied.
    #[prost(uint64, tag = "7")]
    pub revision: u64,
    /// This cluster's time minus the primary's, in ms.
    #[prost(sint64, tag = "8")]
    pub clock_offset_ms: i64,
    /// The time up to which nothing is missing; 0 until the first copy is complete.
    #[prost(uint64, tag = "9")]
    pub complete_ms: u64,
    /// When the progress was last stored, or when the promotion ended.
    #[prost(uint64, tag = "10")]
    pub measured_ms: u64,
    /// What the copies lacked at the last contact.
    #[prost(uint64, tag = "11")]
    pub lag_bytes: u64,
    /// Why the latest attempt failed.
    #[prost(string, optional, tag = "12")]
    pub error: Option<String>,
    /// The primary has lost data that was copied, so following does not resume by itself.
    #[prost(bool, tag = "13")]
    pub is_halted: bool,
    /// The planned promotion that is under way, or that made this cluster the primary.
    #[prost(message, optional, tag = "14")]
    pub switchover: Option<Switchover>,
    /// The first of the queues that do not follow the primary's log.
    #[prost(message, repeated, tag = "15")]
    pub behind: Vec<QueueBehind>,
    /// The first of the primary's virtual hosts that are not followed.
    #[prost(string, repeated, tag = "16")]
    pub other_vhosts: Vec<String>,
    /// The latest [heartbeat](super::StandbyHeartbeat) that the primary has reported, by the primary's clock.
    #[prost(uint64, tag = "17")]
    pub heartbeat_ms: u64,
}

/// A planned promotion. Both clusters store it, and the standby's record decides its outcome.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Switchover {
    /// Drawn by the standby for each attempt.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// On the standby: when it is called off.
    #[prost(uint64, tag = "2")]
    pub deadline_ms: u64,
    /// On the primary: its queues change no more.
    #[prost(bool, tag = "3")]
    pub is_frozen: bool,
}

/// A queue whose copy is catching up or stuck.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct QueueBehind {
    /// Its Raft group.
    #[prost(fixed64, tag = "1")]
    pub group: u64,
    /// Why, as a word for programs.
    #[prost(string, tag = "2")]
    pub state: String,
    /// What its copy lacks.
    #[prost(uint64, tag = "3")]
    pub lag_bytes: u64,
}

impl Record for Standby {
    const KIND: u16 = 31;
    const WHAT: &'static str = "standby state";

    fn encode(&self) -> Payload {
        stored::encode::<Self>(self, &Unknown::default())
    }

    fn decode(payload: &Payload) -> Result<Self, Invalid> {
        Ok(stored::decode::<Self, Self>(payload, 17)?.0)
    }
}

impl Standby {
    /// `None` if the cluster has never been a standby.
    pub fn get(tree: &Tree) -> Result<Option<Stored<Self>>, Invalid> {
        stored::get(tree, &layout::standby())
    }

    /// The record, unless the cluster is an ordinary one.
    pub fn active(tree: &Tree) -> Option<Stored<Self>> {
        Self::get(tree).ok().flatten().filter(|stored| stored.role() != StandbyRole::Promoted)
    }

    /// Aborts with `InUse` unless the record was last changed at `revision`, or with `None` is absent.
    pub fn require_unchanged(revision: Option<Reference>) -> Op {
        let guard = match revision {
            Some(revision) => Guard::Test(layout::standby(), Condition::ModRevision(Comparison::Eq, revision)),
            None => Guard::Absent(layout::standby().into()),
        };
        Op::If(guard, Vec::new(), vec![Op::Abort(AbortCode::InUse)])
    }

    /// Sets the record, and keeps the claims.
    pub fn put(&self) -> Op {
        put(layout::standby(), Record::encode(self))
    }

    /// Deletes the record with all claims.
    pub fn clear() -> Op {
        Op::Delete(layout::standby().into())
    }

    /// The claimed virtual hosts, in order. The primary may have deleted some of them.
    pub fn vhosts(tree: &Tree) -> Vec<String> {
        let claims = tree.node(&layout::standby_claim(&layout::vhosts())).into_iter().flat_map(Node::children);
        claims.filter_map(|(name, _)| String::from_utf8(name.as_name()?.to_vec()).ok()).collect()
    }

    /// Whether a queue stands for an unreplicated queue of the primary. Only its definition is copied, so it is empty.
    pub fn is_placeholder(tree: &Tree, queue: &Stored<Queue>) -> bool {
        // A queue from before the claim is this cluster's own, and may hold messages.
        queue.members.is_empty()
            && Claim::Vhost(&queue.vhost).revision(tree).is_some_and(|claimed| claimed < queue.create_revision)
            && Self::active(tree).is_some_and(|standby| standby.role() == StandbyRole::Following)
    }

    /// Gives a [placeholder](Self::is_placeholder) another node, and keeps its bindings. It also gets a new `group`, so
    /// that nothing on its old node belongs to it. Aborts with `InUse` after a promotion, when it may have messages.
    pub fn rehome(queue: &Stored<Queue>, home: NodeId, group: GroupId) -> Write {
        let mut record = Queue { home, group, ..queue.record.clone() };
        record.set_preferred_leader(home);

        let claim = layout::standby_claim(&layout::vhost(&queue.vhost));
        let update = record.update(queue.mod_revision).ops().to_vec();
        Op::If(Guard::Exists(claim.into()), update, vec![Op::Abort(AbortCode::InUse)]).into()
    }

    /// Whether a write would change what is claimed. During a promotion it may delete, which removes a queue that is
    /// stuck.
    pub fn forbids(tree: &Tree, write: &Write) -> bool {
        let Some(standby) = Self::active(tree) else { return false };

        // A primary that is yielding in a switchover accepts writes until it is frozen. Its clients save their sessions
        // as they disconnect, and the standby still copies those writes.
        let is_frozen = standby.switchover.as_ref().is_some_and(|switchover| switchover.is_frozen);
        (standby.role() != StandbyRole::Yielding || is_frozen) && changes_claimed(tree, write.ops(), standby.role())
    }
}

fn put(path: Path, payload: Payload) -> Op {
    Op::Put { path, condition: Condition::always(), payload: Some(payload), keep_while: None }
}

fn changes_claimed(tree: &Tree, ops: &[Op], role: StandbyRole) -> bool {
    let is_claimed = |path: &[Component]| Claim::covering(path).is_some_and(|claim| claim.exists(tree));
    ops.iter().any(|op| match op {
        Op::Get(_) | Op::Count(_) | Op::Abort(_) | Op::Return(_) => false,
        Op::If(_, then, otherwise) => changes_claimed(tree, then, role) || changes_claimed(tree, otherwise, role),
        Op::Put { path, .. } | Op::SetAdd { path, .. } | Op::SetRemove { path, .. } | Op::CounterAdd { path, .. } => {
            is_claimed(path.components())
        }
        Op::Delete(_) if role == StandbyRole::Promoting => false,
        Op::Delete(pattern)
        | Op::ClearPayload(pattern)
        | Op::PutMany { pattern, .. }
        | Op::Patch(pattern, _)
        | Op::ForEach(pattern, _) => {
            let mut found = false;
            tree.visit(pattern, &mut |path, _| {
                found |= is_claimed(path);
                !found
            });
            found
        }
    })
}

/// An object, by name, that a standby can take from its primary with all that is in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Claim<'a> {
    /// A virtual host.
    Vhost(&'a str),
    /// A user. Permissions belong to their virtual hosts.
    User(&'a str),
    /// A global parameter.
    GlobalParameter(&'a str),
}

impl<'a> Claim<'a> {
    /// The object that a path lies in.
    pub fn covering(path: &'a [Component]) -> Option<Self> {
        match layout::Place::of(path.get(..3)?)? {
            layout::Place::Vhost(name) => Some(Claim::Vhost(name)),
            layout::Place::User(name) => Some(Claim::User(name)),
            layout::Place::GlobalParameter(name) => Some(Claim::GlobalParameter(name)),
            _ => None,
        }
    }

    /// Where the object itself lies.
    pub fn object(self) -> Path {
        match self {
            Claim::Vhost(name) => layout::vhost(name),
            Claim::User(name) => layout::user(name),
            Claim::GlobalParameter(name) => layout::global_parameter(name),
        }
    }

    /// Whether the object is claimed.
    pub fn exists(self, tree: &Tree) -> bool {
        // Most clusters have no claims, and are spared building the path.
        let has_claims = tree.node(&layout::standby()).is_some_and(|record| !record.children.is_empty());
        has_claims && tree.node(&layout::standby_claim(&self.object())).is_some()
    }

    /// The command that claimed the object. What is older was this cluster's own.
    pub fn revision(self, tree: &Tree) -> Option<Reference> {
        Some(tree.node(&layout::standby_claim(&self.object()))?.create_revision)
    }

    /// Claims the object.
    pub fn put(self) -> Op {
        put(layout::standby_claim(&self.object()), Payload { kind: CLAIM_KIND, schema: 1, bytes: Vec::new().into() })
    }

    /// Gives up the claim.
    pub fn delete(self) -> Op {
        Op::Delete(layout::standby_claim(&self.object()).into())
    }

    /// Aborts with `InUse` if the virtual host has a queue.
    pub fn require_no_queues(vhost: &str) -> Op {
        Op::If(Guard::Exists(layout::queues(vhost).into()), vec![Op::Abort(AbortCode::InUse)], Vec::new())
    }
}
