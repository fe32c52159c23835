//! What a node serves for the code of other commands. Nobody types these names.

use warren_management::wire::{LOCAL_FACTS, LOCAL_VOTE, PLAN_CONVERSION, PLAN_FEATURE_FLAG};

use super::{Command, Kind, command, query};

const fn reads(name: &'static str) -> Command {
    query(name, &[], "", Kind::Document)
}

const fn changes(name: &'static str, parameters: &'static [&'static str]) -> Command {
    command(name, parameters, "", Kind::Document)
}

pub const COMMANDS: &[Command] = &[
    reads(LOCAL_FACTS),
    // It is asked for again and again, as a step of a `reset` that is recorded.
    changes(LOCAL_VOTE, &[]).own_entries(),
    reads(PLAN_CONVERSION),
    reads(PLAN_FEATURE_FLAG),
    reads("plugin_status"),
    changes("reload_plugins", &["plugin*"]),
    reads("get_job"),
    changes("start_job", &["queue"]).in_vhost(),
    changes("prune_binding", &[]).own_entries(),
    changes("prune_exchange", &[]).own_entries(),
    changes("prune_queue", &[]).own_entries(),
    changes("prune_vhost", &[]).own_entries(),
];
