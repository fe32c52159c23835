use bytes::BytesMut;
use proptest::prelude::*;

use super::topic::Translation;
use super::*;

const VERSIONS: [Version; 3] = [Version::V31, Version::V311, Version::V5];

#[test]
fn connect_round_trips_in_every_version() {
    let will = Will { qos: Qos::Two, retain: true, properties: Properties::default(), topic: "a/b", payload: b"bye" };
    for version in VERSIONS {
        let connect =
            Connect { version, will: Some(will), user_name: Some("u"), password: Some(b"p"), ..Connect::default() };
        let mut bytes = BytesMut::new();
        write::connect(&mut bytes, &connect);
        assert_eq!(Frame::split(&mut bytes, 100).unwrap().unwrap().connect(), Ok(connect));
    }
}

#[test]
fn the_flags_of_an_absent_will_are_ignored_only_in_mqtt_3() {
    for (version, flags_at, admitted) in
        [(Version::V31, 11, [true, true]), (Version::V311, 9, [false, true]), (Version::V5, 9, [false, false])]
    {
        for flag in [0x08, 0x10, 0x20] {
            let connect = Connect { version, ..Connect::default() };
            let mut bytes = BytesMut::new();
            write::connect(&mut bytes, &connect);
            bytes[flags_at] |= flag;
            let frame = Frame::split(&mut bytes, 100).unwrap().unwrap();
            assert_eq!([frame.connect(), frame.lenient_connect()].map(|read| read == Ok(connect)), admitted);
        }
    }
}

#[test]
fn an_oversized_packet_fails_before_its_body_arrives() {
    let split = |max| Frame::split(&mut BytesMut::from(&[0x30, 100][..]), max).map_err(|violation| violation.reason);
    assert_eq!((split(102), split(101)), (Ok(None), Err(Reason::PACKET_TOO_LARGE)));
}

#[test]
fn patterns_match_as_the_standard_says() {
    for (pattern, key) in [("a.#", "a"), ("+.+", ".a"), ("a.+", "a."), ("$x.#", "$x.b"), ("*", "*")] {
        assert!(topic::matches(pattern, key.as_bytes()), "{pattern} {key}");
    }
    for (pattern, key) in [("a.+", "a"), ("+", "a.b"), ("#", "$x"), ("+.b", "$x.b"), ("*", "a")] {
        assert!(!topic::matches(pattern, key.as_bytes()), "{pattern} {key}");
    }
}

#[test]
fn an_exact_key_keeps_the_dots_within_levels() {
    for (translation, topic, key) in [
        (Translation::Plain, "a/1.5", "a.1/5"),
        (Translation::Plain, "spBv1.0/g", "spBv1/0.g"),
        (Translation::Sparkplug, "spBv1.0/g/10.0.0.1", "spBv1___0.g.10/0/0/1"),
    ] {
        assert_eq!((&*translation.exact_key(topic), &*translation.exact_topic(key)), (key, topic));
        assert_eq!(key.replace('/', "."), translation.key(topic));
    }
}

#[test]
fn a_wildcard_of_a_stored_pattern_covers_a_whole_level() {
    for pattern in ["a.+.+", "a.1.5.+", "a.+.x.y", "a.1.5.#", "+.+.+.#"] {
        assert!(topic::may_match(pattern, b"a.1/5.x/y"), "{pattern}");
    }
    for pattern in ["a.+", "a.1.+.+", "a.+.x", "a.*.+", "a.+.+.+"] {
        assert!(!topic::may_match(pattern, b"a.1/5.x/y"), "{pattern}");
    }
}

#[test]
fn keys_translate_to_valid_topics() {
    assert_eq!(Translation::Plain.topic("a.+.#.*"), "a/%2B/%23/*");
    assert_eq!(Translation::Sparkplug.key("spBv1.0/g/n"), "spBv1___0.g.n");
    assert_eq!(Translation::Sparkplug.topic("spBv1___0.g.n"), "spBv1.0/g/n");
}

proptest! {
    #[test]
    fn a_publish_is_complete_with_its_last_byte(topic in "[a-zé/]{1,80}", len in 0..20_000_usize, version in 0..3_usize) {
        let payload = vec![7; len];
        let version = VERSIONS[version];
        let publish = Publish { qos: Qos::One, packet_id: 9, topic: &topic, payload: &payload, ..Publish::default() };
        let mut whole = BytesMut::new();
        let mut input = BytesMut::new();
        write::publish_head(&mut whole, version, &publish);
        whole.extend_from_slice(&payload);
        prop_assert_eq!(whole.len(), write::publish_size(version, &publish));
        for byte in whole {
            prop_assert_eq!(Frame::split(&mut input, usize::MAX), Ok(None));
            input.extend_from_slice(&[byte]);
        }
        let frame = Frame::split(&mut input, usize::MAX).unwrap().unwrap();
        prop_assert_eq!(frame.packet(version), Ok(Packet::Publish(publish)));
    }
}
