//! Derives the findings from the model, and puts them into words.
//!
//! Each module has the rules of one subject. A new rule is a method of [`Rules`] that [`Health::findings_in`] calls.

mod definitions;
mod formation;
mod links;
mod nodes;
mod queues;
mod redundancy;
mod resources;
mod shovels;
mod standby;
mod streams;

use warren_metastore::records::QueueKind;

use super::{Finding, Group, GroupName, Health, MAX_NAMED, Node, Problem};

impl Health {
    /// All findings, the most urgent first.
    pub fn findings(&self) -> Vec<Finding> {
        self.findings_in(&|_| true)
    }

    /// All findings, leaving out the queues of virtual hosts that `is_visible` rejects.
    pub fn findings_in(&self, is_visible: &dyn Fn(&str) -> bool) -> Vec<Finding> {
        let mut rules = Rules { health: self, is_visible, found: Vec::new() };
        for node in &self.nodes {
            rules.presence(node);
            rules.resources(node);
            rules.duplicates(node);
        }
        for node in self.running() {
            rules.links(node);
            rules.host_names(node);
            rules.clock(node);
            rules.scrapes(node);
            rules.disk_shortage(node);
            rules.replicas(node);
            rules.outboxes(node);
        }
        rules.slow_writes();
        rules.formation();
        rules.found.extend(self.divergence());
        rules.found.extend(self.outlook());
        rules.found.extend(self.abandoned_subscriptions());
        rules.outages();
        rules.poison();
        rules.stream_names();
        rules.redundancy();
        rules.found.extend(self.weak_voters());
        rules.placement();
        rules.found.extend(self.single_copy_findings(is_visible));
        rules.quotas();
        rules.standby();
        rules.uris();
        rules.shovels();
        rules.found.extend(self.stranded_queue_findings(is_visible));
        rules.drill();
        rules.found.extend(self.backups.iter().flat_map(|backups| backups.findings(is_visible)));
        rules.bindings();
        rules.policies();
        rules.skipped_definitions();
        rules.found.extend(self.commit_findings(is_visible));

        rules.found.sort_by_key(|finding| finding.problem);
        rules.found
    }
}

struct Rules<'a> {
    health: &'a Health,
    is_visible: &'a dyn Fn(&str) -> bool,
    found: Vec<Finding>,
}

impl<'a> Rules<'a> {
    fn add(
        &mut self,
        problem: Problem,
        nodes: &[&Node],
        queues: &[&GroupName],
        reason: String,
        remedy: &'static str,
        command: String,
    ) {
        self.found.push(Finding {
            problem,
            severity: problem.severity(),
            nodes: nodes.iter().map(|node| node.name.clone()).collect(),
            queues: queues.iter().copied().take(MAX_NAMED).cloned().collect(),
            queue_count: queues.len(),
            reason,
            remedy,
            command,
        });
    }

    fn visible(&self, queues: impl Iterator<Item = &'a GroupName>) -> Vec<&'a GroupName> {
        queues.filter(|queue| queue.vhost.as_deref().is_none_or(self.is_visible)).collect()
    }

    fn groups(&self, is_affected: impl Fn(&Group) -> bool) -> Vec<&'a GroupName> {
        self.visible(self.health.groups.iter().filter(|group| is_affected(group)).map(|group| &group.id))
    }
}

/// The command that lists a group's members.
fn status_command(group: &GroupName) -> String {
    let Some(vhost) = &group.vhost else { return "warren ctl metadata_store_status".to_owned() };
    let verb =
        if group.queue_kind == Some(QueueKind::Stream) { "streams stream_status" } else { "queues quorum_status" };
    format!("warren {verb} -p {} {}", quoted(vhost), quoted(&group.name))
}

/// Quotes a name for a shell. Clients choose the names, and operators paste the command into a shell.
pub fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}
