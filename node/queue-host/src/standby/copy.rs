//! The replicated state of a group that is or was a copy, and how records change it.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;
use prost::Message;
use warren_proto::ids::Reference;
use warren_queues::quorum::MovedMessages;
use warren_raft::defect::Defect;
use warren_raft::live_commands::LiveCommands;
use warren_raft::machine::{Applied, Checkpoint, Frozen, GroupCx, RestoreError};

use super::content::Content;
use super::index_map::{IndexMap, Location, merge};
use super::kept::Kept;
use super::reader::SharedMap;
use super::wire::{
    Action, Head, Position, Record, Round, STEP_BYTES, Span, StatePart, Status, Succession, TAG, TransferStatus,
    without_record,
};
use crate::queue::group::{EncodedBacklog, FrozenBacklog};

/// The most ranges of missing entries that one status lists.
const MAX_SPANS: usize = 2048;
/// The gap between probed entries grows by this factor with each step back in the log.
const PROBE_FACTOR: usize = 4;
/// Reported as reclaimable when a queue state is dropped. The true size is unknown, so this forces a snapshot.
const REPLACED_BYTES: u64 = 1 << 40;

/// A group's standby state, kept beside its queue machine from the first standby record in its log on.
pub(super) struct CopyLog {
    state: State,
    pub map: SharedMap,
    kept: Kept,
    /// Log bytes that the next snapshot frees, beside those that the machine counts.
    pub reclaimable: u64,
}

#[derive(Clone, PartialEq, Message)]
struct State {
    #[prost(uint64, tag = "1")]
    epoch: u64,
    #[prost(bool, tag = "2")]
    is_copy: bool,
    /// The machine's clock minus this group's.
    #[prost(sint64, tag = "3")]
    shift_ms: i64,
    /// How far the machine's indexes and terms are ahead of the log's, since the last promotion.
    #[prost(sint64, tag = "4")]
    index_shift: i64,
    #[prost(uint64, tag = "5")]
    term_shift: u64,
    /// The latest [`Round::fetched_ms`].
    #[prost(uint64, tag = "6")]
    fetched_ms: u64,
    /// How often a stream was emptied.
    #[prost(uint64, tag = "7")]
    generation: u64,
    #[prost(message, optional, tag = "8")]
    transfer: Option<Transfer>,
    #[prost(message, optional, tag = "9")]
    fallback: Option<Fallback>,
}

/// A snapshot of the primary's queue that is being received, with the entries that hold its messages.
#[derive(Clone, PartialEq, Message)]
struct Transfer {
    #[prost(fixed64, tag = "1")]
    id: u64,
    #[prost(bytes = "vec", tag = "2")]
    state: Vec<u8>,
    /// The snapshot's entries that this log already has. A new transfer inherits those of an interrupted one.
    #[prost(message, required, tag = "3")]
    entries: IndexMap,
    /// Whether all of `state` is here, and decodes.
    #[prost(bool, tag = "4")]
    has_state: bool,
    /// Whether all `entries` are known to be the primary's.
    #[prost(bool, tag = "5")]
    is_verified: bool,
    /// The ranges of entries that are still missing, in descending order, so that the next to arrive is at the end.
    #[prost(message, repeated, tag = "6")]
    missing: Vec<Span>,
    #[prost(bool, tag = "7")]
    skips_departures: bool,
    #[prost(uint64, optional, tag = "8")]
    next_offset: Option<u64>,
}

/// The copy's state before a snapshot skipped over messages that left for other queues. A promotion returns to it
/// while the copies of those queues may lack the messages.
#[derive(Clone, PartialEq, Message)]
struct Fallback {
    #[prost(bytes = "bytes", tag = "1")]
    state: Bytes,
    #[prost(message, required, tag = "2")]
    head: Head,
    /// Exactly the entries that `state` refers to.
    #[prost(message, required, tag = "3")]
    entries: IndexMap,
    #[prost(bytes = "vec", tag = "4")]
    settled: Vec<u8>,
    #[prost(sint64, tag = "5")]
    shift_ms: i64,
    /// When the latest such snapshot was fetched. The fallback is dropped once the standby's complete time has passed
    /// this time.
    #[prost(uint64, tag = "6")]
    until_ms: u64,
    #[prost(bytes = "vec", tag = "7")]
    moved: Vec<u8>,
}

