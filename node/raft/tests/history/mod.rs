//! Histories of a log store, each a function of its steps' numbers, and a model of what a store holds after them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use warren_proto::batch::{BatchBuilder, MIN_SHARED_BYTES};
use warren_proto::ids::{GroupId, MachineVersion, MemberUid, NodeId};
use warren_raft::log_store::{
    Entry, EntryKind, GroupRecord, HardState, LogStore, Member, MemberRole, Membership, SnapshotMeta, StoreError, Write,
};
use warren_raft::split_state::{SplitState, StateBlock};
use warren_raft::storage::{Database, RocksStore, StoreConfig};

/// A state is made of stretches of this many equal bytes.
const STRETCH: usize = 50;

/// Segments are small, so that several close and die in a round. About half of the entries go to blob files.
pub fn open(dir: &Path) -> RocksStore {
    try_open(dir).unwrap()
}

/// The same for a store that may be refused.
pub fn try_open(dir: &Path) -> Result<RocksStore, StoreError> {
    let config = StoreConfig {
        segment_bytes: 48 << 10,
        short_segment_bytes: 32 << 10,
        block_cache: 1 << 20,
        idle_close: Duration::ZERO,
        min_blob_bytes: 400,
        blob_write_bytes: 1600,
        blob_writers: 2,
        ..StoreConfig::queues()
    };
    RocksStore::open(dir, config).inspect(|store| store.allow_new_formats(Box::new(|| true)))
}

/// A small generator.
pub struct Random(u64);

