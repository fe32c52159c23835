//! A member of a group that runs the [shelf](crate::shelf).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{MachineVersion, NodeId, Reference};
use warren_raft::machine::{Applied, GroupCx, MachineSnapshot, Refusal, RestoreError, Role, StateMachine};

use super::{Desk, Said};
use crate::message::{Ask, ShelfReply};
use crate::oracle::Finding;
use crate::plan::Defect;
use crate::shelf::{Command, Shelf, Value};

/// Time that a leader gives its [`Command::Expire`] to be applied before it appends another.
const EXPIRE_AGAIN_MS: u64 = 300;

/// The shelf on one node.
pub struct ShelfMember {
    desk: Desk,
    shelf: Shelf,
    reclaimable: u64,
    /// Leader: the clients, with their nodes, that have a request in the batch that is being collected.
    staged: BTreeSet<(u64, NodeId)>,
    /// Leader: when it last appended an expiry.
    expired_at_ms: u64,
    /// Leader: nodes whose own member replies to their clients.
    keeping_up: Vec<NodeId>,
    /// Leader: nodes that have replies to give once they learn the commit index.
    urgent: Vec<NodeId>,
}

impl ShelfMember {
    pub(super) fn new(desk: Desk) -> Self {
        ShelfMember {
            desk,
            shelf: Shelf::default(),
            reclaimable: 0,
            staged: BTreeSet::new(),
            expired_at_ms: 0,
            keeping_up: Vec::new(),
            urgent: Vec::new(),
        }
    }

    /// The shelf as applied here.
    pub fn shelf(&self) -> &Shelf {
        &self.shelf
    }

    fn reply(&self, client: u64, node: NodeId, reply: ShelfReply) {
        self.desk.out.lock().push(Said::ToClient { node, client, reply });
    }

    fn append(&self, command: Command, out: &mut BatchBuilder) {
        let version = out.effective();
        if let Err(error) = out.push(version, |bytes| command.encode(version, bytes)) {
            self.desk.wrong(|| format!("shelf command refused: {error}"));
        }
    }

    /// Applies an entry's commands. Returns the clients that wait for them, and whether each has skipped a request.
    fn apply_commands(&mut self, entry: &Applied, cx: &GroupCx<'_>) -> Result<BTreeMap<(u64, NodeId), bool>, Finding> {
        let mut waiting = BTreeMap::new();
        for (position, bytes) in entry.batch.iter().enumerate() {
            let (version, command) = Command::decode(&bytes).ok_or_else(|| Finding::new("a command is corrupt"))?;
            if version != entry.version || !self.supported().contains(&version) {
                let effective = entry.version;
                let most = self.desk.max_version;
                let what = format!("a command of version {version} is applied under {effective}, {most} is supported");
                return Err(Finding::new(what));
            }
            let reference = Reference::new(entry.index, position as u16);
            let outcome = self.shelf.apply(reference, entry.batch.ts_ms(), version, command)?;
            self.reclaimable += outcome.freed;
            outcome.removed.iter().try_for_each(|value| self.check_body(value, cx))?;
            if let Command::Request(request) = command {
                waiting.insert((request.client, request.node), request.seq >= self.shelf.progress(request.client).next);
            }
        }
        Ok(waiting)
    }

    /// A value's body is readable on every member for as long as the value is there. A real machine must not read while
    /// it applies, but a simulated disk does not block.
    fn check_body(&self, value: &Value, cx: &GroupCx<'_>) -> Result<(), Finding> {
        let reference = value.reference;
        let Some(batch) = cx.entries.read(cx.group, &[reference.index()]).map_err(Finding::new)?.pop().flatten() else {
            return Err(Finding::new(format!("lost the body of {reference:?}")));
        };
        match batch.get(usize::from(reference.position())).and_then(|bytes| Command::decode(&bytes)) {
            Some((_, Command::Request(put))) if (put.client, put.seq) == (value.client, value.seq) => Ok(()),
            other => Err(Finding::new(format!("the body of {value:?} reads as {other:?}"))),
        }
    }
}

