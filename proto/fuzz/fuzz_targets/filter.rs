//! SQL and property filters, applied to any message.

#![no_main]

use libfuzzer_sys::fuzz_target;
use warren_proto::amqp10::filter::Filter;
use warren_proto::amqp10::{Sections, Value};

fuzz_target!(|input: (&str, &[u8], &[u8])| {
    let (sql, mut map, message) = input;
    let mut filters = vec![Filter::sql(sql)];
    if let Ok(Value::Map(map)) = Value::read(&mut map) {
        filters.extend([Filter::properties(map), Filter::application_properties(map)]);
    }
    for filter in filters.into_iter().flatten() {
        filter.matches(&Sections::locate(message).unwrap_or_default(), 0);
    }
});
