use bytes::{Bytes, BytesMut};

use crate::amqp10::{Encoded, Sections, Value};
use crate::amqp091::{Properties, ShortStr};
use crate::message::{DeliveryCounts, Format, Message, MqttAttributes, MqttEnvelope, Record};
use crate::mqtt::topic::Translation;
use crate::table::{FieldTable, FieldValue};

fn keys(key: &str) -> FieldValue {
    FieldValue::Array(vec![FieldValue::text(key)])
}

fn published(headers: FieldTable) -> Message {
    let cluster_id = Some(ShortStr::from_static("east"));
    let block = Properties { headers: Some(headers), cluster_id, ..Properties::default() }.to_bytes();
    Message::with_bcc(&mut BytesMut::new(), "e", b"k", &block, Bytes::from_static(b"body"))
}

fn record_of(message: &Message) -> BytesMut {
    let mut record = BytesMut::new();
    message.write_amqp10_prefix(false, DeliveryCounts::default(), &mut record);
    record.extend_from_slice(message.body());
    record
}

fn read(record: &[u8]) -> Message {
    Message::parse(Record::parse(record).container("s", 0, &mut BytesMut::new())).unwrap()
}

fn user_properties(message: &Message) -> Vec<(String, String)> {
    let mut encoded = Vec::new();
    message.write_mqtt_properties("e", Translation::Plain, &mut encoded);
    crate::mqtt::Properties(&encoded).user().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[test]
fn a_stream_returns_every_header_but_bcc() {
    let price = FieldValue::Decimal { scale: 2, value: 150 };
    let headers = FieldTable::new()
        .with("plain", "text")
        .with("table", FieldTable::new().with("list", keys("a")))
        .with("price", price.clone())
        .with("bytes", FieldValue::ByteArray(Bytes::from_static(b"raw")))
        .with("x-prices", FieldValue::Array(vec![price]))
        .with("x-exchange", "mine")
        .with("x-routing-key", "mine too")
        .with("x-basic-headers", "no table")
        .with("CC", keys("copy"));
    let record = record_of(&published(headers.clone().with("BCC", keys("secret"))));
    assert!(!record.windows(6).any(|bytes| bytes == b"secret"));

    // The second record is that of a message that was moved from one stream to another.
    for record in [record_of(&read(&record)), record] {
        let message = read(&record).into_amqp091();
        let got = message.properties().to_properties().unwrap();
        assert_eq!((message.exchange(), got.cluster_id), ("e", Some(ShortStr::from_static("east"))));
        let mut got = got.headers.unwrap();
        got.remove("x-stream-offset");
        assert_eq!(got.sorted(), headers.sorted());
    }
}

#[test]
fn the_subject_and_the_expiry_time_pass_through_amqp_0_9_1() {
    let headers =
        FieldTable::new().with(super::SUBJECT_HEADER, "order").with(super::EXPIRY_HEADER, 1_700_000_000_123_i64);
    let record = record_of(&published(headers.clone()));
    let sections = Sections::parse(&record).unwrap();
    assert_eq!(sections.properties().subject, Value::String(b"order"));
    assert_eq!(sections.properties().absolute_expiry_time, Value::Timestamp(1_700_000_000_123));
    assert!(headers.iter().all(|(name, _)| sections.annotations.get(name).is_none()));

    let back = read(&record).into_amqp091().headers().unwrap().to_table().unwrap();
    assert!(headers.iter().all(|(name, value)| back.get(name) == Some(value)), "{back:?}");
}

#[test]
fn plain_headers_need_no_annotation() {
    let record = record_of(&published(FieldTable::new().with("n", 1_i64).with("x-list", keys("a"))));
    assert_eq!(Sections::parse(&record).unwrap().annotations.get("x-basic-headers"), None);
}

#[test]
fn the_annotation_of_a_publisher_supplies_no_routing_keys() {
    let forged = FieldTable::new().with("CC", keys("a")).with("BCC", keys("b")).with("list", keys("c")).to_bytes();
    let encoded = Encoded::new(Value::Binary(&forged)).into_bytes();
    let message = read(&record_of(&published(FieldTable::new()))).modified([(&b"x-basic-headers"[..], &encoded[..])]);
    let headers = message.into_amqp091().headers().unwrap().to_table().unwrap();
    assert_eq!(headers, FieldTable::new().with("list", keys("c")));
}

#[test]
fn the_annotations_of_modified_keep_their_types_on_an_amqp_0_9_1_message() {
    let block = Properties::default().to_bytes();
    let plain = Message::published(Format::Annotated, &mut BytesMut::new(), "e", b"k", &block, false, Bytes::new());
    let modify = |message: &Message, value: Value<'_>| {
        message.modified([(&b"x-note"[..], &Encoded::new(value).into_bytes()[..])])
    };
    let assert_note = |message: &Message, expected: Value<'_>| {
        assert_eq!(Sections::parse(&record_of(message)).unwrap().annotations.get("x-note"), Some(expected));
    };

    // Each outcome replaces the one before, also where both give the same header.
    let mut message = plain;
    for value in [
        Value::Timestamp(1_700_000_000_123),
        Value::Uuid([7; 16]),
        Value::Ulong(5),
        Value::Binary(b"\xff"),
        Value::Symbol(b"late"),
        Value::String(b"late"),
    ] {
        message = modify(&message, value);
        assert_note(&message, value);
        let headers = message.clone().into_amqp091().headers().unwrap().to_table().unwrap();
        assert_eq!(headers, FieldTable::new().with("x-note", value.to_header()));
    }

    let replaced = modify(&message, Value::Symbol(b"late")).with_headers(&[("x-note", FieldValue::text("other"))]);
    assert_note(&replaced, Value::String(b"other"));
}

