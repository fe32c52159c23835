//! RabbitMQ commands that do nothing or are refused.

use super::{Command, Kind, command};
use crate::cli::input;

pub const COMMANDS: &[Command] = &[
    command(
        "rename_cluster_node",
        &["old", "new", "more*"],
        "",
        Kind::Deprecated(
            "DEPRECATED: renaming nodes cannot work with metadata, queues and streams that are replicated by Raft. This command does nothing.",
        ),
    ),
    command(
        "change_cluster_node_type",
        &["type"],
        "",
        Kind::Deprecated("Every node is a disc node. This command does nothing."),
    )
    .prepare(input::disk_node_type),
    command("update_cluster_nodes", &["words*"], "", Kind::Deprecated("DEPRECATED: this command does nothing.")),
    command(
        "force_gc",
        &["words*"],
        "",
        Kind::Deprecated("DEPRECATED: there is nothing to collect. This command does nothing."),
    ),
    command(
        "force_reset",
        &["words*"],
        "",
        Kind::Refused(
            "force_reset is not supported with Raft-based metadata. A node that can leave its cluster is reset; one whose cluster is lost is recovered with force_standalone_boot, or starts with an empty data directory.",
        ),
    ),
    command("eval_file", &["words*"], "", Kind::NotOffered),
    command("exec", &["words*"], "", Kind::NotOffered),
    command("remote_shell", &["words*"], "", Kind::NotOffered),
    command("erlang_version", &["words*"], "", Kind::NotOffered),
];
