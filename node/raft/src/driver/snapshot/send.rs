//! Sending a snapshot to a follower that is behind the log: metadata, then the state in chunks, then the live entries
//! that the follower does not have, on the bulk lane, with a window of unacknowledged messages.
//!
//! The sender does not resend a piece after a timeout, because on a slow link the piece may still be in flight. It
//! sends an empty piece as a probe instead. The lane is ordered, so the follower can tell from the probe whether an
//! earlier piece was lost.
//!
//! Each attempt ends in exactly one report to Raft: finished, or failed and retried after a growing pause. The next
//! attempt with the same snapshot goes on where the follower says that it is.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use raft::SnapshotStatus;
use warren_proto::ids::NodeId;
use warren_proto::peer::{
    RaftMessage, RaftMessageKind, SnapshotAck, SnapshotAckStatus, SnapshotEntries, SnapshotOffer, SnapshotState,
    SnapshotStep, snapshot_step,
};

use crate::defect::Defect;
use crate::driver::members::membership;
use crate::driver::output::{Event, Work, WorkDone, live_len};
use crate::driver::replica::Replica;
use crate::driver::replication::catch_up::Followers;
use crate::driver::replication::read_quota::ReadQuota;
use crate::driver::shared::Shared;
use crate::driver::wire;
use crate::log_store::{Entry, SnapshotMeta};
use crate::machine::{Role, StateMachine};
use crate::meter::{Charge, Meter};

/// Pause after a failed transfer, in ticks; doubles with each further failure up to [`MAX_PAUSE`].
const FIRST_PAUSE: u64 = 2;
const MAX_PAUSE: u64 = 300;
/// Ticks after which a transfer that had to wait for others tries again, on average.
const CROWDED_PAUSE: u64 = 10;
/// Entries asked of the store at once, at most.
const MAX_LOADED: usize = 512;

/// A leader's transfers.
///
/// Invariant: a follower has at most one, and each entry that it lacks is sent, ready or still to be read.
#[derive(Default)]
pub(crate) struct SnapshotSender {
    sending: Vec<Sending>,
}

struct Sending {
    transfer: u64,
    uid: u64,
    meta: Arc<SnapshotMeta>,
    state: Option<Bytes>,
    state_sent: u64,
    /// Live indexes still to be read: those the follower lacks.
    left: VecDeque<(u64, u64)>,
    /// Entries read and not sent.
    ready: VecDeque<Entry>,
    entries_total: u64,
    entries_sent: u64,
    last_sent: bool,
    /// The follower has acknowledged more than the offer.
    has_advanced: bool,
    /// A probe has followed the offer, and neither is answered.
    offer_probed: bool,
    loading: bool,
    /// How many entries to read at once: follows their size.
    load_count: usize,
    quota: ReadQuota,
    /// What all transfers to the follower's node have on their way.
    link: Meter,
    window: VecDeque<Unacknowledged>,
    /// When anything was heard of the follower, and when the window last moved or was asked about.
    progress_tick: u64,
    moved_tick: u64,
}

/// A message on its way, and the state bytes and entries that the follower holds once it has it.
struct Unacknowledged {
    state: u64,
    entries: u64,
    charge: Charge,
}

impl SnapshotSender {
    pub fn is_idle(&self) -> bool {
        self.sending.is_empty()
    }

