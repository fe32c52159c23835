//! Snapshots of the local state: when one is worth taking, and what follows once it is durable.
//!
//! With the default settings, a snapshot is due when it would free 2 to 10 MiB of the log, or less on a node with many
//! groups. It is also due after 128 MiB of new entries even if it frees nothing, because a restart would replay them.
//! Both thresholds grow with the cost of a snapshot, so a group with a large state takes snapshots less often.

use std::sync::Arc;

use raft::ProgressState;
use warren_proto::batch::shared_bodies;
use warren_proto::ids::GroupId;

use super::dead_entries::DeadEntries;
use crate::driver::config::{DriverConfig, mix};
use crate::driver::replica::Replica;
use crate::driver::shared::Shared;
use crate::live_commands::LiveCommands;
use crate::log_store::{SnapshotMeta, Write};
use crate::machine::{Checkpoint, Frozen, MachineSnapshot, State, StateMachine};

/// Bytes of a snapshot's [cost](Snapshots::cost) for which a group waits a millisecond longer between two
/// snapshots.
const STATE_PER_MS: u64 = 1024;
/// A snapshot is due only if it frees this many times its cost, so that what is written grows with the log and not
/// with the state.
const MIN_GAIN: u64 = 4;
/// A snapshot skips the pause only if it frees this many times its cost.
const EAGER_GAIN: u64 = 32;
/// Busy groups beyond this many divide their [eager bytes](DriverConfig::snapshot_eager_bytes) among them ...
const EAGER_GROUPS: usize = 2;
/// ... down to this fraction each.
const MAX_EAGER_DIVISOR: usize = 64;
/// All groups beyond this many divide their thresholds among them ...
const THRESHOLD_GROUPS: usize = 16;
/// ... down to this fraction each.
const MAX_THRESHOLD_DIVISOR: usize = 256;
/// The threshold on a disk that is nearly full. Messages may wait for the space that consumers have freed, and without
/// those messages the usual threshold would never be reached.
const TIGHT_DISK_THRESHOLD: u64 = 64 << 10;

/// The snapshots that a member takes itself. Each is encoded, then written, then durable.
///
/// Invariant: at most one is under way, and it is the newest.
pub(crate) struct Snapshots {
    taken: u64,
    threshold: u64,
    last_ms: u64,
    /// Applied index at the newest snapshot.
    at: u64,
    /// Bytes of entries applied since: what a restart would replay.
    replayed: u64,
    /// The shared bodies among those bytes.
    shared_bytes: u64,
    /// The state size of the newest durable snapshot.
    size: StateSize,
    /// Whether the newest snapshot was encoded on another thread, which may have to sync files for it.
    costly: bool,
    /// The number and metadata of the snapshot that is being encoded. What comes from its checkpoint is not
    /// set yet.
    encoding: Option<(u64, SnapshotMeta)>,
    /// Its checkpoint, if that is encoded and waits for the entries that it covers to be durable.
    held: Option<Box<Checkpoint>>,
    /// The snapshot that is being written, with the number of its write.
    writing: Option<(u64, Arc<SnapshotMeta>)>,
    /// The commands that the pending snapshot needs. The store gets them only once that snapshot is durable, because
    /// until then a restart would begin at the previous snapshot, which may need others.
    live_commands: LiveCommands,
}

/// The size of a snapshot's state in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StateSize {
    whole: u64,
    /// What each snapshot handles anew, however little has changed.
    rewritten: u64,
}

impl StateSize {
    /// The state size of the group's stored snapshot, which `meta` describes.
    pub fn of(meta: &SnapshotMeta, group: GroupId, shared: &Shared) -> Self {
        // Subtract the size of the live ranges from the bytes that reuse saves. Every snapshot writes all ranges, and a
        // backlog can have one for each message.
        let ranges = size_of_val(&meta.live[..]) as u64;
        let saved = shared.store.reused_state_bytes(group).saturating_sub(ranges);
        StateSize { whole: meta.state_len, rewritten: meta.state_len.saturating_sub(saved) }
    }
}

/// A snapshot as the machine has handed it over.
pub(crate) enum Taken {
    Ready(Checkpoint),
    Frozen(Frozen<Checkpoint>),
}