/// The header of a snapshot, which the machine's own state follows.
#[derive(Clone, Message)]
struct SnapshotPrefix {
    #[prost(message, required, tag = "1")]
    state: State,
    #[prost(message, required, tag = "2")]
    head: Head,
    #[prost(message, required, tag = "3")]
    map: IndexMap,
    #[prost(bytes = "vec", tag = "4")]
    settled: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    moved: Vec<u8>,
}

/// The parts of a member that applying a record changes.
pub(super) struct Target<'a, M> {
    pub machine: &'a mut M,
    pub head: &'a mut Head,
    pub cx: &'a GroupCx<'a>,
}

impl CopyLog {
    /// The state of a group that has copied no entry yet.
    pub fn new() -> Self {
        let map = SharedMap::default();
        map.write().open(1, 1);
        CopyLog { state: State::default(), map, kept: Kept::default(), reclaimable: 0 }
    }

    pub fn is_copy(&self) -> bool {
        self.state.is_copy
    }

    pub fn generation(&self) -> u64 {
        self.state.generation
    }

    /// The index and term that the machine sees for an entry that this group wrote itself, rather than copied.
    pub fn renumber(&self, (index, term): (u64, u64)) -> (u64, u64) {
        (index.saturating_add_signed(self.state.index_shift), term + self.state.term_shift)
    }

    /// Applies the record of `entry`, if it fits the state.
    pub fn apply<M: Content>(&mut self, record: Record, entry: Applied, target: Target<'_, M>) {
        let Record { round, step, .. } = record;
        self.reclaimable += (STEP_BYTES + step.encoded_len()) as u64;
        match step.action {
            Some(Action::Demote(())) if round.epoch > self.state.epoch => {
                return self.demote(round, &entry, target.head);
            }
            Some(Action::Promote(())) if round.epoch >= self.state.epoch => return self.promote(round, entry, target),
            _ if !self.state.is_copy || round.epoch != self.state.epoch => return,
            _ => {}
        }

        self.state.fetched_ms = self.state.fetched_ms.max(round.fetched_ms);
        self.release(round.complete_ms);

        let transfer =
            self.state.transfer.as_mut().filter(|transfer| transfer.id == step.transfer && transfer.has_state);
        match (step.action, transfer) {
            (Some(Action::Apply(next)), _) => self.apply_next(next, round, &entry, target),
            (Some(Action::State(part)), _) => self.receive_state(step.transfer, &part, &*target.machine),
            (Some(Action::Reuse(last)), Some(transfer)) => transfer.reuse(last),
            (Some(Action::Body(position)), Some(transfer)) => transfer.add(position.index, locate(position, &entry)),
            (Some(Action::Chunks(run)), Some(_)) => {
                // Invalidate the position, because the stream's chunks are now ahead of it. No entry of the primary has
                // the mark 0.
                target.head.position.mark = 0;
                let now_ms = entry.batch.ts_ms().saturating_add_signed(self.state.shift_ms);
                target.machine.adopt(run.segment, run.stored, now_ms, target.cx);
            }
            (Some(Action::Clear(extent)), Some(_)) if target.machine.extent() == Some(extent) => {
                target.head.position.mark = 0;
                self.state.generation += 1;
                self.reclaimable = REPLACED_BYTES;
                target.machine.clear(self.state.generation, target.cx);
            }
            (Some(Action::Install(head)), Some(_)) if head.machine_version() <= entry.version => {
                self.install(head, round, target);
            }
            _ => {}
        }
    }

    fn demote(&mut self, round: Round, entry: &Applied, head: &mut Head) {
        self.state.epoch = round.epoch;
        if !std::mem::replace(&mut self.state.is_copy, true) {
            // Take the position from this entry, so that all members agree on it even if they were restored from
            // different snapshots.
            *head = self.head_at(entry);
            self.map.write().truncate(head.position.index);

            // Set the mark to 0, which matches no entry. The primary could by chance log an entry with the same index
            // and timestamp. Its feed would then continue from that entry, and never send the earlier messages.
            if round.is_unplanned {
                head.position.mark = 0;
            }
        }
    }