impl StateMachine for ShelfMember {
    type Request = Ask;

    fn supported(&self) -> RangeInclusive<MachineVersion> {
        MachineVersion(1)..=self.desk.max_version
    }

    fn prepare(&mut self, ask: Ask, out: &mut BatchBuilder, _: &GroupCx<'_>) {
        let Ask::Shelf(requests) = ask else { return };
        for request in requests {
            self.staged.insert((request.client, request.node));
            self.append(Command::Request(request), out);
        }
    }

    fn proposed(&mut self, outcome: Result<(u64, u64), Refusal>, _: &GroupCx<'_>) {
        let staged = std::mem::take(&mut self.staged);
        if let Err(why) = outcome {
            staged.into_iter().for_each(|(client, node)| self.reply(client, node, ShelfReply::Refused(why)));
        }
    }

    fn refuse(&mut self, ask: Ask, why: Refusal, _: &GroupCx<'_>) {
        if let Ask::Shelf(requests) = ask
            && let Some(request) = requests.first()
        {
            self.reply(request.client, request.node, ShelfReply::Refused(why));
        }
    }

    fn apply(&mut self, entry: Applied, cx: &GroupCx<'_>) {
        self.desk.applying(cx.group, &entry);
        let here = self.desk.node;
        let index = entry.index;
        let waiting = match self.apply_commands(&entry, cx) {
            Ok(waiting) => waiting,
            Err(what) => return self.desk.wrong(|| format!("group {} at {index} on node {here}: {what}", cx.group)),
        };
        if index.is_multiple_of(self.desk.compare_every) {
            self.desk.oracle.lock().state(here, cx.group, index, self.shelf.digest());
        }
        if !entry.live {
            return;
        }
        // Followers reply too, so that what they take for committed is judged by what clients hear.
        let leads = cx.role == Role::Leader;
        for ((client, node), skipped) in waiting {
            self.urgent.extend(leads.then_some(node));
            if node == here || (leads && !self.keeping_up.contains(&node)) {
                self.reply(client, node, ShelfReply::Applied { index, progress: self.shelf.progress(client), skipped });
            }
        }
    }

    fn role_changed(&mut self, _: &GroupCx<'_>) {
        self.keeping_up.clear();
    }

    fn tick(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        if self.wake_at().is_some_and(|at| at <= cx.now_ms) {
            self.expired_at_ms = cx.now_ms;
            self.append(Command::Expire, out);
        }
    }

    fn followers(&mut self, keeping_up: &[NodeId], _: &GroupCx<'_>) {
        self.keeping_up = keeping_up.to_vec();
    }

    fn urgent_followers(&mut self) -> Option<&mut Vec<NodeId>> {
        Some(&mut self.urgent)
    }

    fn wake_at(&self) -> Option<u64> {
        self.shelf.next_expiry_ms().map(|at| at.max(self.expired_at_ms + EXPIRE_AGAIN_MS))
    }

    fn reclaimable_bytes(&self) -> u64 {
        self.reclaimable
    }

    fn snapshot(&mut self) -> MachineSnapshot {
        self.reclaimable = 0;
        let mut live = self.shelf.live();
        if self.desk.defect == Defect::CutTooFar
            && let Some(first) = live.first_mut()
        {
            *first = *first.start() + 1..=*first.end();
            live.retain(|range| !range.is_empty());
        }
        MachineSnapshot { state: self.shelf.encode().into(), live }
    }

    fn restore(&mut self, state: &[u8], index: u64, _: MachineVersion, cx: &GroupCx<'_>) -> Result<(), RestoreError> {
        self.shelf = Shelf::decode(state).ok_or_else(|| RestoreError::new("not a shelf"))?;
        self.reclaimable = 0;
        self.desk.oracle.lock().state(self.desk.node, cx.group, index, self.shelf.digest());
        Ok(())
    }

    fn stopped(&mut self, _: &GroupCx<'_>) {}
}
