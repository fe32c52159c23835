//! What successive rounds have seen of each queue. A new run starts without it, and only takes longer to be sure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::account::Account;
use super::balance::Balance;
use super::departures::{SourceLoss, Watch};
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
    /// The round of its last turn; 0 before the first.
    pub last_turn: u32,
    pub problem: Option<String>,
    /// The messages that were left after its last turn, or before that the ready ones in the statistics.
    pub left: u64,
    pub watch: Option<Watch>,
    /// What was left when that was found to have shrunk, unless it had a turn or statistics since.
    pub counted: Option<u64>,
    messages: Option<u64>,
    /// Since `messages` was read.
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
    /// Messages that the target has confirmed.
    pub forwarded: u64,
    /// Those of them that a client of the source may have got too.
    raced: u64,
    /// The queues that disappeared, if only for a while, and the messages that went with them.
    pub vanished: BTreeMap<Name, u64>,
    /// The watched queues that disappeared, until their accounts are told.
    pub gone: Vec<Name>,
    /// What has left the other queues by their rules, as far as their backlogs are closed.
    pub departed: Balance,
    pub losses: Vec<SourceLoss>,
    /// By source queue, the publishes that its counterpart rejected.
    pub rejected: BTreeMap<Name, u64>,
    read_at: Option<Instant>,
}

impl History {
    pub fn record(&mut self, snapshot: &Snapshot) {
        let now = Instant::now();
        let seconds = self.read_at.replace(now).map_or(1.0, |before| (now - before).as_secs_f64());
        self.rounds += 1;
        let gone = self.queues.extract_if(.., |name, _| !snapshot.queues.contains_key(name));
        for (name, trend) in gone {
            self.gone.extend(trend.watch.map(|_| name.clone()));
            if trend.left > 0 {
                *self.vanished.entry(name).or_default() += trend.left;
            }
        }
        for (name, queue) in &snapshot.queues {
            let trend = self.queues.entry(name.clone()).or_default();
            if let Some(watch) = trend.watch.as_mut().filter(|_| queue.messages.is_some()) {
                watch.backlog.observe(queue);
            }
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
        self.forwarded += outcome.moved;
        self.raced += outcome.raced;
        *self.rejected.entry(name.clone()).or_default() += outcome.rejected;
        let trend = self.queues.entry(name.clone()).or_default();
        trend.left = outcome.left.unwrap_or(trend.left.saturating_sub(outcome.moved));
        if let Some(watch) = &mut trend.watch {
            watch.record_turn(outcome.moved, outcome.left);
        }
        trend.moved_since_read += outcome.moved;
        trend.counted = None;
        (trend.last_turn, trend.problem) = (self.rounds, outcome.problem);
        if outcome.moved > 0 {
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
    pub fn balance(&self, accounts: &BTreeMap<Name, Account>) -> String {
        let mut balance = Balance { moved: self.forwarded, raced: self.raced, ..self.departed };
        balance.missing += self.vanished.values().chain(self.losses.iter().map(|loss| &loss.missing)).sum::<u64>();
        for trend in self.queues.values() {
            let listed = trend.messages.map(|messages| messages.saturating_sub(trend.moved_since_read));
            balance.left += trend.counted.or(listed).unwrap_or(trend.left);
        }
        for account in accounts.values() {
            balance += Balance {
                moved: account.in_doubt().min(account.earlier),
                unverified: account.in_doubt(),
                removed_in_target: account.removed,
                ..Balance::default()
            };
        }
        format!("Balance: {balance}")
    }

    /// The sum of each queue's largest depth.
    pub fn total(&self) -> u64 {
        self.queues.values().filter_map(|trend| trend.initial).sum()
    }
}
