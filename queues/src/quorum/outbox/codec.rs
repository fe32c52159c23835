//! The binary form of an outbox's operations, and of its part of a snapshot. `docs/internals/storage-format.md` lists
//! the fields.

use bytes::{BufMut, BytesMut};
use warren_proto::ids::GroupId;

use crate::msg_ids::MsgIds;
use crate::outbox::{Epoch, Outbox, Receipts, SourceName, Stamp, Step};
use crate::quorum::codec::{ids, put_handling, put_ids};
use crate::quorum::commit::codec::RESULT_STEPS;
use crate::quorum::handling::{Handling, Operation};
use crate::quorum::state::Queue;
use crate::wire::{DecodeError, Reader, option, put_option, put_varint};

// Tags of commands.
pub(in crate::quorum) const STEPS: u8 = 60;
pub(in crate::quorum) const STAMPED: u8 = 61;
pub(in crate::quorum) const CLOSE: u8 = 62;

// Tags of steps.
const ROUTE: u8 = 0;
const SETTLE: u8 = 1;
const REDIRECT: u8 = 2;
const LEASE: u8 = 3;

/// Begins a snapshot that has a [`SnapshotPrefix`].
const FORMAT: u8 = 6;

/// Goes before an enqueue, in the same command.
pub(in crate::quorum) fn put_stamp(out: &mut BytesMut, stamp: Stamp, handling: Option<&Handling>) {
    out.put_u8(STAMPED);
    stamp.encode(out);
    if let Some(handling) = handling {
        put_handling(out, handling);
    }
}

pub(in crate::quorum) fn put_close(out: &mut BytesMut, name: &SourceName) {
    out.put_u8(CLOSE);
    name.encode(out);
}

pub(in crate::quorum) fn put_steps(out: &mut BytesMut, tag: u8, steps: &[Step]) {
    out.put_u8(tag);
    put_varint(out, steps.len() as u64);
    steps.iter().for_each(|step| put_step(out, step));
}

/// Whether the step has more runs of ids than the decoder accepts.
pub(in crate::quorum) fn is_too_long(step: &Step) -> bool {
    matches!(step, Step::Route { ids, .. } | Step::Settle { seqs: ids, .. } if ids.runs().len() > MsgIds::MAX_RUNS)
}

/// Reads what [`put_close`] or [`put_steps`] wrote.
pub(in crate::quorum) fn operation(command: &[u8]) -> Result<Operation, DecodeError> {
    let mut r = Reader::new(command);
    let operation = match r.u8()? {
        CLOSE => Operation::Close(SourceName::decode(&mut r)?),
        STEPS => Operation::Outbox(steps(&mut r)?),
        RESULT_STEPS => Operation::Results(steps(&mut r)?),
        tag => return Err(DecodeError::UnknownTag(tag)),
    };
    r.end().map(|()| operation)
}

fn put_step(out: &mut BytesMut, step: &Step) {
    match step {
        Step::Route { epoch, ids, targets } => {
            out.put_u8(ROUTE);
            out.put_u64_le(epoch.0);
            put_ids(out, ids);
            put_varint(out, targets.len() as u64);
            targets.iter().for_each(|target| out.put_u64_le(target.0));
        }
        Step::Settle { target, seqs } => {
            out.put_u8(SETTLE);
            out.put_u64_le(target.0);
            put_ids(out, seqs);
        }
        Step::Redirect { epoch, target, successor } => {
            out.put_u8(REDIRECT);
            out.put_u64_le(epoch.0);
            out.put_u64_le(target.0);
            out.put_u8(successor.is_some().into());
            successor.iter().for_each(|successor| out.put_u64_le(successor.0));
        }
        Step::Lease { id, until_ms } => {
            out.put_u8(LEASE);
            out.put_u64_le(*id);
            put_option(out, *until_ms);
        }
    }
}

fn steps(r: &mut Reader<'_>) -> Result<Vec<Step>, DecodeError> {
    (0..r.count(10)?).map(|_| step(r)).collect()
}

fn step(r: &mut Reader<'_>) -> Result<Step, DecodeError> {
    Ok(match r.u8()? {
        ROUTE => Step::Route {
            epoch: Epoch(r.u64_le()?),
            ids: ids(r)?,
            targets: (0..r.count(8)?).map(|_| r.u64_le().map(GroupId)).collect::<Result<_, _>>()?,
        },
        SETTLE => Step::Settle { target: GroupId(r.u64_le()?), seqs: ids(r)? },
        REDIRECT => Step::Redirect {
            epoch: Epoch(r.u64_le()?),
            target: GroupId(r.u64_le()?),
            successor: if r.flag("successor")? { Some(GroupId(r.u64_le()?)) } else { None },
        },
        LEASE => Step::Lease { id: r.u64_le()?, until_ms: option(r)? },
        _ => return Err(DecodeError::Value("step of an outbox")),
    })
}

/// What a snapshot has in front of a state of an older format.
#[derive(Default)]
pub(in crate::quorum) struct SnapshotPrefix {
    pub outbox: Outbox,
    pub receipts: Receipts,
    pub closed: Option<Box<SourceName>>,
}

impl SnapshotPrefix {
    /// Writes nothing for a queue that has used none of it, so members of older releases never receive it.
    pub fn encode(queue: &Queue, out: &mut Vec<u8>) {
        if queue.outbox.was_used() || !queue.receipts.is_empty() || queue.closed.is_some() {
            out.put_u8(FORMAT);
            queue.outbox.encode(out);
            queue.receipts.encode(out);
            out.put_u8(queue.closed.is_some().into());
            queue.closed.iter().for_each(|name| name.encode(out));
        }
    }

    /// Reads nothing if another format follows. `state` is what `r` reads.
    pub fn decode(r: &mut Reader<'_>, state: &[u8]) -> Result<Self, DecodeError> {
        if state.get(r.position()) != Some(&FORMAT) {
            return Ok(SnapshotPrefix::default());
        }
        r.u8()?;
        Ok(SnapshotPrefix {
            outbox: Outbox::decode(r, state)?,
            receipts: Receipts::decode(r)?,
            closed: if r.flag("closed")? { Some(Box::new(SourceName::decode(r)?)) } else { None },
        })
    }
}