    fn promote<M: Content>(&mut self, round: Round, entry: Applied, target: Target<'_, M>) {
        // Record the epoch even if the group is not a copy yet, so that a delayed demotion of this epoch is ignored.
        self.state.epoch = round.epoch;
        if !std::mem::take(&mut self.state.is_copy) {
            *target.head = self.head_at(&entry);
            return;
        }

        self.release(round.complete_ms);
        if self.state.transfer.take().is_some() || self.state.fallback.is_some() {
            self.reclaimable = REPLACED_BYTES;
        }
        // Return to the state saved before a snapshot transfer, unless the standby has never had the state of every
        // queue. It then guarantees nothing, and keeps its newest state.
        if let Some(fallback) = self.state.fallback.take().filter(|_| round.complete_ms > 0) {
            target.machine.install(&fallback.state, fallback.head.machine_version(), target.cx);
            *target.head = fallback.head;
            *self.map.write() = fallback.entries;
            self.state.shift_ms = fallback.shift_ms;
            self.kept = Kept::decode(&fallback.settled, &fallback.moved).expect("the group encoded them");
            self.kept.release(round.complete_ms);
        }

        // Do not requeue moved messages in a planned promotion, because all of them have reached their targets.
        if !round.is_unplanned {
            self.kept.moved = MovedMessages::default();
        }

        // The machine's indexes continue from the primary's last entry.
        let index = target.head.position.index + 1;
        self.map.write().open(index, entry.index);
        self.state.index_shift = index.wrapping_sub(entry.index) as i64;
        self.state.term_shift = if M::COMPARES_TERMS { target.head.term } else { 0 };
        *target.head = self.head_at(&entry);

        let entry = Applied { index, term: target.head.term, ..entry };
        let shift_ms = std::mem::take(&mut self.state.shift_ms).saturating_neg();
        target.machine.promote(&entry, std::mem::take(&mut self.kept), shift_ms);
        if round.is_unplanned && !Defect::DropLostRoutes.is_injected() {
            target.machine.await_routes(&entry);
        }
    }

    fn head_at(&self, entry: &Applied) -> Head {
        let (index, term) = self.renumber((entry.index, entry.term));
        Head { position: Position { index, mark: entry.batch.ts_ms() }, term, version: entry.version.0.into() }
    }

    /// Drops what was kept for the time before `complete_ms`.
    fn release(&mut self, complete_ms: u64) {
        let complete_ms = if Defect::ForgetPassedOn.is_injected() { u64::MAX } else { complete_ms };
        self.reclaimable += self.kept.release(complete_ms);
        if self.state.fallback.take_if(|fallback| fallback.until_ms < complete_ms).is_some() {
            self.reclaimable = REPLACED_BYTES;
        }
    }

    fn apply_next<M: Content>(&mut self, next: Succession, round: Round, entry: &Applied, target: Target<'_, M>) {
        let Succession { previous, head } = next;
        let Position { index, mark } = head.position;
        let version = head.machine_version();
        if previous != target.head.position || index <= previous.index || version > entry.version {
            return;
        }
        let Some(batch) = without_record(&entry.batch, mark) else { return };

        self.state.transfer = None;
        self.state.shift_ms = round.shift_ms;
        self.map.write().insert(index, locate(head.position, entry));
        *target.head = head;

        // Skip an empty entry. It stands for a promotion or demotion, which the primary did not pass to its machine as
        // an entry either.
        if !batch.is_empty() {
            let original = Applied { index, term: head.term, version, batch, live: false };
            target.machine.apply_copied(original, &mut self.kept, self.state.fetched_ms, target.cx);
        }
    }

    fn receive_state(&mut self, id: u64, part: &StatePart, machine: &impl Content) {
        let transfer = self.state.transfer.get_or_insert_default();
        if transfer.id != id && part.offset == 0 {
            *transfer = Transfer { id, entries: std::mem::take(&mut transfer.entries), ..Transfer::default() };
        }
        if transfer.id != id || part.offset != transfer.state.len() as u64 {
            return;
        }
        transfer.state.extend_from_slice(&part.data);
        if !part.is_last {
            return;
        }

        let Some(comparison) = machine.compare(&transfer.state) else {
            tracing::error!("failed to decode the state of a queue of the primary");
            return;
        };
        let earlier = std::mem::take(&mut transfer.entries);
        let current = self.map.read();
        let mut missing = Vec::new();
        for (index, is_held) in comparison.entries {
            match earlier.get(index).or_else(|| current.get(index).filter(|_| is_held)) {
                Some(location) => transfer.entries.insert(index, location),
                None => missing.push(index..=index),
            }
        }

        transfer.set_missing(missing);
        transfer.has_state = true;
        transfer.is_verified = transfer.entries == IndexMap::default();
        transfer.skips_departures = comparison.skips_departures;
        transfer.next_offset = comparison.next_offset;
    }

