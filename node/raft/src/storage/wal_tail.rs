//! Verifies the write-ahead log before RocksDB replays it.
//!
//! A power cut can leave a torn last record: the file has grown, but not all of its pages were written. Such a record
//! was never acknowledged, and is cut off. Any other damage is corruption. RocksDB confuses the two. It silently drops
//! acknowledged records after a page of zeroes, or after a length that reaches beyond the end of the file. It also
//! reports a torn record of full length as corruption. So this module reads every file first, and counts a bad record
//! as torn only if no other record begins after it.
//!
//! The format is RocksDB's: blocks of 32 KiB; in them fragments of checksum (masked CRC-32C of type and payload, u32),
//! length (u16) and type (u8), little-endian, and payload; a record is one full fragment, or a first, middles and a
//! last.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

const BLOCK: usize = 32 << 10;
pub(super) const HEADER: usize = 7;
const FULL: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;

/// A log file with corruption that a power cut does not explain.
#[derive(Debug)]
pub(super) struct Corruption {
    pub file: PathBuf,
    /// Where its last whole record before the corruption ends.
    pub after: u64,
}

/// Reads the log files of a database, if there are any, and cuts off what is no record: a torn one at the end of the
/// newest, and [room](super::wal_room) for others at the end of any.
pub(super) fn check(database: &Path) -> io::Result<Option<Corruption>> {
    let mut cuts = Vec::new();
    // Files are read newest first. `next` is the first sequence number of those read so far.
    let mut newest = true;
    let mut next = None;
    for file in log_files(database)?.into_iter().rev() {
        let (tail, batches) = read(&file)?;
        match tail {
            Tail::Whole => {}
            // Trailing zeroes are preallocated space, rather than lost records, if the sequence numbers go on without a
            // gap.
            Tail::Room(end) if next.is_none_or(|next| next <= batches.end) => cuts.push((file, end)),
            Tail::Torn(end) if newest => {
                tracing::warn!(file = %file.display(), end, "truncating torn record at the end of the log");
                cuts.push((file, end));
            }
            // A file is complete before the next one is written to, so no power cut explains this.
            Tail::Room(after) | Tail::Torn(after) | Tail::Corrupted(after) => {
                return Ok(Some(Corruption { file, after }));
            }
        }
        newest = false;
        next = batches.begin.or(next);
    }

    // Nothing is cut until all files have passed, so a corrupt database stays as it was found.
    for (file, end) in cuts {
        let file = OpenOptions::new().write(true).open(file)?;
        file.set_len(end)?;
        file.sync_all()?;
    }
    Ok(None)
}

/// The log files that are not empty, oldest first. RocksDB creates the next file early, so an empty one does not show
/// that its predecessor is complete.
pub(super) fn log_files(database: &Path) -> io::Result<Vec<PathBuf>> {
    let directory = match fs::read_dir(database) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        directory => directory?,
    };

    let mut files: Vec<(u64, PathBuf)> = Vec::new();
    for entry in directory {
        let path = entry?.path();
        let number = path.file_name().and_then(|n| n.to_str()).and_then(|n| n.strip_suffix(".log"));
        let Some(number) = number.and_then(|n| n.parse::<u64>().ok()) else {
            continue;
        };
        if fs::metadata(&path)?.len() > 0 {
            files.push((number, path));
        }
    }

    files.sort_unstable();
    Ok(files.into_iter().map(|(_, path)| path).collect())
}

/// How a log file ends.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Tail {
    /// With a whole record.
    Whole,
    /// With zeroes behind this many bytes of whole records.
    Room(u64),
    /// With a record that was not written in full, behind this many bytes of whole ones.
    Torn(u64),
    /// It has corruption before its tail, behind this many bytes of whole records.
    Corrupted(u64),
}

fn read(file: &Path) -> io::Result<(Tail, Batches)> {
    let mut file = File::open(file)?;
    let mut scan = Scan::default();
    let mut block = Vec::with_capacity(BLOCK);
    loop {
        block.clear();
        (&mut file).take(BLOCK as u64).read_to_end(&mut block)?;
        if block.is_empty() || !scan.take(&block) {
            return Ok((scan.tail(), scan.batches));
        }
    }
}

