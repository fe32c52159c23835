//! The fields that name and describe consumers, and those of their settlements.

use bytes::{BufMut, Bytes, BytesMut};

use super::tags::MODIFY;
use crate::consumer::{ConsumerId, ConsumerKey, ConsumerMeta, ConsumerRef};
use crate::msg_ids::{MsgIds, Run};
use crate::quorum::command::{Attach, Mode, Modify};
use crate::wire::{DecodeError, Reader, option, put_bytes, put_option, put_session, put_varint, put_zigzag};

const ACKS: u8 = 1;
const MODE_PREFETCH: u8 = 0;
const MODE_CREDITED: u8 = 1;
const FAILED: u8 = 1;
const UNDELIVERABLE_HERE: u8 = 2;
/// Annotations in one `Modify`, at most.
pub(in crate::quorum) const MAX_ANNOTATIONS: usize = 256;
const BY_KEY: u8 = 0;
const BY_ID: u8 = 1;

pub(super) fn put_modify(out: &mut BytesMut, modify: &Modify) {
    put_outcome(out, MODIFY, &modify.consumer, &modify.ids);
    let failed = if modify.failed { FAILED } else { 0 };
    let undeliverable = if modify.undeliverable_here { UNDELIVERABLE_HERE } else { 0 };
    out.put_u8(failed | undeliverable);
    put_option(out, modify.deliver_at_ms);
    put_varint(out, modify.annotations.len() as u64);
    for (name, value) in &modify.annotations {
        put_bytes(out, name);
        put_bytes(out, value);
    }
}

pub(super) fn modify(r: &mut Reader<'_>, bytes: &Bytes) -> Result<Modify, DecodeError> {
    let consumer = consumer_ref(r, bytes)?;
    let ids = ids(r)?;
    let flags = r.u8()?;
    if flags & !(FAILED | UNDELIVERABLE_HERE) != 0 {
        return Err(DecodeError::Value("flags of a modification"));
    }
    let deliver_at_ms = option(r)?;

    let count = r.count(2)?;
    if count > MAX_ANNOTATIONS {
        return Err(DecodeError::Value("number of annotations"));
    }
    let mut annotations = Vec::with_capacity(count);
    for _ in 0..count {
        annotations.push((bytes.slice(r.bytes()?), bytes.slice(r.bytes()?)));
    }

    let failed = flags & FAILED != 0;
    let undeliverable_here = flags & UNDELIVERABLE_HERE != 0;
    Ok(Modify { consumer, ids, failed, undeliverable_here, deliver_at_ms, annotations })
}

pub(in crate::quorum) fn put_attach(out: &mut BytesMut, attach: &Attach) {
    put_consumer_id(out, &attach.consumer);
    put_mode(out, attach.mode);
    put_zigzag(out, i64::from(attach.priority));
    put_meta(out, &attach.meta);
    put_option(out, attach.timeout_ms);
    put_option(out, attach.default_timeout_ms);
}

pub(in crate::quorum) fn attach(r: &mut Reader<'_>, bytes: &Bytes) -> Result<Attach, DecodeError> {
    Ok(Attach {
        consumer: consumer_id(r, bytes)?,
        mode: mode(r)?,
        priority: r.i32("priority")?,
        meta: meta(r, bytes)?,
        timeout_ms: option(r)?,
        default_timeout_ms: option(r)?,
    })
}

pub(in crate::quorum) fn put_mode(out: &mut impl BufMut, mode: Mode) {
    match mode {
        Mode::SimplePrefetch(n) => {
            out.put_u8(MODE_PREFETCH);
            put_varint(out, u64::from(n));
        }
        Mode::Credited { initial_delivery_count } => {
            out.put_u8(MODE_CREDITED);
            put_varint(out, u64::from(initial_delivery_count));
        }
    }
}

pub(in crate::quorum) fn mode(r: &mut Reader<'_>) -> Result<Mode, DecodeError> {
    match r.u8()? {
        MODE_PREFETCH => Ok(Mode::SimplePrefetch(r.u32("prefetch")?)),
        MODE_CREDITED => Ok(Mode::Credited { initial_delivery_count: r.u32("initial delivery count")? }),
        _ => Err(DecodeError::Value("mode")),
    }
}

pub(in crate::quorum) fn put_meta(out: &mut impl BufMut, meta: &ConsumerMeta) {
    out.put_u8(if meta.ack { ACKS } else { 0 });
    put_bytes(out, &meta.args);
    put_bytes(out, &meta.username);
}

pub(in crate::quorum) fn meta(r: &mut Reader<'_>, bytes: &Bytes) -> Result<ConsumerMeta, DecodeError> {
    Ok(ConsumerMeta { ack: r.flag("ack")?, args: bytes.slice(r.bytes()?), username: bytes.slice(r.bytes()?) })
}

pub(in crate::quorum) fn put_consumer_id(out: &mut impl BufMut, id: &ConsumerId) {
    put_session(out, &id.session);
    put_bytes(out, &id.tag);
}

pub(in crate::quorum) fn consumer_id(r: &mut Reader<'_>, bytes: &Bytes) -> Result<ConsumerId, DecodeError> {
    Ok(ConsumerId { session: r.session()?, tag: bytes.slice(r.bytes()?) })
}

pub(in crate::quorum) fn put_consumer_ref(out: &mut BytesMut, consumer: &ConsumerRef) {
    match consumer {
        ConsumerRef::Key(key) => {
            out.put_u8(BY_KEY);
            put_varint(out, key.0);
        }
        ConsumerRef::Id(id) => {
            out.put_u8(BY_ID);
            put_consumer_id(out, id);
        }
    }
}

pub(in crate::quorum) fn consumer_ref(r: &mut Reader<'_>, bytes: &Bytes) -> Result<ConsumerRef, DecodeError> {
    match r.u8()? {
        BY_KEY => Ok(ConsumerRef::Key(ConsumerKey(r.varint()?))),
        BY_ID => Ok(ConsumerRef::Id(consumer_id(r, bytes)?)),
        _ => Err(DecodeError::Value("consumer reference")),
    }
}

pub(super) fn put_outcome(out: &mut BytesMut, tag: u8, consumer: &ConsumerRef, ids: &MsgIds) {
    out.put_u8(tag);
    put_consumer_ref(out, consumer);
    put_ids(out, ids);
}

pub(in crate::quorum) fn put_ids(out: &mut BytesMut, ids: &MsgIds) {
    put_varint(out, ids.runs().len() as u64);
    let mut end = 0u64;
    for run in ids.runs() {
        put_zigzag(out, run.start.wrapping_sub(end) as i64);
        put_varint(out, run.count);
        end = run.start.wrapping_add(run.count);
    }
}

pub(in crate::quorum) fn ids(r: &mut Reader<'_>) -> Result<MsgIds, DecodeError> {
    let count = r.count(2)?;
    if count > MsgIds::MAX_RUNS {
        return Err(DecodeError::Value("number of runs"));
    }

    let mut ids = MsgIds::new();
    let mut end = 0u64;
    for _ in 0..count {
        let start = end.wrapping_add(r.zigzag()? as u64);
        let count = r.varint()?;
        ids.push_run(Run { start, count });
        end = start.wrapping_add(count);
    }
    Ok(ids)
}
