//! What successive rounds have seen of each queue. A new run starts without it, and only takes longer to be sure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::account::{Account, describe_removals};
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
    messages: Option<u64>,
    moved: u64,
    /// Since `messages` was read.
    moved_since_read: u64,
    counters: [u64; 2],
    /// Messages that its last turn neither moved nor found.
    missed: u64,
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
        for (name, trend) in gone.filter(|(_, trend)| trend.left > 0) {
            *self.vanished.entry(name).or_default() += trend.left;
        }
        for (name, queue) in &snapshot.queues {
            let trend = self.queues.entry(name.clone()).or_default();
            // No API tells when a queue was declared, but its counters start again. They also do with its node, after
            // which the messages are still there.
            if let Some(messages) = queue.messages {
                let before = std::mem::replace(&mut trend.counters, queue.counters);
                let missing = std::mem::take(&mut trend.missed) + trend.left.saturating_sub(messages);
                if missing > 0 && queue.counters.iter().zip(before).any(|(now, before)| *now < before) {
                    *self.vanished.entry(name.clone()).or_default() += missing;
                    trend.left = trend.left.min(messages);
                }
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
        let expected = trend.left.saturating_sub(outcome.moved);
        trend.left = outcome.left.unwrap_or(expected);
        trend.missed = expected.saturating_sub(trend.left);
        trend.moved += outcome.moved;
        trend.moved_since_read += outcome.moved;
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
        let mut left = 0;
        let mut removed = 0;
        for (name, trend) in &self.queues {
            let stays = trend.messages.map_or(trend.left, |messages| messages.saturating_sub(trend.moved_since_read));
            let explained = trend.moved + stays + self.vanished.get(name).unwrap_or(&0);
            left += stays;
            removed += trend.initial.unwrap_or(0).saturating_sub(explained);
        }

        let missing: u64 = self.vanished.values().sum();
        let unverified: u64 = accounts.values().map(Account::in_doubt).sum();
        let earlier: u64 = accounts.values().map(|account| account.in_doubt().min(account.earlier)).sum();
        let arrived = (self.forwarded + earlier).saturating_sub(unverified);
        let found = arrived + unverified + left + removed + missing;
        let parts = [
            Some(format!("Balance: found {found}, arrived {arrived}, left behind {left}")),
            (unverified > 0).then(|| format!("unverified {unverified}")),
            (removed > 0).then(|| format!("removed {removed} in the source by consumers, expiry or a purge")),
            (missing > 0).then(|| format!("missing {missing}")),
            (self.raced > 0).then(|| format!("{} may have been consumed in the source too", self.raced)),
        ];
        let removals = describe_removals(accounts.values().map(|account| account.removed));
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ") + removals.as_str()
    }

    /// The sum of each queue's largest depth.
    pub fn total(&self) -> u64 {
        self.queues.values().filter_map(|trend| trend.initial).sum()
    }
}