impl Taken {
    fn of(machine: &mut impl StateMachine) -> Self {
        if let Some(frozen) = machine.freeze() {
            return Taken::Frozen(frozen);
        }

        let MachineSnapshot { state, live } = machine.snapshot();
        let commands = machine.live_commands();
        match state {
            State::Encoded(state) => Taken::Ready(Checkpoint::new(state, live, commands)),
            State::Frozen(state) => {
                Taken::Frozen(Frozen::new(move || Checkpoint::new(state.encode(), live.clone(), commands.clone())))
            }
        }
    }

    pub fn encode(self) -> Checkpoint {
        match self {
            Taken::Ready(checkpoint) => checkpoint,
            Taken::Frozen(frozen) => frozen.encode(),
        }
    }
}

impl Snapshots {
    /// For a member whose newest snapshot has this size.
    pub fn new(config: &DriverConfig, group: GroupId, applied: u64, size: StateSize) -> Self {
        let mut new = Snapshots {
            taken: 0,
            threshold: 0,
            last_ms: 0,
            at: applied,
            replayed: 0,
            shared_bytes: 0,
            size,
            costly: false,
            encoding: None,
            held: None,
            writing: None,
            live_commands: LiveCommands::default(),
        };
        new.draw_threshold(config, group);
        new
    }

    /// Bytes of entries applied since the newest snapshot.
    pub fn log_bytes(&self) -> u64 {
        self.replayed
    }

    /// Whether a snapshot is being encoded or written.
    pub fn is_writing(&self) -> bool {
        self.encoding.is_some() || self.writing.is_some()
    }

    /// The snapshot that was handed to the disk and is not durable yet.
    pub fn being_written(&self) -> Option<&Arc<SnapshotMeta>> {
        self.writing.as_ref().map(|(_, meta)| meta)
    }

    /// The minimum interval between snapshots in ms, which grows with their cost. A busy but short queue
    /// takes snapshots often, so that its entries are dead before a flush writes them a second time.
    fn pause(cost: u64, config: &DriverConfig) -> u64 {
        let longest = config.snapshot_interval_ms;
        (longest / 5 + cost / STATE_PER_MS).min(longest)
    }

    /// Reclaimable bytes from which there is no pause. All groups fill the same segment, so the more are busy, the less
    /// each may gather if its entries are to die before that is flushed.
    fn eager_bytes(&self, cost: u64, shared: &Shared) -> u64 {
        let divisor = if self.costly { 1 } else { (shared.busy_groups / EAGER_GROUPS).clamp(1, MAX_EAGER_DIVISOR) };
        (shared.config.snapshot_eager_bytes / divisor as u64).max(EAGER_GAIN * cost)
    }

    /// Reclaimable bytes from which a snapshot is due. A group that falls idle below them keeps them on disk, so the
    /// more groups there are, the less each may gather.
    fn threshold_among(&self, groups: usize) -> u64 {
        let divisor = if self.costly { 1 } else { groups.div_ceil(THRESHOLD_GROUPS).clamp(1, MAX_THRESHOLD_DIVISOR) };
        self.threshold.div_ceil(divisor as u64)
    }

    fn draw_threshold(&mut self, config: &DriverConfig, group: GroupId) {
        let span = config.snapshot_max_bytes.saturating_sub(config.snapshot_min_bytes).max(1);
        let draw = mix(&[config.seed, config.node.0, group.0, self.taken, 0x736e_6170]);
        self.threshold = config.snapshot_min_bytes + draw % span;
    }

    /// So many bytes of entries were applied.
    pub fn count_applied(&mut self, bytes: usize) {
        self.replayed += bytes as u64;
    }

    /// An entry with this data was applied.
    pub fn count_entry(&mut self, data: &[u8]) {
        self.count_applied(data.len());
        self.shared_bytes += shared_bodies(data).iter().map(|(_, body)| body.len() as u64).sum::<u64>();
    }

