//! The encoded outbox. `docs/internals/storage-format.md` lists its fields.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use bytes::BufMut;
use warren_proto::ids::GroupId;

use super::letter::{Address, Letter, SourceName};
use super::stamp::Epoch;
use super::state::{Outbox, Routed, Slot, TargetBacklog};
use crate::quorum::{Annotations, DeadReason};
use crate::wire::{DecodeError, Reader, put_bytes, put_varint};

/// Counters stay below this, so that counting on from a decoded one cannot overflow.
const MAX_COUNTER: u64 = 1 << 62;
/// In the order of their discriminants.
const REASONS: [DeadReason; 4] =
    [DeadReason::Rejected, DeadReason::DeliveryLimit, DeadReason::Expired, DeadReason::MaxLen];

impl Outbox {
    /// Whether it differs from a new one, and so has to be stored.
    pub(crate) fn was_used(&self) -> bool {
        self.next_id > 0 || !self.leases.is_empty()
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_address(out, &self.address);
        put_varint(out, self.next_id);
        put_varint(out, self.issued);
        put_map(out, &self.unrouted, put_letter);
        put_map(out, &self.routed, put_routed);

        put_varint(out, self.backlogs.len() as u64);
        for (target, backlog) in &self.backlogs {
            out.put_u64_le(target.0);
            put_varint(out, backlog.next_seq);
            put_map(out, &backlog.slots, put_slot);
        }

        put_map(out, &self.leases, |out, until_ms| put_varint(out, *until_ms));
        put_varint(out, self.retained.len() as u64);
        self.retained.iter().for_each(|letter| put_letter(out, letter));
    }

    /// `bytes` is what `r` reads. The caller checks that the result [is consistent](Self::is_consistent).
    pub(crate) fn decode(r: &mut Reader<'_>, bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut outbox = Outbox {
            address: address(r)?,
            next_id: counter(r)?,
            issued: counter(r)?,
            unrouted: map(r, |r| letter(r, bytes))?,
            routed: map(r, |r| routed(r, bytes))?,
            backlogs: (0..r.count(10)?).map(|_| backlog(r)).collect::<Result<_, _>>()?,
            leases: map(r, |r| r.varint())?,
            retained: (0..r.count(5)?).map(|_| letter(r, bytes)).collect::<Result<_, _>>()?,
            ..Outbox::default()
        };
        outbox.bytes = outbox.letters().map(|letter| u64::from(letter.size)).sum();
        Ok(outbox)
    }
}

impl SourceName {
    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        put_bytes(out, self.vhost.as_bytes());
        put_bytes(out, self.queue.as_bytes());
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(SourceName { vhost: r.text("virtual host")?.to_owned(), queue: r.text("queue name")?.to_owned() })
    }
}

fn counter(r: &mut Reader<'_>) -> Result<u64, DecodeError> {
    Some(r.varint()?).filter(|counter| *counter < MAX_COUNTER).ok_or(DecodeError::Value("counter of an outbox"))
}

/// Writes each key as its distance from the one before.
fn put_map<T>(out: &mut Vec<u8>, map: &BTreeMap<u64, T>, put_value: impl Fn(&mut Vec<u8>, &T)) {
    put_varint(out, map.len() as u64);
    let mut last = 0;
    for (key, value) in map {
        put_varint(out, key - last);
        put_value(out, value);
        last = *key;
    }
}

fn map<T>(
    r: &mut Reader<'_>,
    value: impl Fn(&mut Reader<'_>) -> Result<T, DecodeError>,
) -> Result<BTreeMap<u64, T>, DecodeError> {
    let mut map = BTreeMap::new();
    let mut key = 0u64;
    for _ in 0..r.count(2)? {
        key = key.saturating_add(r.varint()?);
        if map.insert(key, value(r)?).is_some() {
            return Err(DecodeError::Value("order in an outbox"));
        }
    }
    Ok(map)
}

fn put_address(out: &mut Vec<u8>, address: &Address) {
    put_bytes(out, address.exchange.as_bytes());
    out.put_u8(address.routing_key.is_some().into());
    address.routing_key.iter().for_each(|key| put_bytes(out, key.as_bytes()));
}

fn address(r: &mut Reader<'_>) -> Result<Address, DecodeError> {
    let exchange = r.text("exchange")?.to_owned();
    let routing_key = if r.flag("routing key")? { Some(r.text("routing key")?.to_owned()) } else { None };
    Ok(Address { exchange, routing_key })
}

/// Added to the byte of a letter's reason.
const AWAITS_ROUTE: u8 = 0x80;

pub(super) fn put_letter(out: &mut Vec<u8>, letter: &Letter) {
    put_varint(out, letter.position);
    put_varint(out, letter.size.into());
    put_varint(out, letter.delivery_count.into());
    put_varint(out, letter.expires_at_ms.map_or(0, NonZeroU64::get));
    out.put_u8(letter.reason as u8 | if letter.awaits_route { AWAITS_ROUTE } else { 0 });
    Annotations::encode(letter.annotations.as_ref(), out);
}

pub(super) fn letter(r: &mut Reader<'_>, bytes: &[u8]) -> Result<Letter, DecodeError> {
    let position = r.varint()?;
    let size = r.u32("size")?;
    let delivery_count = r.u32("delivery count")?;
    let expires_at_ms = NonZeroU64::new(r.time()?);
    let flagged = r.u8()?;
    let awaits_route = flagged & AWAITS_ROUTE != 0;
    let reason = *REASONS.get(usize::from(flagged & !AWAITS_ROUTE)).ok_or(DecodeError::Value("reason of death"))?;
    let annotations = Annotations::decode(r, bytes)?;
    Ok(Letter { position, size, delivery_count, expires_at_ms, reason, annotations, awaits_route })
}

fn put_routed(out: &mut Vec<u8>, routed: &Routed) {
    put_letter(out, &routed.letter);
    put_varint(out, routed.envelopes as u64);
    out.put_u8(routed.was_settled.into());
}

fn routed(r: &mut Reader<'_>, bytes: &[u8]) -> Result<Routed, DecodeError> {
    Ok(Routed { letter: letter(r, bytes)?, envelopes: r.u32("envelopes")? as usize, was_settled: r.flag("settled")? })
}

fn put_slot(out: &mut Vec<u8>, slot: &Slot) {
    put_varint(out, slot.id);
    out.put_u64_le(slot.epoch.0);
}

fn backlog(r: &mut Reader<'_>) -> Result<(GroupId, TargetBacklog), DecodeError> {
    let target = GroupId(r.u64_le()?);
    let next_seq = counter(r)?;
    let slots = map(r, |r| Ok(Slot { id: r.varint()?, epoch: Epoch(r.u64_le()?) }))?;
    Ok((target, TargetBacklog { next_seq, slots }))
}
