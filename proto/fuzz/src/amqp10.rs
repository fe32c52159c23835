//! Frames and messages from an AMQP 1.0 client. What is accepted must be deliverable by both protocols.

use bytes::{Bytes, BytesMut};
use warren_proto::amqp10::address::Address;
use warren_proto::amqp10::{Decode, DeliveryState, Encoded, Frame, FrameKind, Performative, Sections, Source, Target};
use warren_proto::amqp091::PropertiesRef;
use warren_proto::message::{DeliveryCounts, Message};

/// Reads `input` as frames, as the body of one, and as a message. Returns the number of frames that decode.
pub fn input(mut input: &[u8]) -> usize {
    message(input);
    performative(input);
    let mut decoded = 0;
    while let Ok(Some(frame)) = Frame::read(&mut input, FrameKind::Amqp, 4096) {
        decoded += usize::from(performative(frame.body));
    }
    decoded
}

fn performative(body: &[u8]) -> bool {
    match Performative::decode(body) {
        Ok((Performative::Transfer(_), payload)) => message(payload),
        Ok((Performative::Disposition(disposition), _)) => _ = DeliveryState::decode(disposition.state),
        Ok((Performative::Attach(attach), _)) => {
            assert!(Performative::decode(&Encoded::new(attach).into_bytes()).is_ok());
            let _ = Source::decode(attach.source).map(|source| source.outcomes.multiple().count());
            let _ = Target::decode(attach.target).map(|target| target.address.map(Address::parse));
        }
        Ok(_) => {}
        Err(_) => return false,
    }
    true
}

fn message(payload: &[u8]) {
    let Ok(sent) = Sections::parse(payload) else { return };
    let message = Message::from_amqp10(&mut BytesMut::new(), "e", b"k", &sent, Bytes::copy_from_slice(sent.body));
    let mut out = BytesMut::new();
    message.write_amqp10_prefix(false, DeliveryCounts::default(), &mut out);
    out.extend_from_slice(message.body());
    let got = Sections::parse(&out).unwrap();
    assert_eq!((got.bare, got.body), (sent.bare, sent.body));
    PropertiesRef::parse(message.into_amqp091().property_block()).unwrap();
}
