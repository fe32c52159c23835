//! Parked channels: they handle events from their queues, while the client's frames for them wait.

use smallvec::SmallVec;

use super::busy::Late;
use super::{End, Running, Slot};
use crate::channel::Step;

impl Running {
    /// Whether any channel is busy or parked.
    pub(super) fn has_unfinished_methods(&self) -> bool {
        !self.operations.is_empty() || !self.parked.is_empty()
    }

    /// Continues the parked channels whose wait is over.
    pub(super) fn poll_parked(&mut self) -> Result<(), End> {
        if self.parked.is_empty() {
            return Ok(());
        }
        for number in self.parked.keys().copied().collect::<SmallVec<u16, 8>>() {
            let Some(Slot::Open(channel)) = self.channels.get_mut(&number) else { continue };
            // Pause the commit of an on-disk transaction while the output is full. The commit would otherwise move its
            // unroutable messages from the disk into an output buffer that the client is not reading.
            if self.framed.is_full() && channel.is_transaction_on_disk() {
                continue;
            }

            let step = channel.poll_wait(&self.context, &mut self.framed.transport.output);
            if !matches!(step, Ok(Step::Park)) {
                self.active = true;
                self.touched.push(number);
                self.unpark(number);
                self.step(number, step)?;
            }
        }
        self.end_batch()
    }

    /// Releases the frames that waited for a parked channel.
    pub(super) fn unpark(&mut self, number: u16) {
        if let Some(frames) = self.parked.remove(&number).filter(|frames| !frames.is_empty()) {
            self.late.push_back(Late { number, frames });
        }
    }
}
