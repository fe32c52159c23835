//! Receiving a snapshot: the old state stays in use until the new one is complete, checked, and durable.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::{self, MessageType};
use warren_proto::ids::MachineVersion;
use warren_proto::peer::{
    SnapshotAck, SnapshotAckStatus, SnapshotEntries, SnapshotOffer, SnapshotState, snapshot_step,
};

use super::send::send_step;
use super::take::Snapshots;
use crate::driver::log::raft_snapshot;
use crate::driver::members::membership;
use crate::driver::output::{Work, WorkDone};
use crate::driver::replica::Replica;
use crate::driver::shared::Shared;
use crate::driver::wire;
use crate::log_store::{Entry, SnapshotMeta, Write};
use crate::machine::StateMachine;
use crate::ranges;

/// Ranges of live indexes in one offer, at most.
const MAX_RANGES: usize = 16 << 20;

/// A follower's side of the transfers.
///
/// Invariant: one snapshot at a time is received or installed, and each entry that arrived is staged or being staged.
#[derive(Default)]
pub(crate) struct SnapshotReceiver {
    receiving: Option<Receiving>,
    installing: Option<Installing>,
    /// Term and number of the newest transfer that began here, and the number of the last that was completed.
    offered: (u64, u64),
    installed: Option<u64>,
}

struct Receiving {
    transfer: u64,
    from: u64,
    term: u64,
    meta: SnapshotMeta,
    state: Vec<u8>,
    /// Entries received, and of those how many are staged.
    entries: u64,
    staged: u64,
    /// How many were received with each message that is being staged.
    arrived: VecDeque<u64>,
    last_seen: bool,
    /// What this member had applied when the transfer began: the leader sends the live entries above it. What is
    /// applied meanwhile changes nothing, whichever acknowledgement reaches the leader first.
    held: u64,
    /// When the sender was heard last.
    heard_tick: u64,
}

/// Ticks of silence after which a partial snapshot is discarded. This exceeds the sender's longest retry delay.
pub(in crate::driver) const KEPT_TICKS: u64 = 600;

/// A complete snapshot on its way to the disk.
struct Installing {
    transfer: u64,
    from: u64,
    meta: Arc<SnapshotMeta>,
    state: Bytes,
    /// See [`Receiving::held`].
    held: u64,
    /// Number of the write that holds it; not known before Raft has taken the snapshot.
    write: u64,
    restored: bool,
}

impl SnapshotReceiver {
    pub fn is_idle(&self) -> bool {
        self.receiving.is_none() && self.installing.is_none()
    }

    pub fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// The snapshot that is being received.
    pub fn incoming(&self) -> Option<&SnapshotMeta> {
        self.receiving.as_ref().map(|receiving| &receiving.meta)
    }

    /// Bytes of that snapshot's state that have arrived.
    pub fn received_bytes(&self) -> Option<usize> {
        self.receiving.as_ref().map(|receiving| receiving.state.len())
    }

    /// Drops a partial snapshot, without telling its sender.
    pub fn discard(&mut self) {
        self.receiving = None;
    }

    /// Tells the sender how far its transfer is.
    pub fn ack(
        &self,
        replica: &Replica<impl StateMachine>,
        to: u64,
        transfer: u64,
        status: SnapshotAckStatus,
        shared: &mut Shared,
    ) {
        let (state, entries, applied) = match &self.receiving {
            Some(r) if r.transfer == transfer => (r.state.len() as u64, r.staged, r.held),
            _ => (0, 0, 0),
        };
        let ack = SnapshotAck { status: status.into(), state, entries, applied };
        send_step(replica, to, transfer, snapshot_step::Step::Ack(ack), shared);
    }

