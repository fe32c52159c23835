//! A promoted standby's record of which objects came from its primary.

use prost::Message;

use super::stored::{self, Invalid, Record, Unknown};
use super::{Claim, layout};
use crate::tree::{Condition, Op, Payload, Tree};

/// Lists which objects a former standby copied from its primary, and which were its own. The latest promotion wrote
/// this record. All lists of names are sorted.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StandbyOrigin {
    /// The id of the primary.
    #[prost(fixed64, tag = "1")]
    pub cluster: u64,
    /// The revision of the primary's metadata that was copied; 0 if the copy was not complete.
    #[prost(uint64, tag = "2")]
    pub primary_revision: u64,
    /// The revision of this cluster's metadata at the promotion.
    #[prost(uint64, tag = "3")]
    pub own_revision: u64,
    /// The virtual hosts that were followed.
    #[prost(string, repeated, tag = "4")]
    pub followed_vhosts: Vec<String>,
    /// The other virtual hosts.
    #[prost(string, repeated, tag = "5")]
    pub own_vhosts: Vec<String>,
    /// The users that the primary did not have.
    #[prost(string, repeated, tag = "6")]
    pub own_users: Vec<String>,
    /// The global parameters that it did not have.
    #[prost(string, repeated, tag = "7")]
    pub own_parameters: Vec<String>,
}

impl Record for StandbyOrigin {
    const KIND: u16 = 33;
    const WHAT: &'static str = "standby origin";

    fn encode(&self) -> Payload {
        stored::encode::<Self>(self, &Unknown::default())
    }

    fn decode(payload: &Payload) -> Result<Self, Invalid> {
        Ok(stored::decode::<Self, Self>(payload, 7)?.0)
    }
}

impl StandbyOrigin {
    /// It is empty in a cluster that was never promoted.
    pub fn get(tree: &Tree) -> Result<Self, Invalid> {
        Ok(stored::get::<Self>(tree, &layout::standby_origin())?.map(|stored| stored.record).unwrap_or_default())
    }

    /// Sets the record.
    pub fn put(&self) -> Op {
        let payload = Some(Record::encode(self));
        Op::Put { path: layout::standby_origin(), condition: Condition::always(), payload, keep_while: None }
    }

    /// Whether the object is still the one that this cluster had of its own. A later one of that name is not.
    pub fn is_own(&self, tree: &Tree, object: Claim<'_>) -> bool {
        let (names, name) = match object {
            Claim::Vhost(name) => (&self.own_vhosts, name),
            Claim::User(name) => (&self.own_users, name),
            Claim::GlobalParameter(name) => (&self.own_parameters, name),
        };
        names.binary_search_by(|own| own.as_str().cmp(name)).is_ok()
            && tree.node(&object.object()).is_some_and(|node| node.create_revision.0 <= self.own_revision)
    }
}
