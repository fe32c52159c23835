//! Opens a [scan](crate::queue::scan) of a classic queue.

use warren_proto::ids::GroupId;
use warren_queues::Inventory;
use warren_queues::outbox::Letter;

use super::ClassicHost;
use super::queue::{Phase, State};
use crate::queue::scan::Content;

impl State {
    /// Whether this state is the queue's current one. A frozen queue may already have been handed over to its Raft
    /// group, which then has newer messages.
    fn serves(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::Retired)
    }
}

impl ClassicHost {
    pub(in crate::queue) fn scan(&self, group: GroupId) -> Option<(Inventory, Content)> {
        let queue = self.get(group)?;
        // List the messages and take the store's read hold under one lock, so that no message is removed in between.
        let state = queue.state.lock();
        let mut all = Inventory::default();
        if !state.serves() {
            return None;
        }
        all.extend(state.letters().map(Letter::listed));
        state.machine.list_into(&mut all);
        let hold = queue.cx.store.hold(group, state.machine.upcoming_position());
        drop(state);
        Some((all, Content::Store { _hold: hold, queue }))
    }

    pub(in crate::queue) fn upcoming_position(&self, group: GroupId) -> Option<u64> {
        let queue = self.get(group)?;
        let state = queue.state.lock();
        state.serves().then(|| state.machine.upcoming_position())
    }
}
