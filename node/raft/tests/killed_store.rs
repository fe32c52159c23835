//! The log store under `kill -9` and power cuts: what a write has acknowledged is there afterwards, all of it and in
//! order.
//!
//! A child process writes a history that is a function of the step's number, and prints the number of every step whose
//! write has returned. The parent kills it, throws away or garbles what no sync covered, opens the store and compares
//! it with a model of the same history: it must stand at the last acknowledged step, or at the one that was being
//! written.
//!
//! It may also damage files. The store must then fail the reads of some entries and list them, return no wrong
//! one, and equal the model again once it has been given copies.

#![allow(clippy::disallowed_methods, reason = "tests use real files, sockets and threads")]

mod history;

use std::fs;
use std::io::{BufRead, BufReader, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use warren_raft::log_store::{Entry, LogStore, StoreError};
use warren_raft::storage::{Database, RocksStore};

use history::{Model, Random, open, try_open};

/// The child's directory and the number of the step it begins with.
const CHILD: &str = "WARREN_KILLED_STORE";

/// The newest file of the write-ahead log that has records, and where they end.
fn newest_log(dir: &Path) -> Option<(PathBuf, u64)> {
    let files = fs::read_dir(dir).unwrap().map(|e| e.unwrap().path());
    let logs = files.filter(|path| path.extension().is_some_and(|e| e == "log"));
    let ends = logs.filter_map(|path| fs::read(&path).ok().map(|log| (path, last_record(&log, 0).end as u64)));
    ends.filter(|(_, end)| *end > 0).max()
}

#[test]
#[ignore = "the child of another test"]
fn writes_until_it_is_killed() {
    let Ok(argument) = std::env::var(CHILD) else {
        return;
    };
    let (begin, dir) = argument.split_once(' ').unwrap();
    let begin = begin.parse::<u64>().unwrap();
    let dir = Path::new(dir);
    let mut model = Model::default();
    (1..begin).for_each(|n| drop(model.step(n)));
    let store = open(dir);
    let mut out = std::io::stdout();
    for n in begin..u64::MAX {
        let step = model.step(n);
        if let Some((group, snapshot, entries)) = step.staged {
            store.stage(group, snapshot, &entries).unwrap();
        }
        store.write(&step.writes).unwrap();
        // A replacement changes nothing that can be read, at whichever moment it is killed. It comes before the
        // report, so that no power cut undoes it once upkeep has relied on it.
        if let Some((group, me, log)) = model.logs().nth(n as usize % 8) {
            store.replace(group, me, &log.values().step_by(7).cloned().collect::<Vec<_>>()).unwrap();
        }
        let (log, length) = newest_log(dir).unwrap();
        writeln!(out, "done {n} {length} {}", log.display()).unwrap();
        out.flush().unwrap();
        store.make_room();
        if step.upkeep {
            store.maintain().unwrap();
        }
    }
}

fn child(dir: &Path, begin: u64) -> Child {
    Command::new(std::env::current_exe().unwrap())
        .args(["--ignored", "--exact", "--nocapture", "writes_until_it_is_killed"])
        .env(CHILD, format!("{begin} {}", dir.display()))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Runs the child from step `begin` on, kills it at a random moment, and returns its last acknowledged step and where
/// the records of the log file ended then.
fn killed(dir: &Path, begin: u64, random: &mut Random) -> Option<(u64, PathBuf, u64)> {
    let mut child = child(dir, begin);
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut last: Option<(u64, PathBuf, u64)> = None;
    let note = |line: String, last: &mut Option<(u64, PathBuf, u64)>| {
        if let Some(rest) = line.strip_prefix("done ") {
            let mut parts = rest.splitn(3, ' ');
            let mut next = || parts.next().unwrap();
            let n = next().parse().unwrap();
            let length = next().parse().unwrap();
            *last = Some((n, PathBuf::from(next()), length));
        }
    };
    // Now and then it dies while it opens the store.
    let steps = if random.below(4) == 0 { 0 } else { 1 + random.below(120) };
    while steps > 0 && last.as_ref().is_none_or(|(n, ..)| *n < begin + steps) {
        note(lines.next().expect("the child goes on until it is killed").unwrap(), &mut last);
    }
    std::thread::sleep(Duration::from_micros(random.below(if steps == 0 { 60_000 } else { 3_000 })));
    child.kill().unwrap();
    // It may have acknowledged more; a last line may be cut short.
    let rest: Vec<String> = lines.map_while(Result::ok).collect();
    for line in rest {
        if line.starts_with("done ") && line.ends_with(".log") {
            note(line, &mut last);
        }
    }
    child.wait().unwrap();
    last
}

/// Where the last record is of those from `at` on. Every record is synced before the next is written, so a power cut
/// reaches no other, whatever the child had come to report.
fn last_record(log: &[u8], mut at: usize) -> Range<usize> {
    const BLOCK: usize = 32 << 10;
    const HEADER: usize = 7;
    let mut last = at..at;
    loop {
        let left = BLOCK - at % BLOCK;
        if left < HEADER {
            at += left;
        }
        // The end of the file, or zeroes in place of a header.
        let Some(header) = log.get(at..at + HEADER).filter(|header| header[6] != 0) else { return last };
        // A full fragment, or the first of several.
        if matches!(header[6], 1 | 2) {
            last.start = at;
        }
        at += HEADER + usize::from(u16::from_le_bytes([header[4], header[5]]));
        last.end = at.min(log.len());
    }
}

/// A power cut: of the write after the last sync, anything may be missing or different.
fn cut_power(dir: &Path, acknowledged: &Path, synced: u64, random: &mut Random) {
    let Some((log, end)) = newest_log(dir) else {
        return;
    };
    // The store begins the next file only after it has synced this one.
    let names = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    if names.filter(|path| path.extension() == log.extension()).any(|path| path > log) {
        return;
    }
    // A newer file than that has nothing in it that was acknowledged.
    let synced = if log == acknowledged { synced } else { 0 };
    if synced >= end {
        return;
    }
    let mut bytes = fs::read(&log).unwrap();
    let torn = last_record(&bytes, synced as usize);
    let from = torn.start + random.below(torn.len() as u64) as usize;
    match random.below(3) {
        0 => bytes.truncate(from),
        1 => bytes[from..].fill(0),
        _ => bytes[from] ^= 1 << random.below(8),
    }
    fs::write(&log, bytes).unwrap();
}

/// The files of a store whose names `is_wanted` accepts, and that are not empty, in order.
fn files(dir: &Path, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let all = fs::read_dir(dir).unwrap().map(|file| file.unwrap());
    let wanted =
        all.filter(|file| is_wanted(&file.file_name().to_string_lossy()) && file.metadata().unwrap().len() > 0);
    let mut paths: Vec<_> = wanted.map(|file| file.path()).collect();
    paths.sort();
    paths
}

fn flip_a_bit(file: &Path, random: &mut Random) {
    let mut bytes = fs::read(file).unwrap();
    let at = random.below(bytes.len() as u64) as usize;
    bytes[at] ^= 1 << random.below(8);
    fs::write(file, bytes).unwrap();
}

/// Checks what a damaged store reads and lists, and replaces that. Returns the number of damaged entries.
fn repair(store: &RocksStore, model: &Model, random: &mut Random) -> usize {
    let mut count = 0;
    for (group, me, log) in model.logs() {
        let mut listed = Vec::new();
        let mut next = Some(0);
        while let Some(from) = next {
            let verified = store.verify(group, from, 1 + random.below(20_000)).unwrap();
            listed.extend(verified.damaged);
            next = verified.next;
        }

        // A scan also fails on a damaged block between two entries, so it may list more.
        for entry in log.values() {
            match store.read(group, &[entry.index]) {
                Ok(read) => assert_eq!(read, [Some(entry.clone())]),
                Err(StoreError::Corrupt(_)) => assert!(listed.contains(&(entry.index, entry.term)), "{listed:?}"),
                Err(error) => panic!("{error}"),
            }
        }

        let copies: Vec<Entry> = listed.iter().map(|(index, _)| log[index].clone()).collect();
        assert_eq!(store.replace(group, me, &copies).unwrap(), copies.len() as u64);
        count += copies.len();
    }
    count
}

/// Damages a table file in a copy of the store, and blob files in the store itself, which the next rounds go on with.
fn survives_damage(dir: &Path, model: &Model, random: &mut Random) -> usize {
    let copy = TempDir::new().unwrap();
    for file in files(dir, |_| true) {
        fs::copy(&file, copy.path().join(file.file_name().unwrap())).unwrap();
    }
    let tables = files(copy.path(), |name| name.ends_with(".sst"));
    if let Some(table) = tables.iter().max_by_key(|table| fs::metadata(table).unwrap().len()) {
        flip_a_bit(table, random);
        // Damage to records, to snapshots or to a file's index is damage to the database, which is refused.
        let has_its_state = |store: &RocksStore| {
            store.groups().is_ok() && model.logs().all(|(group, ..)| store.snapshot(group).is_ok())
        };
        match try_open(copy.path()) {
            Ok(store) if has_its_state(&store) => {
                repair(&store, model, random);
                assert_eq!(&Model::of(&store), model);
            }
            Ok(_) | Err(StoreError::Corrupt(_)) => {}
            Err(error) => panic!("{error}"),
        }
    }

    for blobs in files(dir, |name| name.starts_with("blob-")) {
        match random.below(6) {
            0 => fs::remove_file(blobs).unwrap(),
            1 => {
                let bytes = fs::read(&blobs).unwrap();
                fs::write(blobs, &bytes[..random.below(bytes.len() as u64) as usize]).unwrap();
            }
            2 | 3 => flip_a_bit(&blobs, random),
            _ => {}
        }
    }
    let store = open(dir);
    let damaged = repair(&store, model, random);
    assert_eq!(&Model::of(&store), model);
    damaged
}

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Kill,
    PowerCut,
    DamagedFiles,
}

fn survives(rounds: u64, fault: Fault) {
    let mut damaged = 0;
    let dir = TempDir::new().unwrap();
    let mut model = Model::default();
    let mut at = 0;
    let mut acknowledged = 0;
    let mut more = 0;
    for round in 0..rounds {
        let random = &mut Random::new(1000 * fault as u64 + round);
        let last = killed(dir.path(), at + 1, random);
        if let (Fault::PowerCut, Some((_, log, length))) = (fault, &last) {
            cut_power(dir.path(), log, *length, random);
        }
        let done = last.map_or(at, |(n, ..)| n);
        (at + 1..=done).for_each(|n| drop(model.step(n)));
        acknowledged += done - at;
        at = done;
        let found = Model::of(&open(dir.path()));
        if found != model {
            // The write that was under way.
            at += 1;
            model.step(at);
            more += 1;
            assert_eq!(found, model, "round {round}: neither step {} nor step {at}", at - 1);
        }
        if fault == Fault::DamagedFiles {
            damaged += survives_damage(dir.path(), &model, random);
        }
    }
    println!("{acknowledged} acknowledged, {more} more found, {damaged} damaged");
    assert!(acknowledged > rounds);
    assert_eq!(damaged > 0, fault == Fault::DamagedFiles);
}

#[test]
fn what_was_acknowledged_survives_being_killed() {
    survives(12, Fault::Kill);
}

#[test]
fn what_was_acknowledged_survives_power_cuts() {
    survives(12, Fault::PowerCut);
}

#[test]
fn damaged_entries_are_listed_and_replaced_between_kills() {
    survives(8, Fault::DamagedFiles);
}
