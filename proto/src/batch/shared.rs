//! Shared bodies: the bodies of messages that went to several queues, and so are in the batches of several groups.
//!
//! A batch lists them in a table behind its last command. Machines ignore that table. It lets the transport send each
//! body once and the log store keep it once, without knowing what the commands mean.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};

use super::{Batch, BatchError, FORMAT, HEADER};

/// The smallest body that is shared. A smaller one would save little more than its key and its reference count cost.
pub const MIN_SHARED_BYTES: usize = 4096;

/// Identifies a body on all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BodyKey {
    /// The message's [body id](crate::message::annotations::BODY_ID).
    pub id: u64,
    /// The body's size.
    pub length: u32,
    /// The body's CRC-32 (IEEE). With it, a body that was changed under the same id has another key.
    pub crc: u32,
}

impl BodyKey {
    /// The length of the encoded form.
    pub const BYTES: usize = 16;

    /// Reads all of `body`, which is no larger than a batch.
    pub fn of(id: u64, body: &[u8]) -> Self {
        BodyKey { id, length: body.len() as u32, crc: crc32fast::hash(body) }
    }

    /// Whether `body` is the intact body of this key.
    pub fn matches(self, body: &[u8]) -> bool {
        self == BodyKey::of(self.id, body)
    }

    /// Appends the three fields, little-endian.
    pub fn encode(self, out: &mut impl BufMut) {
        out.put_u64_le(self.id);
        out.put_u32_le(self.length);
        out.put_u32_le(self.crc);
    }

    /// Takes a key off the front of `input`.
    pub fn take(input: &mut impl Buf) -> Option<Self> {
        let id = input.try_get_u64_le().ok()?;
        let length = input.try_get_u32_le().ok()?;
        let crc = input.try_get_u32_le().ok()?;
        Some(BodyKey { id, length, crc })
    }
}

/// A row of a batch's table: the command at `position` ends with the body of `key`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SharedBody {
    /// The command's position in its batch.
    pub position: u16,
    /// The body.
    pub key: BodyKey,
}

impl SharedBody {
    /// The length of the encoded form.
    pub const BYTES: usize = size_of::<u16>() + BodyKey::BYTES;

    /// Appends the position and the key.
    pub fn encode(self, out: &mut impl BufMut) {
        out.put_u16_le(self.position);
        self.key.encode(out);
    }

    /// `None` unless `table` consists of whole rows whose positions ascend strictly.
    pub fn parse_table(table: &[u8]) -> Option<Vec<Self>> {
        let parse =
            |mut row: &[u8]| Some(SharedBody { position: row.try_get_u16_le().ok()?, key: BodyKey::take(&mut row)? });
        let rows: Vec<Self> = table.chunks(Self::BYTES).map(parse).collect::<Option<_>>()?;
        rows.is_sorted_by(|a, b| a.position < b.position).then_some(rows)
    }
}

/// The shared bodies of an entry's data in ascending order, each with its place in `data`.
///
/// The list is empty if there are none, which takes constant time to find out. It is also empty if the data is no batch
/// or has an inconsistent table.
pub fn shared_bodies(data: &[u8]) -> Vec<(SharedBody, Range<usize>)> {
    locate(data).unwrap_or_default()
}

fn locate(data: &[u8]) -> Option<Vec<(SharedBody, Range<usize>)>> {
    let number = |at: usize| Some(u32::from_le_bytes(*data.get(at..)?.first_chunk()?) as usize);
    let count = number(HEADER - 4).filter(|_| data[0] == FORMAT)?;
    // The offset table holds the end of each command, which is the start of the next.
    let start = |position: usize| match position {
        0 => Some(HEADER + 4 * count),
        _ => Some(HEADER + 4 * count + number(HEADER + 4 * (position - 1))?),
    };

    let table_start = start(count)?;
    let mut previous_end = 0;
    let place = |row: SharedBody| {
        let position = Some(usize::from(row.position)).filter(|position| *position < count)?;
        let end = start(position + 1).filter(|end| *end <= table_start)?;
        let body = end.checked_sub(row.key.length as usize)?..end;
        let is_inside = body.start >= start(position)?.max(previous_end);
        previous_end = end;
        is_inside.then_some((row, body))
    };
    SharedBody::parse_table(data.get(table_start..)?)?.into_iter().map(place).collect()
}

impl Batch {
    /// The batch without its table, and with each command cut off before its shared body.
    pub fn without_shared_bodies(&self) -> Bytes {
        let mut bodies = shared_bodies(&self.data).into_iter().peekable();
        let commands = self.ranges().enumerate().map(|(position, command)| {
            let body = bodies.next_if(|(row, _)| usize::from(row.position) == position);
            [&self.data[command.start..body.map_or(command.end, |(_, body)| body.start)], &[]]
        });
        assemble(self.ts_ms(), &commands.collect::<Vec<_>>(), &[])
    }

