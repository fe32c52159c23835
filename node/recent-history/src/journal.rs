//! The file in which a node keeps its copy of the histories.
//!
//! New entries are appended in batches. Loading inserts all of them again, which drops those that later ones have
//! displaced. Once most of the file is such entries, it is written anew from memory.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use prost::Message as _;
use warren_files::{self as fs, File};

use super::store::{Batch, Key, Store};

const FILE: &str = "journal";
const DRAFT: &str = "journal.new";
/// The first byte of the file.
const FORMAT: u8 = 1;
/// The file may exceed twice the histories' size by this much, so that small histories are seldom written anew.
const SLACK_BYTES: u64 = 1 << 20;

pub(super) struct Journal {
    directory: PathBuf,
    /// `None` until the first save, and after a failed one. The file may then end in half a batch, and is written anew.
    file: Option<File>,
    bytes: u64,
}

impl Journal {
    pub fn new(directory: PathBuf) -> Self {
        Journal { directory, file: None, bytes: 0 }
    }

    /// Adds the saved histories that are still `wanted` to the store. After an error it has those before the damage.
    pub fn load(&self, store: &Mutex<Store>, wanted: impl Fn(&Key) -> bool) -> io::Result<()> {
        let mut input = match File::open(self.directory.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => BufReader::new(opened?),
        };
        if read_exactly(&mut input, 1)? != Some(vec![FORMAT]) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "unknown format"));
        }

        while let Some(Batch { key, entries }) = read_batch(&mut input)? {
            if wanted(&key) {
                let mut store = store.lock();
                entries.into_iter().for_each(|entry| store.insert(&key, entry));
            }
        }
        Ok(())
    }

    /// Writes and syncs what the file lacks. Without any history, it deletes the directory.
    pub fn save(&mut self, store: &Mutex<Store>) -> io::Result<()> {
        let live_bytes = store.lock().usage().bytes as u64;
        let file = self.file.take();
        if live_bytes == 0 {
            return if fs::exists(&self.directory) { fs::remove_dir_all(&self.directory) } else { Ok(()) };
        }

        let Some(mut file) = file.filter(|_| self.bytes <= 2 * live_bytes + SLACK_BYTES) else {
            // A draft that has filled the disk must not keep it full.
            return self.rewrite(store).inspect_err(|_| drop(fs::remove_file(self.directory.join(DRAFT))));
        };
        let appended = append_unsaved(&mut file, store)?;
        if appended > 0 {
            file.sync_data()?;
        }
        self.bytes += appended;
        self.file = Some(file);
        Ok(())
    }

    fn rewrite(&mut self, store: &Mutex<Store>) -> io::Result<()> {
        if !fs::exists(&self.directory) {
            fs::create_dir_all(&self.directory)?;
            fs::sync_dir(self.directory.parent().unwrap_or(Path::new(".")))?;
        }

        let draft = self.directory.join(DRAFT);
        let mut file = File::create(&draft)?;
        file.write_all(&[FORMAT])?;
        store.lock().mark_all_unsaved();
        self.bytes = 1 + append_unsaved(&mut file, store)?;

        // Sync before renaming. Otherwise the new name could reach the disk before the content does.
        file.sync_all()?;
        fs::rename(&draft, self.directory.join(FILE))?;
        fs::sync_dir(&self.directory)?;
        self.file = Some(file);
        Ok(())
    }
}

/// Returns the bytes written. The store is never locked during a write, since publishers need it.
fn append_unsaved(file: &mut File, store: &Mutex<Store>) -> io::Result<u64> {
    let mut output = BufWriter::new(file);
    let mut bytes = 0;
    let unsaved = store.lock().unsaved();
    for (key, mut left) in unsaved {
        // Stop after as many entries as there were, because a busy exchange may gain them as fast as they are written.
        while left > 0 {
            let entries = store.lock().take_unsaved(&key);
            if entries.is_empty() {
                break;
            }
            left = left.saturating_sub(entries.len());

            let encoded = Batch { key: Key::clone(&key), entries }.encode_to_vec();
            let length = u32::try_from(encoded.len()).map_err(io::Error::other)?;
            output.write_all(&length.to_le_bytes())?;
            output.write_all(&crc32c::crc32c(&encoded).to_le_bytes())?;
            output.write_all(&encoded)?;
            bytes += 8 + u64::from(length);
        }
    }
    output.flush()?;
    Ok(bytes)
}

