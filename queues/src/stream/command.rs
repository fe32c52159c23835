//! The encoding of commands. An append holds consecutive publishes of one session; a wall offset is one number;
//! everything else is protobuf.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message as _;
use warren_proto::batch::Batch;
use warren_proto::ids::SessionRef;
use warren_proto::message::RecordPrefix;
use warren_proto::peer::StreamCommand;
use warren_proto::stream::{Entry, PublishedEntries};

use super::Restored;
use crate::outbox::Stamp;
use crate::wire::{Reader, put_bytes, put_session, put_varint};

pub(super) const APPEND: u8 = 1;
pub(super) const CONTROL: u8 = 2;
pub(super) const WALL_OFFSET: u8 = 3;

// The tags of the kinds of publishes. Tags from `FRAME` on are also used as the first byte of a message's head, so they
// must differ from the first byte of every message format.
const MESSAGE: u8 = 0;
/// A message whose filter value follows a [`Stamp`].
const STAMPED: u8 = 1;
const FRAME: u8 = 0xf1;
const FILTERED_FRAME: u8 = 0xf2;

/// What takes one sequence number of a session.
pub(super) enum Publish<'a> {
    Message { stamp: Option<Stamp>, filter_value: &'a [u8], entry: Entry<'a> },
    Frame { reference: &'a str, entries: PublishedEntries<'a> },
    Restored { kind: Restored, reference: &'a str, body: &'a [u8] },
}

/// The head under which a session publishes the entries of a `Publish` frame as one body.
pub fn frame_head(reference: &str, filtered: bool) -> Bytes {
    [&[if filtered { FILTERED_FRAME } else { FRAME }], reference.as_bytes()].concat().into()
}

/// Writes a command other than an append.
pub fn encode_control(command: &StreamCommand, out: &mut BytesMut) {
    out.put_u8(CONTROL);
    out.extend_from_slice(&command.encode_to_vec());
}

/// Writes how far the wall clock is ahead of the entry's time. The entry's chunks get their timestamp by it, so it
/// precedes all appends.
pub fn encode_wall_offset(offset_ms: i64, out: &mut BytesMut) {
    out.put_u8(WALL_OFFSET);
    out.put_i64_le(offset_ms);
}

/// Begins an append; [`encode_publish`] adds to it.
pub fn begin_append(session: SessionRef, first_seq: u64, out: &mut BytesMut) {
    out.put_u8(APPEND);
    put_session(out, &session);
    put_varint(out, first_seq);
}

/// Adds a message container or a [frame](frame_head). Of a container with an unreadable head, the body is kept.
#[inline]
pub fn encode_publish(head: &Bytes, body: &Bytes, prefix: &mut RecordPrefix, out: &mut BytesMut) {
    if let [kind @ FRAME..=u8::MAX, reference @ ..] = &head[..] {
        out.put_u8(*kind);
        put_bytes(out, reference);
        return put_bytes(out, body);
    }

    let (stamp, own) = Stamp::split(head);
    let unstamped = stamp.map(|_| head.slice_ref(own));
    if prefix.update(unstamped.as_ref().unwrap_or(head), body).is_err() {
        *prefix = RecordPrefix::default();
    }

    let len = prefix.sections.len() + body.len();
    if let Some(stamp) = stamp {
        out.put_u8(STAMPED);
        put_bytes(out, &stamp.prefix(&prefix.filter_value));
    } else {
        out.put_u8(MESSAGE);
        put_bytes(out, &prefix.filter_value);
    }
    put_varint(out, 4 + len as u64);
    out.put_u32(len as u32);
    out.extend_from_slice(&prefix.sections);
    out.extend_from_slice(body);
}

/// Where the entries that clients published are in the [bytes](Batch::as_bytes) of a batch, in order and with
/// duplicates.
pub fn entry_ranges(batch: &Batch) -> Vec<Range<usize>> {
    let range = |entry: Entry<'_>| {
        let start = entry.as_bytes().as_ptr().addr() - batch.as_bytes().as_ptr().addr();
        start..start + entry.as_bytes().len()
    };

    let mut ranges = Vec::new();
    for command in batch.iter() {
        let Some((_, _, publishes)) = command.strip_prefix(&[APPEND]).and_then(decode_append) else { continue };
        for publish in publishes {
            match publish {
                Publish::Message { entry, .. } => ranges.push(range(entry)),
                Publish::Frame { entries, .. } => ranges.extend(entries.map(|published| range(published.entry))),
                Publish::Restored { .. } => {}
            }
        }
    }
    ranges
}

/// The session, first sequence number and publishes of an append without its tag.
pub(super) fn decode_append(data: &[u8]) -> Option<(SessionRef, u64, impl Iterator<Item = Publish<'_>>)> {
    let mut reader = Reader::new(data);
    let session = reader.session().ok()?;
    let first_seq = reader.varint().ok()?;

    let publishes = std::iter::from_fn(move || {
        let kind = reader.u8().ok()?;
        let label = &data[reader.bytes().ok()?];
        let mut rest = &data[reader.bytes().ok()?];
        match kind {
            MESSAGE | STAMPED => {
                let (stamp, filter_value) = if kind == STAMPED { Stamp::split(label) } else { (None, label) };
                Some(Publish::Message { stamp, filter_value, entry: Entry::read(&mut rest)? })
            }
            FRAME | FILTERED_FRAME => Some(Publish::Frame {
                reference: std::str::from_utf8(label).ok()?,
                entries: PublishedEntries { rest, filtered: kind == FILTERED_FRAME },
            }),
            _ => Some(Publish::Restored {
                kind: Restored::of(kind)?,
                reference: std::str::from_utf8(label).ok()?,
                body: rest,
            }),
        }
    });
    Some((session, first_seq, publishes))
}
