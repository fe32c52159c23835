//! Parked channels: they handle events from their queues, while the client's frames for them wait.

use smallvec::SmallVec;

use super::{End, Running};
use crate::channel::Step;

impl Running {
    /// Whether any channel is busy or parked.
    pub(super) fn has_unfinished_methods(&self) -> bool {
        !self.operations.is_empty() || self.backlog.has_parked()
    }

    /// Continues the parked channels whose wait is over.
    pub(super) fn poll_parked(&mut self) -> Result<(), End> {
        if !self.backlog.has_parked() {
            return Ok(());
        }
        for number in self.backlog.parked().collect::<SmallVec<u16, 8>>() {
            let Some(channel) = self.channels.get_mut(number) else { continue };
            // Pause the commit of an on-disk transaction while the output is full. The commit would otherwise move its
            // unroutable messages from the disk into an output buffer that the client is not reading.
            if self.framed.is_full() && channel.is_transaction_on_disk() {
                continue;
            }

            let step = channel.poll_wait(&self.context, &mut self.framed.transport.output);
            if !matches!(step, Ok(Step::Park)) {
                self.ticker.note_activity();
                self.batch.append(number);
                self.backlog.unpark(number);
                self.step(number, step)?;
            }
        }
        self.end_batch()
    }
}
