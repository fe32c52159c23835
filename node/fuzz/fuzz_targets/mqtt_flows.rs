//! The unfinished flows in an MQTT session's record: refused, or flows that are written again as they were read.

#![no_main]

#[allow(dead_code)]
#[path = "../../frontends/mqtt/src/flows.rs"]
mod flows;

use flows::Flows;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    if let Some(flows) = Flows::decode(data) {
        let written = flows.encode();
        assert_eq!(Flows::decode(&written).expect("what was written can be read").encode(), written);
    }
});