    /// Raft wants this member to have the snapshot at `index`.
    pub fn start(&mut self, replica: &mut Replica<impl StateMachine>, uid: u64, index: u64, shared: &mut Shared) {
        if !replica.is_raft_leader() {
            // This member has lost leadership since Raft asked for the snapshot, earlier in the same round.
            return;
        }
        let meta = replica.raw.store().snapshot_meta().filter(|m| m.index == index).cloned();
        let Some((meta, node)) = meta.zip(replica.node_of(uid)) else {
            replica.raw.report_snapshot(uid, SnapshotStatus::Failure);
            return;
        };
        self.sending.retain(|s| s.uid != uid);

        // A transfer needs at most half of the byte limit to be free, so that a state larger than the limit can be sent
        // too.
        let most = shared.config.max_transfer_bytes;
        let room = most.saturating_sub(shared.sending_bytes);
        let crowded = shared.sending >= shared.config.max_transfers || meta.state_len.min(most / 2) > room;
        // Postpone the transfer if too many are running or the node is down. A transfer to an unreachable node would
        // only occupy a slot and pin the log.
        if crowded || shared.down.contains(&node) {
            // The delay varies by group and member, so that the retries do not all fall into one tick.
            let pause = CROWDED_PAUSE / 2 + (replica.id.0 ^ uid) % CROWDED_PAUSE;
            replica.raw.mut_store().hold_off(uid, pause);
            replica.raw.report_snapshot(uid, SnapshotStatus::Failure);
            return;
        }

        shared.sending += 1;
        shared.sending_bytes += meta.state_len;
        shared.transfers += 1;
        let transfer = shared.transfers;
        let offer = offer_of(&meta);
        self.sending.push(Sending {
            transfer,
            uid,
            meta,
            state: None,
            state_sent: 0,
            left: VecDeque::new(),
            ready: VecDeque::new(),
            entries_total: 0,
            entries_sent: 0,
            last_sent: false,
            has_advanced: false,
            offer_probed: false,
            loading: false,
            load_count: 16,
            quota: ReadQuota::new(&shared.transfer_reads),
            link: shared.catch_up.link(node),
            window: VecDeque::new(),
            progress_tick: shared.tick,
            moved_tick: shared.tick,
        });
        self.send_windowed(replica, self.sending.len() - 1, snapshot_step::Step::Offer(offer), shared);
    }

    /// Transfers under way from here, and the bytes of their states.
    pub fn stats(&self) -> (usize, u64) {
        (self.sending.len(), self.sending.iter().map(|s| s.meta.state_len).sum())
    }

    /// The follower says how far it is.
    pub fn on_ack(
        &mut self,
        replica: &mut Replica<impl StateMachine>,
        followers: &mut Followers,
        from: u64,
        transfer: u64,
        ack: &SnapshotAck,
        shared: &mut Shared,
    ) {
        let Some(at) = self.sending.iter().position(|s| s.transfer == transfer && s.uid == from) else { return };
        match ack.status() {
            SnapshotAckStatus::SnapshotDone => {
                self.sending.remove(at);
                replica.raw.mut_store().reset_backoff(from);
                replica.raw.report_snapshot(from, SnapshotStatus::Finish);
                shared.events.extend(replica.node_of(from).map(|to| Event::SnapshotSent { group: replica.id, to }));
            }
            // Send the offer again. The follower knows of no such transfer: the offer was lost, as when the lane had
            // not connected yet.
            SnapshotAckStatus::SnapshotFailed if self.sending[at].offer_probed => {
                self.sending[at].offer_probed = false;
                let offer = offer_of(&self.sending[at].meta);
                send_step(replica, from, transfer, snapshot_step::Step::Offer(offer), shared);
            }
            SnapshotAckStatus::SnapshotFailed => self.fail(replica, at, shared),
            SnapshotAckStatus::SnapshotContinue => {
                let send = &mut self.sending[at];
                send.progress_tick = shared.tick;
                send.offer_probed = false;
                while let Some(piece) = send.window.pop_front_if(|w| w.state <= ack.state && w.entries <= ack.entries) {
                    // The state is loaded only after the offer is accepted, so this acknowledges data and not the
                    // offer.
                    if send.state.is_some() {
                        followers.note_transferred(from, piece.charge.bytes() as u64, shared.tick);
                        send.has_advanced = true;
                    }
                    send.moved_tick = shared.tick;
                }

                // This is the reply to the offer. It tells which entries the follower already has, and where to resume.
                if send.state.is_none() && !send.loading {
                    send.loading = true;
                    send.left = missing(&send.meta, ack.applied);
                    send.entries_total = send.left.iter().map(|(a, b)| b - a + 1).sum();
                    send.resume(ack);
                    shared.work.push(Work::LoadState { group: replica.id, transfer });
                }
                self.pump(replica, at, shared);
            }
        }
    }