    /// Whether a snapshot would now free enough, or spare a restart enough, to be worth its cost.
    pub fn is_due(&self, replica: &Replica<impl StateMachine>, shared: &Shared) -> bool {
        let applied = replica.state.applied;
        let reclaimable = replica.state.machine.reclaimable_bytes();
        let many = applied - self.at >= shared.config.snapshot_max_entries;
        // Also take a snapshot when a restart would have much to replay, even if a backlog leaves nothing to reclaim.
        // Both thresholds grow with the snapshot's cost, so that snapshots cost only a fraction of what the log does.
        let cost = self.cost(replica, shared);
        let config = &shared.config;
        let long = self.replayed >= config.snapshot_replay_bytes.max(MIN_GAIN * cost);
        let frees_enough = reclaimable >= self.threshold_among(shared.groups)
            || (many && reclaimable > 0)
            || (shared.disk_is_tight && reclaimable >= TIGHT_DISK_THRESHOLD);
        let worth = (frees_enough && reclaimable >= MIN_GAIN * cost) || long;

        // Shared bodies are no reason to hurry: they fill the segment only once for all groups.
        let eager = reclaimable.min(self.replayed - self.shared_bytes) >= self.eager_bytes(cost, shared)
            && !replica.has_follower_below(self.at, shared);
        eager || (worth && shared.now_ms >= self.last_ms + Snapshots::pause(cost, config))
    }

    /// Whether the log to replay is long, and at least as large as what a snapshot writes.
    pub fn is_due_at_stop(&self, config: &DriverConfig) -> bool {
        self.replayed >= config.snapshot_stop_bytes && self.replayed >= self.size.rewritten
    }

    /// The bytes that a snapshot would cost now. A follower that it leaves behind has to be sent the whole state, so
    /// that counts while one is absent.
    fn cost(&self, replica: &Replica<impl StateMachine>, shared: &Shared) -> u64 {
        let StateSize { whole, rewritten } = self.size;
        let is_down = |uid: u64| replica.node_of(uid).is_some_and(|node| shared.down.contains(&node));
        let has_absent_follower = || {
            let mut followers = replica.raw.raft.prs().iter().filter(|(uid, _)| **uid != replica.me.0);
            followers.any(|(uid, follower)| follower.state != ProgressState::Replicate || is_down(*uid))
        };
        if rewritten < whole && replica.is_raft_leader() && has_absent_follower() { whole } else { rewritten }
    }

    /// The machine's state as it is now, and its number.
    pub fn take(&mut self, replica: &mut Replica<impl StateMachine>, shared: &Shared) -> (u64, Taken) {
        let applied = replica.state.applied;
        let snapshot = Taken::of(&mut replica.state.machine);
        let meta = SnapshotMeta {
            index: applied,
            term: replica.state.applied_term,
            membership: replica.state.membership.clone(),
            version: replica.state.version,
            live: Vec::new(),
            state_len: 0,
            state_crc: 0,
            time_ms: replica.state.last_ts,
        };

        self.taken += 1;
        self.costly = matches!(snapshot, Taken::Frozen(_));
        self.encoding = Some((self.taken, meta));
        self.replayed = 0;
        self.shared_bytes = 0;
        self.last_ms = shared.now_ms;
        self.at = applied;
        self.draw_threshold(&shared.config, replica.id);
        (self.taken, snapshot)
    }

    /// Keeps the checkpoint of the snapshot with this number while it is ahead of the durable log, or gives it back.
    /// Taking it only later would not do: under load, a member's state may always be ahead of its disk.
    pub fn hold_if_ahead(
        &mut self,
        replica: &Replica<impl StateMachine>,
        number: u64,
        checkpoint: Checkpoint,
    ) -> Option<Checkpoint> {
        let written = replica.raw.store().written();
        if self.encoding.as_ref().is_some_and(|(taken, meta)| *taken == number && meta.index > written) {
            self.held = Some(Box::new(checkpoint));
            return None;
        }
        Some(checkpoint)
    }

    /// The held checkpoint with its number, for another attempt.
    pub fn take_held(&mut self) -> Option<(u64, Checkpoint)> {
        Some((self.taken, *self.held.take()?))
    }

    /// Returns the metadata of the snapshot with this number, unless another has replaced it.
    pub fn finish_encoding(&mut self, number: u64) -> Option<SnapshotMeta> {
        self.encoding.take_if(|(taken, _)| *taken == number).map(|(_, meta)| meta)
    }

