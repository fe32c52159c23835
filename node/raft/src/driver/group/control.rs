//! What the host and the timers ask of a group: reads, campaigns, and changes of its members or its version.

use super::Group;
use crate::driver::output::Event;
use crate::driver::shared::Shared;
use crate::machine::StateMachine;

impl<M: StateMachine> Group<M> {
    /// Asks for a point in the log that covers everything committed before now.
    pub fn read_index(&mut self, ctx: u64, shared: &mut Shared) {
        if self.replica.stop.is_some() || self.reads.is_full() {
            shared.events.push(Event::Read { group: self.replica.id, ctx, index: None });
        } else {
            self.wake(shared);
            self.reads.push(ctx, shared.tick);
        }
    }
}
