//! Any input decodes without a panic, and a PUBLISH that is accepted survives storage and encoding.

#![no_main]

use bytes::{Bytes, BytesMut};
use libfuzzer_sys::fuzz_target;
use warren_proto::message::{DeliveryCounts, Message, MqttAttributes, MqttEnvelope};
use warren_proto::mqtt::topic::Translation;
use warren_proto::mqtt::{Frame, Packet, Publish, Version, write};

fn check(publish: Publish<'_>, version: Version) {
    let mut encoded = BytesMut::new();
    write::publish_head(&mut encoded, version, &publish);
    encoded.extend_from_slice(publish.payload);
    let frame = Frame::split(&mut encoded, usize::MAX).unwrap().unwrap();
    assert_eq!(frame.packet(version), Ok(Packet::Publish(publish)));

    let Publish { qos, retain, topic, properties, .. } = publish;
    let attributes = MqttAttributes { qos, retain, ..Default::default() };
    let translation = Translation::Sparkplug;
    let envelope = MqttEnvelope { exchange: "x", translation, topic, attributes, properties, client_id: None };
    let stored = Message::parse(Message::from_mqtt(&envelope, Bytes::new(), || 0).head().clone()).unwrap();
    assert_eq!(stored.mqtt_attributes(), attributes);
    assert_eq!(stored.mqtt_key(), translation.exact_key(topic));
    stored.write_mqtt_properties("x", translation, &mut Vec::new());
    stored.write_amqp10_prefix(false, DeliveryCounts::default(), &mut encoded);
}

fuzz_target!(|data: &[u8]| {
    let mut input = BytesMut::from(data);
    while let Ok(Some(frame)) = Frame::split(&mut input, 1 << 20) {
        let _ = frame.connect();
        for version in [Version::V31, Version::V311, Version::V5] {
            if let Ok(Packet::Publish(publish)) = frame.packet(version) {
                check(publish, version);
            }
        }
    }
});
