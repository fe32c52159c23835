//! Entry points through which the fuzz targets in `node/fuzz` reach private code.

use crate::flows::Flows;

/// The unfinished flows in an MQTT session's record: refused, or flows that are written again as they were read.
pub fn flows(data: &[u8]) {
    if let Some(flows) = Flows::decode(data) {
        let written = flows.encode();
        assert_eq!(Flows::decode(&written).expect("what was written can be read").encode(), written);
    }
}
