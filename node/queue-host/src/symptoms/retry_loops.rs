//! The messages that keep returning, through dead-lettering, to a queue whose consumers reject them.
//!
//! No delivery limit ends such a loop, since each round enqueues the message anew. The message carries its own count in
//! `x-death`, so the queue's leader only has to read it. A cycle without a rejection is dropped, and needs no report.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_env::time::Instant;
use warren_proto::ids::GroupId;

/// The rejections from which a message counts as looping. Programs that count their retries give up sooner.
const MIN_REJECTIONS: u32 = 30;
/// The most queues in the table. When it is full, the loop that ends first is evicted.
const MAX_QUEUES: usize = 256;
/// A loop has ended once its message has stayed away for this many average rounds, within the two bounds.
const QUIET_ROUNDS: u32 = 3;
const MIN_QUIET: Duration = Duration::from_secs(15);
const MAX_QUIET: Duration = Duration::from_secs(3600);

/// How often the consumers of one queue have rejected a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rejections {
    pub count: u32,
    /// The time from the first rejection to the last.
    pub span: Duration,
}

/// The looping message that a queue's consumers have rejected last.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RetryLoop {
    /// The group of the queue.
    pub group: u64,
    /// How often the message was rejected in that queue.
    pub rejections: u32,
    /// See [`describe`](super::describe).
    pub message: String,
}

/// The retry loops of the queues that this node leads, each with the time at which it counts as ended.
#[derive(Default)]
pub struct RetryLoops(Mutex<BTreeMap<GroupId, (RetryLoop, Instant)>>);

impl RetryLoops {
    /// The loops that are going on.
    pub fn list(&self, now: Instant) -> Vec<RetryLoop> {
        self.0.lock().values().filter(|(_, ends_at)| now <= *ends_at).map(|(found, _)| found.clone()).collect()
    }

    /// Notes that a rejected message is being dead-lettered. `describe` runs only if the message is looping.
    pub(crate) fn add(&self, group: GroupId, rejections: Rejections, now: Instant, describe: impl FnOnce() -> String) {
        if rejections.count < MIN_REJECTIONS {
            return;
        }
        let quiet = (rejections.span / (rejections.count - 1) * QUIET_ROUNDS).clamp(MIN_QUIET, MAX_QUIET);
        let found = RetryLoop { group: group.0, rejections: rejections.count, message: describe() };

        let mut table = self.0.lock();
        table.insert(group, (found, now + quiet));
        if table.len() > MAX_QUEUES
            && let Some(first) = table.iter().min_by_key(|(_, (_, ends_at))| *ends_at).map(|(group, _)| *group)
        {
            table.remove(&first);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND: Duration = Duration::from_secs(60);

    fn reject(loops: &RetryLoops, group: u64, count: u32, now: Instant) {
        loops.add(GroupId(group), Rejections { count, span: ROUND * (count - 1) }, now, String::new);
    }

    #[test]
    fn a_loop_begins_after_many_rounds_and_ends_when_its_message_stays_away() {
        let loops = RetryLoops::default();
        let now = Instant::now();
        (1..MIN_REJECTIONS).for_each(|count| reject(&loops, 1, count, now));
        assert!(loops.list(now).is_empty());

        reject(&loops, 1, MIN_REJECTIONS, now);
        assert_eq!([3, 4].map(|rounds| loops.list(now + ROUND * rounds).len()), [1, 0]);
    }

    #[test]
    fn the_table_is_bounded() {
        let loops = RetryLoops::default();
        let now = Instant::now();
        (0..1000).for_each(|group| reject(&loops, group, MIN_REJECTIONS, now));
        assert_eq!(loops.list(now).len(), MAX_QUEUES);
    }
}
