//! The hot path: publishes and deliveries, read without owning anything and written straight into the output.

use bytes::{BufMut, Bytes, BytesMut};

use super::content::fixed_header;
use super::frame::{FRAME_END, FRAME_OVERHEAD, FrameKind, put_frame_head};
use super::method::{BasicAck, BasicDeliver, BasicGetOk, BasicPublish, BasicReturn};
use super::primitives::{ByteReader, MalformedArguments, put_short};
use super::reply::{ProtocolError, ReplyCode};
use super::short_str::fitting;
use crate::egress::FrameSink;

/// `basic.publish`, borrowed from the frame's payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PublishRef<'a> {
    /// Where to.
    pub exchange: &'a str,
    /// The routing key.
    pub routing_key: &'a str,
    /// Whether to return it if no queue takes it.
    pub mandatory: bool,
    /// Not supported by any server of this family.
    pub immediate: bool,
}

/// `basic.deliver`, borrowed from the frame's payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliverRef<'a> {
    /// The consumer.
    pub consumer_tag: &'a str,
    /// The number to acknowledge.
    pub delivery_tag: u64,
    /// Whether it may have been delivered before.
    pub redelivered: bool,
    /// Where it was published.
    pub exchange: &'a str,
    /// The key it was published with.
    pub routing_key: &'a str,
}

/// [`PublishRef`] with a routing key of any bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "as in PublishRef")]
pub struct RawPublish<'a> {
    pub exchange: &'a str,
    pub routing_key: &'a [u8],
    pub mandatory: bool,
    pub immediate: bool,
}

/// [`DeliverRef`] with a consumer tag and a routing key of any bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "as in DeliverRef")]
pub struct RawDeliver<'a> {
    pub consumer_tag: &'a [u8],
    pub delivery_tag: u64,
    pub redelivered: bool,
    pub exchange: &'a str,
    pub routing_key: &'a [u8],
}

impl<'a> From<PublishRef<'a>> for RawPublish<'a> {
    fn from(PublishRef { exchange, routing_key, mandatory, immediate }: PublishRef<'a>) -> Self {
        RawPublish { exchange, routing_key: routing_key.as_bytes(), mandatory, immediate }
    }
}

impl<'a> From<DeliverRef<'a>> for RawDeliver<'a> {
    fn from(DeliverRef { consumer_tag, delivery_tag, redelivered, exchange, routing_key }: DeliverRef<'a>) -> Self {
        let consumer_tag = consumer_tag.as_bytes();
        let routing_key = routing_key.as_bytes();
        RawDeliver { consumer_tag, delivery_tag, redelivered, exchange, routing_key }
    }
}

/// Class and method id of a method frame's payload.
#[inline]
pub fn method_ids(payload: &[u8]) -> Option<(u16, u16)> {
    let mut bytes = ByteReader::new(payload);
    Some((bytes.u16()?, bytes.u16()?))
}

fn arguments(payload: &[u8]) -> Result<ByteReader<'_>, MalformedArguments> {
    payload.get(4..).map(ByteReader::new).ok_or(MalformedArguments::Truncated)
}

fn end<T>(bytes: &ByteReader<'_>, value: T) -> Result<T, MalformedArguments> {
    if bytes.is_empty() { Ok(value) } else { Err(MalformedArguments::Trailing) }
}

impl<'a> PublishRef<'a> {
    /// Reads a method frame's payload whose ids are those of `basic.publish`. Fails if the routing key is not UTF-8.
    pub fn decode(payload: &'a [u8]) -> Result<Self, ProtocolError> {
        let RawPublish { exchange, routing_key, mandatory, immediate } = RawPublish::decode(payload)?;
        let not_text = |_| ProtocolError::from(MalformedArguments::NotUtf8).in_method(BasicPublish::IDS);
        Ok(PublishRef {
            exchange,
            routing_key: std::str::from_utf8(routing_key).map_err(not_text)?,
            mandatory,
            immediate,
        })
    }
}

impl<'a> RawPublish<'a> {
    /// Reads a method frame's payload whose ids are those of `basic.publish`.
    pub fn decode(payload: &'a [u8]) -> Result<Self, ProtocolError> {
        Self::read(payload).map_err(|e| ProtocolError::from(e).in_method(BasicPublish::IDS))
    }

    fn read(payload: &'a [u8]) -> Result<Self, MalformedArguments> {
        let mut bytes = arguments(payload)?;
        bytes.u16().ok_or(MalformedArguments::Truncated)?;
        let exchange = bytes.short_str()?;
        let routing_key = bytes.short().ok_or(MalformedArguments::Truncated)?;
        let bits = bytes.u8().ok_or(MalformedArguments::Truncated)?;
        let publish = RawPublish { exchange, routing_key, mandatory: bits & 1 != 0, immediate: bits & 2 != 0 };
        end(&bytes, publish)
    }
}

