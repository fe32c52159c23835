//! A block of the classic queues' store is rejected, or keeps a live message through compaction.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| warren_classic_store::fuzzing::record(data));
