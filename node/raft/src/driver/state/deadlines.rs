//! Ticks a leader's machine at the millisecond of its [deadline](StateMachine::deadline), between the ticks of Raft.

use std::collections::BTreeSet;

use crate::driver::Driver;
use crate::machine::{Role, StateMachine};

/// The node's time in ms and the slot, at most once for each group.
pub(in crate::driver) type Deadlines = BTreeSet<(u64, usize)>;

impl<M: StateMachine> Driver<M> {
    /// The node's time in ms at which [`meet_deadlines`](Self::meet_deadlines) has something to do.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Ticks the machines whose deadline has come.
    pub fn meet_deadlines(&mut self) {
        while self.next_deadline_ms().is_some_and(|at| at <= self.shared.now_ms)
            && let Some((at, slot)) = self.deadlines.pop_first()
        {
            // Check that the group still has this deadline, because the slot may belong to another group by now.
            let group = self.groups.get_mut(slot).and_then(Option::as_mut);
            if group.and_then(|group| group.schedule.deadline_ms.take_if(|known| *known == at)).is_some() {
                self.guarded(slot, |group, shared| group.tick_machine(shared));
                self.mark(slot);
            }
        }
    }

    pub(in crate::driver) fn note_deadline(&mut self, slot: usize) {
        let group = self.groups.get_mut(slot).and_then(Option::as_mut);
        let Some(group) = group.filter(|group| group.replica.role == Role::Leader && group.replica.stop.is_none())
        else {
            return;
        };
        let Some(at) = group.replica.state.machine.deadline() else { return };
        // The deadline is kept in the future. Otherwise a machine that cannot be ticked, as during a leadership
        // transfer, would keep its shard spinning.
        let at = at.saturating_add_signed(-group.replica.offset_ms).max(self.shared.now_ms + 1);
        if group.schedule.deadline_ms.is_none_or(|known| at < known) {
            if let Some(later) = group.schedule.deadline_ms.replace(at) {
                self.deadlines.remove(&(later, slot));
            }
            self.deadlines.insert((at, slot));
        }
    }
}
