use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

use super::*;
use crate::amqp091::PropertiesRef;
use crate::message::{DeliveryCounts, Message};

const DATA: &[u8] = b"\0\x53\x75\xa0\x01d";
const VALUE: &[u8] = b"\0\x53\x77\x56\x01";
const HEADER: &[u8] = b"\0\x53\x70\xc0\x04\x02\x41\x50\x07";
const ANNOTATIONS: &[u8] = b"\0\x53\x72\xc1\x0c\x02\xa3\x03x-a\xe0\x04\x02\x50\x01\x02";
const PROPERTIES: &[u8] = b"\0\xa3\x14amqp:properties:list\xd0\0\0\0\x07\0\0\0\x01\xa1\x01i";
const APPLICATION: &[u8] = b"\0\x53\x74\xc1\x09\x02\xa1\x01n\x72\x7f\xc0\0\x01";
const FOOTER: &[u8] = b"\0\x53\x78\xc1\x01\0";

fn checked(mut bytes: &[u8]) -> Result<Value<'_>, DecodeError> {
    Value::decode(Value::read(&mut bytes)?)
}

#[test]
fn values_have_their_shortest_encoding() {
    let cases: [(Value<'_>, &[u8]); 8] = [
        (Value::Uint(0), b"\x43"),
        (Value::Uint(255), b"\x52\xff"),
        (Value::Uint(256), b"\x70\0\0\x01\0"),
        (Value::Ulong(1), b"\x53\x01"),
        (Value::Int(-128), b"\x54\x80"),
        (Value::Long(128), b"\x81\0\0\0\0\0\0\0\x80"),
        (Value::Symbol(b"s"), b"\xa3\x01s"),
        (Value::List(List::default()), b"\x45"),
    ];
    for (value, bytes) in cases {
        assert_eq!(Encoded::new(value).into_bytes(), bytes);
        assert_eq!(checked(bytes), Ok(value));
    }
}

#[test]
fn malformed_values_are_refused() {
    let cases: [&[u8]; 6] = [
        b"\x56\x02",
        b"\xc1\x02\x01\x40",
        b"\0\x53\x10",
        b"\x46",
        b"\xd0\0\0\0\x04\xff\xff\xff\xff",
        b"\xb0\xff\xff\xff\xff",
    ];
    for bytes in cases {
        assert!(checked(bytes).is_err(), "{bytes:?}");
    }
}

#[test]
fn nesting_and_zero_width_arrays_are_bounded() {
    let nested = |depth| (0..depth).fold(Encoded::new(true), |inner, _| Encoded::with(|out| write_list(out, [inner])));
    assert_eq!(nested(MAX_DEPTH).value().check(), Ok(()));
    assert_eq!(nested(MAX_DEPTH + 1).value().check(), Err(DecodeError::TooDeep));
    assert_eq!(checked(&[0; 100_000]), Err(DecodeError::Truncated));
    assert_eq!(checked(b"\xf0\0\0\0\x05\xff\xff\xff\xff\x40").unwrap().multiple().count(), 0);
}

#[test]
fn a_performative_may_have_a_symbolic_descriptor_and_omit_trailing_fields() {
    let (detach, _) = Performative::decode(b"\0\xa3\x10amqp:detach:list\xc0\x03\x01\x52\x07").unwrap();
    assert_eq!(detach, Performative::Detach(Detach { handle: 7, ..Detach::default() }));
    assert_eq!(Performative::decode(b"\0\x53\x16\xc0\x03\x01\x53\x07"), Err(DecodeError::Field("handle")));
}

#[test]
fn credit_is_counted_across_the_end_of_the_sequence() {
    let start = DeliveryCount(u32::MAX - 1);
    assert_eq!(start.plus(4).remaining(start, 10), 6);
    assert_eq!(start.plus(11).remaining(start, 10), 0);
    assert_eq!(start.plus(4).remaining(start, u32::MAX), i32::MAX as u32);
}

#[test]
fn a_transfer_frame_is_filled_exactly() {
    for len in 480..520 {
        let mut out = BytesMut::new();
        let fits = write_transfer(&mut out, 1, &Transfer::default(), len, 512);
        out.resize(out.len() + fits, 0);
        let frame = Frame::read(&mut &out[..], FrameKind::Amqp, 512).unwrap().unwrap();
        let (transfer, payload) = Performative::decode(frame.body).unwrap();
        assert_eq!(transfer, Performative::Transfer(Transfer { more: fits < len, ..Transfer::default() }));
        assert!(payload.len() == fits && (fits == len || out.len() == 512));
    }
}

#[test]
fn sections_must_be_in_order() {
    assert!(Sections::parse(&[HEADER, ANNOTATIONS, PROPERTIES, APPLICATION, DATA, DATA, FOOTER].concat()).is_ok());
    let bad: [&[&[u8]]; 7] = [
        &[PROPERTIES, HEADER, DATA],
        &[HEADER, HEADER, DATA],
        &[DATA, VALUE],
        &[VALUE, VALUE],
        &[DATA, FOOTER, DATA],
        &[HEADER, FOOTER],
        &[DATA; 10_001],
    ];
    for (case, sections) in bad.iter().enumerate() {
        assert!(Sections::parse(&sections.concat()).is_err(), "case {case}");
    }
}

fn stored(sections: &Sections<'_>) -> Bytes {
    let body = Bytes::copy_from_slice(sections.body);
    let message = Message::from_amqp10(&mut BytesMut::new(), "e", b"k", sections, body);
    [&message.head()[..], message.body()].concat().into()
}

#[test]
fn the_stored_form_is_as_documented() {
    let expected = [b"\x04\x02\x01\x01e\0\x01k\0\0\0\x09\0\x53\x70\xc0\x04\x02\x40\x50\x07", DATA].concat();
    assert_eq!(stored(&Sections::parse(&[HEADER, DATA].concat()).unwrap()), expected);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn an_accepted_message_can_be_delivered_by_both_protocols(edits in prop::collection::vec(any::<(usize, u8)>(), 0..3)) {
        let mut bytes = [HEADER, ANNOTATIONS, PROPERTIES, APPLICATION, DATA, FOOTER].concat();
        let len = bytes.len();
        edits.into_iter().for_each(|(at, byte)| bytes[at % len] = byte);
        let Ok(sent) = Sections::parse(&bytes) else { return Ok(()) };
        let message = Message::parse(stored(&sent)).unwrap().modified([(&b"x-b"[..], &b"\x41"[..])]);
        let mut out = BytesMut::new();
        message.write_amqp10_prefix(false, DeliveryCounts::default(), &mut out);
        out.extend_from_slice(message.body());
        let got = Sections::parse(&out).unwrap();
        prop_assert_eq!((got.bare, got.body), (sent.bare, sent.body));
        prop_assert_eq!(got.annotations.get("x-b"), Some(Value::Bool(true)));
        prop_assert!(PropertiesRef::parse(message.into_amqp091().property_block()).is_ok());
    }

    #[test]
    fn serial_numbers_follow_rfc_1982(start: u32, steps in 0..=i32::MAX, granted in 0..=i32::MAX) {
        macro_rules! check {
            ($($serial:ident),*) => {$(
                let first = $serial(start);
                let later = $serial(start).plus(steps as u32);
                prop_assert_eq!(u64::from(later.0), (u64::from(start) + steps as u64) % (1 << 32));
                prop_assert_eq!((later.since(first), first.since(later)), (steps, -steps));
                prop_assert_eq!(later.remaining(first, granted as u32), (granted - steps).max(0) as u32);
            )*};
        }
        check!(TransferId, DeliveryId, DeliveryCount);
    }

    #[test]
    fn a_composite_survives_encoding(name in "[a-z]{0,300}", handle: u32, size: Option<u64>) {
        let attach = Attach { name: &name, handle, max_message_size: size, ..Attach::default() };
        let encoded = Encoded::new(attach);
        prop_assert_eq!(Attach::decode(encoded.value()), Ok(attach));
    }
}
