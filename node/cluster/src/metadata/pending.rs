//! Writes of this node that have no reply yet.

use std::collections::VecDeque;
use std::sync::Arc;

use rustc_hash::FxHashMap;
use tokio::sync::oneshot;
use warren_metastore::machine::Reply;
use warren_metastore::tree::MetaError;

use crate::events::{INTERNAL_USER, RequestDetails, acting_user};

/// The size at which abandoned writes are pruned. It is twice the limit on writes in flight, so a pass removes at least
/// half of the entries.
const PRUNE_AT: usize = 1024;

/// The reply to a write.
pub type MetaResult = Result<Reply, MetaError>;

/// This node's metadata writes that wait for their replies.
#[derive(Default)]
pub(super) struct Pending {
    writes: FxHashMap<u64, Writing>,
    /// The log index and sequence number of each write whose reply is held back, in log order.
    held_back: VecDeque<(u64, u64)>,
}

struct Writing {
    reply: oneshot::Sender<MetaResult>,
    /// Its reply, which is held back until other nodes have applied it too.
    done: Option<MetaResult>,
    /// Whether to reply without waiting for other nodes.
    skips_wait: bool,
    user: Option<Arc<str>>,
    details: Option<Arc<RequestDetails>>,
}

impl Pending {
    /// Registers a write before it is sent, and returns the receiver of its reply.
    pub fn begin(&mut self, seq: u64) -> oneshot::Receiver<MetaResult> {
        if self.writes.len() >= PRUNE_AT {
            // A caller whose future was dropped never calls `end`, and leaves its entry behind.
            self.writes.retain(|_, writing| !writing.reply.is_closed());
        }
        let (reply, replied) = oneshot::channel();
        let details = RequestDetails::current();
        self.writes.insert(seq, Writing { reply, done: None, skips_wait: false, user: acting_user(), details });
        replied
    }

    /// Who asked for a write; `None` once it has timed out.
    pub fn user(&self, seq: u64) -> Option<Arc<str>> {
        Some(self.writes.get(&seq)?.user.clone().unwrap_or_else(|| INTERNAL_USER.into()))
    }

    /// What the history says of a write's request; `None` once the write has timed out.
    pub fn details(&self, seq: u64) -> Option<Arc<RequestDetails>> {
        self.writes.get(&seq)?.details.clone()
    }

    /// Forgets a write whose caller no longer waits.
    pub fn end(&mut self, seq: u64) {
        self.writes.remove(&seq);
    }

    /// Takes the reply of a write that was applied at `index`. A success is held back if other nodes have only applied
    /// up to `visible`.
    pub fn done(&mut self, seq: u64, reply: MetaResult, index: u64, visible: u64) {
        let Some(writing) = self.writes.get_mut(&seq) else { return };
        if reply.is_ok() && !writing.skips_wait && index > visible {
            writing.done = Some(reply);
            debug_assert!(self.held_back.back().is_none_or(|(last, _)| *last <= index), "entries apply in log order");
            self.held_back.push_back((index, seq));
        } else if let Some(writing) = self.writes.remove(&seq) {
            // The caller may have given up.
            let _ = writing.reply.send(reply);
        }
    }

    /// Whether the reply to any write is held back.
    pub fn holds_back(&self) -> bool {
        !self.held_back.is_empty()
    }

    /// Sends the held replies up to `index`, which the other nodes have now applied.
    pub fn release_up_to(&mut self, index: u64) {
        while let Some((_, seq)) = self.held_back.pop_front_if(|(held, _)| *held <= index) {
            if let Some(Writing { reply, done: Some(done), .. }) = self.writes.remove(&seq) {
                let _ = reply.send(done);
            }
        }
    }

    /// Stops a write from waiting for other nodes, and returns its reply if that was held back.
    pub fn stop_waiting(&mut self, seq: u64) -> Option<MetaResult> {
        let writing = self.writes.get_mut(&seq)?;
        writing.skips_wait = true;
        writing.done.take()
    }

    /// The group ended on this node: nobody will get a reply.
    pub fn clear(&mut self) {
        *self = Pending::default();
    }

    /// Whether anybody waits.
    #[cfg(test)]
    pub fn waits(&self) -> bool {
        !self.writes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply() -> MetaResult {
        Ok(Reply::default())
    }

    #[test]
    fn a_reply_is_held_back_until_others_have_seen_it() {
        let mut pending = Pending::default();
        let mut all: Vec<_> = (1..=4).map(|seq| pending.begin(seq)).collect();
        pending.done(1, reply(), 10, 10);
        pending.done(2, reply(), 11, 10);
        pending.done(3, Err(MetaError::Expired), 12, 10);
        pending.done(4, reply(), 13, 10);
        let mut replied = |n: usize| all[n - 1].try_recv().is_ok();
        assert!(replied(1) && !replied(2) && !replied(4));
        assert!(replied(3), "a refusal concerns nobody else");
        pending.release_up_to(12);
        assert!(replied(2) && !replied(4) && pending.holds_back());
        pending.release_up_to(13);
        assert!(replied(4) && !pending.holds_back() && !pending.waits());
    }

    #[test]
    fn who_hurries_gets_the_reply_at_once() {
        let mut pending = Pending::default();
        let _early = pending.begin(1);
        let mut late = pending.begin(2);
        pending.done(1, reply(), 10, 0);
        assert_eq!(pending.stop_waiting(1), Some(reply()));
        pending.end(1);
        assert_eq!(pending.stop_waiting(2), None);
        pending.done(2, reply(), 11, 0);
        assert!(late.try_recv().is_ok());
        pending.release_up_to(20);
        assert!(!pending.holds_back() && !pending.waits());
    }
}