impl<'a> DeliverRef<'a> {
    /// Reads a method frame's payload whose ids are those of `basic.deliver`.
    pub fn decode(payload: &'a [u8]) -> Result<Self, ProtocolError> {
        Self::read(payload).map_err(|e| ProtocolError::from(e).in_method(BasicDeliver::IDS))
    }

    fn read(payload: &'a [u8]) -> Result<Self, MalformedArguments> {
        let mut bytes = arguments(payload)?;
        let consumer_tag = bytes.short_str()?;
        let delivery_tag = bytes.u64().ok_or(MalformedArguments::Truncated)?;
        let redelivered = bytes.u8().ok_or(MalformedArguments::Truncated)? & 1 != 0;
        let exchange = bytes.short_str()?;
        let routing_key = bytes.short_str()?;
        end(&bytes, DeliverRef { consumer_tag, delivery_tag, redelivered, exchange, routing_key })
    }
}

/// A content's last part for the writers below: who it goes to and what it consists of.
pub struct OutgoingContent<'a, P: FnOnce(&mut BytesMut)> {
    /// The channel.
    pub channel: u16,
    /// The negotiated frame_max; 0 is no limit.
    pub frame_max: u32,
    /// Writes the property block: verbatim or with headers added.
    pub properties: P,
    /// The body.
    pub body: &'a Bytes,
}

/// A property block that is replayed as it was received.
pub fn verbatim(block: &[u8]) -> impl FnOnce(&mut BytesMut) + '_ {
    move |out| out.extend_from_slice(block)
}

/// Appends `basic.deliver` and its content.
pub fn write_deliver<'a, P: FnOnce(&mut BytesMut)>(
    sink: &mut impl FrameSink,
    deliver: impl Into<RawDeliver<'a>>,
    content: OutgoingContent<'_, P>,
) {
    let out = sink.buffer();
    let RawDeliver { consumer_tag, delivery_tag, redelivered, exchange, routing_key } = deliver.into();
    // Grow at most once for the method, header and a small body.
    out.reserve(consumer_tag.len() + exchange.len() + routing_key.len() + 128);
    write_method(out, content.channel, BasicDeliver::IDS, |out| {
        put_short(out, consumer_tag);
        put_tag(out, delivery_tag, redelivered);
        put_short(out, exchange.as_bytes());
        // Truncate the routing key, because one that comes from an MQTT topic can exceed a short string.
        put_short(out, fitting(routing_key));
    });
    write_content(sink, content);
}

/// Appends `basic.get-ok` and its content.
pub fn write_get_ok<P: FnOnce(&mut BytesMut)>(
    sink: &mut impl FrameSink,
    method: &BasicGetOk,
    content: OutgoingContent<'_, P>,
) {
    method.write_frame(content.channel, sink.buffer());
    write_content(sink, content);
}

/// Appends `basic.return` (312, `NO_ROUTE`) and the content that comes back.
pub fn write_return<P: FnOnce(&mut BytesMut)>(
    sink: &mut impl FrameSink,
    exchange: &str,
    routing_key: &str,
    content: OutgoingContent<'_, P>,
) {
    write_raw_return(sink, exchange, routing_key.as_bytes(), content);
}

/// [`write_return`] with a routing key of any bytes.
pub fn write_raw_return<P: FnOnce(&mut BytesMut)>(
    sink: &mut impl FrameSink,
    exchange: &str,
    routing_key: &[u8],
    content: OutgoingContent<'_, P>,
) {
    write_method(sink.buffer(), content.channel, BasicReturn::IDS, |out| {
        out.put_u16(ReplyCode::NoRoute.code());
        put_short(out, ReplyCode::NoRoute.name().as_bytes());
        put_short(out, exchange.as_bytes());
        put_short(out, routing_key);
    });
    write_content(sink, content);
}

/// Appends `basic.publish` and its content.
pub fn write_publish<'a, P: FnOnce(&mut BytesMut)>(
    sink: &mut impl FrameSink,
    publish: impl Into<RawPublish<'a>>,
    content: OutgoingContent<'_, P>,
) {
    let publish = publish.into();
    write_method(sink.buffer(), content.channel, BasicPublish::IDS, |out| {
        out.put_u16(0);
        put_short(out, publish.exchange.as_bytes());
        put_short(out, publish.routing_key);
        out.put_u8(u8::from(publish.mandatory) | u8::from(publish.immediate) << 1);
    });
    write_content(sink, content);
}

/// Appends `basic.ack`.
pub fn write_ack(out: &mut BytesMut, channel: u16, delivery_tag: u64, multiple: bool) {
    write_method(out, channel, BasicAck::IDS, |out| put_tag(out, delivery_tag, multiple));
}

