//! The unfinished flows in an MQTT session's record: refused, or flows that are written again as they were read.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| warren_mqtt::fuzzing::flows(data));
