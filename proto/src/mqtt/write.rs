//! Encodes packets. Properties are left out for MQTT 3.

use bytes::{BufMut, BytesMut};

use super::connect::{CLEAN_START, PASSWORD, USER_NAME, WILL, WILL_RETAIN};
use super::{Ack, Connect, Properties, Publish, Qos, Reason, SubscriptionOptions, Version, kind};

#[inline]
pub(super) fn put_varint(out: &mut impl BufMut, mut value: usize) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

fn varint_len(value: usize) -> usize {
    (value | 1).ilog2() as usize / 7 + 1
}

#[inline]
pub(super) fn put_binary(out: &mut impl BufMut, bytes: &[u8]) {
    debug_assert!(bytes.len() <= usize::from(u16::MAX));
    out.put_u16(bytes.len() as u16);
    out.put_slice(bytes);
}

fn put_properties(out: &mut impl BufMut, version: Version, properties: Properties<'_>) {
    if version == Version::V5 {
        put_varint(out, properties.0.len());
        out.put_slice(properties.0);
    }
}

/// Any packet, from its first byte and its body.
pub fn frame(out: &mut BytesMut, kind: u8, body: &[u8]) {
    out.put_u8(kind);
    put_varint(out, body.len());
    out.put_slice(body);
}

fn remaining_length(version: Version, publish: &Publish<'_>) -> usize {
    let properties = publish.properties.0.len();
    let properties = if version == Version::V5 { varint_len(properties) + properties } else { 0 };
    2 + publish.topic.len() + if publish.qos == Qos::Zero { 0 } else { 2 } + properties + publish.payload.len()
}

/// The bytes of a whole PUBLISH.
#[inline]
pub fn publish_size(version: Version, publish: &Publish<'_>) -> usize {
    let len = remaining_length(version, publish);
    1 + varint_len(len) + len
}

/// PUBLISH up to its payload, which the caller appends.
#[inline]
pub fn publish_head(out: &mut BytesMut, version: Version, publish: &Publish<'_>) {
    out.put_u8(kind::PUBLISH | u8::from(publish.dup) << 3 | (publish.qos as u8) << 1 | u8::from(publish.retain));
    put_varint(out, remaining_length(version, publish));
    put_binary(out, publish.topic.as_bytes());
    if publish.qos != Qos::Zero {
        out.put_u16(publish.packet_id);
    }
    put_properties(out, version, publish.properties);
}

/// PUBACK, PUBREC, PUBREL or PUBCOMP.
#[inline]
pub fn ack(out: &mut BytesMut, version: Version, kind: Ack, packet_id: u16, reason: Reason) {
    let [high, low] = packet_id.to_be_bytes();
    if version == Version::V5 && reason != Reason::SUCCESS {
        out.extend_from_slice(&[kind as u8, 3, high, low, reason.0]);
    } else {
        out.extend_from_slice(&[kind as u8, 2, high, low]);
    }
}

/// CONNACK.
pub fn connack(
    out: &mut BytesMut,
    version: Version,
    session_present: bool,
    reason: Reason,
    properties: Properties<'_>,
) {
    let code = if version == Version::V5 { reason.0 } else { reason.return_code() };
    let mut body = vec![u8::from(session_present && version != Version::V31), code];
    put_properties(&mut body, version, properties);
    frame(out, kind::CONNACK, &body);
}

/// SUBACK. MQTT 3.1 has no code for a failure.
pub fn suback(out: &mut BytesMut, version: Version, packet_id: u16, reasons: &[Reason]) {
    let mut body = begin(version, packet_id);
    body.extend(reasons.iter().map(|reason| match (version, reason.is_error()) {
        (Version::V31, true) => 0,
        (Version::V311, true) => Reason::UNSPECIFIED_ERROR.0,
        (Version::V5, _) | (_, false) => reason.0,
    }));
    frame(out, kind::SUBACK, &body);
}

/// UNSUBACK.
pub fn unsuback(out: &mut BytesMut, version: Version, packet_id: u16, reasons: &[Reason]) {
    let mut body = begin(version, packet_id);
    body.extend(reasons.iter().filter(|_| version == Version::V5).map(|reason| reason.0));
    frame(out, kind::UNSUBACK, &body);
}

/// DISCONNECT of MQTT 5.
pub fn disconnect(out: &mut BytesMut, reason: Reason, properties: Properties<'_>) {
    let mut body = vec![reason.0];
    put_properties(&mut body, Version::V5, properties);
    frame(out, kind::DISCONNECT, &body);
}

/// SUBSCRIBE with one filter.
pub fn subscribe(out: &mut BytesMut, version: Version, packet_id: u16, filter: &str, options: SubscriptionOptions) {
    let mut body = begin(version, packet_id);
    put_binary(&mut body, filter.as_bytes());
    body.push(options.to_byte());
    frame(out, kind::SUBSCRIBE, &body);
}

/// CONNECT.
pub fn connect(out: &mut BytesMut, connect: &Connect<'_>) {
    let Connect { version, clean_start, keep_alive, properties, client_id, will, user_name, password } = *connect;
    let flag = |set: bool, flag: u8| if set { flag } else { 0 };
    let flags = flag(clean_start, CLEAN_START)
        | flag(user_name.is_some(), USER_NAME)
        | flag(password.is_some(), PASSWORD)
        | will.map_or(0, |will| WILL | (will.qos as u8) << 3 | flag(will.retain, WILL_RETAIN));
    let mut body = Vec::new();
    put_binary(&mut body, if version == Version::V31 { b"MQIsdp" } else { b"MQTT" });
    body.extend([version as u8, flags]);
    body.put_u16(keep_alive);
    put_properties(&mut body, version, properties);
    put_binary(&mut body, client_id.as_bytes());
    if let Some(will) = will {
        put_properties(&mut body, version, will.properties);
        put_binary(&mut body, will.topic.as_bytes());
        put_binary(&mut body, will.payload);
    }
    user_name.map(str::as_bytes).into_iter().chain(password).for_each(|field| put_binary(&mut body, field));
    frame(out, kind::CONNECT, &body);
}

/// A packet identifier and no properties.
fn begin(version: Version, packet_id: u16) -> Vec<u8> {
    let mut body = packet_id.to_be_bytes().to_vec();
    put_properties(&mut body, version, Properties::default());
    body
}
