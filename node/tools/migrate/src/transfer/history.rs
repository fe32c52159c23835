//! What successive rounds have seen of each queue. This is not saved, so a new run must observe a queue again before it
//! counts as drained.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use warren_client::Ledger;

use super::account::TargetAccount;
use super::backlog::SourceLoss;
use super::departures::Watch;
use super::mover::TurnStats;
use super::snapshot::Snapshot;
use crate::api::Name;

/// Rounds after which a queue without progress is reported.
const GRACE_ROUNDS: u32 = 6;

#[derive(Default)]
pub struct Trend {
    pub initial: Option<u64>,
    /// Messages per second by which the queue shrank in the last round.
    pub rate: f64,
    /// The last round in which this queue had a turn at moving its messages; 0 before the first.
    pub last_turn: u32,
    pub problem: Option<String>,
    /// The messages that were left after its last turn, or before that the ready ones in the statistics.
    pub left: u64,
    /// The exact depth, if the backlog was found to have shrunk. The next turn or reading of the statistics clears it.
    pub counted: Option<u64>,
    messages: Option<u64>,
    /// The messages that were moved since `messages` was read.
    moved_since_read: u64,
    empty_since: Option<Instant>,
    failing_rounds: u32,
    stalled_rounds: u32,
    /// When a turn last moved a message, or the first turn was taken.
    moved_at: Option<Instant>,
}

impl Trend {
    pub fn failure(&self) -> Option<&str> {
        self.problem.as_deref().filter(|_| self.failing_rounds > GRACE_ROUNDS)
    }

    pub fn is_stalled(&self) -> bool {
        self.stalled_rounds > GRACE_ROUNDS
    }

    /// Whether it has been stalled for longer than statistics that lag by `settle` can explain.
    pub fn is_blocked(&self, settle: Duration) -> bool {
        self.is_stalled() && self.moved_at.is_some_and(|at| at.elapsed() > settle.saturating_mul(2))
    }
}

#[derive(Default)]
pub struct History {
    pub rounds: u32,
    pub queues: BTreeMap<Name, Trend>,
    /// The backlogs that the run has seen, by source queue.
    pub watches: BTreeMap<Name, Watch>,
    /// What the run has moved, and what the source has removed from the backlogs that are settled.
    pub ledger: Ledger,
    /// The moved messages that the source delivered again after their queue was emptied.
    pub repeated: u64,
    pub losses: Vec<SourceLoss>,
    read_at: Option<Instant>,
}

impl History {
    pub fn record(&mut self, snapshot: &Snapshot) {
        let now = Instant::now();
        let seconds = self.read_at.replace(now).map_or(1.0, |before| (now - before).as_secs_f64());
        self.rounds += 1;
        self.queues.retain(|name, _| snapshot.queues.contains_key(name));
        for (name, queue) in &snapshot.queues {
            let trend = self.queues.entry(name.clone()).or_default();
            trend.rate =
                trend.messages.zip(queue.messages).map_or(0.0, |(before, now)| (before as f64 - now as f64) / seconds);
            // The statistics lag, so they overrule the count of a turn only after they have shown the queue empty.
            if let Some(messages) = queue.messages
                && (trend.last_turn == 0 || trend.messages == Some(0))
            {
                trend.left = messages.saturating_sub(queue.unacknowledged);
            }
            trend.moved_since_read = 0;
            trend.counted = None;
            (trend.messages, trend.initial) = (queue.messages, trend.initial.max(queue.messages));
            trend.empty_since = (queue.messages == Some(0)).then(|| trend.empty_since.unwrap_or(now));
            match queue.messages {
                None => trend.problem = Some("the source reports no message count".to_owned()),
                Some(0) => trend.problem = None,
                Some(_) => {}
            }
            trend.failing_rounds = if trend.problem.is_some() { trend.failing_rounds + 1 } else { 0 };
            let stalled =
                trend.last_turn > 0 && trend.problem.is_none() && trend.empty_since.is_none() && trend.rate <= 0.0;
            trend.stalled_rounds = if stalled { trend.stalled_rounds + 1 } else { 0 };
        }
    }

    pub fn record_turn(&mut self, name: &Name, outcome: TurnStats) {
        let moved = outcome.ledger.arrived();
        self.ledger.arrive(moved);
        self.ledger.note_raced(outcome.raced);
        self.repeated += outcome.repeated;
        if let Some(watch) = self.watches.get_mut(name) {
            watch.record_turn(moved, outcome.left);
        }

        let trend = self.queues.entry(name.clone()).or_default();
        trend.left = outcome.left.unwrap_or(trend.left.saturating_sub(moved));
        trend.moved_since_read += moved;
        trend.counted = None;
        (trend.last_turn, trend.problem) = (self.rounds, outcome.problem);
        if moved > 0 {
            (trend.failing_rounds, trend.stalled_rounds, trend.moved_at) = (0, 0, None);
        }
        trend.moved_at.get_or_insert_with(Instant::now);
    }

    /// Whether the queue is gone, or was empty in rounds that span `settle`.
    pub fn is_drained(&self, name: &Name, settle: Duration) -> bool {
        self.queues
            .get(name)
            .is_none_or(|trend| trend.empty_since.zip(self.read_at).is_some_and(|(since, at)| at - since >= settle))
    }

    /// What became of the messages that this run has seen, and of those of earlier runs that are in doubt.
    pub fn balance(&self, accounts: &BTreeMap<Name, TargetAccount>) -> String {
        let mut ledger = self.ledger.clone();
        self.losses.iter().for_each(|loss| ledger.lose(loss.missing));
        for account in accounts.values() {
            let earlier = account.in_doubt().min(account.earlier);
            ledger.unverify_earlier(earlier);
            ledger.unverify(account.in_doubt() - earlier);
            ledger.note_removed_since(account.removed);
        }

        for trend in self.queues.values() {
            let listed = trend.messages.map(|messages| messages.saturating_sub(trend.moved_since_read));
            ledger.find(trend.counted.or(listed).unwrap_or(trend.left));
        }
        format!("Balance: {ledger}")
    }

    /// The sum of each queue's largest depth.
    pub fn total(&self) -> u64 {
        self.queues.values().filter_map(|trend| trend.initial).sum()
    }
}