    fn install<M: Content>(&mut self, head: Head, round: Round, target: Target<'_, M>) {
        let reached = target.machine.extent().map(|extent| extent.next_offset);
        let is_whole = |new: &mut Transfer| new.is_verified && new.missing.is_empty() && new.next_offset <= reached;
        let Some(transfer) = self.state.transfer.take_if(is_whole) else { return };

        if transfer.skips_departures || self.kept.oldest_ms().is_some() {
            let fallback = self.state.fallback.take().unwrap_or_else(|| self.as_fallback(&target));
            self.state.fallback = Some(Fallback { until_ms: self.state.fetched_ms, ..fallback });
            self.kept = Kept::default();
        }

        target.machine.install(&transfer.state, head.machine_version(), target.cx);
        *target.head = head;
        *self.map.write() = transfer.entries;
        self.state.shift_ms = round.shift_ms;
        self.reclaimable = REPLACED_BYTES;
    }

    fn as_fallback<M: Content>(&self, target: &Target<'_, M>) -> Fallback {
        let image = target.machine.image();
        let needed = merge(image.entries.into_iter().chain(self.kept.entries().map(|index| index..=index)));
        let map = self.map.read();
        let mut entries = IndexMap::default();
        for (index, location) in needed.into_iter().flatten().filter_map(|index| Some((index, map.get(index)?))) {
            entries.insert(index, location);
        }

        Fallback {
            state: image.state,
            head: *target.head,
            entries,
            settled: self.kept.settled.encode(),
            moved: self.kept.moved.encode(),
            shift_ms: self.state.shift_ms,
            until_ms: 0,
        }
    }

    /// The copy's status, and the entries whose positions are yet to be read for the probes.
    pub fn status(&self, machine: &impl Content) -> (Status, Vec<(u64, Location)>) {
        let State { epoch, is_copy, fetched_ms, .. } = self.state;
        let transfer = self.state.transfer.as_ref().map(|transfer| TransferStatus {
            id: transfer.id,
            received: transfer.state.len() as u64,
            missing: transfer.missing.iter().rev().take(MAX_SPANS).copied().collect(),
            missing_count: transfer.missing.iter().map(|span| span.last - span.first + 1).sum(),
            extent: machine.extent(),
            ..TransferStatus::default()
        });
        let fallback_ms = self.state.fallback.as_ref().map(|fallback| fallback.until_ms);
        let keeps_ms = fallback_ms.or(self.kept.oldest_ms());

        let status = Status { epoch, is_copy, transfer, fetched_ms, keeps_ms, fallback_ms, ..Status::default() };
        (status, self.state.transfer.as_ref().map(Transfer::probes).unwrap_or_default())
    }

    /// The entries of the log that a snapshot must keep, given those that the machine needs. Forgets the others.
    pub fn live(&mut self, of_machine: Vec<RangeInclusive<u64>>) -> Vec<RangeInclusive<u64>> {
        let mut map = self.map.write();
        let mut live = Vec::new();
        for range in of_machine.into_iter().chain(self.kept.entries().map(|index| index..=index)) {
            live.extend(map.translate(range));
        }
        live.extend(self.state.other_states().flat_map(IndexMap::translate_all));

        let live = merge(live);
        map.retain(&live);
        live
    }

    pub fn live_commands(&self, machine: &impl Content) -> LiveCommands {
        // List no commands while there is a transfer or a fallback, so that all entries stay whole. Those states may
        // need other commands of the same entries.
        if self.state.other_states().next().is_some() {
            return LiveCommands::default();
        }
        let whole: BTreeSet<u64> = self.kept.entries().collect();
        let map = self.map.read();
        LiveCommands::new(machine.live_references().filter_map(|(reference, size)| {
            let location = map.get(reference.index()).filter(|_| !whole.contains(&reference.index()))?;
            Some((Reference::new(location.index, reference.position()), size))
        }))
    }

