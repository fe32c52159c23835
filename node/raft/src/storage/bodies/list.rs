//! A closed segment's list of the bodies that it stores and of its entries' references.
//!
//! The list is written once, in the batch that closes the segment, so that recovery reads no entry of a closed segment.
//! Recovery leaves out the references that have died since, and the bodies that have none left.

use prost::Message;
use rustc_hash::FxHashMap;
use warren_proto::batch::BodyKey;
use warren_proto::ids::{GroupId, Reference};

use super::{BodyTable, Owner, Place};
use crate::log_store::StoreError;
use crate::storage::shared::Position;
use crate::storage::values::{self, corrupt};

#[derive(Message)]
struct StoredList {
    /// The bodies that the segment stores or refers to.
    #[prost(message, repeated, tag = "1")]
    bodies: Vec<StoredBody>,
    #[prost(message, repeated, tag = "2")]
    references: Vec<StoredReferences>,
}

#[derive(Message)]
struct StoredBody {
    #[prost(fixed64, tag = "1")]
    id: u64,
    #[prost(uint32, tag = "2")]
    length: u32,
    #[prost(fixed32, tag = "3")]
    crc: u32,
    /// Whether this segment stores it.
    #[prost(bool, tag = "4")]
    is_here: bool,
    /// Present if it lies in a blob file.
    #[prost(uint32, optional, tag = "5")]
    stripe: Option<u32>,
    #[prost(uint64, tag = "6")]
    offset: u64,
}

#[derive(Message)]
struct StoredReferences {
    #[prost(fixed64, tag = "1")]
    group: u64,
    #[prost(uint64, tag = "2")]
    staged: u64,
    /// Each command's distance from the one before.
    #[prost(uint64, repeated, tag = "3")]
    distances: Vec<u64>,
    /// The number of each command's body in [`StoredList::bodies`].
    #[prost(uint32, repeated, tag = "4")]
    bodies: Vec<u32>,
}

/// What a list says.
#[derive(Debug, Default)]
pub struct List {
    pub places: Vec<(BodyKey, Place)>,
    pub references: Vec<(Owner, Reference, BodyKey)>,
}

/// The stored form of a segment's list, or `None` if it would be empty. `written` has at least the bodies that the
/// segment stores.
pub fn encode_list(table: &BodyTable, segment: u32, written: impl IntoIterator<Item = BodyKey>) -> Option<Vec<u8>> {
    let place_here = |key| table.place(key).flatten().filter(|place: &Place| place.segment == segment);
    let mut list = StoredList::default();
    let mut numbers = FxHashMap::default();
    let mut number_of = |key: BodyKey| {
        *numbers.entry(key).or_insert_with(|| {
            let place = place_here(key);
            let blob = place.and_then(|place| place.blob);
            list.bodies.push(StoredBody {
                id: key.id,
                length: key.length,
                crc: key.crc,
                is_here: place.is_some(),
                stripe: blob.map(|blob| blob.stripe.into()),
                offset: blob.map_or(0, |blob| blob.offset),
            });
            list.bodies.len() as u32 - 1
        })
    };

    for key in written.into_iter().filter(|key| place_here(*key).is_some()) {
        number_of(key);
    }
    for (Owner { group, staged, .. }, references) in table.references(segment..=segment) {
        let mut stored = StoredReferences { group: group.0, staged, ..StoredReferences::default() };
        let mut previous = 0;
        for (Reference(command), key) in references {
            stored.distances.push(command - std::mem::replace(&mut previous, command));
            stored.bodies.push(number_of(key));
        }
        list.references.push(stored);
    }
    (!list.bodies.is_empty()).then(|| values::message(&list))
}

/// The inverse of [`encode_list`].
pub fn parse_list(segment: u32, value: &[u8]) -> Result<List, StoreError> {
    let stored: StoredList = values::parse_message("list of bodies", value)?;
    convert(segment, &stored).ok_or_else(|| corrupt(format_args!("the list of bodies of segment {segment} is invalid")))
}

fn convert(segment: u32, stored: &StoredList) -> Option<List> {
    let key = |body: &StoredBody| BodyKey { id: body.id, length: body.length, crc: body.crc };
    let mut list = List::default();
    for body in stored.bodies.iter().filter(|body| body.is_here) {
        let stripe = body.stripe.map(u8::try_from).transpose().ok()?;
        let blob = stripe.map(|stripe| Position { stripe, offset: body.offset });
        list.places.push((key(body), Place { segment, blob }));
    }

    for references in &stored.references {
        let owner = Owner { segment, group: GroupId(references.group), staged: references.staged };
        let mut command = 0_u64;
        for (at, distance) in references.distances.iter().enumerate() {
            command = command.checked_add(*distance)?;
            let body = stored.bodies.get(*references.bodies.get(at)? as usize)?;
            list.references.push((owner, Reference(command), key(body)));
        }
    }
    Some(list)
}
