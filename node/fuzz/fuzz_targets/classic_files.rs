//! The files of the classic queues' store, corrupted or of arbitrary content under right checksums. A second start
//! finds the messages that the first one did.

#![no_main]

libfuzzer_sys::fuzz_target!(|script: &[u8]| {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    warren_classic_store::fuzzing::files(temporary.path(), script);
});
