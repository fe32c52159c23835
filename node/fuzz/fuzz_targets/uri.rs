//! The URIs of shovels, federation upstreams and the command line. Nothing is dialled.

#![no_main]

use warren_client::{Uri, redact, redact_uri};

libfuzzer_sys::fuzz_target!(|text: &str| {
    let _ = (Uri::parse_lazy(text).map(|uri| uri.to_string()), redact(text));
    assert!(!redact_uri(&format!("amqp://{text}")).contains(['@', '?']));
});
