//! Finds a seed that exposes an injected defect, trying the recorded one first.

use std::fs::{self, File};
use std::io::Write;

const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/defect-seeds.txt");

/// A seed below `limit` for which `failure` reports a violation, and that violation.
///
/// Any change to the simulated code can make a recorded seed pass, so the search from 0 remains as the fallback. With
/// `WARREN_RECORD_SEEDS` set, a newly found seed is recorded under `name`.
pub(super) fn failing_seed(name: &str, limit: u64, failure: impl Fn(u64) -> Option<String>) -> (u64, String) {
    let lines = fs::read_to_string(RECORDED).unwrap();
    let recorded = lines.lines().rev().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    let found = recorded.into_iter().chain(0..limit).find_map(|seed| Some((seed, failure(seed)?)));
    let (seed, violation) = found.unwrap_or_else(|| panic!("{name} passes {limit} seeds"));
    if recorded != Some(seed) && std::env::var_os("WARREN_RECORD_SEEDS").is_some() {
        let mut file = File::options().append(true).open(RECORDED).unwrap();
        file.write_all(format!("{name} {seed}\n").as_bytes()).unwrap();
    }
    (seed, violation)
}
