//! The record of a queue that a federation link has declared at its upstream, or a shovel at its source.

use prost::Message;
use warren_proto::ids::Reference;

use super::layout;
use super::stored::{self, Invalid, Record, Stored, Unknown};
use crate::machine::Write;
use crate::projections::View;
use crate::tree::{Comparison, Condition, Guard, Node, Op, Path, Payload, Tree, Watch};

/// A queue in which the messages of an exchange wait for a federation link or a shovel.
///
/// The record outlasts the link or shovel, so that the queue can still be drained and deleted. A link's record is deleted
/// with its virtual host. A shovel's is stored below the root, because a static shovel has no virtual host.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct UpstreamQueue {
    /// A random number that tells the records of one exchange apart.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The virtual host of the federated exchange, or of the shovel. Empty for a static shovel.
    #[prost(string, tag = "2")]
    pub vhost: String,
    /// The federated exchange. Empty for a shovel.
    #[prost(string, tag = "3")]
    pub exchange: String,
    /// The id of the link or shovel that consumes from the queue, or has to drain it.
    #[prost(fixed64, tag = "4")]
    pub link: u64,
    /// The queue's name at the upstream.
    #[prost(string, tag = "5")]
    pub queue: String,
    /// The exchange at the upstream that feeds the queue.
    #[prost(string, tag = "6")]
    pub source: String,
    /// The queue's virtual host at the upstream.
    #[prost(string, tag = "7")]
    pub source_vhost: String,
    /// A URI of the upstream without its credentials, for operators to read.
    #[prost(string, tag = "8")]
    pub address: String,
    /// The upstream's or shovel's definition as JSON. Its URIs are encrypted like those of a parameter.
    #[prost(string, tag = "9")]
    pub definition: String,
    /// Whether the link or shovel has moved on to another queue.
    #[prost(bool, tag = "10")]
    pub is_former: bool,
    /// Why a queue that is no longer used cannot be drained or deleted.
    #[prost(string, optional, tag = "11")]
    pub error: Option<String>,
    /// The name of the shovel, if the queue is a shovel's.
    #[prost(string, optional, tag = "12")]
    pub shovel: Option<String>,
    /// The key with which a shovel's queue is bound.
    #[prost(string, tag = "13")]
    pub binding_key: String,
    /// Whether a link's record stays when its exchange is deleted. Releases before 0.10 would never remove such a record.
    #[prost(bool, tag = "14")]
    pub outlasts_exchange: bool,
}

impl Record for UpstreamQueue {
    const KIND: u16 = 61;
    const WHAT: &'static str = "upstream queue";

    fn encode(&self) -> Payload {
        stored::encode::<Self>(self, &Unknown::default())
    }

    fn decode(payload: &Payload) -> Result<Self, Invalid> {
        Ok(stored::decode::<Self, Self>(payload, 14)?.0)
    }
}

impl UpstreamQueue {
    /// The records of one federated exchange, oldest first.
    pub fn of_exchange(tree: &Tree, vhost: &str, exchange: &str) -> Result<Vec<Stored<Self>>, Invalid> {
        let mut found = stored::list(tree, &layout::upstream_queues_of(vhost, exchange), &[])?;
        found.sort_by_key(|stored| stored.create_revision);
        Ok(found)
    }

    /// The records of the links of a virtual host, in the order of their exchanges.
    pub fn list(tree: &Tree, vhost: &str) -> Result<Vec<Stored<Self>>, Invalid> {
        let all = layout::upstream_queues(vhost);
        let mut found = Vec::new();
        for (exchange, _) in tree.node(&all).into_iter().flat_map(Node::children) {
            found.extend(stored::list(tree, &all.child(exchange.clone()), &[])?);
        }
        Ok(found)
    }

    /// The records of all shovels, oldest first.
    pub fn of_shovels(tree: &Tree) -> Result<Vec<Stored<Self>>, Invalid> {
        let mut found = stored::list(tree, &layout::shovel_queues(), &[])?;
        found.sort_by_key(|stored| stored.create_revision);
        Ok(found)
    }

    /// The records of all links and shovels, without those that cannot be read.
    pub fn all(view: &View) -> Vec<Stored<Self>> {
        let of_links = view.vhosts().map(|vhost| Self::list(view.tree(), &vhost.name));
        of_links.chain([Self::of_shovels(view.tree())]).flatten().flatten().collect()
    }

    /// Creates or overwrites the record. Does nothing if the object that it would be deleted with is gone.
    pub fn put(&self) -> Write {
        let has_parent = self.parent().map(|parent| Guard::Test(parent, Condition::HasPayload(true)));
        self.put_if(Guard::All(has_parent.into_iter().collect()))
    }

    /// Replaces the record unless it was written again or removed after `mod_revision`.
    pub fn replace_unchanged(&self, mod_revision: Reference) -> Write {
        self.put_if(Guard::Test(self.path(), Condition::ModRevision(Comparison::Eq, mod_revision)))
    }

    /// Removes the record. A missing record is not an error.
    pub fn delete(&self) -> Write {
        Op::Delete(self.path().into()).into()
    }

    fn put_if(&self, guard: Guard) -> Write {
        let watch = |parent: Path| vec![Watch { pattern: parent.into(), condition: Condition::HasPayload(true) }];
        let put = Op::Put {
            path: self.path(),
            condition: Condition::always(),
            payload: Some(Record::encode(self)),
            keep_while: self.parent().map(watch),
        };
        Op::If(guard, vec![put], Vec::new()).into()
    }

    /// The object with which the record is deleted.
    fn parent(&self) -> Option<Path> {
        match self.shovel {
            Some(_) => None,
            None if self.outlasts_exchange => Some(layout::vhost(&self.vhost)),
            None => Some(layout::exchange(&self.vhost, &self.exchange)),
        }
    }

    fn path(&self) -> Path {
        match self.shovel {
            Some(_) => layout::shovel_queue(self.id),
            None => layout::upstream_queue(&self.vhost, &self.exchange, self.id),
        }
    }
}
