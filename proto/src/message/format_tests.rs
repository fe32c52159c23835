//! The stored formats, byte for byte.

use super::*;
use crate::amqp091::{FieldTable, Properties};

const PERSISTENT: &[u8] = b"\x10\0\x02";

fn published(format: Format, properties: &[u8], has_bcc: bool) -> Message {
    Message::published(format, &mut BytesMut::new(), "e", b"k", properties, has_bcc, Bytes::from_static(b"b"))
}

#[test]
fn every_format_is_written_and_read_as_documented() {
    let annotated =
        published(Format::Annotated, PERSISTENT, true).with_annotations(&FieldTable::new().with("x-a", true));
    let cases: [(Message, &[u8], &[u8]); 5] = [
        (published(Format::Legacy, PERSISTENT, false), b"\x01\x01", b""),
        (Message::dead_lettered("e", b"k", PERSISTENT, Bytes::from_static(b"b")), b"\x02\x01", b""),
        (published(Format::Legacy, PERSISTENT, true), b"\x03\x01", b""),
        (published(Format::Annotated, PERSISTENT, false), b"\x04\x01\x01", b""),
        (annotated, b"\x04\x01\x0d", b"\0\0\0\x06\x03x-at\x01"),
    ];
    for (message, start, end) in cases {
        let stored = Bytes::from([start, b"\x01e\0\x01k\0\0\0\x03", PERSISTENT, end, b"b"].concat());
        assert_eq!(Message::parse(stored.clone()).as_ref(), Ok(&message));
        assert_eq!(
            (message.exchange(), message.routing_key(), message.content()),
            ("e", &b"k"[..], Content::Amqp091(PERSISTENT))
        );
        assert!(message.is_persistent());
        for len in 0..message.meta_size() {
            assert_eq!(Message::parse(stored.slice(..len)), Err(MessageError::Truncated));
        }
    }
}

#[test]
fn unknown_flags_and_corrupt_annotations_are_refused() {
    let parse = |stored| Message::parse(Bytes::from_static(stored));
    assert_eq!(parse(b"\x04\x01\x10\0\0\0\0\0\0\x02\0\0"), Err(MessageError::Format(4)));
    assert_eq!(parse(b"\x04\x01\x08\0\0\0\0\0\0\x02\0\0\0\0\0\x01\x09"), Err(MessageError::Head));
}

#[test]
fn durability_follows_the_delivery_mode() {
    for format in [Format::Legacy, Format::Annotated] {
        for delivery_mode in [None, Some(1), Some(2)] {
            let properties = Properties {
                content_type: "text/plain".try_into().ok(),
                headers: Some(FieldTable::new().with("a", true)),
                delivery_mode,
                priority: Some(2),
                ..Properties::default()
            };
            let message = published(format, PERSISTENT, false).with_property_block(&properties.to_bytes());
            assert_eq!(message.is_persistent(), delivery_mode == Some(2));
        }
    }
}

#[test]
fn a_message_without_a_delivery_mode_is_not_forwarded_as_transient() {
    let forwarded = |message: Message| {
        let mut out = BytesMut::new();
        message.write_forwarded_amqp10_prefix(&mut out);
        out.extend_from_slice(message.body());
        crate::amqp10::Sections::locate(&out).unwrap().header.durable
    };
    let blocks = [PropertiesRef::EMPTY.block(), b"\x10\0\x01", PERSISTENT];
    let messages = blocks.map(|block| published(Format::Annotated, block, false));
    assert_eq!(messages.map(forwarded), [None, Some(false), Some(true)]);
}

#[test]
fn consumers_see_only_the_x_annotations_and_no_bcc() {
    let headers = FieldTable::new().with("own", true).with("BCC", true).with("x-a", "forged");
    let properties = Properties { headers: Some(headers), priority: Some(1), ..Properties::default() };
    let annotations =
        FieldTable::new().with("x-a", "real").with(annotations::PRIORITY, 7_i64).with(annotations::TTL, 5_i64);
    let message = published(Format::Annotated, &properties.to_bytes(), true)
        .with_annotations(&annotations)
        .readdressed("other", b"key");
    assert_eq!((message.priority(), message.expiration_ms()), (Some(7), Some(5)));
    assert_eq!(message.header("x-a").unwrap().as_long_str(), Some(&b"real"[..]));
    assert!(message.header(annotations::TTL).is_none());
    let mut block = BytesMut::new();
    message.write_delivered_properties(DeliveryCounts::default(), &mut block);
    let delivered = PropertiesRef::parse(&block).unwrap().to_properties().unwrap();
    assert_eq!(delivered.headers, Some(FieldTable::new().with("own", true).with("x-a", "real")));
}
