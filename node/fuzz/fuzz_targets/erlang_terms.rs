//! Settings in Erlang's terms, read as a file and as arguments, and their translation.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| warren::fuzzing::erlang_terms(data));
