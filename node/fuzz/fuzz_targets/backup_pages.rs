//! A backup's file of pages: one that is accepted is the one that its summary describes.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| warren_backup::fuzzing::page_file(data));
