//! Lets [deferrable](StateMachine::is_deferrable) requests, such as acknowledgements, wait for a write that is due
//! anyway.
//!
//! They share an entry with the next request to their own group. Under a light [load](crate::driver::load) that request
//! is far off, so the next proposal of any group releases them. They then have entries of their own, and share its
//! frames and its syncs on all nodes.

use rustc_hash::FxHashMap;
use warren_proto::ids::GroupId;

use crate::driver::Driver;
use crate::driver::output::{Output, Proposed};
use crate::machine::StateMachine;

#[derive(Default)]
pub(crate) struct Deferral {
    /// The groups whose requests wait, and the node's time in ms at which they stop waiting.
    pub until_ms: FxHashMap<GroupId, u64>,
    /// How long it is worth waiting for the proposal of another group.
    pub sharing_wait_ms: u64,
    /// What leaders have proposed since the last poll.
    pub proposed: Proposed,
    /// No request waits while this is set.
    pub is_releasing: bool,
}

impl<M: StateMachine> Driver<M> {
    /// When the first deferred request is due, in the node's time. Set the clock and poll then, even before a tick.
    pub fn defers_until_ms(&self) -> Option<u64> {
        self.shared.deferral.until_ms.values().min().copied()
    }

    /// Sets how long deferrable requests may wait for the proposal of any group on this node.
    pub fn set_sharing_wait(&mut self, wait_ms: u64) {
        self.shared.deferral.sharing_wait_ms = if self.load.is_heavy() { 0 } else { wait_ms };
    }

    /// Whether requests wait that the proposal of any group would release.
    pub fn awaits_any_proposal(&self) -> bool {
        !self.shared.deferral.until_ms.is_empty() && !self.load.is_heavy()
    }

    /// Has the next poll release those requests, because another driver of this node has a proposal.
    pub fn share_proposal(&mut self) {
        let proposed = &mut self.shared.deferral.proposed;
        *proposed = Proposed::Deferrable.max(*proposed);
    }

    /// Gives work to the groups whose requests have waited long enough.
    pub(in crate::driver) fn end_due_deferrals(&mut self) {
        let now_ms = self.shared.now_ms;
        let due: Vec<_> = self.shared.deferral.until_ms.extract_if(|_, until_ms| *until_ms <= now_ms).collect();
        for (group, _) in due {
            self.with(group, |_, _| ());
        }
    }

    /// Adds the deferred requests to a poll in which something was proposed.
    pub(in crate::driver) fn release_deferred(&mut self, out: &mut Output) {
        if self.shared.deferral.proposed != Proposed::Nothing && self.awaits_any_proposal() {
            self.shared.deferral.is_releasing = true;
            for group in std::mem::take(&mut self.shared.deferral.until_ms).into_keys() {
                if let Some(slot) = self.index.get(&group).copied() {
                    self.run(slot, out);
                }
            }
            self.shared.deferral.is_releasing = false;
        }
        out.proposed = std::mem::take(&mut self.shared.deferral.proposed);
    }
}
