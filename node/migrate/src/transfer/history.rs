//! What successive rounds have seen of each queue. A new run starts without it, and only takes longer to be sure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::snapshot::Snapshot;
use crate::api::Name;

/// Rounds after which a queue without progress is reported.
const GRACE_ROUNDS: u32 = 6;

#[derive(Default)]
pub struct Trend {
    pub initial: Option<u64>,
    /// Messages per second by which the queue shrank in the last round.
    pub rate: f64,
    /// Messages per second that its shovel forwarded. RabbitMQ 3 does not count them.
    pub forward_rate: Option<f64>,
    forwarded: u64,
    messages: Option<u64>,
    empty_since: Option<Instant>,
    problem: Option<String>,
    failing_rounds: u32,
    stalled_rounds: u32,
}

impl Trend {
    pub fn failure(&self) -> Option<&str> {
        self.problem.as_deref().filter(|_| self.failing_rounds > GRACE_ROUNDS)
    }

    pub fn is_stalled(&self) -> bool {
        self.stalled_rounds > GRACE_ROUNDS
    }
}

#[derive(Default)]
pub struct History {
    pub rounds: u32,
    pub queues: BTreeMap<Name, Trend>,
    /// Messages that shovels forwarded since the first round, if the source counts them.
    pub forwarded: Option<u64>,
    read_at: Option<Instant>,
}

impl History {
    pub fn record(&mut self, snapshot: &Snapshot) {
        let now = Instant::now();
        let seconds = self.read_at.replace(now).map_or(1.0, |before| (now - before).as_secs_f64());
        self.rounds += 1;
        self.queues.retain(|name, _| snapshot.queues.contains_key(name));
        for (name, queue) in &snapshot.queues {
            let (trend, shovel) = (self.queues.entry(name.clone()).or_default(), snapshot.shovels.get(name));
            trend.rate =
                trend.messages.zip(queue.messages).map_or(0.0, |(before, now)| (before as f64 - now as f64) / seconds);
            (trend.messages, trend.initial) = (queue.messages, trend.initial.max(queue.messages));
            trend.forward_rate = None;
            match shovel.map(|shovel| shovel.status["forwarded"].as_u64()) {
                Some(Some(count)) if self.rounds == 1 => trend.forwarded = count,
                Some(Some(count)) => {
                    // A restart resets the count.
                    let more = count.checked_sub(trend.forwarded).unwrap_or(count);
                    *self.forwarded.get_or_insert(0) += more;
                    (trend.forwarded, trend.forward_rate) = (count, Some(more as f64 / seconds));
                }
                Some(None) => {}
                None => trend.forwarded = 0,
            }
            trend.empty_since = (queue.messages == Some(0)).then(|| trend.empty_since.unwrap_or(now));
            trend.problem = match queue.messages {
                None => Some("the source reports no message count".to_owned()),
                Some(0) => None,
                Some(_) => shovel.and_then(|shovel| shovel.problem()),
            };
            trend.failing_rounds = if trend.problem.is_some() { trend.failing_rounds + 1 } else { 0 };
            let stalled =
                shovel.is_some() && trend.problem.is_none() && trend.empty_since.is_none() && trend.rate <= 0.0;
            trend.stalled_rounds = if stalled { trend.stalled_rounds + 1 } else { 0 };
        }
    }

    /// Whether the queue is gone, or was empty in rounds that span `settle`.
    pub fn is_drained(&self, name: &Name, settle: Duration) -> bool {
        self.queues
            .get(name)
            .is_none_or(|trend| trend.empty_since.zip(self.read_at).is_some_and(|(since, at)| at - since >= settle))
    }

    /// The sum of each queue's largest depth.
    pub fn total(&self) -> u64 {
        self.queues.values().filter_map(|trend| trend.initial).sum()
    }
}