/// How a log file with this content ends.
pub(super) fn tail_of(bytes: &[u8]) -> Tail {
    let mut scan = Scan::default();
    let _ = bytes.chunks(BLOCK).all(|block| scan.take(block));
    scan.tail()
}

/// The sequence numbers in a file. Each record is a batch, which begins with the sequence number of its first change
/// (u64) and its count of changes (u32), little-endian.
#[derive(Default)]
struct Batches {
    /// Number of the file's first change; `None` without any.
    begin: Option<u64>,
    /// The number after that of its last one.
    end: u64,
    /// What was read of the header of the record under way.
    header: Vec<u8>,
}

impl Batches {
    const HEADER: usize = 12;
    /// More changes than one record has.
    const MAX_CHANGES: u64 = 1 << 20;

    /// Whether this record's sequence number fits those that were read, allowing for one unreadable record between.
    fn may_follow(&self, payload: &[u8]) -> bool {
        let Some(number) = payload.first_chunk().copied().map(u64::from_le_bytes) else { return true };
        self.begin.is_none() || (self.end..self.end.saturating_add(Self::MAX_CHANGES)).contains(&number)
    }

    fn take(&mut self, kind: u8, payload: &[u8]) {
        if matches!(kind, FULL | FIRST) {
            self.header.clear();
        }
        let missing = Self::HEADER - self.header.len();
        self.header.extend_from_slice(&payload[..payload.len().min(missing)]);

        if matches!(kind, FULL | LAST)
            && let Some((number, count)) = self.header.split_first_chunk()
            && let Ok(count) = count.try_into()
        {
            let number = u64::from_le_bytes(*number);
            self.begin = self.begin.or(Some(number));
            self.end = number.saturating_add(u32::from_le_bytes(count).into());
        }
    }
}

/// A file read so far.
#[derive(Default)]
struct Scan {
    batches: Batches,
    /// Bytes read.
    at: u64,
    /// Where the last whole record ends.
    whole: u64,
    /// A fragment was missing or failed its checksum.
    torn: bool,
    /// Only zeroes have followed the last whole record.
    blank: bool,
    /// The torn record's last fragment was found: pages are written in any order.
    ended: bool,
    corrupted: bool,
}

impl Scan {
    fn tail(&self) -> Tail {
        match self.whole {
            whole if self.corrupted => Tail::Corrupted(whole),
            whole if whole == self.at => Tail::Whole,
            whole if self.blank => Tail::Room(whole),
            whole => Tail::Torn(whole),
        }
    }

    /// Takes in the next block; false once the file is known to be corrupted.
    fn take(&mut self, block: &[u8]) -> bool {
        let mut at = 0;
        while at < block.len() {
            match fragment(block, at) {
                Some((kind, end)) => {
                    self.blank = false;
                    if !self.torn && (FULL..=LAST).contains(&kind) {
                        self.batches.take(kind, &block[at + HEADER..end]);
                    }

                    match kind {
                        MIDDLE if self.torn && !self.ended => {}
                        LAST if self.torn && !self.ended => self.ended = true,
                        // Another record begins after the bad one, so this is corruption and not a torn write.
                        _ if self.torn => self.corrupted = true,
                        FIRST | MIDDLE => {}
                        // Any other type of fragment completes a record.
                        _ => self.whole = self.at + align(end) as u64,
                    }
                    at = align(end);
                }
                None => {
                    let blank = is_blank(&block[at..]);
                    self.blank = blank && if self.torn { self.blank } else { self.whole == self.at + at as u64 };
                    self.torn = true;
                    self.corrupted |= !blank && self.another_begins(block, at + 1);
                    break;
                }
            }
        }

        self.whole = self.whole.min(self.at + block.len() as u64);
        self.at += block.len() as u64;
        !self.corrupted
    }