    /// Returns whether the offer begins or resumes a transfer. The caller then makes room for it, and
    /// [acknowledges](Self::ack) it. Any other offer is dealt with here.
    pub fn on_offer(
        &mut self,
        replica: &mut Replica<impl StateMachine>,
        from: u64,
        term: u64,
        transfer: u64,
        offer: &SnapshotOffer,
        shared: &mut Shared,
    ) -> bool {
        if term < replica.raw.raft.term || self.installing.is_some() || replica.is_faulted() {
            self.ack(replica, from, transfer, SnapshotAckStatus::SnapshotFailed, shared);
            return false;
        }

        let meta = match meta_of(offer) {
            Some(meta) if meta.state_len <= shared.config.snapshot_max_state => meta,
            _ => {
                tracing::error!(group = replica.id.0, "invalid snapshot offer");
                self.ack(replica, from, transfer, SnapshotAckStatus::SnapshotFailed, shared);
                return false;
            }
        };
        if meta.index <= replica.commit() {
            // This member does not need the snapshot. Pass it to Raft anyway, which replies to the leader with the
            // member's commit index.
            step_snapshot(replica, from, term, &meta);
            self.ack(replica, from, transfer, SnapshotAckStatus::SnapshotDone, shared);
            return false;
        }
        if !replica.state.supports(meta.version) {
            tracing::error!(group = replica.id.0, version = meta.version.0, "snapshot is of a newer machine version");
            self.ack(replica, from, transfer, SnapshotAckStatus::SnapshotFailed, shared);
            return false;
        }

        if (term, transfer) <= self.offered {
            // This offer is a duplicate or is outdated. Acknowledge it again only if its transfer is still running.
            if self.receiving.as_ref().is_some_and(|r| r.transfer == transfer) {
                self.ack(replica, from, transfer, SnapshotAckStatus::SnapshotContinue, shared);
            }
            return false;
        }
        self.offered = (term, transfer);

        if let Some(receiving) = self.receiving.as_mut().filter(|r| r.meta == meta) {
            // The same snapshot is offered again, so the transfer resumes after the staged entries. Entries that were
            // being staged may be staged twice.
            receiving.transfer = transfer;
            receiving.from = from;
            receiving.term = term;
            receiving.entries = receiving.staged;
            receiving.arrived.clear();
            receiving.last_seen = false;
            receiving.heard_tick = shared.tick;
            tracing::info!(group = replica.id.0, index = meta.index, "snapshot transfer resumed");
            return true;
        }

        // Keep the entries that this member has applied and written. They are committed, so the leader need only send
        // the later ones.
        let held =
            replica.state.applied.min(replica.raw.store().written()).min(shared.store.keepable_up_to(replica.id));
        self.receiving = Some(Receiving {
            transfer,
            from,
            term,
            state: Vec::with_capacity(meta.state_len.min(64 << 20) as usize),
            meta,
            entries: 0,
            staged: 0,
            arrived: VecDeque::new(),
            last_seen: false,
            held,
            heard_tick: shared.tick,
        });
        true
    }

    /// Has the store drop the entries staged for another snapshot, which it does when it gets the first piece of this
    /// one. If they fill the disk, every real piece would be refused before that, so it gets an empty one.
    pub fn drop_stale_entries(&mut self, replica: &Replica<impl StateMachine>, shared: &mut Shared) {
        let Some(receiving) = self.receiving.as_mut().filter(|receiving| receiving.entries == 0) else { return };
        receiving.arrived.push_back(0);
        shared.work.push(Work::Stage {
            group: replica.id,
            transfer: receiving.transfer,
            snapshot_index: receiving.meta.index,
            entries: Vec::new(),
        });
    }

    /// The transfer in progress, if the step belongs to it. The sender of any other hears that it is over.
    fn current(
        &mut self,
        replica: &Replica<impl StateMachine>,
        from: u64,
        transfer: u64,
        shared: &mut Shared,
    ) -> Option<&mut Receiving> {
        if self.receiving.as_ref().is_none_or(|r| r.transfer != transfer || r.from != from) {
            if self.installing.as_ref().is_none_or(|i| i.transfer != transfer) {
                let done = self.installed == Some(transfer);
                let status = if done { SnapshotAckStatus::SnapshotDone } else { SnapshotAckStatus::SnapshotFailed };
                self.ack(replica, from, transfer, status, shared);
            }
            return None;
        }
        let receiving = self.receiving.as_mut()?;
        receiving.heard_tick = shared.tick;
        Some(receiving)
    }

    /// Forgets a transfer that nobody goes on with, or that the log has overtaken.
    pub fn tick(&mut self, replica: &Replica<impl StateMachine>, shared: &Shared) {
        let commit = replica.commit();
        self.receiving.take_if(|r| r.meta.index <= commit || shared.tick > r.heard_tick + KEPT_TICKS);
    }

