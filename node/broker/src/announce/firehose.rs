//! Converts traced publishes and deliveries to the messages of `amq.rabbitmq.trace`.

use std::sync::Arc;

use bytes::BytesMut;
use warren_cluster::events::{Trace, table, texts};
use warren_proto::amqp091::{Properties, PropertiesRef, ShortStr};
use warren_proto::message::{DeliveryCounts, KeysHeader, Message};
use warren_proto::table::{FieldTable, FieldValue};

const EXCHANGE: &str = "amq.rabbitmq.trace";

/// `None` for the delivery of a traced copy, which would be traced without end.
pub fn message(trace: Trace, node: &str) -> Option<(Arc<str>, Message)> {
    let original = Message::parse(trace.container).ok().filter(|m| m.exchange() != EXCHANGE)?.into_amqp091();
    let key = ShortStr::truncated(&match trace.queue {
        Some(queue) => format!("deliver.{queue}"),
        None => format!("publish.{}", original.exchange()),
    });

    let keys = [original.routing_key()].into_iter().chain(original.keys_in(KeysHeader::Cc).into_iter().flatten());
    let headers = table(&trace.fields)
        .with("node", node)
        .with("exchange_name", original.exchange())
        .with("routing_keys", texts(keys.map(String::from_utf8_lossy)))
        .with("properties", properties(&original).unwrap_or_default());

    let block = Properties { headers: Some(headers), ..Properties::default() }.to_bytes();
    Some((trace.vhost, Message::new(&mut BytesMut::new(), EXCHANGE, key.as_bytes(), &block, original.body().clone())))
}

/// The properties as a consumer gets them, so without `BCC`.
fn properties(message: &Message) -> Option<FieldTable> {
    let mut block = BytesMut::new();
    message.write_delivered_properties(DeliveryCounts { acquired: 0, failed: None }, &mut block);
    let all = PropertiesRef::locate(&block).ok()?.to_properties().ok()?;

    let text = |text: Option<ShortStr>| text.map(|text| FieldValue::LongStr(text.into_bytes()));
    let number = |number: Option<u8>| number.map(|number| FieldValue::I32(number.into()));
    let fields = [
        ("content_type", text(all.content_type)),
        ("content_encoding", text(all.content_encoding)),
        ("headers", all.headers.map(FieldValue::Table)),
        ("delivery_mode", number(all.delivery_mode)),
        ("priority", number(all.priority)),
        ("correlation_id", text(all.correlation_id)),
        ("reply_to", text(all.reply_to)),
        ("expiration", text(all.expiration)),
        ("message_id", text(all.message_id)),
        ("timestamp", all.timestamp.map(|seconds| FieldValue::I64(seconds as i64))),
        ("type", text(all.kind)),
        ("user_id", text(all.user_id)),
        ("app_id", text(all.app_id)),
        ("cluster_id", text(all.cluster_id)),
    ];
    Some(fields.into_iter().filter_map(|(name, value)| Some((ShortStr::truncated(name), value?))).collect())
}