#[test]
fn values_that_only_amqp_1_0_has_become_text() {
    for (mut encoded, expected) in [
        (&b"\x80\xff\xff\xff\xff\xff\xff\xff\xff"[..], FieldValue::text("18446744073709551615")),
        (b"\x83\xff\xff\xff\xff\xff\xff\xf8\x30", FieldValue::text("-2")),
        (b"\x73\0\0\0\xe9", FieldValue::text("é")),
        (b"\x74\xb1\x80\0\x96", FieldValue::text("-150e-2")),
        (b"\x74\x6c\xb8\x96\x7f", FieldValue::text("9999999e0")),
        (b"\x84\x31\xc0\0\0\0\0\0\x01", FieldValue::text("1e0")),
        (b"\0\xa3\x01d\xa1\x01v", FieldValue::text("v")),
        (b"\xc1\x04\x02\x54\x07\x41", FieldTable::new().with("7", true).into()),
    ] {
        assert_eq!(Value::read(&mut encoded).unwrap().to_header(), expected);
    }
}

#[test]
fn an_mqtt_subscriber_gets_every_header_but_bcc() {
    let long = "é".repeat(40_000);
    let headers = FieldTable::new().with("list", keys("a")).with("BCC", keys("secret")).with("long", &*long);
    let expected = [("list", r#"["a"]"#), ("long", &long[..65_534]), ("long", &long[65_534..])];
    assert_eq!(user_properties(&published(headers)), expected.map(|(name, value)| (name.into(), value.into())));
}

#[test]
fn an_mqtt_subscriber_gets_no_character_that_it_may_refuse() {
    let headers = FieldTable::new().with("a\tb", "é\n\u{1ffff}").with("list", keys("\u{7f}"));
    let expected = [(r"a\u0009b", r"é\u000a\ud83f\udfff"), ("list", r#"["\u007f"]"#)];
    assert_eq!(user_properties(&published(headers)), expected.map(|(name, value)| (name.into(), value.into())));
}

#[test]
fn a_topic_holds_only_while_the_message_has_its_routing_key() {
    let publish = |topic| {
        let envelope = MqttEnvelope {
            exchange: "e",
            translation: Translation::Plain,
            topic,
            attributes: MqttAttributes::default(),
            properties: crate::mqtt::Properties::default(),
            client_id: None,
        };
        Message::parse(Message::from_mqtt(&envelope, Bytes::new(), || 0).head().clone()).unwrap()
    };
    for (topic, exact) in [("a/1.5", "a.1/5"), ("a/1/5", "a.1.5")] {
        let message = publish(topic);
        assert_eq!((message.routing_key_str(), message.exact_mqtt_key()), ("a.1.5", Some(exact.as_bytes())));
        assert_eq!(message.mqtt_topic(Translation::Plain), topic);
        assert_eq!(message.readdressed("e", b"b.1.5").exact_mqtt_key(), None);
    }
}