/// `None` at the end of the file, also if a crash has left half a batch there.
fn read_batch(input: &mut impl Read) -> io::Result<Option<Batch>> {
    let Some(length) = read_u32(input)? else { return Ok(None) };
    let Some(checksum) = read_u32(input)? else { return Ok(None) };
    let Some(encoded) = read_exactly(input, length)? else { return Ok(None) };
    // No batch is empty. Zeros, which a power loss can leave at the end, would pass the checksum.
    if length == 0 || crc32c::crc32c(&encoded) != checksum {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "damaged batch"));
    }
    Ok(Some(Batch::decode(&encoded[..])?))
}

fn read_u32(input: &mut impl Read) -> io::Result<Option<u32>> {
    Ok(read_exactly(input, 4)?.and_then(|bytes| bytes.try_into().ok()).map(u32::from_le_bytes))
}

/// `None` if the file ends first. The buffer grows with what is read, since a damaged length can be huge.
fn read_exactly(input: &mut impl Read, length: u32) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    let read = input.take(length.into()).read_to_end(&mut bytes)?;
    Ok((read == length as usize).then_some(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Entry, EntryId};

    const LIMIT: usize = 1 << 20;

    struct Node {
        journal: Journal,
        store: Mutex<Store>,
        _data: tempfile::TempDir,
    }

    fn key(created: u64) -> Key {
        Key { created, length: 3, ..Key::default() }
    }

    impl Node {
        fn new() -> Node {
            let data = tempfile::tempdir().unwrap();
            Node {
                journal: Journal::new(data.path().join("history")),
                store: Mutex::new(Store::new(LIMIT)),
                _data: data,
            }
        }

        fn add(&mut self, created: u64, time_us: u64, bytes: usize) {
            let entry = Entry { id: EntryId { time_us, node: 1 }, routed_at: 0, container: vec![7; bytes].into() };
            self.store.lock().insert(&key(created), entry);
            self.journal.save(&self.store).unwrap();
        }

        fn content(&self) -> Vec<u8> {
            fs::read(self.journal.directory.join(FILE)).unwrap()
        }

        /// Loads all histories but that of exchange 9.
        fn restart(&mut self) -> io::Result<()> {
            self.journal = Journal::new(self.journal.directory.clone());
            self.store = Mutex::new(Store::new(LIMIT));
            self.journal.load(&self.store, |key| key.created != 9)
        }

        fn times(&self, created: u64) -> Vec<u64> {
            self.store.lock().entries(&key(created)).map(|entry| entry.id.time_us).collect()
        }
    }

    #[test]
    fn a_restart_finds_the_newest_entries_of_the_exchanges_that_remain() {
        let mut node = Node::new();
        // A peer's entries can arrive late, and twice.
        for (created, time_us) in [(1, 1), (1, 5), (2, 6), (9, 7), (1, 2), (1, 4)] {
            node.add(created, time_us, 10);
        }
        let before = node.content();
        node.add(1, 5, 10);
        assert_eq!(node.content(), before);

        node.restart().unwrap();
        assert_eq!([1, 2, 9].map(|created| node.times(created)), [vec![2, 4, 5], vec![6], vec![]]);
    }

    #[test]
    fn the_file_stays_in_proportion_to_the_histories_and_goes_with_the_last() {
        let mut node = Node::new();
        node.add(2, 1, 10);
        for time_us in 2..60 {
            node.add(1, time_us, 100_000);
            assert!(node.content().len() <= 3 * node.store.lock().usage().bytes + SLACK_BYTES as usize);
        }
        node.restart().unwrap();
        assert_eq!([node.times(1), node.times(2)], [vec![57, 58, 59], vec![1]]);

        node.store.lock().retain(|_| false);
        node.journal.save(&node.store).unwrap();
        assert!(!fs::exists(&node.journal.directory));
    }

    #[test]
    fn a_torn_or_damaged_end_costs_only_its_entries_and_hides_no_later_ones() {
        for is_torn in [true, false] {
            let mut node = Node::new();
            node.add(1, 1, 10);
            node.add(1, 2, 10);
            let mut content = node.content();
            content.pop();
            content.extend((!is_torn).then_some(0));
            fs::write(node.journal.directory.join(FILE), content).unwrap();

            assert_eq!(node.restart().is_ok(), is_torn);
            node.add(1, 3, 10);
            node.restart().unwrap();
            assert_eq!(node.times(1), [1, 3]);
        }
    }
}
