//! Which commands of a snapshot's live entries a machine can still read.

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};
use warren_proto::batch::{Batch, BatchBuilder};
use warren_proto::ids::{MachineVersion, Reference};

/// The number of runs between two marks. It bounds how many runs a lookup decodes before it reaches its entry.
const RUNS_PER_MARK: usize = 64;

/// A set of commands, with a lower bound of their sizes. An entry without a command in the set is to be kept whole.
///
/// It stays in memory beside a backlog of any length, so it is packed: about five bytes for each run of neighbours.
#[derive(Debug, Default, Clone)]
pub struct LiveCommands {
    /// For each run, as varints: its index less that of the run before, its first and last position, and its bytes.
    packed: Vec<u8>,
    marks: Vec<Mark>,
}

/// A place at which decoding can begin.
#[derive(Debug, Clone, Copy, Default)]
struct Mark {
    offset: usize,
    /// The index of the run before it.
    index: u64,
    /// The bytes of all runs before it.
    bytes: u64,
}

/// Consecutive commands of one entry.
struct Run {
    index: u64,
    first: u16,
    last: u16,
    bytes: u64,
}

impl LiveCommands {
    /// Builds the set from commands and their sizes. If the commands do not ascend strictly, a lookup could miss one,
    /// so the set is left empty, which keeps all entries whole.
    pub fn new(commands: impl Iterator<Item = (Reference, u64)>) -> Self {
        let mut commands = commands.peekable();
        let mut set = LiveCommands::default();
        let mut end = Mark::default();
        for count in 1.. {
            let Some((first, mut bytes)) = commands.next() else { break };
            let mut last = first;
            while let Some((next, size)) = commands.next_if(|(next, _)| next.0 == last.0 + 1 && next.position() > 0) {
                last = next;
                bytes += size;
            }
            if commands.peek().is_some_and(|(next, _)| *next <= last) {
                return LiveCommands::default();
            }

            for field in [first.index() - end.index, first.position().into(), last.position().into(), bytes] {
                encode_varint(field, &mut set.packed);
            }
            end = Mark { offset: set.packed.len(), index: first.index(), bytes: end.bytes + bytes };
            if count % RUNS_PER_MARK == 0 {
                set.marks.push(end);
            }
        }

        set.packed.shrink_to_fit();
        set.marks.shrink_to_fit();
        set
    }

    /// The ascending positions of an entry's commands.
    pub fn positions(&self, index: u64) -> Vec<u16> {
        let runs = self.runs(self.mark_before(index)).skip_while(|run| run.index < index);
        runs.take_while(|run| run.index == index).flat_map(|run| run.first..=run.last).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.packed.is_empty()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.packed.len() + size_of_val(&self.marks[..])
    }

    /// The sizes of the commands in the entries `first..=last`.
    pub(crate) fn bytes_within(&self, first: u64, last: u64) -> u64 {
        self.bytes_below(last + 1) - self.bytes_below(first)
    }

    fn bytes_below(&self, index: u64) -> u64 {
        let mark = self.mark_before(index);
        mark.bytes + self.runs(mark).take_while(|run| run.index < index).map(|run| run.bytes).sum::<u64>()
    }

    fn mark_before(&self, index: u64) -> Mark {
        let before = self.marks.partition_point(|mark| mark.index < index);
        self.marks[..before].last().copied().unwrap_or_default()
    }

    fn runs(&self, from: Mark) -> impl Iterator<Item = Run> {
        let mut rest = &self.packed[from.offset..];
        let mut index = from.index;
        std::iter::from_fn(move || {
            let mut field = || if rest.is_empty() { None } else { decode_varint(&mut rest).ok() };
            index += field()?;
            Some(Run { index, first: field()? as u16, last: field()? as u16, bytes: field()? })
        })
    }
}

/// A batch in which the commands at these ascending positions keep their places, and all others are empty or cut off.
/// `None` if that changes nothing, if there are no positions, or if `data` is no batch.
pub(crate) fn prune(data: &Bytes, positions: &[u16]) -> Option<Bytes> {
    let batch = Batch::parse(data.clone()).ok().filter(|batch| batch.len() > positions.len())?;
    let mut builder = BatchBuilder::new(MachineVersion(0));
    for position in 0..=*positions.last()? {
        let command = positions.binary_search(&position).ok().and_then(|_| batch.get(position.into()));
        builder.push(MachineVersion(0), |out| out.extend_from_slice(&command.unwrap_or_default())).ok()?;
    }
    Some(builder.finish(batch.ts_ms()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn commands_out_of_order_keep_every_entry_whole() {
        let commands = [(1, 0), (2, 0), (1, 1)].map(|(index, position)| (Reference::new(index, position), 1));
        assert!(LiveCommands::new(commands.into_iter()).is_empty());
    }

    proptest! {
        #[test]
        fn lookups_agree_with_a_map(
            sizes in prop::collection::btree_map((1..40_u64, prop_oneof![9 => 0..30_u16, 1 => Just(u16::MAX)]), 0..999_u64, 0..300),
        ) {
            let commands = sizes.iter().map(|((index, position), size)| (Reference::new(*index, *position), *size));
            let set = LiveCommands::new(commands);
            for index in 0..42 {
                let until = |last| sizes.range((index, 0)..=(last, u16::MAX));
                prop_assert!(until(index).map(|((_, position), _)| *position).eq(set.positions(index)));
                prop_assert_eq!(set.bytes_within(index, index + 7), until(index + 7).map(|(_, size)| size).sum::<u64>());
            }
        }
    }
}
