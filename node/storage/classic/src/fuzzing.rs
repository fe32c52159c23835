//! The bodies of the fuzz targets, which need the store's private parts. Each panics if its property does not hold.

use std::path::Path;

use warren_files::{self as fs, File};
use warren_proto::ids::GroupId;

use crate::directory::{Directory, Part};
use crate::record::{OpenBlock, Record};
use crate::recovery;
use crate::removals::{self, Removal};
use crate::segment::{ActiveSegment, SegmentReader};

/// Each step makes system calls.
const MAX_STEPS: usize = 32;

/// A block is rejected, or keeps a live message through compaction.
pub fn record(data: &[u8]) {
    let Some(block) = OpenBlock::parse(data.to_vec().into()) else { return };
    let last = block.header.present.ilog2();
    let compacted = OpenBlock::parse(block.retain(1 << last)).expect("a compacted block can be read");
    let position = block.header.first + u64::from(last);
    assert_eq!(compacted.content(position), block.content(position));
}

/// After `script` has written files into the empty directory `path`, a second start finds what the first one did.
pub fn files(path: &Path, script: &[u8]) {
    let directory = Directory::create(path).expect("the directory exists");
    write(&directory, script).expect("files can be written");
    salvage(&directory).expect("damage is no failure of the disk");
    assert_eq!(start(&directory), start(&directory));
}

/// A salvaged message has the size that its entry says.
fn salvage(directory: &Directory) -> crate::error::Result<()> {
    let mut salvage = crate::Salvage::default();
    for segment in directory.segments()? {
        salvage.add(&directory.path(segment, Part::Records), false)?;
    }
    salvage.queues().into_iter().try_for_each(|queue| {
        salvage.take(queue, |entry, content| {
            assert!(content.is_none_or(|content| content.len() == entry.size() as usize));
            Ok(())
        })
    })
}

/// Follows a script. A step is its kind, a length byte and that many bytes.
fn write(directory: &Directory, mut script: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
    let sealed = |content: &[u8]| [content, &crc32c::crc32c(content).to_le_bytes()].concat();
    let mut active = ActiveSegment::create(directory, 1, u32::MAX)?;
    for _ in 0..MAX_STEPS {
        let [kind, length, rest @ ..] = script else { break };
        let bytes;
        (bytes, script) = rest.split_at(usize::from(*length).min(rest.len()));
        match (kind % 6, bytes) {
            (0, record) => {
                active.append(&Record::Encoded(record.to_vec().into()).into())?;
                active.flush()?;
            }
            (1, &[offset, live]) => {
                let removal = Removal { segment: active.id, offset: offset.into(), live: live.into() };
                removals::append(directory, vec![removal], false)?;
            }
            (2, _) => {
                active.flush()?;
                active = ActiveSegment::create(directory, active.id + 1, u32::MAX)?;
            }
            (3, &[part, offset, ref corruption @ ..]) => {
                let part = [Part::Records, Part::Removals, Part::Checkpoint][usize::from(part % 3)];
                let path = directory.path(active.id, part);
                File::options()
                    .write(true)
                    .create(true)
                    .truncate(false)
                    .open(path)?
                    .write_all_at(corruption, offset.into())?;
            }
            (4, content) => fs::write(directory.path(active.id, Part::Checkpoint), sealed(content))?,
            (5, content) => fs::write(directory.clean_shutdown(), sealed(content))?,
            _ => {}
        }
    }
    Ok(active.flush()?)
}

/// The queue and position of each message, and whether its block can be read.
fn start(directory: &Directory) -> Option<Vec<(GroupId, u64, bool)>> {
    let mut found = Vec::new();
    let restore = |recovered: recovery::Recovered<'_>| {
        let queue = recovered.queue;
        found.extend(recovered.entries.map(|entry| (queue, entry.position)));
    };
    let (mut index, ..) = recovery::recover(directory, restore).ok()?;
    let mut reader = SegmentReader::default();
    let read = |(queue, position)| {
        let location = index.key_of(queue, position).and_then(|key| Some((index.location(key)?, key)));
        (queue, position, location.is_some_and(|(location, key)| reader.read(directory, location, key).is_ok()))
    };
    Some(found.into_iter().map(read).collect())
}