    /// Handles the result of a read from the store. Returns false if `transfer` is not one that this member sends.
    pub fn loaded(
        &mut self,
        replica: &mut Replica<impl StateMachine>,
        transfer: u64,
        done: &mut WorkDone,
        shared: &mut Shared,
    ) -> bool {
        let Some(at) = self.sending.iter().position(|s| s.transfer == transfer) else { return false };
        let send = &mut self.sending[at];
        send.loading = false;
        if matches!(done, WorkDone::Entries(entries) if entries.is_empty()) {
            // The read quota was spent, so the next acknowledgement or tick retries. With nothing left to acknowledge,
            // the wait must not count as a stall of the follower.
            if send.window.is_empty() {
                send.progress_tick = shared.tick;
            }
            return true;
        }
        send.progress_tick = shared.tick;

        let usable = match std::mem::replace(done, WorkDone::Staged) {
            WorkDone::State(Some((meta, state))) if meta.index == send.meta.index => {
                send.state = Some(state);
                true
            }
            WorkDone::Entries(entries) => {
                let bytes: usize = entries.iter().flatten().map(|e| e.data.len()).sum();
                let per_entry = (bytes / entries.len().max(1)).max(1);
                send.load_count = (shared.config.snapshot_chunk_bytes / per_entry).clamp(1, MAX_LOADED);
                skip_indexes(&mut send.left, entries.len() as u64);
                let complete = entries.iter().all(Option::is_some);
                send.ready.extend(entries.into_iter().flatten());
                complete
            }
            _ => false,
        };

        if usable {
            self.pump(replica, at, shared);
        } else {
            self.fail(replica, at, shared);
        }
        true
    }

    /// Sends what the window has room for.
    fn pump(&mut self, replica: &Replica<impl StateMachine>, at: usize, shared: &mut Shared) {
        let chunk = shared.config.snapshot_chunk_bytes.max(1);
        loop {
            let send = &mut self.sending[at];
            let Some(state) = &send.state else { return };
            if send.window.len() >= shared.config.snapshot_window || send.last_sent {
                return;
            }
            if shared.transfer_budget == 0 {
                // The next tick renews the budget. The wait must not count as a stall of the follower.
                send.progress_tick = shared.tick;
                return;
            }
            if !send.link_has_room() {
                return;
            }

            let transfer = send.transfer;
            let step = if send.state_sent < state.len() as u64 {
                let from = send.state_sent as usize;
                let to = (from + chunk).min(state.len());
                let data = state.slice(from..to);
                shared.spend(data.len());
                send.state_sent = to as u64;
                snapshot_step::Step::State(SnapshotState { offset: from as u64, data })
            } else {
                let Some(entries) = send.next_entries(chunk) else {
                    if !send.loading {
                        send.loading = true;
                        let indexes = first_indexes(&send.left, send.load_count);
                        let max_bytes = shared.config.max_piece_bytes;
                        let quota = send.quota.clone();
                        shared.work.push(Work::LoadEntries { group: replica.id, transfer, indexes, max_bytes, quota });
                    }
                    return;
                };
                shared.spend(entries.entries.iter().map(|e| e.data.len()).sum());
                snapshot_step::Step::Entries(entries)
            };
            self.send_windowed(replica, at, step, shared);
        }
    }

    /// Sends a message and counts it until the follower has it.
    fn send_windowed(
        &mut self,
        replica: &Replica<impl StateMachine>,
        at: usize,
        step: snapshot_step::Step,
        shared: &mut Shared,
    ) {
        let send = &mut self.sending[at];
        let uid = send.uid;
        let transfer = send.transfer;
        send.moved_tick = shared.tick;
        let state = send.state_sent;
        let entries = send.entries_sent;
        send.window.push_back(Unacknowledged { state, entries, charge: send.link.charge(step.encoded_len()) });
        send_step(replica, uid, transfer, step, shared);
    }

    fn fail(&mut self, replica: &mut Replica<impl StateMachine>, at: usize, shared: &mut Shared) {
        let send = self.sending.remove(at);
        shared.events.extend(replica.node_of(send.uid).map(|to| Event::SnapshotFailed { group: replica.id, to }));
        if send.has_advanced && !send.window.is_empty() {
            // The transfer made progress before it broke off, so reset the backoff. The backoff grows only after
            // attempts that transfer nothing, or whose complete snapshot is refused.
            replica.raw.mut_store().reset_backoff(send.uid);
        }
        replica.raw.mut_store().back_off(send.uid, FIRST_PAUSE, MAX_PAUSE);
        replica.raw.report_snapshot(send.uid, SnapshotStatus::Failure);
    }

    /// Ends transfers to a node that is down: another begins when it is back.
    pub fn abort_to(&mut self, replica: &mut Replica<impl StateMachine>, node: NodeId, shared: &mut Shared) {
        while let Some(at) = self.sending.iter().position(|s| replica.node_of(s.uid) == Some(node)) {
            self.fail(replica, at, shared);
        }
    }