    /// Does for a long queue what [`live`](Self::live), [`live_commands`](Self::live_commands) and
    /// [`encode`](Self::encode) do, on the thread that encodes its snapshot.
    pub fn freeze(&mut self, head: Head, backlog: FrozenBacklog) -> Frozen<Checkpoint> {
        self.reclaimable = 0;
        let prefix = self.prefix(head);
        let kept: Vec<_> = self.kept.entries().map(|index| index..=index).collect();
        let current_map = self.map.clone();

        Frozen::new(move || {
            // `encode` may cache these lookups per block: an entry moves in the map only when a new state is installed,
            // and that state has new blocks.
            let mut prefix = prefix.clone();
            let EncodedBacklog { state, entries, commands } =
                backlog.encode(|index| prefix.map.get(index).map(|location| location.index));

            let whole =
                merge(backlog.pinned().iter().chain(&kept).flat_map(|range| prefix.map.translate(range.clone())));
            let of_others = prefix.state.other_states().flat_map(IndexMap::translate_all);
            let live = merge(entries.into_iter().chain(whole.iter().cloned()).chain(of_others));
            let commands = match prefix.state.other_states().next() {
                Some(_) => LiveCommands::default(),
                None => LiveCommands::of_lists(commands, whole),
            };

            // Prune the current map right away. No later state needs an entry that this state no longer needs, whether
            // or not the snapshot gets stored.
            let dead = prefix.map.retain(&live);
            current_map.write().forget(&dead);
            Checkpoint::new(state.behind(&prefix.to_bytes()), live, commands)
        })
    }

    /// The prefix that goes before the machine's state in a snapshot.
    pub fn encode(&self, head: Head) -> Vec<u8> {
        self.prefix(head).to_bytes()
    }

    fn prefix(&self, head: Head) -> SnapshotPrefix {
        SnapshotPrefix {
            state: self.state.clone(),
            head,
            map: self.map.read().clone(),
            settled: self.kept.settled.encode(),
            moved: self.kept.moved.encode(),
        }
    }

    /// Removes and decodes the prefix of a snapshot, if it has one.
    pub fn decode(snapshot: &mut &[u8]) -> Result<Option<(Self, Head)>, RestoreError> {
        let Some((&TAG, rest)) = snapshot.split_first() else { return Ok(None) };
        *snapshot = rest;
        let prefix = SnapshotPrefix::decode_length_delimited(snapshot).map_err(RestoreError::new)?;
        let kept = Kept::decode(&prefix.settled, &prefix.moved)?;
        let map = SharedMap::new(prefix.map.into());
        Ok(Some((CopyLog { state: prefix.state, map, kept, reclaimable: 0 }, prefix.head)))
    }

    /// Panics unless the state fits the group's role, and the map has every body that a promotion would need.
    pub fn check_invariants(&self, head: Head, machine: &impl Content) {
        let state = &self.state;
        let map = self.map.read();
        map.check_invariants();
        for index in machine.message_entries().chain(self.kept.entries()) {
            assert!(map.get(index).is_some(), "the index map lacks entry {index}, which holds a message");
        }

        if !state.is_copy {
            let next = head.position.index + 1;
            let renumbered = map.get(next).map(|location| self.renumber((location.index, 0)).0);
            assert_eq!(renumbered, Some(next), "the index map and the index shift disagree");
            assert!(state.other_states().next().is_none(), "a promotion has left a transfer or a fallback");
            assert_eq!(self.kept.oldest_ms(), None, "a promotion has left kept messages");
            assert_eq!(state.shift_ms, 0, "a promotion has left the primary's clock");
            return;
        }

        assert!(map.ends_by(head.position.index), "a copy has entries beyond its head");
        assert!(self.kept.oldest_ms() <= Some(state.fetched_ms), "a message is kept since after the last fetch");
        if let Some(transfer) = &state.transfer {
            transfer.check_invariants();
        }
        if let Some(fallback) = &state.fallback {
            fallback.entries.check_invariants();
            assert!(fallback.entries.ends_by(fallback.head.position.index), "a fallback has entries beyond its head");
            assert!(fallback.until_ms <= state.fetched_ms, "a fallback dates from after the last fetch");
        }
    }
}

