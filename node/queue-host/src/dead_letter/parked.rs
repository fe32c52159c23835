//! At-least-once dead letters without a route. They stay checked out to the worker, outside its window and with their
//! bodies in the log, and are swept in order when the topology has changed.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use warren_proto::ids::Reference;
use warren_queues::quorum::{Annotations, DeadReason};

/// Pause after a sweep, for each message that stays parked: a sweep reads every body, and the topology may change all the time.
const PAUSE_PER_MESSAGE: Duration = Duration::from_micros(200);

/// A dead letter that its queue keeps.
#[derive(Debug, Clone)]
pub(crate) struct Kept {
    pub msg_id: u64,
    pub reason: DeadReason,
    pub reference: Reference,
    /// In bytes.
    pub size: u32,
    pub delivery_count: u32,
    pub annotations: Option<Annotations>,
}

/// Bounded by the queue's length limit, which these messages count for.
#[derive(Default)]
pub(super) struct Parked {
    messages: BTreeMap<u64, Kept>,
    /// The next message id of the running sweep.
    cursor: Option<u64>,
    /// The metadata generation at the start of the latest sweep.
    generation: u64,
    paused_until: Option<Instant>,
}

impl Parked {
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub fn park(&mut self, kept: Kept) {
        self.messages.insert(kept.msg_id, kept);
    }

    /// Takes up to `limit` (above 0) messages to be routed again; none if no sweep is due.
    pub fn sweep(&mut self, generation: u64, limit: usize, now: Instant) -> Vec<Kept> {
        if self.cursor.is_none() && generation != self.generation && self.paused_until.is_none_or(|until| now >= until)
        {
            (self.cursor, self.generation) = (Some(0), generation);
        }
        let Some(cursor) = self.cursor else { return Vec::new() };
        let due: Vec<Kept> =
            self.messages.extract_if(cursor.., |_, _| true).take(limit).map(|(_, kept)| kept).collect();
        self.cursor = due.last().map(|last| last.msg_id + 1);
        self.paused_until = Some(now + PAUSE_PER_MESSAGE * u32::try_from(self.len()).unwrap_or(u32::MAX));
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topology_change_retries_each_message_once_and_in_order() {
        let (mut parked, start) = (Parked::default(), Instant::now());
        for msg_id in 0..3 {
            parked.park(Kept {
                msg_id,
                reason: DeadReason::Expired,
                reference: Reference(1),
                size: 0,
                delivery_count: 0,
                annotations: None,
            });
        }
        let mut sweep = |generation, seconds| -> Vec<u64> {
            let due = parked.sweep(generation, 2, start + Duration::from_secs(seconds));
            due.into_iter().inspect(|kept| parked.park(kept.clone())).map(|kept| kept.msg_id).collect()
        };
        assert!(sweep(0, 0).is_empty());
        assert_eq!([sweep(1, 0), sweep(2, 0), sweep(2, 0)], [vec![0, 1], vec![2], vec![]]);
        assert!(sweep(2, 0).is_empty(), "it pauses between sweeps");
        assert_eq!(sweep(2, 1), [0, 1]);
    }
}
