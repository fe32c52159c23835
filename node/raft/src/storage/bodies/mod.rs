//! Keeps each [shared body](warren_proto::batch::shared_bodies) once, however many groups' entries have it.
//!
//! Such an entry is stored *stripped*: in pages without its bodies, behind a table of their keys. Reads put the bodies
//! back. A body belongs to the segment that was open when it was written, and is alive while an alive entry of any
//! segment refers to it. Like an entry, it is copied forward when its segment becomes sparse.
//!
//! A body is written in the batch of its first reference, or to a blob file before that batch. So no reference is
//! durable before its body.

mod list;
mod table;

use bytes::{Buf, BufMut, Bytes};
use rocksdb::DB;
use warren_files::stats::READS;
use warren_proto::batch::{Batch, BodyKey, SharedBody};

use super::keys::{self, EntryKey};
use super::pages::PageReader;
use super::shared::{self, Position};
use super::values::{VERSION, corrupt};
use super::{RocksStore, family, read_error, split};
use crate::log_store::{Entry, EntryKind, StoreError};
pub(super) use list::{List, encode_list, parse_list};
pub(super) use table::{BodyTable, Owner, Place};

/// The kind of a stripped entry.
const STRIPPED: u8 = 0x21;
/// The kinds of the value under a body's key.
const INLINE: u8 = 0;
const IN_BLOB_FILE: u8 = 0x10;

/// An entry as it is stored.
pub(super) struct Stripped {
    /// Without the bodies.
    pub entry: Entry,
    /// Empty for an ordinary entry.
    pub bodies: Vec<SharedBody>,
}

/// The value under a stripped entry's key.
pub(super) struct Head<'a> {
    pub bodies: Vec<SharedBody>,
    /// The head of its pages.
    pub pages: &'a [u8],
}

impl<'a> Head<'a> {
    /// Appends all that precedes the head of the pages.
    pub fn put_table(bodies: &[SharedBody], out: &mut Vec<u8>) {
        out.put_slice(&[VERSION, STRIPPED]);
        out.put_u32_le(bodies.len() as u32);
        bodies.iter().for_each(|body| body.encode(out));
    }

    /// `None` if the value is of another kind.
    pub fn parse(value: &'a [u8]) -> Result<Option<Self>, StoreError> {
        let parse = |mut rest: &'a [u8]| {
            let count = rest.try_get_u32_le().ok()? as usize;
            let (table, pages) = rest.split_at_checked(count * SharedBody::BYTES)?;
            Some(Head { bodies: SharedBody::parse_table(table)?, pages })
        };
        let rest = value.strip_prefix(&[VERSION, STRIPPED]);
        rest.map(|rest| parse(rest).ok_or_else(|| corrupt("an entry's table of bodies cannot be decoded"))).transpose()
    }

    /// The key of the body with which the command at `position` ends, if it has one.
    pub fn body_of(&self, position: u16) -> Option<BodyKey> {
        Some(self.bodies[self.bodies.binary_search_by_key(&position, |body| body.position).ok()?].key)
    }

    /// The whole entry, from the batch in its pages. `None` if `read` finds one of its bodies freed.
    pub fn restore(
        &self,
        key: &EntryKey,
        batch: Bytes,
        read: impl Fn(BodyKey) -> Result<Option<Bytes>, StoreError>,
    ) -> Result<Option<Entry>, StoreError> {
        let bodies = self.bodies.iter().map(|row| Ok(read(row.key)?.map(|body| (*row, body))));
        let Some(bodies) = bodies.collect::<Result<Option<Vec<_>>, StoreError>>()? else { return Ok(None) };
        let data = Batch::parse(batch).and_then(|batch| batch.with_shared_bodies(&bodies)).map_err(corrupt)?;
        Ok(Some(Entry { index: key.index, term: key.term, kind: EntryKind::Commands, data }))
    }
}