    /// Ends all transfers, so that a newer snapshot can be taken.
    pub fn abort_all(&mut self, replica: &mut Replica<impl StateMachine>, shared: &mut Shared) {
        while !self.sending.is_empty() {
            self.fail(replica, 0, shared);
        }
    }

    /// Asks silent followers how far they are, and ends the transfers of those that do not reply.
    pub fn tick(&mut self, replica: &mut Replica<impl StateMachine>, shared: &mut Shared) {
        if Defect::NoSnapshotRetry.is_injected() {
            return;
        }
        let stall = shared.config.snapshot_stall_ticks;
        while let Some(at) = self.sending.iter().position(|s| s.progress_tick + stall + s.transit_ticks() < shared.tick)
        {
            self.fail(replica, at, shared);
        }

        for at in 0..self.sending.len() {
            self.pump(replica, at, shared);
            let send = &mut self.sending[at];
            if shared.tick < send.moved_tick + PROBE_TICKS {
                continue;
            }
            send.moved_tick = shared.tick;
            let uid = send.uid;
            let transfer = send.transfer;
            send.offer_probed = send.state.is_none() && !send.loading;
            let probe = send.probe();
            send_step(replica, uid, transfer, probe, shared);
        }
    }

    pub fn check_invariants(&self, replica: &Replica<impl StateMachine>, shared: &Shared) {
        assert!(self.is_idle() || replica.role != Role::Follower, "a follower sends a snapshot");
        for (at, send) in self.sending.iter().enumerate() {
            assert!(self.sending[..at].iter().all(|other| other.uid != send.uid), "a follower has two transfers");

            let unread: u64 = send.left.iter().map(|(first, last)| last - first + 1).sum();
            let unsent = unread + send.ready.len() as u64;
            assert_eq!(send.entries_sent + unsent, send.entries_total, "a transfer skips or repeats entries");
            assert!(!send.last_sent || unsent == 0, "a transfer has ended before its last entry");

            assert!(send.window.len() <= shared.config.snapshot_window.max(1), "a transfer exceeds its window");
            assert!(
                send.window.iter().is_sorted_by_key(|piece| (piece.state, piece.entries)),
                "pieces are out of order"
            );
        }
    }
}

/// Ticks without an acknowledgement after which the follower is asked.
const PROBE_TICKS: u64 = 5;
/// Further ticks that each MiB on its way may take to arrive and be written.
const TICKS_PER_MIB: u64 = 20;

impl Sending {
    /// Skips the state and the entries that the follower has kept from an earlier attempt.
    fn resume(&mut self, ack: &SnapshotAck) {
        self.state_sent = ack.state.min(self.meta.state_len);
        self.entries_sent = ack.entries.min(self.entries_total);
        skip_indexes(&mut self.left, self.entries_sent);
    }

    /// Ticks that a reply may take because of what is in the link.
    fn transit_ticks(&self) -> u64 {
        (self.link.used() as u64 >> 20) * TICKS_PER_MIB
    }

    /// A transfer with a piece on its way leaves half the link to others, so that a large one holds up no small one.
    fn link_has_room(&self) -> bool {
        self.link.used() < if self.window.is_empty() { self.link.limit() } else { self.link.limit() / 2 }
    }

    /// An empty piece that follows the last one sent.
    fn probe(&self) -> snapshot_step::Step {
        if self.entries_sent == 0 && !self.last_sent {
            return snapshot_step::Step::State(SnapshotState { offset: self.state_sent, data: Bytes::new() });
        }
        snapshot_step::Step::Entries(SnapshotEntries {
            offset: self.entries_sent,
            entries: Vec::new(),
            last: self.last_sent,
        })
    }

    /// The next message of entries; `None` while they have to be read first.
    fn next_entries(&mut self, chunk: usize) -> Option<SnapshotEntries> {
        let offset = self.entries_sent;
        if offset < self.entries_total && self.ready.is_empty() {
            return None;
        }

        let mut bytes = 0;
        let mut entries = Vec::new();
        while let Some(e) = self.ready.front() {
            bytes += e.data.len();
            if bytes > chunk && !entries.is_empty() {
                break;
            }
            entries.extend(self.ready.pop_front().map(wire::entry_to_wire));
        }

        self.entries_sent += entries.len() as u64;
        let last = self.entries_sent == self.entries_total;
        self.last_sent = last;
        Some(SnapshotEntries { offset, entries, last })
    }
}

