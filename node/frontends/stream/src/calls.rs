//! Requests that do not change the connection's state. They run in tasks of their own, beside its event loop.

use std::sync::Arc;

use warren_broker::access::{Permission, Resource};
use warren_broker::operations::stream::Partition;
use warren_broker::stream::Reader;
use warren_proto::stream::{Call, Code, FrameWriter, OffsetSpec, Properties, key};
use warren_proto::table::{FieldTable, FieldValue};
use warren_queues::stream::Operation;

use crate::context::{Context, MAX_REFERENCE, code};
use crate::{Mechanism, metadata};

/// The type of an offset specification that is a number.
const ABSOLUTE_OFFSET: u16 = 4;

pub async fn respond(cx: Arc<Context>, call: Call, response: FrameWriter) -> FrameWriter {
    let nothing = |frame, ()| frame;
    let strings = |frame: FrameWriter, names: Vec<String>| frame.array(names, FrameWriter::string);
    match call {
        Call::Create { stream, arguments } => write(response, create(&cx, &stream, arguments).await, nothing),
        Call::Delete(stream) => write(response, delete(&cx, &stream).await, nothing),
        Call::CreateSuperStream { name, partitions, binding_keys, arguments } => {
            write(response, create_super(&cx, &name, partitions, binding_keys, arguments).await, nothing)
        }
        Call::DeleteSuperStream(name) => {
            write(response, cx.broker.topology().super_stream_delete(&cx.caller, &name).await.map_err(code), nothing)
        }
        Call::Partitions(name) => write(response, partitions(&cx, &name, None).await, strings),
        Call::Route { routing_key, super_stream } => {
            write(response, partitions(&cx, &super_stream, Some(&routing_key)).await, strings)
        }
        Call::QueryPublisherSequence { reference, stream } => {
            let sequence = tracked(&cx, &stream, reference, Operation::QuerySequence).await;
            write(response, sequence.map(Option::unwrap_or_default), FrameWriter::u64)
        }
        Call::QueryOffset { reference, stream } => {
            let offset = tracked(&cx, &stream, reference, Operation::QueryOffset).await;
            write(response, offset.and_then(|offset| offset.ok_or(Code::NoOffset)), FrameWriter::u64)
        }
        Call::ResolveOffsetSpec { stream, offset } => {
            write(response, resolve(&cx, &stream, offset).await, |frame, offset| frame.u16(ABSOLUTE_OFFSET).u64(offset))
        }
        Call::StreamStats(stream) => write(response, stats(&cx, &stream).await, |frame, stats| {
            frame.array(stats, |frame, (name, value)| frame.string(name).u64(value))
        }),
        Call::Metadata(streams) => metadata::respond(&cx, streams, response).await,
        Call::ExchangeCommandVersions(_) => response.code(Code::Ok).array(1..=key::LAST, |frame, command| {
            frame.u16(command).u16(1).u16(if matches!(command, key::PUBLISH | key::DELIVER) { 2 } else { 1 })
        }),
        Call::SaslHandshake => {
            response.code(Code::Ok).array(cx.settings.mechanisms.iter().map(Mechanism::name), FrameWriter::string)
        }
        _ => response.code(Code::UnknownFrame),
    }
}

/// A response has all its fields, also after an error.
fn write<T: Default>(
    response: FrameWriter,
    outcome: Result<T, Code>,
    fields: impl FnOnce(FrameWriter, T) -> FrameWriter,
) -> FrameWriter {
    match outcome {
        Ok(value) => fields(response.code(Code::Ok), value),
        Err(code) => fields(response.code(code), T::default()),
    }
}

/// The queue arguments for those of `Create`. The broker checks them.
fn queue_arguments(arguments: Properties) -> FieldTable {
    arguments.into_iter().fold(FieldTable::new(), |table, (name, text)| {
        let value = text.parse().map_or_else(|_| FieldValue::text(text), FieldValue::I64);
        table.with(&format!("x-{}", name.trim_start_matches("x-")), value)
    })
}

