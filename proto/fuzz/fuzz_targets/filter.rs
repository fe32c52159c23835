//! SQL and property filters, applied to any message. The first line is the filter.

#![no_main]

use libfuzzer_sys::fuzz_target;
use warren_proto::amqp10::filter::Filter;
use warren_proto::amqp10::{Sections, Value};

fuzz_target!(|data: &[u8]| {
    let mut parts = data.splitn(2, |byte| *byte == b'\n');
    let (mut filter, message) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let mut filters = Vec::from_iter(str::from_utf8(filter).map(Filter::sql));
    if let Ok(Value::Map(map)) = Value::read(&mut filter) {
        filters.extend([Filter::properties(map), Filter::application_properties(map)]);
    }
    for filter in filters.into_iter().flatten() {
        filter.matches(&Sections::locate(message).unwrap_or_default(), 0);
    }
});