pub(crate) fn offer_of(meta: &SnapshotMeta) -> SnapshotOffer {
    SnapshotOffer {
        index: meta.index,
        term: meta.term,
        membership: Some(membership::to_wire(&meta.membership)),
        version: meta.version.0.into(),
        live: meta.live.iter().flat_map(|r| [*r.start(), *r.end()]).collect(),
        state_len: meta.state_len,
        state_crc: meta.state_crc,
        time_ms: meta.time_ms,
    }
}

/// The first indexes of ranges, `most` at most.
fn first_indexes(ranges: &VecDeque<(u64, u64)>, most: usize) -> Vec<u64> {
    ranges.iter().flat_map(|(first, last)| *first..=*last).take(most).collect()
}

/// Removes the first `skip` indexes from ranges.
fn skip_indexes(ranges: &mut VecDeque<(u64, u64)>, mut skip: u64) {
    while let Some((first, last)) = ranges.front_mut() {
        let count = *last - *first + 1;
        if count > skip {
            *first += skip;
            return;
        }
        skip -= count;
        ranges.pop_front();
    }
}

/// Live indexes above what the follower has applied.
fn missing(meta: &SnapshotMeta, applied: u64) -> VecDeque<(u64, u64)> {
    let above: VecDeque<(u64, u64)> =
        meta.live.iter().filter(|r| *r.end() > applied).map(|r| ((*r.start()).max(applied + 1), *r.end())).collect();
    debug_assert!(above.iter().map(|(a, b)| b - a + 1).sum::<u64>() <= live_len(&meta.live));
    above
}

pub(in crate::driver) fn send_step(
    replica: &Replica<impl StateMachine>,
    to: u64,
    transfer: u64,
    step: snapshot_step::Step,
    shared: &mut Shared,
) {
    let message = RaftMessage {
        group: replica.id.0,
        from_uid: replica.me.0,
        to_uid: to,
        kind: RaftMessageKind::RaftSnapshot.into(),
        term: replica.raw.raft.term,
        snapshot: Some(SnapshotStep { transfer, step: Some(step) }),
        ..RaftMessage::default()
    };
    shared.messages.extend(replica.address(to, message));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::fixture;

    #[test]
    fn a_transfer_reads_only_the_entries_that_the_follower_lacks() {
        let (mut replica, mut shared) = fixture::leader();
        let meta = fixture::snapshot(&replica, b"state");
        replica.raw.mut_store().install(Arc::new(meta.clone()));
        shared.transfer_budget = u64::MAX;
        let mut sender = SnapshotSender::default();
        sender.start(&mut replica, 2, meta.index, &mut shared);
        let transfer = shared.transfers;

        // The follower has applied entry 3, and has kept the state and entry 4 from an earlier attempt.
        let ack = SnapshotAck { status: SnapshotAckStatus::SnapshotContinue.into(), state: 5, entries: 1, applied: 3 };
        sender.on_ack(&mut replica, &mut Followers::default(), 2, transfer, &ack, &mut shared);
        let mut state = WorkDone::State(Some((meta, Bytes::from_static(b"state"))));
        assert!(sender.loaded(&mut replica, transfer, &mut state, &mut shared));

        sender.check_invariants(&replica, &shared);
        assert_eq!(shared.messages.len(), 1, "only the offer");
        assert!(matches!(shared.work.last(), Some(Work::LoadEntries { indexes, .. }) if indexes[..] == [5, 6]));
    }

    #[test]
    fn a_transfer_to_a_silent_follower_fails() {
        let (mut replica, mut shared) = fixture::leader();
        let meta = Arc::new(fixture::snapshot(&replica, b"state"));
        replica.raw.mut_store().install(meta.clone());
        let mut sender = SnapshotSender::default();
        sender.start(&mut replica, 2, meta.index, &mut shared);

        shared.tick = shared.config.snapshot_stall_ticks + 1;
        sender.tick(&mut replica, &mut shared);
        assert!(sender.is_idle());
        assert!(matches!(shared.events[..], [Event::SnapshotFailed { to: NodeId(2), .. }]));
    }
}
