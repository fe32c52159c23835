//! JSON Lines of messages. What an import accepts is exported as a line that gives the same message again.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| warren_backup::fuzzing::message_lines(data));