impl Random {
    /// One for each seed.
    pub fn new(seed: u64) -> Self {
        Random((seed + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    /// A number below `n`.
    pub fn below(&mut self, n: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % n
    }
}

/// What the store holds of a group.
#[derive(Debug, Clone, PartialEq)]
pub struct Group {
    record: GroupRecord,
    state: Bytes,
    /// All readable entries.
    log: BTreeMap<u64, Entry>,
}

/// All groups after a number of steps.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Model {
    groups: BTreeMap<u64, Group>,
}

/// One step: what is staged, and the write.
pub struct Step {
    /// Entries of a snapshot, by its group and index.
    pub staged: Option<(GroupId, u64, Vec<Entry>)>,
    /// What becomes durable together.
    pub writes: Vec<Write>,
    /// Whether the store looks after itself afterwards.
    pub upkeep: bool,
}

fn membership(index: u64) -> Membership {
    let member = |n| Member { uid: MemberUid(n), node: NodeId(n), role: MemberRole::Voter };
    Membership { members: (1..=1 + index % 5).map(member).collect(), index, ..Membership::default() }
}

fn entry(index: u64, term: u64, size: u64) -> Entry {
    let mut data = format!("{index}.{term}.").into_bytes();
    data.resize(data.len() + size as usize, index as u8);
    // Some entries end with one of a few bodies, which come and go as the groups drop their entries.
    let body = index.is_multiple_of(6).then_some(index % 31);
    data.extend(body.iter().flat_map(|id| [*id as u8; MIN_SHARED_BYTES]));

    let mut batch = BatchBuilder::new(MachineVersion(1));
    batch.push(MachineVersion(1), |out| out.extend_from_slice(&data)).unwrap();
    if let Some(id) = body {
        batch.share_body(id, MIN_SHARED_BYTES);
    }
    Entry { index, term, kind: EntryKind::Commands, data: batch.finish(0) }
}

/// Most stretches of the state are blocks, which the previous snapshot may have had too.
fn split_snapshot(id: GroupId, meta: SnapshotMeta, state: Bytes) -> Write {
    let mut rest = Vec::new();
    let mut blocks = Vec::new();
    for stretch in state.chunks(STRETCH) {
        match stretch[0] % 4 {
            0 => rest.extend_from_slice(stretch),
            _ => blocks.push((rest.len(), StateBlock::new(Bytes::copy_from_slice(stretch)))),
        }
    }
    Write::SplitSnapshot(id, meta, SplitState::new(rest.into(), blocks))
}

fn push_index(set: &mut Vec<RangeInclusive<u64>>, index: u64) {
    match set.last_mut() {
        Some(last) if *last.end() + 1 == index => *last = *last.start()..=index,
        _ => set.push(index..=index),
    }
}

impl Model {
    /// Does step `n`, which depends on the number and the state alone.
    pub fn step(&mut self, n: u64) -> Step {
        let mut random = Random::new(n);
        let mut step = Step { staged: None, writes: Vec::new(), upkeep: random.below(8) == 0 };
        // Several groups in one write: they become durable together or not at all.
        let first = random.below(4);
        for id in (first..=first + random.below(3)).map(|id| 1 + id % 4) {
            self.change(GroupId(id), n, &mut random, &mut step);
        }
        step
    }

    fn change(&mut self, id: GroupId, n: u64, random: &mut Random, step: &mut Step) {
        let group = self.groups.entry(id.0).or_insert_with(|| {
            let record = GroupRecord {
                group: id,
                me: MemberUid(n),
                init: Bytes::from_static(b"init"),
                founding: membership(0),
                founding_version: MachineVersion(1),
                hard_state: HardState::default(),
                membership: membership(0),
                snapshot: None,
                last_index: 0,
            };
            step.writes.push(Write::Create(record.clone()));
            Group { record, state: Bytes::new(), log: BTreeMap::new() }
        });
        let floor = group.record.snapshot.as_ref().map_or(0, |s| s.index);
        let last = group.record.last_index;
        match random.below(20) {
            0 => {
                step.writes.push(Write::Delete(id));
                self.groups.remove(&id.0);
                return;
            }
            1 | 2 if last > floor => {
                let index = floor + 1 + random.below(last - floor);
                let mut live = Vec::new();
                group.log.retain(|i, _| {
                    let keep = *i > index || random.below(4) == 0;
                    if keep && *i <= index {
                        push_index(&mut live, *i);
                    }
                    keep
                });
                step.writes.push(group.snapshot(id, index, live, n, split_snapshot));
            }
            3 if step.staged.is_none() && step.writes.is_empty() => {
                let index = last + 1 + random.below(30);
                let mut live = Vec::new();
                let held = random.below(last + 1);
                group.log.retain(|i, _| *i <= held && random.below(3) > 0);
                group.log.keys().for_each(|i| push_index(&mut live, *i));
                for i in (held + 1..=index).filter(|_| random.below(8) == 0) {
                    push_index(&mut live, i);
                    group.log.insert(i, entry(i, group.record.hard_state.term, 100 + i % 3 * 400));
                }
                step.staged = Some((id, index, group.log.range(held + 1..).map(|(_, e)| e.clone()).collect()));
                group.record.last_index = index;
                step.writes
                    .push(group.snapshot(id, index, live, n, |id, meta, state| Write::Install(id, meta, state, held)));
            }
            kind => {
                let back = if kind < 8 { random.below(5) } else { 0 };
                let from = (last + 1).saturating_sub(back).max(floor + 1);
                let state = &mut group.record.hard_state;
                state.term += u64::from(back > 0);
                state.vote = random.below(4);
                state.commit = from - 1;
                let to = from + random.below(12);
                let size = random.below(900);
                let new: Vec<Entry> = (from..=to).map(|i| entry(i, state.term, size)).collect();
                group.log.split_off(&from);
                group.log.extend(new.iter().map(|e| (e.index, e.clone())));
                group.record.last_index = to;
                step.writes.extend([Write::Append(id, new), Write::HardState(id, *state)]);
            }
        }
        if random.below(6) == 0 {
            group.record.membership = membership(n);
            step.writes.push(Write::Membership(id, membership(n)));
        }
    }

    /// Each group with its member and its readable entries.
    pub fn logs(&self) -> impl Iterator<Item = (GroupId, MemberUid, &BTreeMap<u64, Entry>)> {
        self.groups.values().map(|group| (group.record.group, group.record.me, &group.log))
    }

    /// What a store holds.
    pub fn of(store: &impl LogStore) -> Model {
        let read = |record: GroupRecord| {
            let group = record.group;
            let floor = record.snapshot.as_ref().map_or(0, |s| s.index);
            let above = store.entries(group, 0, u64::MAX, u64::MAX).unwrap();
            // The store checks it too; this is the reader's own look.
            assert!(above.iter().map(|e| e.index).eq(floor + 1..=record.last_index), "{group}: a gap");
            let below: Vec<u64> = (1..=floor).collect();
            let below = store.read(group, &below).unwrap().into_iter().flatten();
            let log = below.chain(above).map(|e| (e.index, e)).collect();
            let state = store.snapshot(group).unwrap().map_or(Bytes::new(), |(_, state)| state);
            (group.0, Group { record, state, log })
        };
        Model { groups: store.groups().unwrap().into_iter().map(read).collect() }
    }
}

impl Group {
    fn snapshot(
        &mut self,
        id: GroupId,
        index: u64,
        live: Vec<RangeInclusive<u64>>,
        n: u64,
        write: impl Fn(GroupId, SnapshotMeta, Bytes) -> Write,
    ) -> Write {
        self.state = (0..50 + n % 500).map(|at| ((n + at / STRETCH as u64) % 16) as u8).collect();
        let meta = SnapshotMeta {
            index,
            term: self.record.hard_state.term,
            membership: self.record.membership.clone(),
            version: MachineVersion(1),
            live,
            state_len: self.state.len() as u64,
            state_crc: crc32c::crc32c(&self.state),
            time_ms: 5,
        };
        self.record.snapshot = Some(meta.clone());
        write(id, meta, self.state.clone())
    }
}
