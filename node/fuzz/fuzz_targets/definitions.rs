//! A definitions file.

#![no_main]

#[allow(dead_code)]
#[path = "../../broker/src/definitions_document.rs"]
mod definitions_document;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _ = definitions_document::Document::parse(data).map(definitions_document::Document::split);
});