    fn abandon(&mut self, replica: &Replica<impl StateMachine>, from: u64, transfer: u64, shared: &mut Shared) {
        self.receiving = None;
        self.ack(replica, from, transfer, SnapshotAckStatus::SnapshotFailed, shared);
    }

    /// A piece was lost. That ends the attempt, but what has arrived stays, and the sender's next offer resumes behind
    /// it.
    fn report_gap(&self, replica: &Replica<impl StateMachine>, from: u64, transfer: u64, shared: &mut Shared) {
        self.ack(replica, from, transfer, SnapshotAckStatus::SnapshotFailed, shared);
    }

    pub fn on_state(
        &mut self,
        replica: &mut Replica<impl StateMachine>,
        snapshots: &Snapshots,
        from: u64,
        transfer: u64,
        chunk: &SnapshotState,
        shared: &mut Shared,
    ) {
        let Some(receiving) = self.current(replica, from, transfer, shared) else { return };
        let held = receiving.state.len() as u64;
        if chunk.offset > held {
            return self.report_gap(replica, from, transfer, shared);
        }
        if chunk.offset == held {
            if held + chunk.data.len() as u64 > receiving.meta.state_len {
                self.abandon(replica, from, transfer, shared);
                return;
            }
            receiving.state.extend_from_slice(&chunk.data);
        }
        self.ack(replica, from, transfer, SnapshotAckStatus::SnapshotContinue, shared);
        self.complete(replica, snapshots, shared);
    }

    pub fn on_entries(
        &mut self,
        replica: &mut Replica<impl StateMachine>,
        snapshots: &Snapshots,
        from: u64,
        transfer: u64,
        step: SnapshotEntries,
        shared: &mut Shared,
    ) {
        let group = replica.id;
        let Some(receiving) = self.current(replica, from, transfer, shared) else { return };
        if step.offset > receiving.entries || (receiving.state.len() as u64) < receiving.meta.state_len {
            return self.report_gap(replica, from, transfer, shared);
        }
        if step.offset < receiving.entries {
            self.ack(replica, from, transfer, SnapshotAckStatus::SnapshotContinue, shared);
            return;
        }

        let entries: Option<Vec<Entry>> = step.entries.into_iter().map(wire::entry_from_wire).collect();
        let index = receiving.meta.index;
        match entries {
            Some(entries) if entries.iter().all(|e| e.index <= index) => {
                receiving.entries += entries.len() as u64;
                receiving.last_seen |= step.last;
                if entries.is_empty() {
                    self.ack(replica, from, transfer, SnapshotAckStatus::SnapshotContinue, shared);
                    self.complete(replica, snapshots, shared);
                } else {
                    receiving.arrived.push_back(receiving.entries);
                    shared.work.push(Work::Stage { group, transfer, snapshot_index: index, entries });
                }
            }
            _ => self.abandon(replica, from, transfer, shared),
        }
    }

    /// Entries of a transfer are staged, or could not be.
    pub fn staged(
        &mut self,
        replica: &mut Replica<impl StateMachine>,
        snapshots: &Snapshots,
        transfer: u64,
        done: &WorkDone,
        shared: &mut Shared,
    ) {
        let Some(receiving) = self.receiving.as_mut().filter(|r| r.transfer == transfer) else { return };
        let from = receiving.from;
        match done {
            WorkDone::Staged => {
                receiving.staged = receiving.arrived.pop_front().unwrap_or(receiving.entries);
                self.ack(replica, from, transfer, SnapshotAckStatus::SnapshotContinue, shared);
                self.complete(replica, snapshots, shared);
            }
            WorkDone::Failed(error) => {
                tracing::error!(group = replica.id.0, error, "cannot stage entries of a snapshot");
                self.abandon(replica, from, transfer, shared);
            }
            WorkDone::State(_) | WorkDone::Entries(_) | WorkDone::Encoded(_) => {}
        }
    }

