//! Frames and messages from an AMQP 1.0 client.
#![no_main]

#[path = "../../tests/amqp10_mutations/check.rs"]
mod check;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    check::input(input);
});
