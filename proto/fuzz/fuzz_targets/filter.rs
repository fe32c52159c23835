//! SQL filters, property filters and JMS selectors, applied to any message. The first line is the filter.

#![no_main]

use libfuzzer_sys::fuzz_target;
use warren_proto::amqp10::filter::{Filter, Selector};
use warren_proto::amqp10::{Sections, Value};
use warren_proto::table::TableRef;

fuzz_target!(|data: &[u8]| {
    let mut parts = data.splitn(2, |byte| *byte == b'\n');
    let mut filter = parts.next().unwrap_or_default();
    let message = parts.next().unwrap_or_default();
    if let Ok(Ok(selector)) = str::from_utf8(filter).map(Selector::parse) {
        selector.matches(|name| TableRef::new(message).get(name));
    }
    let mut filters = Vec::from_iter(str::from_utf8(filter).map(Filter::sql));
    if let Ok(Value::Map(map)) = Value::read(&mut filter) {
        filters.extend([Filter::properties(map), Filter::application_properties(map)]);
    }
    for filter in filters.into_iter().flatten() {
        filter.matches(&Sections::locate(message).unwrap_or_default(), 0);
    }
});
