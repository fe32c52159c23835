//! Configuration files in any encoding, with each value read as every type, `rabbitmq-env.conf` and `enabled_plugins`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, data).expect("it can be written");
    warren::fuzzing::config_file(file.path());
});