/// Fields of a fixed size are appended together, since each append checks the buffer's room and stores its length.
#[inline]
fn put_tag(out: &mut BytesMut, delivery_tag: u64, flag: bool) {
    let mut fields = [flag.into(); 9];
    fields[..8].copy_from_slice(&delivery_tag.to_be_bytes());
    out.extend_from_slice(&fields);
}

fn write_method(out: &mut BytesMut, channel: u16, ids: (u16, u16), write: impl FnOnce(&mut BytesMut)) {
    sized_frame(out, FrameKind::Method, channel, |out| {
        out.extend_from_slice([ids.0.to_be_bytes(), ids.1.to_be_bytes()].as_flattened());
        write(out);
    });
}

fn sized_frame(out: &mut BytesMut, kind: FrameKind, channel: u16, write: impl FnOnce(&mut BytesMut)) {
    put_frame_head(out, kind, channel, 0);
    let start = out.len();
    write(out);
    let size = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&size.to_be_bytes());
    out.extend_from_slice(&[FRAME_END]);
}

/// Appends a content's header frame and its body frames.
pub fn write_content<P: FnOnce(&mut BytesMut)>(sink: &mut impl FrameSink, content: OutgoingContent<'_, P>) {
    let OutgoingContent { channel, frame_max, properties, body } = content;
    sized_frame(sink.buffer(), FrameKind::Header, channel, |out| {
        out.extend_from_slice(&fixed_header(body.len() as u64));
        properties(out);
    });
    let largest = match frame_max {
        0 => body.len(),
        n => (n as usize).saturating_sub(FRAME_OVERHEAD).max(1),
    };
    let mut at = 0;
    while at < body.len() {
        let end = body.len().min(at + largest);
        put_frame_head(sink.buffer(), FrameKind::Body, channel, end - at);
        if end - at == body.len() {
            sink.put_body(body);
        } else {
            sink.put_body(&body.slice(at..end));
        }
        sink.buffer().extend_from_slice(&[FRAME_END]);
        at = end;
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Assembly, FrameKind, FrameLimits, Method, Properties};
    use super::*;

    #[test]
    fn a_delivery_is_split_by_frame_max_and_reads_back() {
        for (size, frames) in [(0, 2), (1, 3), (8184, 3), (8185, 4), (20_000, 5)] {
            let body = Bytes::from(vec![b'x'; size]);
            let block = Properties::persistent().to_bytes();
            let deliver = DeliverRef {
                consumer_tag: "ctag",
                delivery_tag: 7,
                redelivered: true,
                exchange: "e",
                routing_key: "k",
            };
            let mut out = BytesMut::new();
            let content = OutgoingContent { channel: 5, frame_max: 8192, properties: verbatim(&block), body: &body };
            write_deliver(&mut out, deliver, content);
            let read: Vec<_> = FrameLimits::new(8192).frames(out.freeze()).map(Result::unwrap).collect();
            assert_eq!(read.len(), frames);
            assert_eq!(DeliverRef::decode(&read[0].payload).unwrap(), deliver);
            assert!(matches!(Method::decode(&read[0].payload).unwrap(), Method::BasicDeliver(_)));
            let mut assembly = Assembly::default();
            assembly.begin((), BasicDeliver::IDS);
            let mut whole = None;
            for frame in read.into_iter().skip(1) {
                assert!(whole.is_none());
                assert_ne!(frame.kind, FrameKind::Method);
                whole = assembly.frame(frame).unwrap();
            }
            let whole = whole.unwrap();
            assert_eq!((whole.properties, whole.body), (block, body));
        }
    }

    #[test]
    fn a_publish_reads_the_same_borrowed_and_owned() {
        let publish = PublishRef { exchange: "x", routing_key: "a.b", mandatory: true, immediate: false };
        let mut out = BytesMut::new();
        let content = OutgoingContent {
            channel: 1,
            frame_max: 0,
            properties: verbatim(&[0, 0]),
            body: &Bytes::from_static(b"hi"),
        };
        write_publish(&mut out, publish, content);
        let frame = FrameLimits::new(0).decode(&mut out).unwrap().unwrap();
        assert_eq!(method_ids(&frame.payload), Some(BasicPublish::IDS));
        assert_eq!(PublishRef::decode(&frame.payload).unwrap(), publish);
        match Method::decode(&frame.payload).unwrap() {
            Method::BasicPublish(owned) => {
                assert_eq!(owned.routing_key, "a.b");
                assert!(owned.mandatory && !owned.immediate);
            }
            other => panic!("{other:?}"),
        }
        let truncated = &frame.payload[..frame.payload.len() - 1];
        let error = PublishRef::decode(truncated).unwrap_err();
        assert_eq!((error.code, error.class_id, error.method_id), (ReplyCode::FrameError, 60, 40));
    }
}