    /// The inverse of [`without_shared_bodies`](Self::without_shared_bodies). The bodies are in ascending order.
    pub fn with_shared_bodies(&self, bodies: &[(SharedBody, Bytes)]) -> Result<Bytes, BatchError> {
        let mut commands: Vec<[&[u8]; 2]> = self.ranges().map(|command| [&self.data[command], &[]]).collect();
        let mut table = Vec::with_capacity(bodies.len() * SharedBody::BYTES);
        for (row, body) in bodies {
            debug_assert_eq!(body.len(), row.key.length as usize);
            commands.get_mut(usize::from(row.position)).ok_or(BatchError::Truncated)?[1] = body;
            row.encode(&mut table);
        }
        Ok(assemble(self.ts_ms(), &commands, &table))
    }
}

/// Builds a batch of commands that come in two pieces each, in a buffer of its exact size.
fn assemble(ts_ms: u64, commands: &[[&[u8]; 2]], table: &[u8]) -> Bytes {
    let pieces = commands.as_flattened();
    let size = HEADER + 4 * commands.len() + pieces.iter().map(|piece| piece.len()).sum::<usize>() + table.len();
    let mut out = Vec::with_capacity(size);
    out.put_u8(FORMAT);
    out.put_u64_le(ts_ms);
    out.put_u32_le(commands.len() as u32);

    let mut end = 0;
    for [first, second] in commands {
        end += first.len() + second.len();
        out.put_u32_le(end as u32);
    }
    pieces.iter().for_each(|piece| out.put_slice(piece));
    out.put_slice(table);
    out.into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::batch::BatchBuilder;
    use crate::ids::MachineVersion;

    /// Each command is its own bytes, followed by a shared body if it has one.
    fn build(commands: &[(Vec<u8>, Option<u8>)]) -> Bytes {
        let mut builder = BatchBuilder::new(MachineVersion(0));
        for (own, body) in commands {
            let bytes = body.map(|byte| vec![byte; MIN_SHARED_BYTES + usize::from(byte)]).unwrap_or_default();
            builder.push(MachineVersion(0), |out| out.put_slice(&[&own[..], &bytes].concat())).unwrap();
            if let Some(id) = body {
                builder.share_body((*id).into(), bytes.len());
            }
        }
        builder.finish(7)
    }

    #[test]
    fn a_small_body_is_not_shared() {
        let mut builder = BatchBuilder::new(MachineVersion(0));
        builder.push(MachineVersion(0), |out| out.put_bytes(1, 2 * MIN_SHARED_BYTES)).unwrap();
        builder.share_body(1, MIN_SHARED_BYTES - 1);
        assert_eq!(shared_bodies(&builder.finish(0)), []);
    }

    proptest! {
        #[test]
        fn a_batch_comes_back_from_its_remainder_and_its_bodies(
            commands in prop::collection::vec((any::<Vec<u8>>(), any::<Option<u8>>()), 0..40),
        ) {
            let data = build(&commands);
            let bodies: Vec<_> = shared_bodies(&data).into_iter().map(|(row, at)| (row, data.slice(at))).collect();
            prop_assert_eq!(bodies.len(), commands.iter().filter(|(_, body)| body.is_some()).count());
            prop_assert!(bodies.iter().all(|(row, body)| row.key.matches(body)));

            let whole = Batch::parse(data.clone()).unwrap();
            let remainder = Batch::parse(whole.without_shared_bodies()).unwrap();
            prop_assert!(remainder.iter().eq(commands.iter().map(|(own, _)| own.clone())));
            prop_assert_eq!(&remainder.with_shared_bodies(&bodies).unwrap(), &data);

            let mut copy = BatchBuilder::new(MachineVersion(0));
            (0..whole.len()).for_each(|position| copy.push_copy(&whole, position));
            prop_assert_eq!(copy.finish(7), data);
        }

        #[test]
        fn the_bodies_of_a_corrupted_batch_ascend_inside_it(
            corruption in prop::collection::vec((0..60_usize, any::<bool>(), any::<u8>()), 1..4),
        ) {
            let mut data = build(&[(vec![1], Some(1)), (vec![], None), (vec![2], Some(2))]).to_vec();
            for (at, from_end, byte) in corruption {
                let at = if from_end { data.len() - 1 - at } else { at };
                data[at] = byte;
            }
            let bodies = shared_bodies(&data);
            prop_assert!(bodies.is_sorted_by(|(_, a), (_, b)| a.end <= b.start));
            prop_assert!(bodies.iter().all(|(_, body)| body.end <= data.len()));
            if let Ok(batch) = Batch::parse(data.into()) {
                prop_assert_eq!(Batch::parse(batch.without_shared_bodies()).unwrap().len(), batch.len());
            }
        }
    }
}
