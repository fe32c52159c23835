//! A PROXY protocol header is read to its last byte and no further.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| warren_net::fuzzing::proxy_header(data));
