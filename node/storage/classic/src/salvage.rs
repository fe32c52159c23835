//! Reads messages out of segment files without a store. It changes no file, and passes over what is corrupt.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustc_hash::FxHashMap;
use warren_files::File;
use warren_proto::ids::GroupId;
use warren_queues::classic::Entry;

use crate::error::{Result, at};
use crate::record::{self, BODY_HEADER, BodyId, OpenBlock, Summary};
use crate::segment::{FRAME_HEADER, MAGIC, unframe};
use crate::store::JOURNAL;
use crate::{directory, removals};

#[derive(Clone, Copy)]
struct Place {
    file: usize,
    offset: usize,
    len: usize,
}

struct Found {
    first: u64,
    live: u64,
    place: Place,
}

/// The intact records of some segment files.
#[derive(Default)]
pub struct Salvage {
    files: Vec<PathBuf>,
    blocks: BTreeMap<GroupId, Vec<Found>>,
    /// Quarantined files may be from different runs of the node, which can use an id again.
    bodies: FxHashMap<BodyId, Vec<Place>>,
}

impl Salvage {
    /// Adds a file, whose name must begin with its segment's number. Returns how many of its bytes are corrupt.
    /// `with_removed` includes transient messages and those that have left their queues.
    pub fn add(&mut self, path: &Path, with_removed: bool) -> Result<usize> {
        let segment = path.file_name().and_then(|name| name.to_str()?.get(..10)?.parse().ok()).unwrap_or(0);
        let data = warren_files::read(path).map_err(at(path))?;
        let removed = if with_removed { Vec::new() } else { directory::read(&path.with_extension("ack"))? };
        let (left, _) = removals::parse(segment, &removed);

        let file = self.files.len();
        let mut offset = MAGIC.len();
        let mut corrupt = 0;
        self.files.push(path.to_owned());
        while offset < data.len() {
            let Some((location, record)) = unframe(segment, offset as u32, &data[offset..]) else {
                offset += 1;
                corrupt += 1;
                continue;
            };

            let place = Place { file, offset: offset + FRAME_HEADER, len: record.len() };
            match Summary::parse(record) {
                Some(Summary::Body(id)) => self.bodies.entry(id).or_default().push(place),
                Some(Summary::Block { header, .. }) => {
                    let live = header.present & left.get(&location.offset).unwrap_or(&u64::MAX);
                    if live != 0 && (header.durable || with_removed) {
                        self.blocks.entry(header.queue).or_default().push(Found { first: header.first, live, place });
                    }
                }
                // The end marker in a reused or preallocated file.
                None if record.is_empty() => break,
                None => corrupt += record.len(),
            }
            offset += location.len as usize;
        }
        Ok(corrupt)
    }

    /// The queues that have messages.
    pub fn queues(&self) -> Vec<GroupId> {
        self.blocks.keys().copied().filter(|queue| *queue != JOURNAL).collect()
    }

    /// Hands over a queue's messages in the order of publishing. The content is `None` where its body is in no file.
    pub fn take<E: From<crate::StoreError>>(
        &mut self,
        queue: GroupId,
        mut each: impl FnMut(Entry, Option<Bytes>) -> std::result::Result<(), E>,
    ) -> std::result::Result<(), E> {
        let mut blocks = self.blocks.remove(&queue).unwrap_or_default();
        blocks.sort_by_key(|block| block.first);
        for copies in blocks.chunk_by(|a, b| a.first == b.first) {
            // Drop the duplicates that compaction leaves. Compare the content too, because the node may have reused the
            // positions for other messages after a restart.
            let mut seen = BTreeSet::new();
            for block in copies {
                for (entry, content) in self.messages(block)? {
                    if seen.insert((entry.position, content.clone())) {
                        each(entry, content)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn messages(&self, found: &Found) -> Result<Vec<(Entry, Option<Bytes>)>> {
        let record = self.read(found.place)?;
        let Some(Summary::Block { header, table }) = Summary::parse(&record) else { return Ok(Vec::new()) };
        let block = OpenBlock::parse(record.clone());

        let message = |entry: Entry| {
            let inline = block.as_ref().and_then(|block| block.content(entry.position));
            let (Some(head), Some(id)) = (&inline, header.body) else { return Ok((entry, inline)) };

            // Several bodies may have this id. The likeliest has the right size and is in the nearest file.
            let places = self.bodies.get(&id).into_iter().flatten();
            let fitting = places.filter(|place| place.len == BODY_HEADER + entry.body_size as usize);
            let nearest = fitting.min_by_key(|place| place.file.abs_diff(found.place.file));
            let body = nearest.map(|place| self.read(*place)).transpose()?;
            Ok((entry, body.map(|body| [&head[..], &body[BODY_HEADER..]].concat().into())))
        };

        let entries = record::entries(header.first, header.present, header.durable, table);
        entries.filter(|entry| found.live & record::bit(header.first, entry.position) != 0).map(message).collect()
    }

    fn read(&self, Place { file, offset, len }: Place) -> Result<Bytes> {
        let path = &self.files[file];
        let mut record = vec![0; len];
        File::open(path).and_then(|file| file.read_exact_at(&mut record, offset as u64)).map_err(at(path))?;
        Ok(record.into())
    }
}
