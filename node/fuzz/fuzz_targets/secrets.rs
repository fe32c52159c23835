//! Encrypted configuration values, private keys in PEM, and the names in certificates.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let [kind, input @ ..] = data else { return };
    match kind % 3 {
        0 => warren::fuzzing::encrypted_term(input),
        1 => {
            let text = String::from_utf8_lossy(input);
            warren::fuzzing::encrypted_value(&text);
            warren_net::fuzzing::private_key(&text);
        }
        _ => warren_net::fuzzing::certificate(input),
    }
});