    /// Whether a later record begins at any offset from `from` on. Every offset is tried, since a corrupt length does
    /// not lead to the next record. A message that looks like a record is told apart by its sequence number.
    fn another_begins(&self, block: &[u8], from: usize) -> bool {
        (from..block.len()).any(|at| match fragment(block, at) {
            Some((FULL | FIRST, end)) => self.batches.may_follow(&block[at + HEADER..end]),
            _ => false,
        })
    }
}

/// One fragment at an offset of a block: its type and where it ends; `None` if it is corrupted or not there.
fn fragment(block: &[u8], at: usize) -> Option<(u8, usize)> {
    let header = block.get(at..at + HEADER)?;
    let checksum = u32::from_le_bytes(header[..4].try_into().ok()?);
    let end = at + HEADER + usize::from(u16::from_le_bytes([header[4], header[5]]));
    let covered = block.get(at + 6..end)?;
    let crc = crc32c::crc32c(covered);
    (crc.rotate_right(15).wrapping_add(0xa282_ead8) == checksum).then_some((header[6], end))
}

/// The next place where a fragment may begin: fewer bytes than a header at the end of a block are padding.
fn align(at: usize) -> usize {
    if BLOCK - at < HEADER { BLOCK } else { at }
}

fn is_blank(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// Writes a fragment behind others; its payload fits into what is left of the block.
fn put(out: &mut Vec<u8>, kind: u8, payload: &[u8]) {
    let left = BLOCK - out.len() % BLOCK;
    if left < HEADER {
        out.resize(out.len() + left, 0);
    }
    let mut covered = vec![kind];
    covered.extend_from_slice(payload);
    let crc = crc32c::crc32c(&covered).rotate_right(15).wrapping_add(0xa282_ead8);
    out.extend_from_slice(&crc.to_le_bytes());
    out.extend_from_slice(&(payload.len() as u16).to_le_bytes());
    out.extend_from_slice(&covered);
}

/// Builds a log file for the fuzzer. Four bytes of `script` describe a fragment: its type, its length, and whether a
/// bit is flipped. Also returns how the file ends, unless a bit was flipped.
pub(super) fn scripted(script: &[u8]) -> (Vec<u8>, Option<Tail>) {
    const FRAGMENTS: usize = 12;
    let mut log = Vec::new();
    let mut whole = 0;
    let mut corrupted = false;
    for fragment in script.as_chunks::<4>().0.iter().take(FRAGMENTS) {
        let begin = log.len() / BLOCK * BLOCK + align(log.len() % BLOCK);
        if whole == log.len() {
            whole = begin;
        }

        let room = BLOCK - begin % BLOCK - HEADER;
        let length = usize::from(u16::from_le_bytes([fragment[1], fragment[2]])).min(room);
        let kind = fragment[0] % 6;
        // Fill the payload with bytes that cannot look like a header, so that the search for later records is quick.
        put(&mut log, kind, &vec![0xff; length]);
        if !matches!(kind, FIRST | MIDDLE) {
            whole = log.len();
        }

        if fragment[3] >= 0x80 {
            let wrong = log.len() - 1 - usize::from(fragment[3] & 0x7f).min(length + HEADER - 1);
            log[wrong] ^= 1;
            corrupted = true;
        }
    }

    let tail = if whole == log.len() { Tail::Whole } else { Tail::Torn(whole as u64) };
    (log, (!corrupted).then_some(tail))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record in as many fragments as it needs.
    fn put_record(out: &mut Vec<u8>, mut payload: &[u8]) {
        let mut first = true;
        loop {
            let left = align(out.len() % BLOCK);
            let room = if left == BLOCK { BLOCK } else { BLOCK - left } - HEADER;
            let (part, rest) = payload.split_at(payload.len().min(room));
            let kind = match (first, rest.is_empty()) {
                (true, true) => FULL,
                (true, false) => FIRST,
                (false, false) => MIDDLE,
                (false, true) => LAST,
            };
            put(out, kind, part);
            payload = rest;
            first = false;
            if payload.is_empty() {
                return;
            }
        }
    }

    /// A batch of one change, this long.
    fn batch(number: u64, len: usize) -> Vec<u8> {
        let mut batch = [&number.to_le_bytes()[..], &1_u32.to_le_bytes()].concat();
        batch.resize(len, number as u8);
        batch
    }

    /// Ten records of one block, and where the last begins.
    fn records() -> (Vec<u8>, usize) {
        let mut log = Vec::new();
        for i in 1..10 {
            put(&mut log, FULL, &batch(i, 100));
        }
        let last = log.len();
        put(&mut log, FULL, &batch(10, 300));
        (log, last)
    }

    #[test]
    fn any_corrupted_byte_of_the_last_record_makes_a_torn_tail_and_any_before_it_is_corruption() {
        let (log, last) = records();
        assert_eq!(tail_of(&log), Tail::Whole);
        for at in 0..log.len() {
            for flip in [0x01, 0x80, 0xff] {
                let mut bad = log.clone();
                bad[at] ^= flip;
                let whole = at / 107 * 107;
                let expected = if at < last { Tail::Corrupted(whole as u64) } else { Tail::Torn(last as u64) };
                assert_eq!(tail_of(&bad), expected, "{flip:#x} at {at}");
            }
        }
    }

    #[test]
    fn a_record_that_ends_short_is_a_torn_tail_wherever_it_is_cut() {
        let (log, last) = records();
        for end in last + 1..log.len() {
            assert_eq!(tail_of(&log[..end]), Tail::Torn(last as u64), "{end}");
        }
        assert_eq!(tail_of(&log[..last]), Tail::Whole);
    }

    #[test]
    fn zeroes_behind_whole_records_are_room_and_behind_others_they_change_nothing() {
        let (log, last) = records();
        for room in [1, 500, BLOCK, 3 * BLOCK] {
            let with_room = |log: &[u8]| [log, &vec![0; room]].concat();
            assert_eq!(tail_of(&with_room(&log)), Tail::Room(log.len() as u64), "{room}");
            assert_eq!(tail_of(&with_room(&log[..last + 20])), Tail::Torn(last as u64), "{room}");
            let mut bad = with_room(&log);
            bad[last - 1] ^= 1;
            assert_eq!(tail_of(&bad), Tail::Corrupted(last as u64 - 107), "{room}");
            let mut followed = with_room(&log);
            put(&mut followed, FULL, &batch(11, 20));
            assert_eq!(tail_of(&followed), Tail::Corrupted(log.len() as u64), "{room}");
        }
    }

    #[test]
    fn zeroes_in_the_middle_are_corruption_and_at_the_end_a_torn_tail() {
        let mut log = Vec::new();
        for i in 0..3000 {
            put_record(&mut log, &batch(i, 100));
        }
        let page = 4096;
        for from in (0..log.len() - page).step_by(page) {
            let mut bad = log.clone();
            bad[from..from + page].fill(0);
            assert!(matches!(tail_of(&bad), Tail::Corrupted(_)), "{from}");
        }
        let last = log.len() / page * page;
        log[last..].fill(0);
        assert!(matches!(tail_of(&log), Tail::Torn(_)));
    }

    #[test]
    fn a_record_over_several_blocks_may_be_torn_anywhere() {
        let mut log = Vec::new();
        put(&mut log, FULL, &batch(1, 100));
        let whole = log.len() as u64;
        let rest = BLOCK - log.len() - HEADER;
        put(&mut log, FIRST, &vec![2; rest]);
        put(&mut log, MIDDLE, &vec![3; BLOCK - HEADER]);
        put(&mut log, LAST, &[4; 1000]);
        assert_eq!(tail_of(&log), Tail::Whole);
        for at in [whole as usize + 3, BLOCK + 500, BLOCK + 5, 2 * BLOCK + 5, 2 * BLOCK + 900] {
            let mut torn = log.clone();
            torn[at] ^= 1;
            assert_eq!(tail_of(&torn), Tail::Torn(whole), "{at}");
            put(&mut torn, FULL, &batch(3, 20));
            assert_eq!(tail_of(&torn), Tail::Corrupted(whole), "{at}");
        }
        assert_eq!(tail_of(&log[..2 * BLOCK]), Tail::Torn(whole));
    }

    #[test]
    fn a_block_that_ends_in_padding_is_whole() {
        for spare in 0..HEADER {
            let mut log = Vec::new();
            put(&mut log, FULL, &vec![1; BLOCK - HEADER - spare]);
            assert_eq!(tail_of(&log), Tail::Whole);
            put(&mut log, FULL, &[2; 10]);
            assert_eq!(tail_of(&log), Tail::Whole);
        }
    }

    /// Files of batches that have so many changes each, numbered from 1 on.
    fn numbered(files: &[&[u32]]) -> Vec<Vec<u8>> {
        let mut number = 1_u64;
        let mut file = |batches: &&[u32]| {
            let mut log = Vec::new();
            for count in *batches {
                put_record(&mut log, &[&number.to_le_bytes()[..], &count.to_le_bytes(), &[7; 50]].concat());
                number += u64::from(*count);
            }
            log
        };
        files.iter().map(&mut file).collect()
    }

    /// What is made of a database with these log files, and their lengths afterwards.
    fn checked(files: &[Vec<u8>]) -> (Option<PathBuf>, Vec<usize>) {
        let database = tempfile::TempDir::new().unwrap();
        let path = |number: usize| database.path().join(format!("{number:06}.log"));
        files.iter().enumerate().for_each(|(number, log)| fs::write(path(number), log).unwrap());
        let corruption = check(database.path()).unwrap().map(|corruption| corruption.file.file_name().unwrap().into());
        (corruption, (0..files.len()).map(|number| fs::read(path(number)).unwrap().len()).collect())
    }

    #[test]
    fn room_is_cut_off_each_file_unless_the_next_one_says_that_records_were_there() {
        let whole = numbered(&[&[1, 3], &[2], &[1, 1]]);
        let lengths: Vec<usize> = whole.iter().map(Vec::len).collect();
        let with_room: Vec<Vec<u8>> = whole.iter().map(|log| [&log[..], &vec![0; 2 * BLOCK]].concat()).collect();
        assert_eq!(checked(&whole), (None, lengths.clone()));
        assert_eq!(checked(&with_room), (None, lengths));
        for lost in 0..3 {
            let mut files = with_room.clone();
            let last = numbered(&[&[1]])[0].len();
            let end = whole[lost].len();
            files[lost][end - last..].fill(0);
            let (corruption, _) = checked(&files);
            // At the end of the newest nothing tells a lost record from one that was never written.
            let expected = (lost < 2).then(|| PathBuf::from(format!("{lost:06}.log")));
            assert_eq!(corruption, expected, "{lost}");
        }
        // A file that was begun and has no record yet.
        let begun = [with_room[0].clone(), vec![0; 100]];
        assert_eq!(checked(&begun), (None, vec![whole[0].len(), 0]));
    }

    #[test]
    fn only_the_newest_file_that_was_written_may_end_torn() {
        let whole = numbered(&[&[1, 3], &[2]]);
        let torn = |log: &[u8]| [&log[..log.len() - 5], &[0; 100]].concat();
        let first = whole[0].len() / 2;
        assert_eq!(checked(&[torn(&whole[0])]), (None, vec![first]));
        for next in [torn(&whole[1]), whole[1].clone(), vec![0; 100]] {
            let (corruption, _) = checked(&[torn(&whole[0]), next]);
            assert_eq!(corruption, Some("000000.log".into()));
        }
    }

    #[test]
    fn a_corrupted_record_before_a_torn_one_is_corruption_and_a_message_that_looks_like_a_record_is_none() {
        let (mut log, last) = records();
        log.truncate(last + 200);
        log[last - 108] ^= 1;
        assert_eq!(tail_of(&log), Tail::Corrupted(last as u64 - 2 * 107));
        // A message that holds a log file: its records have been written long ago, or by another database.
        for number in [1, 1 << 40] {
            let (mut log, _) = records();
            let end = log.len();
            let mut message = batch(11, 100);
            put(&mut message, FULL, &batch(number, 100));
            put(&mut log, FULL, &message);
            log[end + 50] ^= 1;
            assert_eq!(tail_of(&log), Tail::Torn(end as u64), "{number}");
        }
    }
}
