//! The findings about streams that remember many names of publishers or of stored offsets.

use std::collections::BTreeSet;

use warren_queues::stream::KEPT_NAMES;

use super::{Rules, quoted};
use crate::health::{GroupName, Node, Problem};

impl Rules<'_> {
    /// The findings name no node, since no node is at fault.
    pub(super) fn stream_names(&mut self) {
        let health = self.health;
        let signs = || health.running().filter_map(Node::signs);
        let full: BTreeSet<u64> = signs().flat_map(|signs| &signs.names_nearly_full).copied().collect();
        let many: BTreeSet<u64> = signs().flat_map(|signs| &signs.many_names).copied().collect();

        let reason = "These streams have little or no room for more names of publishers or of stored offsets. Without \
                      room, a new publisher's resends are not deduplicated and a new consumer's offset is not stored, \
                      until older names have been unused for a week.";
        self.report_names(Problem::TooManyStreamNames, &full, reason.to_owned());

        let reason = format!(
            "These streams have more than {KEPT_NAMES} names of publishers or of stored offsets, so they forget those \
             that have been unused for a week."
        );
        self.report_names(Problem::ManyStreamNames, &(&many - &full), reason);
    }

    fn report_names(&mut self, problem: Problem, groups: &BTreeSet<u64>, reason: String) {
        let streams = self.groups(|group| groups.contains(&group.group.0));
        let Some(GroupName { vhost: Some(vhost), name, .. }) = streams.first() else { return };
        let remedy = "Have each client keep one name, or use none, instead of drawing new ones. This lists the names:";
        let command = format!("warren streams list_stream_tracking -p {} {}", quoted(vhost), quoted(name));
        self.add(problem, &[], &streams, reason, remedy, command);
    }
}
