//! The finding about shovels and federation links that cannot forward, or that would lose their backlog with their connection.

use warren_broker::extension::FailedShovelOrLink;

use super::Rules;
use crate::health::{Node, Problem};

impl Rules<'_> {
    /// The findings name no node, since a shovel would fail on any other too.
    pub(super) fn shovels(&mut self) {
        let health = self.health;
        let failed = health.running().filter_map(Node::signs).flat_map(|signs| &signs.failed_shovels);
        for FailedShovelOrLink { vhost, name, upstream, reason } in failed {
            let subject = match (vhost, upstream) {
                (None, _) => format!("Static shovel '{name}'"),
                (Some(vhost), None) => format!("Shovel '{name}' in vhost '{vhost}'"),
                (Some(vhost), Some(upstream)) => {
                    format!("The federation link from upstream '{upstream}' to '{name}' in vhost '{vhost}'")
                }
            };
            let listing = if upstream.is_some() { "federation_status" } else { "shovel_status" };
            // A static shovel belongs to no virtual host, so only a user who sees them all learns of it.
            if (self.is_visible)(vhost.as_deref().unwrap_or_default()) {
                let reason = format!("{subject} has a problem: {reason}");
                let remedy = "Remove that cause, or correct its definition. This shows its state:";
                self.add(Problem::ShovelFailed, &[], &[], reason, remedy, format!("warren ctl {listing}"));
            }
        }
    }
}
