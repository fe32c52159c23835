//! Keeps the data of large entries in plain files, for groups that ask for it.
//!
//! A *blob file* holds entries of one group in one segment, and is only appended to. RocksDB gets a pointer. A state
//! machine that stores what it applies, as a stream does, takes a hard link to the file instead of writing the bytes
//! again.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use warren_files::stats::{SYNCS, WRITES};
use warren_proto::ids::GroupId;

use super::keys::EntryKey;
use super::values::{self, corrupt};
use crate::log_store::{BlobLocation, Entry, MIN_BLOB_BYTES, StoreError, Write};

/// Each file costs a write one more sync, which takes about as long as writing this much again.
pub(super) const MIN_WRITE_BYTES: usize = 256 << 10;
/// The votes and confirms of all groups wait for these syncs.
const MAX_FILES_PER_WRITE: usize = 2;
/// Set in the kind of an entry whose value is a pointer.
pub(super) const IN_BLOB: u8 = 0x40;

/// Where an entry's data is in its blob file.
#[derive(Clone, Copy)]
pub(super) struct Pointer {
    offset: u64,
    length: u32,
    crc: u32,
}

impl Pointer {
    /// The value under the entry's key.
    pub fn encode(self, entry: &Entry, out: &mut Vec<u8>) {
        values::put_entry(entry.kind, &[], out);
        out[1] |= IN_BLOB;
        out.put_u64_le(self.offset);
        out.put_u32_le(self.length);
        out.put_u32_le(self.crc);
    }

    /// `None` if the value is of another kind.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let ([_, kind], mut rest) = value.split_first_chunk()?;
        (kind & IN_BLOB != 0 && rest.len() == 16).then(|| Pointer {
            offset: rest.get_u64_le(),
            length: rest.get_u32_le(),
            crc: rest.get_u32_le(),
        })
    }
}

/// The entries of one write that went to blob files, by group, index and term.
pub(super) type Pointers = FxHashMap<(GroupId, u64, u64), Pointer>;

/// The blob files of a database.
pub(super) struct Blobs {
    directory: PathBuf,
    open_directory: File,
    files: Mutex<BTreeSet<(u32, GroupId)>>,
    /// The groups that want blob files, with the entries that they have yet to apply.
    wanted: Mutex<FxHashMap<GroupId, Unapplied>>,
}

/// By index and term.
type Unapplied = BTreeMap<(u64, u64), BlobLocation>;

fn parse_name(name: &str) -> Option<(u32, GroupId)> {
    let (segment, group) = name.strip_prefix("blob-")?.split_once('-')?;
    Some((segment.parse().ok()?, GroupId(u64::from_str_radix(group, 16).ok()?)))
}

impl Blobs {
    pub fn open(directory: &Path) -> Result<Self, StoreError> {
        let unreadable = |error: io::Error| StoreError::Read(format!("{}: {error}", directory.display()));
        let open_directory = File::open(directory).map_err(unreadable)?;
        let listing = fs::read_dir(directory).map_err(unreadable)?;
        let files = listing.flatten().filter_map(|file| parse_name(file.file_name().to_str()?)).collect();
        Ok(Blobs {
            directory: directory.to_owned(),
            open_directory,
            files: Mutex::new(files),
            wanted: Mutex::default(),
        })
    }

    pub fn path(&self, segment: u32, group: GroupId) -> PathBuf {
        self.directory.join(format!("blob-{segment:010}-{:016x}", group.0))
    }

    pub fn want(&self, group: GroupId, wanted: bool) {
        if wanted {
            self.wanted.lock().entry(group).or_default();
        } else {
            self.wanted.lock().remove(&group);
        }
    }

    pub fn is_wanted(&self, group: GroupId) -> bool {
        self.wanted.lock().contains_key(&group)
    }

    /// Takes the location of an entry that is being applied, and forgets those before it.
    pub fn take_location(&self, group: GroupId, index: u64, term: u64) -> Option<BlobLocation> {
        let mut wanted = self.wanted.lock();
        let unapplied = wanted.get_mut(&group)?;
        let later = unapplied.split_off(&(index + 1, 0));
        std::mem::replace(unapplied, later).remove(&(index, term))
    }

