//! A member of the metadata group.

use std::ops::RangeInclusive;

use bytes::{Bytes, BytesMut};
use warren_metastore::machine::{Machine, Meta, Reply};
use warren_metastore::projections::Projections;
use warren_metastore::tree::{MetaError, Tree};
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{GroupId, MachineVersion, Reference};
use warren_raft::machine::{Applied, Frozen, GroupCx, MachineSnapshot, Refusal, RestoreError, State, StateMachine};

use super::{Desk, Said};
use crate::message::Ask;
use crate::oracle::Finding;
use crate::plan::Defect;
use crate::random::digest_many;

/// Log bytes that a command frees when it is dead, beside its own.
const RECLAIMABLE_PER_COMMAND: u64 = 64;

/// The reply to a metadata command.
pub type MetaResult = Result<Reply, MetaError>;

/// The tree's machine on one node.
pub struct TreeMember {
    desk: Desk,
    machine: Machine,
    projections: Projections,
    /// Whether the tree changed since the projections were last compared with new ones.
    changed: bool,
    reclaimable: u64,
}

impl TreeMember {
    pub(super) fn new(desk: Desk) -> Self {
        TreeMember { desk, machine: Machine::new(), projections: Projections::new(), changed: false, reclaimable: 0 }
    }

    /// The tree as applied here.
    pub fn tree(&self) -> Tree {
        self.machine.tree()
    }

    pub(super) fn digest(&self) -> u64 {
        digest_many(&self.machine.snapshot())
    }

    pub(super) fn check(&self) -> Result<(), Finding> {
        self.machine.check_invariants().map_err(Finding::new)
    }

    fn check_projections(&self, index: u64) {
        if let Err(what) = self.projections.load().check_against_rebuild() {
            self.desk.wrong(|| format!("projections at {index}: {what}"));
        }
    }

    /// Looks at the state after an entry: whoever comes there first for what must hold in it, every member now and then
    /// whether its state is the others'.
    fn compare(&mut self, index: u64, first: bool) {
        if first && let Err(what) = self.check() {
            self.desk.wrong(|| format!("metadata tree at {index}: {what}"));
        }
        if index.is_multiple_of(self.desk.compare_every) {
            if std::mem::take(&mut self.changed) {
                self.check_projections(index);
            }
            self.desk.oracle.lock().state(self.desk.node, GroupId::METADATA, index, self.digest());
        }
    }
}

impl StateMachine for TreeMember {
    type Request = Ask;

    fn supported(&self) -> RangeInclusive<MachineVersion> {
        Machine::VERSIONS
    }

    fn prepare(&mut self, request: Ask, out: &mut BatchBuilder, _: &GroupCx<'_>) {
        if let Ask::Metadata(command) = request {
            let pushed = out.push(MachineVersion(1), |bytes: &mut BytesMut| bytes.extend_from_slice(&command));
            if let Err(error) = pushed {
                self.desk.wrong(|| format!("metadata command refused: {error}"));
            }
        }
    }

    fn proposed(&mut self, _: Result<(u64, u64), Refusal>, _: &GroupCx<'_>) {}

    /// The client sends it again.
    fn refuse(&mut self, _: Ask, _: Refusal, _: &GroupCx<'_>) {}

    fn apply(&mut self, entry: Applied, cx: &GroupCx<'_>) {
        let first = self.desk.applying(cx.group, &entry);
        for (position, command) in entry.batch.iter().enumerate() {
            let meta = Meta {
                reference: Reference::new(entry.index, position as u16),
                ts_ms: entry.batch.ts_ms(),
                version: entry.version,
            };
            let outcome = self.machine.apply(meta, &command);
            self.changed |= !outcome.changes.is_empty();
            self.projections.apply(&outcome.changes, self.machine.tree(), meta.reference);
            self.reclaimable += RECLAIMABLE_PER_COMMAND + command.len() as u64;
            let repeat = self.desk.defect == Defect::ForgottenRequests;
            if let Some(request) = outcome.request.filter(|_| repeat) {
                // The reply is forgotten at once, so that a repeat is carried out again.
                let mut ack = Vec::new();
                warren_metastore::machine::encode_dedup_ack(&[request], &mut ack);
                self.machine.apply(meta, &ack);
            }
            if let Some(request) = outcome.request.filter(|_| entry.live) {
                let origin = request.origin;
                let seq = request.seq;
                let index = entry.index;
                self.desk.out.lock().push(Said::Replied { origin, seq, index, reply: outcome.reply });
            }
        }
        self.compare(entry.index, first);
    }

    fn role_changed(&mut self, _: &GroupCx<'_>) {}

    fn tick(&mut self, _: &mut BatchBuilder, _: &GroupCx<'_>) {}

    fn reclaimable_bytes(&self) -> u64 {
        self.reclaimable
    }

    fn snapshot(&mut self) -> MachineSnapshot {
        self.reclaimable = 0;
        let state = self.machine.snapshot();
        match Machine::restore(&state) {
            Ok(copy) if copy.snapshot() == state => {}
            Ok(_) => self.desk.wrong(|| "a metadata snapshot restores to another state".into()),
            Err(error) => self.desk.wrong(|| format!("a metadata snapshot cannot be restored: {error}")),
        }
        let frozen = Frozen::new(move || Bytes::copy_from_slice(&state));
        MachineSnapshot { state: State::Frozen(frozen), live: Vec::new() }
    }

    fn restore(&mut self, state: &[u8], index: u64, _: MachineVersion, cx: &GroupCx<'_>) -> Result<(), RestoreError> {
        self.machine = Machine::restore(state).map_err(RestoreError::new)?;
        if self.desk.defect != Defect::StaleProjections {
            self.projections.install(self.machine.tree(), self.machine.applied());
        }
        self.check_projections(index);
        self.reclaimable = 0;
        self.desk.oracle.lock().state(self.desk.node, cx.group, index, self.digest());
        Ok(())
    }

    fn stopped(&mut self, _: &GroupCx<'_>) {}
}