    /// Hands an encoded snapshot to the disk.
    pub fn write(
        &mut self,
        replica: &Replica<impl StateMachine>,
        dead_entries: &mut DeadEntries,
        mut meta: SnapshotMeta,
        checkpoint: Checkpoint,
        shared: &mut Shared,
    ) {
        let Checkpoint { state, state_len, state_crc, live, live_commands } = checkpoint;
        debug_assert!(live.iter().all(|r| r.start() <= r.end() && *r.end() <= meta.index));
        shared.cache.release(replica.id, live.first().map_or(meta.index + 1, |live| *live.start()));
        meta.live = dead_entries.entries_to_keep(replica, live, meta.index);
        meta.state_len = state_len;
        meta.state_crc = state_crc;
        self.live_commands = live_commands;

        crate::failpoint!("snap.write");
        let write = match state.blocks() {
            [] => Write::Snapshot(replica.id, meta.clone(), state.to_bytes()),
            _ => Write::SplitSnapshot(replica.id, meta.clone(), state),
        };
        let write = shared.write(replica.id, write);
        shared.counters.snapshots_written += 1;
        self.writing = Some((write, Arc::new(meta)));
    }

    /// Writes up to `number` are durable: Raft's log may begin above the snapshot.
    pub fn persisted(&mut self, replica: &mut Replica<impl StateMachine>, number: u64, shared: &Shared) {
        if let Some((_, meta)) = self.writing.take_if(|(write, _)| *write <= number) {
            crate::failpoint!("snap.rename");
            self.size = StateSize::of(&meta, replica.id, shared);
            replica.raw.mut_store().compact(meta);
            shared.store.retain(replica.id, std::mem::take(&mut self.live_commands));
        }
    }

    /// A snapshot from the leader took the place of the state at `applied`.
    pub fn replaced(&mut self, replica: &Replica<impl StateMachine>, applied: u64, state_len: u64, shared: &Shared) {
        self.encoding = None;
        self.held = None;
        self.writing = None;
        self.live_commands = LiveCommands::default();
        shared.store.retain(replica.id, replica.state.machine.live_commands());
        self.replayed = 0;
        self.shared_bytes = 0;
        self.size = StateSize { whole: state_len, rewritten: state_len };
        self.at = applied;
        self.last_ms = shared.now_ms;
    }

    pub fn check_invariants(&self, replica: &Replica<impl StateMachine>) {
        assert!(self.at <= replica.state.applied, "a snapshot is ahead of the state");
        assert!(self.encoding.is_none() || self.writing.is_none(), "two snapshots are under way");
        assert!(self.held.is_none() || self.encoding.is_some(), "a replaced snapshot is still held");
        if let Some((number, meta)) = &self.encoding {
            assert_eq!((*number, meta.index), (self.taken, self.at), "an outdated snapshot is being encoded");
        }
        assert!(self.being_written().is_none_or(|meta| meta.index == self.at), "an outdated snapshot is being written");
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::ids::NodeId;

    use super::*;
    use crate::driver::tests::fixture;

    #[test]
    fn what_idle_groups_may_keep_together_does_not_grow_with_their_number() {
        let config = DriverConfig::new(NodeId(1), 1);
        for groups in [16, 100, 4000] {
            let of_group =
                |group| Snapshots::new(&config, GroupId(group), 0, StateSize::default()).threshold_among(groups);
            let kept: u64 = (0..groups as u64).map(of_group).sum();
            assert!((32 << 20..160 << 20).contains(&kept), "{groups} groups keep {kept} bytes");
        }
    }

    #[test]
    fn the_log_is_compacted_only_once_the_snapshot_is_durable() {
        let (mut replica, mut shared) = fixture::follower();
        let mut snapshots = Snapshots::new(&shared.config, replica.id, 0, StateSize::default());
        replica.state.applied = 5;
        let (number, taken) = snapshots.take(&mut replica, &shared);
        let meta = snapshots.finish_encoding(number).unwrap();
        snapshots.write(&replica, &mut DeadEntries::default(), meta, taken.encode(), &mut shared);
        snapshots.check_invariants(&replica);

        snapshots.persisted(&mut replica, shared.number - 1, &shared);
        assert_eq!(replica.snapshot_index(), 0);
        snapshots.persisted(&mut replica, shared.number, &shared);
        assert_eq!(replica.snapshot_index(), 5);
    }

    #[test]
    fn a_snapshot_from_the_leader_cancels_the_one_being_encoded() {
        let (mut replica, shared) = fixture::follower();
        let mut snapshots = Snapshots::new(&shared.config, replica.id, 0, StateSize::default());
        let (number, _) = snapshots.take(&mut replica, &shared);

        replica.state.applied = 10;
        snapshots.replaced(&replica, 10, 0, &shared);
        snapshots.check_invariants(&replica);
        assert_eq!(snapshots.finish_encoding(number), None);
    }
}