    /// Writes large entries to blob files, for the groups that have enough of them to justify a sync. This precedes the
    /// write of their pointers, so a crash leaves at most bytes that nothing points to.
    pub fn write(&self, segment: u32, writes: &[Write], sync: bool) -> Result<Pointers, StoreError> {
        let mut pointers = Pointers::default();
        for (group, entries) in self.select(writes) {
            let path = self.path(segment, group);
            // If the file cannot be opened, as when descriptors run out, the entries go to RocksDB. If the disk is at
            // fault, that write fails too.
            let Ok(file) = File::options().append(true).create(true).open(&path) else { continue };
            self.files.lock().insert((segment, group));

            let written = self.append(file, &entries, sync);
            let written = written.map_err(|error| StoreError::Write(format!("{}: {error}", path.display())))?;
            for (Entry { index, term, .. }, pointer) in entries.into_iter().zip(written) {
                pointers.insert((group, *index, *term), pointer);
                if let Some(unapplied) = self.wanted.lock().get_mut(&group) {
                    unapplied.insert((*index, *term), BlobLocation { path: path.clone(), offset: pointer.offset });
                }
            }
        }
        Ok(pointers)
    }

    /// The groups with the most bytes of large entries in these writes, with those entries.
    fn select<'a>(&self, writes: &'a [Write]) -> Vec<(GroupId, Vec<&'a Entry>)> {
        let mut selected: BTreeMap<GroupId, Vec<&Entry>> = BTreeMap::new();
        let mut wanted = self.wanted.lock();
        for write in writes {
            match write {
                Write::Append(group, entries) if wanted.contains_key(group) => {
                    let large = entries.iter().filter(|entry| entry.data.len() >= MIN_BLOB_BYTES);
                    selected.entry(*group).or_default().extend(large);
                }
                // Write no blobs for a group that this batch deletes. A new group with the same id may have different
                // entries under the same index and term.
                Write::Delete(group) => {
                    wanted.remove(group);
                    selected.remove(group);
                }
                _ => {}
            }
        }

        let bytes = |entries: &[&Entry]| entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        let mut selected: Vec<_> =
            selected.into_iter().filter(|(_, entries)| bytes(entries) >= MIN_WRITE_BYTES).collect();
        selected.sort_by_key(|(_, entries)| Reverse(bytes(entries)));
        selected.truncate(MAX_FILES_PER_WRITE);
        selected
    }

    fn append(&self, mut file: File, entries: &[&Entry], sync: bool) -> io::Result<Vec<Pointer>> {
        let start = file.metadata()?.len();
        let mut offset = start;
        let mut pointers = Vec::with_capacity(entries.len());
        for Entry { data, .. } in entries {
            pointers.push(Pointer { offset, length: data.len() as u32, crc: crc32fast::hash(data) });
            WRITES.transfer(data.len(), || file.write_all(data))?;
            offset += data.len() as u64;
        }

        if sync {
            SYNCS.time(|| file.sync_data())?;
            // Sync the directory of a new file, so that the file's name is durable too.
            if start == 0 {
                SYNCS.time(|| self.open_directory.sync_all())?;
            }
        }
        Ok(pointers)
    }

    /// `None` if the file is gone, as it may be once the entry has died or moved.
    pub fn read(&self, key: &EntryKey, pointer: Pointer) -> Result<Option<Bytes>, StoreError> {
        let path = self.path(key.segment, key.group);
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(StoreError::Read(format!("{}: {error}", path.display()))),
        };

        let mut data = vec![0; pointer.length as usize];
        match file.read_exact_at(&mut data, pointer.offset) {
            Ok(()) if crc32fast::hash(&data) == pointer.crc => Ok(Some(data.into())),
            Ok(()) => Err(corrupt(format_args!("{}: entry {} does not match its checksum", path.display(), key.index))),
            Err(error) => Err(corrupt(format_args!("{}: entry {}: {error}", path.display(), key.index))),
        }
    }

    /// The segments and groups of the files for which `select` returns true.
    pub fn select_files(&self, select: impl Fn(u32, GroupId) -> bool) -> Vec<(u32, GroupId)> {
        let files = self.files.lock().clone();
        files.into_iter().filter(|(segment, group)| select(*segment, *group)).collect()
    }

    /// Deletes files. Streams' hard links to them stay.
    pub fn delete(&self, files: Vec<(u32, GroupId)>) -> Result<(), StoreError> {
        for (segment, group) in files {
            let path = self.path(segment, group);
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(StoreError::Write(format!("{}: {error}", path.display())));
            }
            self.files.lock().remove(&(segment, group));
        }
        Ok(())
    }
}
