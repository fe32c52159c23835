//! The record of a queue that a federation link has declared at its upstream.

use prost::Message;
use warren_proto::ids::Reference;

use super::layout;
use super::stored::{self, Invalid, Record, Stored, Unknown};
use crate::machine::Write;
use crate::tree::{Comparison, Condition, Guard, Node, Op, Path, Payload, Tree, Watch};

/// A queue in which messages wait at an upstream for a federated exchange. The record is deleted with that exchange.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct UpstreamQueue {
    /// A random number that tells the records of one exchange apart.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The virtual host of the federated exchange.
    #[prost(string, tag = "2")]
    pub vhost: String,
    /// The federated exchange.
    #[prost(string, tag = "3")]
    pub exchange: String,
    /// The id of the link that consumes from the queue, or has to drain it.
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
    /// The upstream's definition as JSON. Its URIs are encrypted like those of a parameter.
    #[prost(string, tag = "9")]
    pub definition: String,
    /// Whether the link has moved on to another queue.
    #[prost(bool, tag = "10")]
    pub is_former: bool,
    /// Why the link cannot drain or delete this former queue.
    #[prost(string, optional, tag = "11")]
    pub error: Option<String>,
}

impl Record for UpstreamQueue {
    const KIND: u16 = 61;
    const WHAT: &'static str = "upstream queue";

    fn encode(&self) -> Payload {
        stored::encode::<Self>(self, &Unknown::default())
    }

    fn decode(payload: &Payload) -> Result<Self, Invalid> {
        Ok(stored::decode::<Self, Self>(payload, 11)?.0)
    }
}

impl UpstreamQueue {
    /// The records of one federated exchange, oldest first.
    pub fn of_exchange(tree: &Tree, vhost: &str, exchange: &str) -> Result<Vec<Stored<Self>>, Invalid> {
        let mut found = stored::list(tree, &layout::upstream_queues_of(vhost, exchange), &[])?;
        found.sort_by_key(|stored| stored.create_revision);
        Ok(found)
    }

    /// The records of a virtual host, in the order of their exchanges.
    pub fn list(tree: &Tree, vhost: &str) -> Result<Vec<Stored<Self>>, Invalid> {
        let all = layout::upstream_queues(vhost);
        let mut found = Vec::new();
        for (exchange, _) in tree.node(&all).into_iter().flat_map(Node::children) {
            found.extend(stored::list(tree, &all.child(exchange.clone()), &[])?);
        }
        Ok(found)
    }

    /// Creates or overwrites the record. Does nothing if the exchange is gone.
    pub fn put(&self) -> Write {
        self.put_if(Guard::Test(layout::exchange(&self.vhost, &self.exchange), Condition::HasPayload(true)))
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
        let exchange = layout::exchange(&self.vhost, &self.exchange);
        let put = Op::Put {
            path: self.path(),
            condition: Condition::always(),
            payload: Some(Record::encode(self)),
            keep_while: Some(vec![Watch { pattern: exchange.into(), condition: Condition::HasPayload(true) }]),
        };
        Op::If(guard, vec![put], Vec::new()).into()
    }

    fn path(&self) -> Path {
        layout::upstream_queue(&self.vhost, &self.exchange, self.id)
    }
}
