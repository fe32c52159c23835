//! The simulation as part of every test run: many seeds, those that failed once, and proof that defects are found.
//!
//! `warren-sim run` runs more seeds, `warren-sim replay` one of them again.

mod defects;
#[path = "../../../../node/raft/tests/history/mod.rs"]
#[allow(dead_code, reason = "only the real store is damaged")]
mod history;
mod replays;
mod seeds;
mod stores;
