//! The messages that have left a copy for other queues, and may not be in those queues' copies yet.

use warren_proto::ids::Reference;
use warren_queues::outbox::SettledEnvelopes;
use warren_queues::quorum::MovedMessages;
use warren_raft::machine::RestoreError;

/// Messages that have left a standby's copy of a queue for other queues. Each is retained until the standby has every
/// queue's state past its departure (the [complete time](super#messages-between-queues)).
#[derive(Default)]
pub struct Kept {
    pub settled: SettledEnvelopes,
    pub moved: MovedMessages,
}

impl Kept {
    pub(super) fn decode(settled: &[u8], moved: &[u8]) -> Result<Self, RestoreError> {
        Ok(Kept {
            settled: SettledEnvelopes::decode(settled).map_err(RestoreError::new)?,
            moved: MovedMessages::decode(moved).map_err(RestoreError::new)?,
        })
    }

    /// Forgets what was kept before `before_ms`. Returns the bytes of its bodies.
    pub(super) fn release(&mut self, before_ms: u64) -> u64 {
        self.settled.release(before_ms) + self.moved.release(before_ms)
    }

    pub(super) fn oldest_ms(&self) -> Option<u64> {
        self.settled.oldest_ms().into_iter().chain(self.moved.oldest_ms()).min()
    }

    /// The machine's indexes of the entries with the bodies and annotations, in no order.
    pub(super) fn entries(&self) -> impl Iterator<Item = u64> {
        let letters = self.settled.letters().map(|letter| Reference(letter.position));
        let annotations = self.settled.letters().flat_map(|letter| letter.annotations.iter());
        let annotations = annotations.flat_map(|annotations| annotations.commands()).map(|(command, _)| command);
        letters.chain(annotations).chain(self.moved.references()).map(|reference| reference.index())
    }
}
