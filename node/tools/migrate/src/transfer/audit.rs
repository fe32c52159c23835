//! Counts what the target's queues have at the end of a run.
//!
//! A confirm does not outlast everything: a policy of the target can expire a message or its queue, and a node that
//! restarts loses its transient messages.

use super::Transfer;
use super::report::show;
use crate::amqp::Amqp;
use crate::api::Name;

/// By how much the clocks of the command and the clusters may differ.
const CLOCK_SKEW_MS: u64 = 2_000;

/// Milliseconds since 1970, as deadlines are given.
pub fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().unsigned_abs()
}

/// Moved messages that should be ready in the target, unless they were consumed.
#[derive(Clone, Copy, Default)]
pub struct Arrivals {
    lasting: u64,
    /// These are expected only until the first of them may have expired.
    expiring: u64,
    first_deadline: Option<u64>,
}

impl Arrivals {
    pub fn add(&mut self, count: u64, deadline: Option<u64>) {
        match deadline {
            None => self.lasting += count,
            Some(_) => self.expiring += count,
        }
        self.first_deadline = earlier(self.first_deadline, deadline);
    }

    /// Adds those of one turn, with the deadline that their queue's time to live gives them.
    pub fn merge(&mut self, turn: Arrivals, deadline: Option<u64>) {
        self.add(turn.lasting, deadline);
        self.add(turn.expiring, earlier(turn.first_deadline, deadline));
    }

    /// How many of them a queue lacks, which had `before` other messages.
    fn lacking(&self, before: u64, depth: u64) -> u64 {
        let is_early = self.first_deadline.is_some_and(|at| now_ms() + CLOCK_SKEW_MS < at);
        let alive = self.lasting + if is_early { self.expiring } else { 0 };
        // Where these expire, the older messages may have done so already.
        let older = if self.expiring > 0 { 0 } else { before };
        alive.saturating_sub(depth.saturating_sub(older))
    }
}

fn earlier(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    a.into_iter().chain(b).min()
}

/// What a run expects of one queue of the target.
#[derive(Default)]
pub struct Expected {
    pub arrivals: Arrivals,
    had_consumers: bool,
}

impl Transfer<'_, '_> {
    /// Returns the depth of a target queue, and notes whether it has consumers. `None` if it cannot be asked.
    pub(super) fn observe(&mut self, name: &Name, target: &mut Amqp) -> Option<u64> {
        let Some(counts) = target.with(&name.0, |channel| channel.count(&name.1)).ok()? else { return Some(0) };
        self.expected.entry(name.clone()).or_default().had_consumers |= counts.consumer_count > 0;
        Some(counts.message_count.into())
    }

    /// Warns of each queue that lacks messages although it had no consumer, and enters them in the balance.
    pub(super) fn audit(&mut self, target: &mut Amqp) {
        for name in self.expected.keys().cloned().collect::<Vec<_>>() {
            let depth = self.observe(&name, target);
            let Expected { arrivals, had_consumers } = self.expected[&name];
            let before = self.target_depths.get(&name).copied().unwrap_or(0);
            let lacking = arrivals.lacking(before, depth.unwrap_or(0));
            if lacking == 0 || had_consumers {
                continue;
            }

            self.history.lacking += lacking;
            let finding = match depth {
                None => "could not be counted at the end".to_owned(),
                Some(_) => format!(
                    "lacks {lacking} of the messages that it confirmed: unless clients took them, a policy, a purge or \
                     a restart has dropped them"
                ),
            };
            self.console.note(&format!("Warning: the target's queue {} {finding}", show(&name)));
        }
    }
}