/// Appends the value under a body's key: its position in a blob file, or else the body itself.
pub(super) fn put_value(blob: Option<Position>, body: &[u8], out: &mut Vec<u8>) {
    match blob {
        Some(Position { stripe, offset }) => {
            out.put_slice(&[VERSION, IN_BLOB_FILE, stripe]);
            out.put_u64_le(offset);
        }
        None => {
            out.put_slice(&[VERSION, INLINE]);
            out.put_slice(body);
        }
    }
}

/// The place that the value under a body's key in `segment` stands for.
pub(super) fn parse_value(segment: u32, value: &[u8]) -> Result<Place, StoreError> {
    let blob = match value {
        [VERSION, INLINE, ..] => None,
        [VERSION, IN_BLOB_FILE, stripe, offset @ ..] if offset.len() == size_of::<u64>() => {
            Some(Position { stripe: *stripe, offset: (&offset[..]).get_u64_le() })
        }
        _ => return Err(corrupt("a body's value cannot be decoded")),
    };
    Ok(Place { segment, blob })
}

/// Reads and verifies a body.
pub(super) fn read_at(db: &DB, key: BodyKey, Place { segment, blob }: Place) -> Result<Bytes, StoreError> {
    let body = match blob {
        Some(position) => shared::read_body(db.path(), segment, position, key.length)?,
        None => {
            let value = db.get_pinned_cf(family(db, keys::LOG)?, keys::body(segment, key)).map_err(read_error)?;
            value.and_then(|value| value.strip_prefix(&[VERSION, INLINE]).map(Bytes::copy_from_slice))
        }
    };
    body.filter(|body| key.matches(body)).ok_or_else(|| {
        corrupt(format_args!("the shared body {:016x} of segment {segment} is missing or damaged", key.id))
    })
}

impl RocksStore {
    /// Reads a body wherever it is now. `None` if it was freed. The caller must not hold the writer's lock.
    pub(super) fn read_body(&self, key: BodyKey) -> Result<Option<Bytes>, StoreError> {
        let mut failed_at = None;
        loop {
            let Some(place) = self.bodies.lock().place(key) else { return Ok(None) };
            let lost = || corrupt(format_args!("the shared body {:016x} is in no segment", key.id));
            match place.ok_or_else(lost).and_then(|place| read_at(&self.db, key, place)) {
                // The body may have left this place meanwhile, or may be on its way there in a batch that is not
                // written yet. So only a second failure at the same place is damage.
                Err(StoreError::Corrupt(_)) if failed_at != Some(place) => {
                    failed_at = Some(place);
                    self.await_writes();
                }
                Err(error @ StoreError::Corrupt(_)) => {
                    self.bodies.lock().mark_damaged(key, place);
                    return Err(error);
                }
                read => return read.map(Some),
            }
        }
    }

    /// Reads a stripped entry with its bodies. `None` if a page is missing or a body was freed.
    pub(super) fn load_stripped(&self, key: &EntryKey, head: &Head<'_>) -> Result<Option<Entry>, StoreError> {
        let options = split::uncached();
        let mut fetch = |number| self.read_page(key, number, &options);
        let Some(batch) = PageReader::new(head.pages, &mut fetch)?.batch()? else { return Ok(None) };
        head.restore(key, batch, |body| self.read_body(body))
    }

    /// Appends their bodies to the commands at these positions of a stripped entry. `None` if a body was freed.
    pub(super) fn complete_commands(
        &self,
        head: &Head<'_>,
        positions: &[u16],
        mut commands: Vec<Bytes>,
    ) -> Result<Option<Vec<Bytes>>, StoreError> {
        for (position, command) in positions.iter().zip(&mut commands) {
            let Some(key) = head.body_of(*position) else { continue };
            let Some(body) = self.read_body(key)? else { return Ok(None) };
            READS.add_bytes(body.len());
            *command = [&command[..], &body].concat().into();
        }
        Ok(Some(commands))
    }
}
