//! The files of the classic queues' store, damaged or of arbitrary content under right checksums. A second start finds
//! the messages that the first one did.

#![no_main]

#[allow(dead_code)]
#[path = "../../storage/classic/src/cache.rs"]
mod cache;
#[allow(dead_code)]
#[path = "../../storage/classic/src/checkpoint.rs"]
mod checkpoint;
#[allow(dead_code)]
#[path = "../../storage/classic/src/directory.rs"]
mod directory;
#[allow(dead_code)]
#[path = "../../storage/classic/src/error.rs"]
mod error;
#[allow(dead_code)]
#[path = "../../storage/classic/src/index.rs"]
mod index;
#[allow(dead_code)]
#[path = "../../storage/classic/src/record.rs"]
mod record;
#[allow(dead_code)]
#[path = "../../storage/classic/src/recovery.rs"]
mod recovery;
#[allow(dead_code)]
#[path = "../../storage/classic/src/removals.rs"]
mod removals;
#[allow(dead_code)]
#[path = "../../storage/classic/src/segment.rs"]
mod segment;
#[allow(dead_code)]
#[path = "../../storage/classic/src/traffic.rs"]
mod traffic;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use directory::{Directory, Part};
use removals::Removal;
use segment::{ActiveSegment, SegmentReader};
use warren_proto::ids::GroupId;

/// Each step makes system calls.
const MAX_STEPS: usize = 32;

/// Follows a script. A step is its kind, a length byte and that many bytes.
fn write(directory: &Directory, mut script: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
    let sealed = |content: &[u8]| [content, &crc32c::crc32c(content).to_le_bytes()].concat();
    let mut active = ActiveSegment::create(directory, 1)?;
    for _ in 0..MAX_STEPS {
        let [kind, length, rest @ ..] = script else { break };
        let bytes;
        (bytes, script) = rest.split_at(usize::from(*length).min(rest.len()));
        match (kind % 6, bytes) {
            (0, record) => {
                active.append(record)?;
                active.flush(false)?;
            }
            (1, &[offset, live]) => {
                let removal = Removal { segment: active.id, offset: offset.into(), live: live.into() };
                removals::append(directory, vec![removal], false)?;
            }
            (2, _) => {
                active.flush(false)?;
                active = ActiveSegment::create(directory, active.id + 1)?;
            }
            (3, &[part, offset, ref damage @ ..]) => {
                let part = [Part::Records, Part::Removals, Part::Checkpoint][usize::from(part % 3)];
                let path = directory.path(active.id, part);
                File::options()
                    .write(true)
                    .create(true)
                    .truncate(false)
                    .open(path)?
                    .write_all_at(damage, offset.into())?;
            }
            (4, content) => fs::write(directory.path(active.id, Part::Checkpoint), sealed(content))?,
            (5, content) => fs::write(directory.clean_shutdown(), sealed(content))?,
            _ => {}
        }
    }
    Ok(active.flush(false)?)
}

/// The queue and position of each message, and whether its block can be read.
fn start(directory: &Directory) -> Option<Vec<(GroupId, u64, bool)>> {
    let mut found = Vec::new();
    let restore = |recovered: recovery::Recovered<'_>| {
        let queue = recovered.queue;
        found.extend(recovered.entries.map(|entry| (queue, entry.position)));
    };
    let (mut index, _) = recovery::recover(directory, restore).ok()?;
    let mut reader = SegmentReader::default();
    let read = |(queue, position)| {
        let location = index.key_of(queue, position).and_then(|key| Some((index.location(key)?, key)));
        (queue, position, location.is_some_and(|(location, key)| reader.read(directory, location, key).is_ok()))
    };
    Some(found.into_iter().map(read).collect())
}

libfuzzer_sys::fuzz_target!(|script: &[u8]| {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let directory = Directory::create(temporary.path()).expect("the directory exists");
    write(&directory, script).expect("files can be written");
    assert_eq!(start(&directory), start(&directory));
});
