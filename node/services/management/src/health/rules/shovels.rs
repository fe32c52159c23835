//! The finding about shovels that cannot forward, or that would lose their backlog with their connection.

use warren_broker::extension::FailedShovel;

use super::Rules;
use crate::health::{Node, Problem};

impl Rules<'_> {
    /// The findings name no node, since a shovel would fail on any other too.
    pub(super) fn shovels(&mut self) {
        let health = self.health;
        let failed = health.running().filter_map(Node::signs).flat_map(|signs| &signs.failed_shovels);
        for FailedShovel { vhost, name, reason } in failed {
            let shovel = match vhost {
                Some(vhost) => format!("Shovel '{name}' in vhost '{vhost}'"),
                None => format!("Static shovel '{name}'"),
            };
            // A static shovel belongs to no virtual host, so only a user who sees them all learns of it.
            if (self.is_visible)(vhost.as_deref().unwrap_or_default()) {
                let reason = format!("{shovel} has a problem: {reason}");
                let remedy = "Remove that cause, or correct the shovel's definition. This shows its state:";
                self.add(Problem::ShovelFailed, &[], &[], reason, remedy, "warren ctl shovel_status".to_owned());
            }
        }
    }
}