    /// Hands a complete snapshot to Raft.
    fn complete(&mut self, replica: &mut Replica<impl StateMachine>, snapshots: &Snapshots, shared: &mut Shared) {
        let complete = |r: &Receiving| {
            r.last_seen && r.arrived.is_empty() && r.staged == r.entries && r.state.len() as u64 == r.meta.state_len
        };
        if !self.receiving.as_ref().is_some_and(complete) {
            return;
        }

        let Some(received) = self.receiving.take() else { return };
        let from = received.from;
        let transfer = received.transfer;
        if crc32c::crc32c(&received.state) != received.meta.state_crc {
            tracing::error!(group = replica.id.0, "snapshot state does not match its checksum");
            self.ack(replica, from, transfer, SnapshotAckStatus::SnapshotFailed, shared);
            return;
        }

        step_snapshot(replica, from, received.term, &received.meta);
        if replica.raw.snap().is_some_and(|s| s.get_metadata().index == received.meta.index) {
            self.installing = Some(Installing {
                transfer,
                from,
                meta: Arc::new(without_dead_entries(replica, snapshots, received.meta, received.held)),
                held: received.held,
                state: received.state.into(),
                write: u64::MAX,
                restored: false,
            });
        } else {
            // Raft did not take the snapshot: the log has reached its index meanwhile, or the leader has changed. End
            // the transfer.
            self.installed = Some(transfer);
            self.ack(replica, from, transfer, SnapshotAckStatus::SnapshotDone, shared);
        }
    }

    /// Raft hands the snapshot over to be written.
    pub fn begin_install(&mut self, replica: &mut Replica<impl StateMachine>, shared: &mut Shared) {
        let Some(installing) = &mut self.installing else {
            debug_assert!(false, "a snapshot without a transfer");
            return;
        };
        let meta = installing.meta.clone();
        crate::failpoint!("snap.install");
        shared
            .write(replica.id, Write::Install(replica.id, (*meta).clone(), installing.state.clone(), installing.held));
        installing.write = shared.write(replica.id, Write::Membership(replica.id, meta.membership.clone()));
        replica.raw.mut_store().install(meta);
    }

    /// Hands out the snapshot and its state to be restored, if the writes up to `number` hold it.
    pub fn take_durable(&mut self, number: u64) -> Option<(Arc<SnapshotMeta>, Bytes)> {
        let installing = self.installing.as_mut().filter(|installing| installing.write <= number)?;
        installing.restored = true;
        Some((installing.meta.clone(), std::mem::take(&mut installing.state)))
    }

    /// Tells the sender if the snapshot is restored, and returns its index. Call it after Raft has been told that the
    /// snapshot is durable.
    pub fn acknowledge_install(
        &mut self,
        replica: &mut Replica<impl StateMachine>,
        shared: &mut Shared,
    ) -> Option<u64> {
        let done = self.installing.take_if(|installing| installing.restored)?;
        replica.raw.advance_apply_to(done.meta.index);
        self.installed = Some(done.transfer);
        self.ack(replica, done.from, done.transfer, SnapshotAckStatus::SnapshotDone, shared);
        Some(done.meta.index)
    }

    pub fn check_invariants(&self) {
        assert!(self.installing.as_ref().is_none_or(|i| !i.restored), "a restored snapshot was not acknowledged");

        let Some(receiving) = &self.receiving else { return };
        assert!(self.installing.is_none(), "a snapshot is received while another is installed");
        assert_eq!((receiving.term, receiving.transfer), self.offered, "an outdated transfer goes on");
        assert!(receiving.state.len() as u64 <= receiving.meta.state_len, "the state is longer than offered");

        let counts = || [&receiving.staged].into_iter().chain(&receiving.arrived);
        assert!(counts().is_sorted(), "pieces are staged out of order");
        assert_eq!(counts().next_back(), Some(&receiving.entries), "entries have arrived and are not being staged");
    }
}

