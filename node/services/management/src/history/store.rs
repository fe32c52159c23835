//! A node's history on disk: for each category a few numbered segments of JSON Lines, of which the oldest is deleted.
//! Drops have a single segment, which is compacted instead.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use warren_broker::events::Category;
use warren_files::{self as fs, File};

use super::drops::compaction::compact;
use super::{Entry, Filter};

/// A category has at least so many segments, so that deleting one loses a quarter of it at most.
const MIN_SEGMENTS: u64 = 4;
/// The largest segment. It is small because a reader loads a whole segment into memory.
const MAX_SEGMENT_BYTES: u64 = 1 << 20;
/// The categories that divide `history.max_size` among them. Drops get one such share on top.
const SHARES: u64 = Category::ALL.len() as u64 - 1;
/// The most room for drops, since a compaction loads them all.
const MAX_DROP_BYTES: u64 = 4 << 20;

/// How the node's previous run ended, according to its history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PreviousRun {
    /// The node has not run before.
    Absent,
    Stopped,
    Crashed,
}

struct Segment {
    number: u64,
    bytes: u64,
}

/// The history's segment files. They are the store's only state, so it needs no recovery after a crash or an error. It
/// allows one writer at a time.
pub(super) struct Store {
    directory: PathBuf,
    category_bytes: u64,
    syncs: bool,
}

impl Store {
    pub fn new(directory: PathBuf, max_bytes: u64) -> Self {
        Store { directory, category_bytes: max_bytes / SHARES, syncs: true }
    }

    /// The same store, for a writer that must not wait for the disk.
    pub fn without_syncs(self) -> Self {
        Store { syncs: false, ..self }
    }

    fn path(&self, category: Category, number: u64) -> PathBuf {
        self.directory.join(format!("{}.{number}.jsonl", category.name()))
    }

    /// Newest first.
    fn segments(&self, category: Category) -> io::Result<Vec<Segment>> {
        let number_of = |name: &str| -> Option<u64> {
            name.strip_prefix(category.name())?.strip_prefix('.')?.strip_suffix(".jsonl")?.parse().ok()
        };

        let mut segments = Vec::new();
        for file in unless_missing(fs::read_dir(&self.directory))?.into_iter().flatten() {
            let file = file?;
            if let Some(number) = file.file_name().to_str().and_then(number_of)
                && let Some(metadata) = unless_missing(file.metadata())?
            {
                segments.push(Segment { number, bytes: metadata.len });
            }
        }
        segments.sort_by_key(|segment| std::cmp::Reverse(segment.number));
        Ok(segments)
    }

    /// Appends `lines`, which must not contain newlines. Then deletes the oldest segments until the category fits its
    /// size limit.
    pub fn append(&self, category: Category, lines: &[String]) -> io::Result<()> {
        fs::create_private_dir_all(&self.directory)?;
        let segment_bytes = match category {
            Category::Drop => u64::MAX,
            _ => (self.category_bytes / MIN_SEGMENTS).min(MAX_SEGMENT_BYTES),
        };
        let mut segment = self.segments(category)?.into_iter().next().unwrap_or(Segment { number: 0, bytes: 0 });

        let mut text = String::new();
        if ends_within_a_line(&self.path(category, segment.number), segment.bytes)? {
            text.push('\n');
        }
        for line in lines {
            debug_assert!(!line.contains('\n'), "readers would skip an entry of several lines");
            if segment.bytes + (text.len() + line.len()) as u64 >= segment_bytes {
                self.write(category, &segment, &std::mem::take(&mut text))?;
                segment = Segment { number: segment.number + 1, bytes: 0 };
            }
            text.push_str(line);
            text.push('\n');
        }
        self.write(category, &segment, &text)?;
        if category == Category::Drop {
            self.compact_drops(&self.path(category, segment.number))
        } else {
            self.trim(category)
        }
    }

    fn write(&self, category: Category, segment: &Segment, text: &str) -> io::Result<()> {
        let path = self.path(category, segment.number);
        let mut file = File::options().create(true).append(true).mode(0o600).open(path)?;
        file.write_all(text.as_bytes())?;

        // Skip the sync for categories that clients produce constantly, since it would compete with the syncs of
        // messages.
        if self.syncs && !matches!(category, Category::Topology | Category::Login | Category::Routine | Category::Drop)
        {
            file.sync_data()?;
            if segment.bytes == 0 {
                fs::sync_dir(&self.directory)?;
            }
        }
        Ok(())
    }

    fn compact_drops(&self, path: &Path) -> io::Result<()> {
        let limit = self.category_bytes.min(MAX_DROP_BYTES);
        if fs::metadata(path)?.len <= limit {
            return Ok(());
        }

        // Free a quarter of the room, so that compactions are rare.
        let entries = newest_first(&fs::read(path)?).collect();
        fs::replace(path, compact(entries, limit as usize / 4 * 3).as_bytes())
    }

    fn trim(&self, category: Category) -> io::Result<()> {
        let mut bytes = 0;
        for segment in self.segments(category)? {
            bytes += segment.bytes;
            if bytes > self.category_bytes {
                fs::remove_file(self.path(category, segment.number))?;
            }
        }
        Ok(())
    }

    /// Looks for the last start or stop. It goes by the order in the files, since the clock may have been set back.
    pub fn previous_run(&self) -> io::Result<PreviousRun> {
        let segments = self.segments(Category::Cluster)?;
        for segment in &segments {
            for entry in newest_first(&fs::read(self.path(Category::Cluster, segment.number))?) {
                match entry.event.as_str() {
                    "node.stopped" => return Ok(PreviousRun::Stopped),
                    "node.started" => return Ok(PreviousRun::Crashed),
                    _ => {}
                }
            }
        }

        // A long run can displace the entry of its start, but the entry of its stop would be among the newest.
        Ok(if segments.is_empty() { PreviousRun::Absent } else { PreviousRun::Crashed })
    }

    /// The latest entries that match, newest first. It may run beside the writer, and skips lines that are not whole.
    pub fn read(&self, filter: &Filter) -> io::Result<Vec<Entry>> {
        let mut found = Vec::new();
        for category in Category::ALL.into_iter().filter(|category| filter.selects_category(*category)) {
            let enough = found.len() + filter.limit;
            for segment in self.segments(category)? {
                let wanted = enough - found.len();
                if wanted == 0 {
                    break;
                }
                let bytes = unless_missing(fs::read(self.path(category, segment.number)))?.unwrap_or_default();
                found.extend(newest_first(&bytes).filter(|entry| filter.matches(entry)).take(wanted));
            }
        }
        Ok(filter.latest(found))
    }
}

/// The entries of a segment, without lines that are not whole.
fn newest_first(segment: &[u8]) -> impl Iterator<Item = Entry> {
    segment.rsplit(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok())
}

/// Whether a crash or a full disk has cut off the last line, which would spoil the next one too.
fn ends_within_a_line(path: &Path, bytes: u64) -> io::Result<bool> {
    let Some(offset) = bytes.checked_sub(1) else { return Ok(false) };
    let mut last = [0];
    File::open(path)?.read_exact_at(&mut last, offset)?;
    Ok(last[0] != b'\n')
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
