//! The findings about scheduled backups.

use warren_broker::Broker;

use super::rules::quoted;
use super::{Finding, Problem};
use crate::backup_schedule::Status;

#[derive(Debug)]
pub(super) struct Backups {
    status: Status,
    /// The cause of a failure may name any queue, so only those who see all of these are told it.
    vhosts: Vec<String>,
}

impl Backups {
    pub fn read(broker: &Broker) -> Option<Self> {
        let status = Status::read(broker)?;
        let view = broker.metadata().projections().load();
        Some(Backups { status, vhosts: view.vhosts().map(|vhost| vhost.name.to_string()).collect() })
    }

    pub fn findings(&self, is_visible: &dyn Fn(&str) -> bool) -> Vec<Finding> {
        if !self.vhosts.iter().all(|vhost| is_visible(vhost)) {
            return Vec::new();
        }
        let Status { plan, record, unprotected } = &self.status;
        let list = format!("warren backup list {}", quoted(&plan.destination));
        let last_clean = match &record.last_clean {
            Some(run) => format!("The last clean backup is {}.", run.address),
            None => "There is no clean backup yet.".to_owned(),
        };

        let mut found = Vec::new();
        if let Some(error) = record.last.as_ref().and_then(|run| run.error.as_ref()) {
            let reason =
                format!("The last scheduled backup is not clean: {}. {last_clean}", error.trim_end_matches('.'));
            let remedy = "Remove the cause before the next run. This shows the backups:";
            found.push(finding(Problem::BackupFailed, reason, remedy, &list));
        }
        if self.status.is_overdue() {
            let minutes = unprotected.as_secs() / 60;
            let reason = format!("No scheduled backup has been clean for {minutes} minutes. {last_clean}");
            let remedy = "Fix the other findings, or raise backup.interval if a run takes longer. See the backups:";
            found.push(finding(Problem::BackupOverdue, reason, remedy, &list));
        }
        if let Some(error) = record.last.as_ref().and_then(|run| run.prune_error.as_ref()) {
            let reason = format!("Old backups could not be deleted: {}.", error.trim_end_matches('.'));
            let remedy = "Allow the deletion, unless the store removes them by its own rules. This shows the backups:";
            found.push(finding(Problem::BackupNotPruned, reason, remedy, &list));
        }
        found
    }
}

fn finding(problem: Problem, reason: String, remedy: &'static str, command: &str) -> Finding {
    let command = command.to_owned();
    Finding {
        problem,
        severity: problem.severity(),
        nodes: Vec::new(),
        queues: Vec::new(),
        queue_count: 0,
        reason,
        remedy,
        command,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use warren_metastore::records::BackupSchedule;

    use super::*;
    use crate::backup_schedule::Plan;

    #[test]
    fn a_backup_is_overdue_after_two_intervals_and_tenants_are_not_told() {
        let problems = |seconds: u64, hidden: &str| {
            let plan = Plan { destination: "/backups".to_owned(), interval: Duration::from_secs(60) };
            let unprotected = Duration::from_secs(seconds);
            let status = Status { plan, record: BackupSchedule::default(), unprotected };
            let backups = Backups { status, vhosts: vec!["/".to_owned(), "shop".to_owned()] };
            Vec::from_iter(backups.findings(&|vhost| vhost != hidden).iter().map(|finding| finding.problem))
        };
        assert!(problems(120, "").is_empty());
        assert_eq!(problems(121, ""), [Problem::BackupOverdue]);
        assert!(problems(121, "shop").is_empty());
    }
}