/// Validates an offer, and returns its snapshot's metadata.
pub(crate) fn meta_of(offer: &SnapshotOffer) -> Option<SnapshotMeta> {
    if !offer.live.len().is_multiple_of(2) || offer.live.len() / 2 > MAX_RANGES || offer.index == 0 {
        return None;
    }
    let live: Vec<_> = offer.live.as_chunks().0.iter().map(|&[first, last]| first..=last).collect();
    let ordered = live.iter().all(|r| r.start() <= r.end() && *r.end() <= offer.index)
        && live.windows(2).all(|w| w[0].end() < w[1].start());
    ordered.then_some(())?;
    Some(SnapshotMeta {
        index: offer.index,
        term: offer.term,
        membership: membership::from_wire(offer.membership.as_ref()?)?,
        version: MachineVersion(u16::try_from(offer.version).ok()?),
        live,
        state_len: offer.state_len,
        state_crc: offer.state_crc,
        time_ms: offer.time_ms,
    })
}

/// Removes from a snapshot's live ranges the entries up to `held` that this member has already discarded. The
/// leader may have kept them for a local reader, but the replicated state never needs a discarded entry again.
fn without_dead_entries(
    replica: &Replica<impl StateMachine>,
    snapshots: &Snapshots,
    mut meta: SnapshotMeta,
    held: u64,
) -> SnapshotMeta {
    for own in replica.raw.store().snapshot_meta().into_iter().chain(snapshots.being_written()) {
        let dead = ranges::difference([1..=own.index.min(held)], &own.live);
        meta.live = ranges::difference(meta.live, &dead);
    }
    meta
}

fn step_snapshot(replica: &mut Replica<impl StateMachine>, from: u64, term: u64, meta: &SnapshotMeta) {
    let mut message = eraftpb::Message::default();
    message.set_msg_type(MessageType::MsgSnapshot);
    message.from = from;
    message.to = replica.me.0;
    message.term = term;
    message.set_snapshot(raft_snapshot(meta));
    // Raft ignores a snapshot that it cannot use.
    let _ = replica.raw.step(message);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::offer_of;
    use crate::driver::tests::fixture;

    fn last_ack(shared: &Shared) -> (SnapshotAckStatus, u64) {
        match shared.messages.last().and_then(|out| out.message.snapshot.as_ref()?.step.as_ref()) {
            Some(snapshot_step::Step::Ack(ack)) => (ack.status(), ack.state),
            other => panic!("no acknowledgement: {other:?}"),
        }
    }

    #[test]
    fn the_next_offer_resumes_where_a_piece_was_lost() {
        let (mut replica, mut shared) = fixture::follower();
        let own = Snapshots::new(&shared.config, replica.id, 0, Default::default());
        let offer = offer_of(&fixture::snapshot(&replica, b"state"));
        let mut receiver = SnapshotReceiver::default();
        assert!(receiver.on_offer(&mut replica, 2, 1, 70, &offer, &mut shared));
        for (offset, data) in [(0, "st"), (4, "e")] {
            receiver.on_state(&mut replica, &own, 2, 70, &SnapshotState { offset, data: data.into() }, &mut shared);
        }
        assert_eq!(last_ack(&shared), (SnapshotAckStatus::SnapshotFailed, 2));

        assert!(receiver.on_offer(&mut replica, 2, 1, 71, &offer, &mut shared));
        assert!(!receiver.on_offer(&mut replica, 2, 1, 70, &offer, &mut shared), "a late copy of the first offer");
        assert_eq!(receiver.received_bytes(), Some(2));
        receiver.check_invariants();
    }

    #[test]
    fn a_state_is_installed_only_if_it_matches_its_checksum() {
        for (data, is_installed) in [("state", true), ("stale", false)] {
            let (mut replica, mut shared) = fixture::follower();
            let own = Snapshots::new(&shared.config, replica.id, 0, Default::default());
            let offer = offer_of(&SnapshotMeta { live: Vec::new(), ..fixture::snapshot(&replica, b"state") });
            let mut receiver = SnapshotReceiver::default();
            assert!(receiver.on_offer(&mut replica, 2, 1, 70, &offer, &mut shared));

            receiver.on_state(&mut replica, &own, 2, 70, &SnapshotState { offset: 0, data: data.into() }, &mut shared);
            let end = SnapshotEntries { offset: 0, entries: Vec::new(), last: true };
            receiver.on_entries(&mut replica, &own, 2, 70, end, &mut shared);
            assert_eq!(receiver.is_installing(), is_installed);
            assert_eq!(receiver.incoming(), None);
            receiver.check_invariants();
        }
    }
}
