//! A definitions file.

#![no_main]

use warren_broker::definitions::Document;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _ = Document::parse(data).map(Document::split);
});
