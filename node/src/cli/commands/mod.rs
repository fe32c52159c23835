//! The commands: what each takes, says and shows, how a node serves it, and how it is recorded. Text in braces is
//! filled in from the arguments and the reply.

mod clients;
mod cluster;
mod health;
mod internal;
mod jobs;
mod node;
mod offline;
mod plugins;
mod policies;
mod replicas;
mod row;
mod shovels;
mod standby;
mod streams;
mod topology;
mod unsupported;
mod upgrade;
mod users;
mod vhosts;

use super::Tool;
use super::alarms::Question;
pub use row::{Audit, BannerStyle, Command, DryRun, Flow, Kind, Own, Secret};
use row::{command, query};

const DIAGNOSTICS: &[Tool] = &[Tool::Diagnostics];
const QUEUES: &[Tool] = &[Tool::Queues];
const UPGRADE: &[Tool] = &[Tool::Upgrade];

/// The commands by topic, in the order of the help.
pub fn groups() -> [(&'static str, &'static [Command]); 17] {
    [
        ("Node", node::COMMANDS),
        ("Health checks", health::COMMANDS),
        ("Cluster", cluster::COMMANDS),
        ("Upgrades and feature flags", upgrade::COMMANDS),
        ("Users and permissions", users::COMMANDS),
        ("Virtual hosts", vhosts::COMMANDS),
        ("Policies and parameters", policies::COMMANDS),
        ("Shovels and federation", shovels::COMMANDS),
        ("Queues, exchanges and bindings", topology::COMMANDS),
        ("Pauses and redrives", jobs::COMMANDS),
        ("Clients", clients::COMMANDS.as_slice()),
        ("Quorum queue replicas", replicas::COMMANDS),
        ("Streams", streams::COMMANDS),
        ("Warm standby", standby::COMMANDS),
        ("Plugins", plugins::COMMANDS),
        ("Commands that need no node", offline::COMMANDS),
        ("RabbitMQ commands that do nothing or are refused", unsupported::COMMANDS),
    ]
}

/// All commands.
pub fn all() -> impl Iterator<Item = &'static Command> {
    groups().into_iter().flat_map(|(_, commands)| commands)
}

/// The columns of a Raft group's members.
pub const MEMBERS: &[&str] = &[
    "Node Name",
    "Raft State",
    "Membership",
    "Last Log Index",
    "Last Written",
    "Last Applied",
    "Commit Index",
    "Snapshot Index",
    "Term",
    "Machine Version",
];

/// The command of a name.
pub fn find(tool: Tool, name: &str) -> Option<&'static Command> {
    all().find(|command| command.name == name && command.belongs_to(tool))
}

/// The command that a node serves under a name.
pub fn served_as(name: &str) -> Option<&'static Command> {
    all().chain(internal::COMMANDS).find(|command| command.handler.is_some() && command.remote_name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_that_released_nodes_forward_are_served() {
        assert_eq!([warren_management::wire::AREA, warren_backup::METHOD], ["admin/", "backup/1"]);
        let names = "
            close_connection drain forget_cluster_node list_vhosts local_channels local_checkpoint local_close
            local_connections local_facts local_groups local_history local_login_sources local_member
            local_message_sizes local_peek local_purge_legacy_store local_queue_jobs local_reset_history
            local_reset_logins local_restart_check local_sees local_shovels local_stats local_vote memory_breakdown
            rebalance restart_step revive
        ";
        for name in names.split_whitespace() {
            assert!(served_as(name).is_some(), "`{name}` was renamed or removed");
        }
    }

    #[test]
    fn names_are_unique_and_tools_have_their_commands() {
        for (index, command) in all().enumerate() {
            // If two commands share a name, the later one needs a tool that the earlier one is not in.
            let is_apart =
                |other: &Command| !other.tools.is_empty() && !other.tools.iter().any(|tool| command.belongs_to(*tool));
            assert!(all().skip(index + 1).filter(|other| other.name == command.name).all(is_apart), "{}", command.name);
        }
        assert!(find(Tool::Queues, "quorum_status").is_some());
        assert!(find(Tool::Queues, "list_users").is_none());
        assert!(find(Tool::Diagnostics, "ping").is_some());
        for command in all().filter(|command| command.name.starts_with("list_")) {
            assert!(command.belongs_to(Tool::Diagnostics), "{}", command.name);
        }
    }

    #[test]
    fn what_monitoring_polls_stays_out_of_the_history() {
        let is_polled = |name: &str| {
            ["list_", "check_", "is_running", "await_"].iter().any(|start| name.starts_with(start))
                || name.ends_with("status")
        };
        for command in all().filter(|command| command.handler.is_some() && is_polled(command.name)) {
            assert_eq!(command.audit, Audit::ReadOnly, "{}", command.name);
        }
    }

    #[test]
    fn a_node_serves_every_command_that_only_asks_it() {
        for command in all() {
            if !matches!(command.kind, Kind::Own(_) | Kind::Deprecated(_) | Kind::Refused(_) | Kind::NotOffered) {
                assert!(served_as(command.remote_name).is_some(), "{} has no handler", command.name);
            }
        }
    }

    #[test]
    fn the_commands_named_check_fail_as_checks() {
        for command in all() {
            assert_eq!(command.is_check, command.name.starts_with("check_"), "{}", command.name);
        }
    }

    #[test]
    fn default_columns_exist() {
        for command in all() {
            if let Kind::Listing { columns, default } = command.kind {
                assert!(default.iter().all(|name| columns.contains(name)), "{}", command.name);
            }
        }
    }
}
