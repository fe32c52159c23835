//! Completes the findings of queue leaders with those that need the reports of all nodes: outages and dropped messages.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use serde_json::Value;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;

use super::{CONSUMED, FINDINGS, Finding, LED, MAY_BE_RETRY, Problem, Thresholds, rules};
use crate::health::{Health, Outage};
use crate::queues::{self, QueueState};
use crate::stats::{Report, Row, drops};
use crate::{Process, Result, peers};

pub struct Verdict<'a> {
    report: &'a Report,
    thresholds: Thresholds,
    led: HashSet<u64>,
    consumed: HashSet<u64>,
    outages: HashMap<GroupId, Outage>,
}

impl<'a> Verdict<'a> {
    pub fn new(report: &'a Report, thresholds: Thresholds) -> Self {
        let groups = |field: &str| -> HashSet<u64> {
            let lists = report.rows.values().filter_map(|row| row.fields.get(field)?.as_array());
            lists.flatten().filter_map(Value::as_u64).collect()
        };
        Verdict { report, thresholds, led: groups(LED), consumed: groups(CONSUMED), outages: HashMap::new() }
    }

    pub fn on(&self, queue: &QueueTarget) -> Vec<Finding> {
        let row = self.report.rows.get(&queue.group.0.to_string());
        let mut findings = match self.outage(queue) {
            Some(reason) => vec![Finding::new(queue, Problem::Unavailable, reason.to_owned())],
            None => row.map(|row| self.leader_findings(queue, row)).unwrap_or_default(),
        };

        // The publishers' nodes count drops too, so an unavailable queue may have some.
        let dropping = row.and_then(|row| rules::dropping(&drops::of(row), self.thresholds));
        findings.extend(dropping.map(|reason| Finding::new(queue, Problem::Dropping, reason)));
        findings
    }

    fn leader_findings(&self, queue: &QueueTarget, row: &Row) -> Vec<Finding> {
        // Decode each finding separately, so that an unknown problem from a newer node does not hide the others.
        let reported = row.fields.get(FINDINGS).and_then(Value::as_array).into_iter().flatten();
        let mut findings: Vec<Finding> = reported.filter_map(|one| serde_json::from_value(one.clone()).ok()).collect();
        // A retry queue has no consumers by design, so drop most of its findings. A work queue whose consumers died has
        // the same settings, but it has delivered messages before.
        if row.fields.get(MAY_BE_RETRY) == Some(&Value::Bool(true)) && !self.consumed.contains(&queue.group.0) {
            findings.retain(|finding| matches!(finding.problem, Problem::Growing | Problem::Paused));
        }
        findings
    }

    /// Asks the model of health about those of `queues` that no node leads, or whose leader may be cut off.
    pub async fn find_outages(&mut self, process: &dyn Process, queues: &[Arc<QueueTarget>]) -> Result<()> {
        let broker = process.broker()?;
        let mut suspects = queues.to_vec();
        suspects.retain(|queue| {
            let serves = self.led.contains(&queue.group.0) && queues::state(broker, queue) == QueueState::Running;
            // An MQTT QoS 0 queue is deleted with its connection, so it has no outages.
            !serves && queue.kind != QueueKind::MqttQos0
        });
        if suspects.is_empty() {
            return Ok(());
        }

        let groups: Vec<GroupId> = suspects.iter().map(|queue| queue.group).collect();
        let health = Health::survey_groups(process, &groups).await?;
        self.outages.extend(health.groups.iter().filter_map(|group| Some((group.group, health.outage(group)?))));

        for queue in &suspects {
            let Some(home) = queue.location().sole_node() else { continue };
            let is_silent = peers::is_up(broker, home) && self.report.missing.contains(&peers::name(broker, home));
            // An exclusive queue begins and ends with its connection, a moment apart from its record in the metadata.
            let comes_or_goes = |outage| outage == Outage::NoLeader && queue.record().exclusive_owner.is_some();
            let outage = health.outage_on(home).filter(|&outage| !is_silent && !comes_or_goes(outage));
            self.outages.extend(outage.map(|outage| (queue.group, outage)));
        }

        // Nobody leads a queue that was deleted during the survey.
        let view = broker.metadata().projections().load();
        self.outages.retain(|group, _| view.queue_of_group(*group).is_some());
        Ok(())
    }

    fn outage(&self, queue: &QueueTarget) -> Option<&'static str> {
        Some(match self.outages.get(&queue.group)? {
            Outage::HomeDown => "Its node is down.",
            Outage::Minority => "Too few of its replicas are up to form a majority.",
            Outage::NoLeader => "No node leads it, although enough are up. If this lasts, see their logs.",
        })
    }
}
