//! WebSocket frames, compressed or not, give the same payload however they are split into reads.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| warren_connection::websocket::fuzzing::frames(data));
