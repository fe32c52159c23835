//! Arbitrary bytes are an error, or a term that survives the canonical encoding in which tables hold it.

#![no_main]

use libfuzzer_sys::fuzz_target;
use warren_migrate::erlang::{decode, encode};

fuzz_target!(|data: &[u8]| {
    if let Ok((term, _)) = decode(data) {
        assert!(!term.to_typed_json().is_null());
        assert_eq!(decode(&encode(&term)), Ok((term, 0)));
    }
});
