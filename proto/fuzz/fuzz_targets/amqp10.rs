//! Frames and messages from an AMQP 1.0 client.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    warren_proto_fuzz::amqp10::input(input);
});
