//! The progress of a transfer, for people or programs.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::history::History;
use super::snapshot::Snapshot;
use crate::api::Name;

pub fn show((vhost, name): &Name) -> String {
    format!("{name:?} in vhost {vhost:?}")
}

/// One round, with the queues that it began and those that it emptied.
pub struct Round<'a> {
    pub snapshot: &'a Snapshot,
    pub history: &'a History,
    /// How many queues had a turn.
    pub active: usize,
    pub created: &'a [Name],
    pub deleted: &'a [Name],
}

impl Round<'_> {
    fn rate(&self) -> f64 {
        self.history.queues.values().map(|trend| trend.rate).sum::<f64>().max(0.0).abs()
    }

    fn disabled(&self) -> impl Iterator<Item = &Name> {
        self.snapshot.upstreams.iter().filter(|(_, upstream)| upstream.live.is_none()).map(|(name, _)| name)
    }

    pub fn lines(&self) -> Vec<String> {
        let mut lines: Vec<_> = self.disabled().map(|name| format!("  upstream {} is disabled", show(name))).collect();
        for (name, queue) in self.snapshot.queues.iter().filter(|(_, queue)| queue.messages != Some(0)) {
            let trend = &self.history.queues[name];
            let is_all_delayed = queue.delayed.is_some_and(|delayed| queue.messages <= Some(delayed.count));
            let mut state = match (trend.failure(), &trend.problem) {
                (Some(failure), _) => format!("failing: {failure}"),
                (_, Some(problem)) => problem.clone(),
                _ if is_all_delayed => "waiting".into(),
                _ if trend.is_stalled() => "not shrinking: clients still publish or hold messages".into(),
                _ if trend.last_turn > 0 => format!("draining at {:.0} msg/s", trend.rate),
                _ => "waiting".into(),
            };
            if let Some(delayed) = queue.delayed {
                state = format!("{state}; it has {delayed}");
            }
            let messages = queue.messages.map_or("?".into(), |count| count.to_string());
            lines.push(format!(
                "  queue {}: {messages} messages, {} unacknowledged, {state}",
                show(name),
                queue.unacknowledged
            ));
        }
        let total = self.history.total();
        let left = self.snapshot.remaining();
        let rate = self.rate();
        let percent = (100 * (total - left)).checked_div(total).unwrap_or(100);
        let eta = if rate > 0.0 { format!(", ETA {:.0} s", left as f64 / rate) } else { String::new() };
        let round = self.history.rounds;
        let moved = total - left;
        let active = self.active;
        let waiting = self.snapshot.orphaned().count().saturating_sub(active);
        let time = jiff::Timestamp::now();
        lines.push(format!(
            "Round {round} at {time:.0}: moved {moved} of {total} ({percent}%), {active} queues active, \
             {waiting} queues waiting, {rate:.0} msg/s{eta}"
        ));
        lines
    }

    pub fn json(&self) -> Value {
        let queues = |names: &[Name]| -> Value {
            names.iter().map(|(vhost, queue)| json!({"vhost": vhost, "queue": queue})).collect()
        };
        let failed = self.history.queues.iter().filter_map(|((vhost, queue), trend)| {
            Some(json!({"vhost": vhost, "queue": queue, "reason": trend.failure()?}))
        });
        json!({
            "attempt": self.history.rounds,
            "vhosts": self.snapshot.queues.keys().map(|(vhost, _)| vhost).collect::<BTreeSet<_>>().len(),
            "federated": self.snapshot.queues.len(),
            "orphaned": self.snapshot.orphaned().count(),
            "total_initial": self.history.total(),
            "remaining": self.snapshot.remaining(),
            "active": self.active,
            "created": queues(self.created),
            "deleted": queues(self.deleted),
            "disabled": self.disabled().map(|(vhost, name)| json!({"vhost": vhost, "name": name})).collect::<Value>(),
            "failed": failed.collect::<Value>(),
            "rate": self.rate(),
        })
    }
}