async fn create(cx: &Context, stream: &str, arguments: Properties) -> Result<(), Code> {
    let created =
        cx.broker.topology().stream_create(&cx.caller, stream, queue_arguments(arguments)).await.map_err(code)?;
    if created { Ok(()) } else { Err(Code::StreamAlreadyExists) }
}

async fn delete(cx: &Context, stream: &str) -> Result<(), Code> {
    cx.stream(Permission::Configure, stream).await?;
    cx.broker.topology().queue_delete(&cx.caller, stream, false, false).await.map(drop).map_err(code)
}

async fn create_super(
    cx: &Context,
    name: &str,
    streams: Vec<String>,
    keys: Vec<String>,
    arguments: Properties,
) -> Result<(), Code> {
    if streams.len() != keys.len()
        || cx.settings.tuning.max_super_stream_partitions.is_some_and(|max| keys.len() as u64 > max)
    {
        return Err(Code::PreconditionFailed);
    }
    let partitions: Vec<_> =
        streams.into_iter().zip(keys).map(|(stream, binding_key)| Partition { stream, binding_key }).collect();
    let created = cx
        .broker
        .topology()
        .super_stream_create(&cx.caller, name, &partitions, queue_arguments(arguments))
        .await
        .map_err(code)?;
    if created { Ok(()) } else { Err(Code::StreamAlreadyExists) }
}

async fn partitions(cx: &Context, name: &str, key: Option<&str>) -> Result<Vec<String>, Code> {
    cx.broker.access().check_any(&cx.caller.user, &cx.caller.vhost, Resource::Exchange(name)).await.map_err(code)?;
    // Wait until this node's bindings are current, because the client routes its messages by this answer.
    cx.broker.metadata().await_routes(&cx.caller.vhost).await;
    let all = cx.broker.topology().stream_partitions(&cx.caller.vhost, name).map_err(code)?.into_iter();
    Ok(all
        .filter(|partition| key.is_none_or(|key| key == partition.binding_key))
        .map(|partition| partition.stream)
        .collect())
}

async fn tracked(
    cx: &Context,
    stream: &str,
    reference: String,
    query: fn(String) -> Operation,
) -> Result<Option<u64>, Code> {
    let target = cx.stream(Permission::Read, stream).await?;
    if reference.len() > MAX_REFERENCE {
        return Err(Code::PreconditionFailed);
    }
    Ok(cx
        .broker
        .router()
        .call_stream(cx.broker.router().nobody(), &target, query(reference))
        .await
        .map_err(code)?
        .value)
}

async fn resolve(cx: &Context, stream: &str, offset: OffsetSpec) -> Result<u64, Code> {
    let target = cx.stream(Permission::Read, stream).await?;
    let router = cx.broker.router();
    let cursor = router.stream_cursor(&target, offset).await.map_err(code)?;
    if cursor.timestamp_ms == 0 {
        return Ok(cursor.offset);
    }
    let mut reader = Reader::new(router.streams(), target.group, cursor);
    match tokio::time::timeout(warren_broker::node::QUEUE_TIMEOUT, reader.fill()).await {
        Ok(Ok(())) => Ok(reader.offset()),
        Ok(Err(_)) | Err(_) => Err(Code::StreamNotAvailable),
    }
}

async fn stats(cx: &Context, stream: &str) -> Result<Vec<(&'static str, u64)>, Code> {
    let target = cx.stream(Permission::Read, stream).await?;
    let extent = cx.broker.router().stream_extent(&target).await.map_err(code)?;
    let stats = [
        ("first_chunk_id", extent.first_offset),
        ("last_chunk_id", extent.last_chunk),
        ("committed_chunk_id", extent.last_chunk),
        ("committed_offset", extent.next_offset.saturating_sub(1)),
    ];
    // All are -1 in an empty stream.
    Ok(stats.map(|(name, value)| (name, if extent.chunks == 0 { u64::MAX } else { value })).into())
}
