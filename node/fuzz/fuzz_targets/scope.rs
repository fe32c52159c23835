//! An OAuth 2.0 scope grants only the permission that it names.

#![no_main]

libfuzzer_sys::fuzz_target!(|text: &str| warren_auth::fuzzing::scope(text));
