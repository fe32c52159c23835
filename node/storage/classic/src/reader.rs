//! Reading messages by position.

use bytes::Bytes;
use warren_proto::ids::GroupId;

use crate::error::{Result, StoreError};
use crate::record::{Key, OpenBlock, Record};
use crate::segment::SegmentReader;
use crate::store::Shared;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Cache,
    CacheOrDisk,
}

/// Reads one queue's messages, each as its head followed by its body. Neighbours cost one look-up together.
pub struct Reader<'a> {
    shared: &'a Shared,
    queue: GroupId,
    block: Option<OpenBlock>,
    segments: SegmentReader,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(shared: &'a Shared, queue: GroupId) -> Self {
        Reader { shared, queue, block: None, segments: SegmentReader::default() }
    }

    /// The message, if it is in memory. Never waits for the disk.
    pub fn cached(&mut self, position: u64) -> Option<Bytes> {
        self.message(position, Source::Cache).ok().flatten()
    }

    /// The message; `None` if it was removed. May wait for the disk.
    pub fn read(&mut self, position: u64) -> Result<Option<Bytes>> {
        self.message(position, Source::CacheOrDisk)
    }

    fn message(&mut self, position: u64, source: Source) -> Result<Option<Bytes>> {
        let inline = |block: &OpenBlock| Some((block.content(position)?, block.header.body));
        let mut found = self.block.as_ref().and_then(inline);
        if found.is_none() {
            let key = self.shared.state.lock().index.key_of(self.queue, position);
            let Some(key) = key else { return Ok(None) };
            self.block = self.record(key, source)?.and_then(Record::into_block);
            found = self.block.as_ref().and_then(inline);
        }

        let Some((head, Some(body))) = found else { return Ok(found.map(|(content, _)| content)) };
        Ok(self.record(Key::Body(body), source)?.map(|record| record.into_message(&head)))
    }

    fn record(&mut self, key: Key, source: Source) -> Result<Option<Record>> {
        let mut location = {
            let index = &mut self.shared.state.lock().index;
            match index.cache.get(key) {
                None if source == Source::CacheOrDisk => index.begin_read(key),
                cached => return Ok(cached),
            }
        };

        while let Some(tried) = location {
            let error = match self.segments.read(&self.shared.directory, tried, key) {
                Ok(record) => return Ok(Some(Record::Encoded(record))),
                Err(error) => error,
            };
            // Look the record up again. Compaction may have moved it, and then deleted or reused the file that was just
            // read.
            location = self.shared.state.lock().index.location(key);
            if location == Some(tried) {
                if matches!(error, StoreError::Corrupt { .. }) {
                    self.shared.directory.quarantine(tried.segment);
                    // Later messages with this body must store it anew.
                    if let Key::Body(id) = key {
                        self.shared.state.lock().index.body_keys.remove(id);
                    }
                }
                return Err(error);
            }
        }
        Ok(None)
    }
}
