//! AMQP 1.0 addresses, MQTT topics, stream offsets, ages and expirations.

#![no_main]

use warren_proto::amqp10::address::{Address, MAX_NAME, of_queue};
use warren_proto::message::parse_expiration;
use warren_proto::mqtt::topic::{self, Translation};
use warren_proto::stream::{OffsetSpec, parse_age};

libfuzzer_sys::fuzz_target!(|text: &str| {
    let _ = (Address::parse(text), OffsetSpec::parse(text, 1 << 40), parse_age(text), parse_expiration(text));
    let (filter, name) = text.split_once(' ').unwrap_or((text, text));
    let pattern = Translation::Sparkplug.key(filter);
    let key = Translation::Sparkplug.key(name);
    assert!(!Translation::Sparkplug.topic(name).contains(['+', '#', '\0']));
    if topic::is_filter(filter) && topic::is_name(name) && topic::matches(&pattern, key.as_bytes()) {
        assert!(topic::routes(&pattern, key.as_bytes()));
    }
    if (1..=MAX_NAME).contains(&text.len()) {
        assert_eq!(Address::parse(&of_queue(text)).expect("every queue has an address").route(), ("", text));
    }
});