/// Where the primary's entry at `position` is, now that `entry` holds it.
fn locate(position: Position, entry: &Applied) -> Location {
    Location { index: entry.index, skew_ms: position.mark.wrapping_sub(entry.batch.ts_ms()) as i64 }
}

impl State {
    /// The entries of the transfer and of the fallback.
    fn other_states(&self) -> impl Iterator<Item = &IndexMap> {
        let arriving = self.transfer.iter().map(|transfer| &transfer.entries);
        arriving.chain(self.fallback.iter().map(|fallback| &fallback.entries))
    }
}

impl SnapshotPrefix {
    fn to_bytes(&self) -> Vec<u8> {
        [vec![TAG], self.encode_length_delimited_to_vec()].concat()
    }
}

impl Transfer {
    fn set_missing(&mut self, ranges: Vec<RangeInclusive<u64>>) {
        self.missing =
            merge(ranges).iter().rev().map(|range| Span { first: *range.start(), last: *range.end() }).collect();
    }

    /// A sample of the unverified entries, to compare with the source's. It is densest among the newest, since two logs
    /// that have diverged differ at their ends.
    fn probes(&self) -> Vec<(u64, Location)> {
        if self.is_verified || !self.has_state {
            return Vec::new();
        }
        let mut indexes = self.entries.indexes().flatten().rev();
        let gaps = std::iter::successors(Some(1_usize), |gap| gap.checked_mul(PROBE_FACTOR));
        gaps.map_while(|gap| indexes.nth(gap - 1)).filter_map(|index| Some((index, self.entries.get(index)?))).collect()
    }

    fn reuse(&mut self, last: u64) {
        if std::mem::replace(&mut self.is_verified, true) {
            return;
        }
        let mut missing: Vec<_> = self.missing.iter().map(|span| span.first..=span.last).collect();
        missing.extend(self.entries.indexes().map(|range| last.saturating_add(1).max(*range.start())..=*range.end()));
        self.set_missing(missing);
        self.entries.truncate(last);
    }

    /// Records a received entry, but only if it is the oldest missing one. Filling the gaps in order ensures that when
    /// one entry matches the primary's, all earlier ones do too. The probes of a later transfer rely on that.
    fn add(&mut self, index: u64, location: Location) {
        if self.is_verified
            && let Some(span) = self.missing.pop_if(|span| span.first == index)
        {
            self.missing.extend((index < span.last).then_some(Span { first: index + 1, ..span }));
            self.entries.insert(index, location);
        }
    }

    fn check_invariants(&self) {
        self.entries.check_invariants();
        assert!(self.has_state || !self.is_verified, "a transfer is verified before its state has arrived");

        assert!(self.missing.is_sorted_by(|a, b| a.first > b.last), "missing entries are out of order");
        for &Span { first, last } in &self.missing {
            assert!(first <= last, "a span of missing entries is empty");
            assert_eq!(self.entries.translate(first..=last).next(), None, "entries are both present and missing");
        }
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::batch::{Batch, BatchBuilder};
    use warren_proto::ids::MachineVersion;
    use warren_raft::meter::Meter;

    use super::super::feed::{Allowance, Feed};
    use super::*;

    #[test]
    fn only_a_planned_demotion_is_a_position_in_the_other_clusters_history() {
        let version = MachineVersion(5);
        let batch = Batch::parse(BatchBuilder::new(version).finish(99_300)).unwrap();
        let entry = Applied { index: 170, term: 3, version, batch, live: true };
        // The other cluster has an entry with the same index and time stamp.
        let feed = Feed::new(CopyLog::new().head_at(&entry), &Meter::new(1 << 20));

        for is_unplanned in [false, true] {
            let mut head = Head::default();
            CopyLog::new().demote(Round { epoch: 1, is_unplanned, ..Round::default() }, &entry, &mut head);
            let needs_transfer = feed.read(head.position, &mut Allowance(usize::MAX)).is_none();
            assert_eq!(needs_transfer, is_unplanned);
        }
    }
}
