//! What consumers have noted on a message: opaque values by name.
//!
//! From machine version 10 the values stay in the log, in the commands that brought them, as a message's body does.
//! Earlier versions keep them in the queue's state.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use warren_proto::ids::Reference;

use crate::quorum::stored_annotations;
use crate::wire::{DecodeError, Reader, put_bytes, put_varint};

/// The annotations of one message. Clones share them, since they go out with every delivery.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Annotations(Arc<Parts>);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Parts {
    /// Older than all of `logged`.
    inline: BTreeMap<Bytes, Bytes>,
    /// By ascending command. No name occurs twice.
    logged: Vec<Logged>,
}

/// One annotation whose value is in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Logged {
    /// The [digest] of the name, which may be of any length.
    name: u64,
    command: Reference,
    /// The bytes of the value.
    size: u32,
}

/// FNV-1a. Snapshots store its results, so it must never change. A collision only replaces one annotation of a message
/// with another.
fn digest(name: &[u8]) -> u64 {
    name.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

impl From<BTreeMap<Bytes, Bytes>> for Annotations {
    fn from(inline: BTreeMap<Bytes, Bytes>) -> Self {
        Annotations(Arc::new(Parts { inline, logged: Vec::new() }))
    }
}

impl Annotations {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.inline.is_empty() && self.0.logged.is_empty()
    }

    /// Adds annotations, each of which replaces an older one of its name. With a `command`, their values stay there.
    pub(crate) fn extend(&mut self, notes: &[(Bytes, Bytes)], command: Option<Reference>) {
        let Parts { inline, logged } = Arc::make_mut(&mut self.0);
        for (name, value) in notes {
            let Some(command) = command else {
                // Copy the bytes, because a slice would keep the whole log entry in memory.
                inline.insert(Bytes::copy_from_slice(name), Bytes::copy_from_slice(value));
                continue;
            };
            inline.remove(name);
            let new = Logged { name: digest(name), command, size: value.len() as u32 };
            logged.retain(|old| old.name != new.name);
            logged.push(new);
        }
        logged.shrink_to_fit();
    }

    /// The commands that hold values, in the order of the log, each with the bytes of those values.
    pub fn commands(&self) -> impl Iterator<Item = (Reference, u32)> + '_ {
        let size = |run: &[Logged]| run.iter().fold(0, |sum: u32, logged| sum.saturating_add(logged.size));
        self.0.logged.chunk_by(|a, b| a.command == b.command).map(move |run| (run[0].command, size(run)))
    }

    /// Whether [`values`](Self::values) needs anything from the log.
    pub fn is_in_log(&self) -> bool {
        !self.0.logged.is_empty()
    }

    /// The values by name. `read` is called once for each of the [`commands`](Self::commands), in their order. Returns
    /// `None` if one of them is gone, which means that the message has left its queue.
    pub fn values(&self, mut read: impl FnMut(Reference) -> Option<Bytes>) -> Option<BTreeMap<Bytes, Bytes>> {
        let commands: Vec<Option<Bytes>> = self.commands().map(|(command, _)| read(command)).collect();
        let mut values = self.0.inline.clone();
        for command in commands {
            values.extend(stored_annotations(&command?)?);
        }
        Some(values)
    }

    /// Writes the two counts in one number, the one of logged annotations above bit 32, and then both lists.
    pub(crate) fn encode(annotations: Option<&Self>, out: &mut Vec<u8>) {
        let Some(Parts { inline, logged }) = annotations.map(|annotations| &*annotations.0) else {
            return put_varint(out, 0);
        };
        put_varint(out, (logged.len() as u64) << 32 | inline.len() as u64);
        for (name, value) in inline {
            put_bytes(out, name);
            put_bytes(out, value);
        }
        for Logged { name, command, size } in logged {
            out.put_u64_le(*name);
            put_varint(out, command.0);
            put_varint(out, u64::from(*size));
        }
    }

    /// `bytes` is what `r` reads. `None` stands for no annotations.
    pub(crate) fn decode(r: &mut Reader<'_>, bytes: &[u8]) -> Result<Option<Self>, DecodeError> {
        let counts = r.varint()?;
        let mut parts = Parts::default();
        for _ in 0..counts as u32 {
            // Copied, because a slice would keep the whole snapshot in memory.
            parts.inline.insert(Bytes::copy_from_slice(&bytes[r.bytes()?]), Bytes::copy_from_slice(&bytes[r.bytes()?]));
        }
        for _ in 0..counts >> 32 {
            parts.logged.push(Logged { name: r.u64_le()?, command: Reference(r.varint()?), size: r.u32("size")? });
        }
        parts.logged.shrink_to_fit();
        Ok((counts > 0).then(|| Annotations(Arc::new(parts))))
    }
}
