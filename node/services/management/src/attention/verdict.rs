//! Completes the leaders' findings with what only all nodes together know.

use std::collections::HashSet;

use serde_json::Value;
use warren_broker::Broker;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;

use super::{CONSUMED, FINDINGS, Finding, LED, MAY_BE_RETRY, Problem, Thresholds, rules};
use crate::peers;
use crate::queues::{self, QueueState};
use crate::stats::{Report, drops};

pub struct Verdict<'a> {
    broker: &'a Broker,
    report: &'a Report,
    thresholds: Thresholds,
    led: HashSet<u64>,
    consumed: HashSet<u64>,
}

impl<'a> Verdict<'a> {
    pub fn new(broker: &'a Broker, report: &'a Report, thresholds: Thresholds) -> Self {
        let groups = |field: &str| -> HashSet<u64> {
            let lists = report.rows.values().filter_map(|row| row.fields.get(field)?.as_array());
            lists.flatten().filter_map(Value::as_u64).collect()
        };
        Verdict { broker, report, thresholds, led: groups(LED), consumed: groups(CONSUMED) }
    }

    pub fn on(&self, queue: &QueueTarget) -> Vec<Finding> {
        if let Some(reason) = self.outage(queue) {
            return vec![Finding::new(queue, Problem::Unavailable, reason.to_owned())];
        }
        let Some(row) = self.report.rows.get(&queue.group.0.to_string()) else { return Vec::new() };
        // One by one, since a newer node may know further problems.
        let reported = row.fields.get(FINDINGS).and_then(Value::as_array).into_iter().flatten();
        let mut findings: Vec<Finding> = reported.filter_map(|one| serde_json::from_value(one.clone()).ok()).collect();
        // A work queue whose consumers died has the same settings as a retry queue, but has delivered before.
        if row.fields.get(MAY_BE_RETRY) == Some(&Value::Bool(true)) && !self.consumed.contains(&queue.group.0) {
            findings.retain(|finding| matches!(finding.problem, Problem::Growing | Problem::Paused));
        }
        let dropping = rules::dropping(&drops::of(row), self.thresholds);
        findings.extend(dropping.map(|reason| Finding::new(queue, Problem::Dropping, reason)));
        findings
    }

    fn outage(&self, queue: &QueueTarget) -> Option<&'static str> {
        let is_silent =
            |node| peers::is_up(self.broker, node) && self.report.missing.contains(&peers::name(self.broker, node));
        match queues::state(self.broker, queue) {
            // It ends with its connection.
            _ if queue.kind == QueueKind::MqttQos0 => None,
            QueueState::Down => Some("Its node is down."),
            QueueState::Minority => Some("Too few of its replicas are up to form a majority."),
            QueueState::Running if self.led.contains(&queue.group.0) => None,
            // That node may lead it.
            QueueState::Running if queues::hosts(queue).into_iter().any(is_silent) => None,
            QueueState::Running => Some("No node leads it, although enough are up. If this lasts, see their logs."),
        }
    }
}
