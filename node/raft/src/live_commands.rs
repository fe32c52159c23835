//! Which commands of a snapshot's live entries a machine can still read.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};
use warren_proto::batch::{Batch, BatchBuilder};
use warren_proto::ids::{MachineVersion, Reference};

use crate::ranges::{self, Ranges};

/// The number of runs between two marks. It bounds how many runs a lookup decodes before it reaches its entry.
const RUNS_PER_MARK: usize = 64;

/// A set of commands, with a lower bound of their sizes. An entry without a command in the set is to be kept whole.
#[derive(Debug, Default, Clone)]
pub struct LiveCommands {
    /// Lists that have no command in common. Those of one layer ascend, so a lookup searches each layer.
    layers: Vec<Vec<CommandList>>,
    /// The entries whose listed commands do not count.
    whole: Ranges,
}

/// A part of some [`LiveCommands`], which successive snapshots can share.
#[derive(Debug, Clone)]
pub struct CommandList(Arc<Packed>);

/// A list stays in memory beside a backlog of any length, so it is packed: about five bytes for each run of neighbours.
#[derive(Debug, Default)]
struct Packed {
    /// The indexes of the first and the last run.
    first_index: u64,
    last_index: u64,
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
        let list = Packed::new(commands).filter(|list| !list.packed.is_empty());
        LiveCommands::of_lists(list.map(|list| CommandList(Arc::new(list))), Ranges::new())
    }

    /// The union of lists without a common command, except for the entries in `whole`, which are ascending and disjoint
    /// ranges. Lookups are quickest if most lists follow on from the one before.
    pub fn of_lists(lists: impl IntoIterator<Item = CommandList>, whole: Vec<RangeInclusive<u64>>) -> Self {
        debug_assert!(ranges::is_valid(&whole));
        let mut layers: Vec<Vec<CommandList>> = Vec::new();
        for list in lists.into_iter().filter(|list| !list.0.packed.is_empty()) {
            match layers.last_mut() {
                Some(layer) if layer.last().is_some_and(|last| last.0.last_index <= list.0.first_index) => {
                    layer.push(list);
                }
                _ => layers.push(vec![list]),
            }
        }
        LiveCommands { layers, whole }
    }

    /// The ascending positions of an entry's commands.
    pub fn positions(&self, index: u64) -> Vec<u16> {
        if ranges::contains(&self.whole, index) {
            return Vec::new();
        }
        let mut positions: Vec<u16> = self.lists_within(index, index).flat_map(|list| list.positions(index)).collect();
        positions.sort_unstable();
        positions
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.layers.is_empty()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let lists = self.layers.iter().flatten();
        lists.map(|CommandList(list)| size_of::<Packed>() + list.packed.len() + size_of_val(&list.marks[..])).sum()
    }

    /// The sizes of the commands in the entries `first..=last`.
    pub(crate) fn bytes_within(&self, first: u64, last: u64) -> u64 {
        let listed = |range: RangeInclusive<u64>| -> u64 {
            let (first, last) = range.into_inner();
            self.lists_within(first, last).map(|list| list.bytes_below(last + 1) - list.bytes_below(first)).sum()
        };
        listed(first..=last) - ranges::within(&self.whole, first, last).map(listed).sum::<u64>()
    }

    /// The lists that may have commands of the entries `first..=last`.
    fn lists_within(&self, first: u64, last: u64) -> impl Iterator<Item = &Packed> {
        self.layers.iter().flat_map(move |layer| {
            let from = layer.partition_point(|list| list.0.last_index < first);
            layer[from..].iter().map(|list| &*list.0).take_while(move |list| list.first_index <= last)
        })
    }
}

impl CommandList {
    /// Packs commands and their sizes, which may be in any order.
    pub fn new(mut commands: Vec<(Reference, u64)>) -> Self {
        commands.sort_unstable_by_key(|(reference, _)| *reference);
        commands.dedup_by_key(|(reference, _)| *reference);
        CommandList(Arc::new(Packed::new(commands.into_iter()).expect("the commands ascend strictly")))
    }
}

impl Packed {
    /// `None` unless the commands ascend strictly.
    fn new(commands: impl Iterator<Item = (Reference, u64)>) -> Option<Self> {
        let mut commands = commands.peekable();
        let first_index = commands.peek().map_or(0, |(first, _)| first.index());
        let mut set = Packed { first_index, ..Packed::default() };
        let mut end = Mark::default();
        for count in 1.. {
            let Some((first, mut bytes)) = commands.next() else { break };
            let mut last = first;
            while let Some((next, size)) = commands.next_if(|(next, _)| next.0 == last.0 + 1 && next.position() > 0) {
                last = next;
                bytes += size;
            }
            if commands.peek().is_some_and(|(next, _)| *next <= last) {
                return None;
            }

            for field in [first.index() - end.index, first.position().into(), last.position().into(), bytes] {
                encode_varint(field, &mut set.packed);
            }
            end = Mark { offset: set.packed.len(), index: first.index(), bytes: end.bytes + bytes };
            if count % RUNS_PER_MARK == 0 {
                set.marks.push(end);
            }
        }

        set.last_index = end.index;
        set.packed.shrink_to_fit();
        set.marks.shrink_to_fit();
        Some(set)
    }

    fn positions(&self, index: u64) -> impl Iterator<Item = u16> {
        let runs = self.runs(self.mark_before(index)).skip_while(move |run| run.index < index);
        runs.take_while(move |run| run.index == index).flat_map(|run| run.first..=run.last)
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
        if positions.binary_search(&position).is_ok() {
            builder.push_copy(&batch, position.into());
        } else {
            builder.push(MachineVersion(0), |_| {}).ok()?;
        }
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
        fn lists_that_overlap_agree_with_one_of_all_their_commands(
            lanes in prop::collection::btree_map((1..20_u64, 0..9_u16), 0..3_u8, 0..100),
            block_len in 1..9_usize,
            whole in 1..20_u64,
        ) {
            let commands = |lane: Option<u8>| -> Vec<_> {
                let keys = lanes.iter().filter(|(_, own)| lane.is_none_or(|lane| lane == **own)).map(|(key, _)| key);
                keys.map(|(index, position)| (Reference::new(*index, *position), index + 3)).collect()
            };
            let lists = (0..3).flat_map(|lane| {
                Vec::from_iter(commands(Some(lane)).chunks(block_len).map(|block| CommandList::new(block.to_vec())))
            });
            let set = LiveCommands::of_lists(lists, vec![whole..=whole + 1]);

            let listed = commands(None).into_iter().filter(|(at, _)| !(whole..=whole + 1).contains(&at.index()));
            let expected = LiveCommands::new(listed);
            for index in 0..22 {
                prop_assert_eq!(set.positions(index), expected.positions(index));
                prop_assert_eq!(set.bytes_within(index, index + 4), expected.bytes_within(index, index + 4));
            }
        }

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
