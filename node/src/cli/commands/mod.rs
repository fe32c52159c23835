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
use crate::admin::dispatch::{Call, Handler, Serve};
use crate::admin::response::CommandResult;

/// What a command does with the node's reply, or instead of asking.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// Rows with columns that may be chosen.
    Listing {
        /// All columns.
        columns: &'static [&'static str],
        /// Those shown unless others are asked for; empty: all.
        default: &'static [&'static str],
    },
    /// Rows in a grid with fixed columns; none: those of the reply.
    Grid(&'static [&'static str]),
    /// Something is done; the text says that it was. Informational text is left out when quiet.
    Done(&'static str),
    /// A text that is the result.
    Result(&'static str),
    /// A document: JSON for programs, sections for people.
    Document,
    /// Rows of one line each, printed as they are.
    Lines,
    /// The command line does it alone or in its own way.
    Own(Own),
    /// Kept for scripts that call it; does nothing.
    Deprecated(&'static str),
    /// Something that cannot be done here, and why.
    Refused(&'static str),
    /// Part of Erlang that does not exist here.
    NotOffered,
}

/// Commands with code of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Own {
    /// Asks until the node is up.
    AwaitStartup,
    /// Asks until the node of a process is up.
    Wait,
    /// Asks until enough nodes are up.
    AwaitOnlineNodes,
    /// Whether the process replies.
    Ping,
    /// Whether the app runs.
    NodeHealthCheck,
    /// Stops the node and may wait for its end.
    Stop,
    /// Stops the node and waits for its end.
    Shutdown,
    /// Restarts the node's process and waits for it.
    Restart,
    /// Restarts all nodes in turn.
    RollingRestart,
    /// Asks until the node may be stopped.
    AwaitQuorumPlusOne,
    /// Reads the configuration without a node.
    CheckConfig,
    /// The version that clients see.
    Version,
    /// What is stored of a password.
    HashPassword,
    /// Whether a deprecated feature is in use.
    CheckDeprecated,
    /// Memory and disk alarms.
    Alarms(Question),
    /// Prints the node's log as it grows.
    FollowLog,
    /// Prints the node's events as they occur.
    FollowEvents,
    /// Makes a stopped node the only one of its cluster.
    ForceStandalone,
    /// Lists where the logs of a stopped node end.
    ListStoredReplicas,
    /// Lets a stopped node start from its own legacy tables.
    ForceBoot,
    /// Writes the definitions to a file or to standard output.
    ExportDefinitions,
    /// Reads definitions from a file or from standard input.
    ImportDefinitions,
    /// Limits: those of one, or with `--global` of all.
    ListLimits,
    /// Everything that can be asked, for a report.
    Report,
    /// Whether the node's ports can be reached from here.
    CheckPortConnectivity,
    /// Commands that begin so, for shells.
    Autocomplete,
    /// Values of configuration files, encrypted and decrypted.
    Secret(Secret),
    /// Reads or changes the enabled plugins.
    Plugins,
    /// Answers the Erlang expressions of common probes.
    Eval,
    /// Starts a job on a queue, and follows it.
    Job(warren_queue_jobs::Action),
    /// Usage.
    Help,
}

/// What is done with an encrypted value, and how it is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secret {
    /// From an Erlang term to `{encrypted,<<"...">>}`.
    Encode,
    /// Back.
    Decode,
    /// From a value to `encrypted:...`, for rabbitmq.conf.
    EncryptConfValue,
    /// Back.
    DecryptConfValue,
}

/// How a command that a node serves appears in its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audit {
    /// As `operation.NAME`, with its arguments and options.
    Operation,
    /// The same, with the virtual host that it works in.
    InVhost,
    /// What it does has entries of its own, such as `user.created`.
    OwnEntries,
    /// Not at all: it only reads.
    ReadOnly,
}

/// A command.
#[derive(Clone, Copy)]
pub struct Command {
    /// Its name.
    pub name: &'static str,
    /// What it does, in one line.
    pub about: &'static str,
    /// Tools that have it, beside `ctl`, which has all.
    pub tools: &'static [Tool],
    /// Its arguments, by name: `x` must be there, `x?` may be, `x*` is all that remain, `x<` may be read from standard
    /// input instead.
    pub parameters: &'static [&'static str],
    /// Its options.
    pub options: &'static [&'static str],
    /// Values of options that were not given.
    pub defaults: &'static [(&'static str, &'static str)],
    /// Descriptions of the options that mean something else here than in other commands.
    pub meanings: &'static [(&'static str, &'static str)],
    /// What follows its name in the help's example, quoted for a shell. Empty if the name is enough.
    pub example: &'static str,
    /// Seconds that it may take unless `--timeout` says otherwise.
    pub timeout: Option<u64>,
    /// Printed before the reply.
    pub banner: &'static str,
    /// What it gives.
    pub kind: Kind,
    /// How it is recorded.
    pub audit: Audit,
    /// What a node does for it. `None` if the command line needs no node, or asks for other commands.
    pub handler: Option<Handler>,
}

/// A command that changes something, and so is recorded.
const fn command(name: &'static str, parameters: &'static [&'static str], banner: &'static str, kind: Kind) -> Command {
    Command {
        name,
        about: "",
        tools: &[],
        parameters,
        options: &[],
        defaults: &[],
        meanings: &[],
        example: "",
        timeout: None,
        banner,
        kind,
        audit: Audit::Operation,
        handler: None,
    }
}

/// A command that only reads.
const fn query(name: &'static str, parameters: &'static [&'static str], banner: &'static str, kind: Kind) -> Command {
    Command { audit: Audit::ReadOnly, ..command(name, parameters, banner, kind) }
}

impl Command {
    const fn about(self, about: &'static str) -> Command {
        Command { about, ..self }
    }

    const fn within(self, seconds: u64) -> Command {
        Command { timeout: Some(seconds), ..self }
    }

    const fn of(self, tools: &'static [Tool]) -> Command {
        Command { tools, ..self }
    }

    const fn options(self, options: &'static [&'static str]) -> Command {
        Command { options, ..self }
    }

    const fn defaults(self, defaults: &'static [(&'static str, &'static str)]) -> Command {
        Command { defaults, ..self }
    }

    const fn meanings(self, meanings: &'static [(&'static str, &'static str)]) -> Command {
        Command { meanings, ..self }
    }

    const fn example(self, example: &'static str) -> Command {
        Command { example, ..self }
    }

    const fn in_vhost(self) -> Command {
        Command { audit: Audit::InVhost, ..self }
    }

    const fn own_entries(self) -> Command {
        Command { audit: Audit::OwnEntries, ..self }
    }

    /// Sets the handler of a command that is refused unless the broker runs.
    const fn runs<F>(self, work: &'static F) -> Command
    where
        // The first bound only tells a closure the type of its argument.
        F: AsyncFn(Call<'_>) -> CommandResult + for<'a> Serve<'a>,
    {
        Command { handler: Some(Handler { work, needs_broker: true }), ..self }
    }

    /// Sets the handler of a command that also works while the node boots or its app is stopped.
    const fn runs_anytime<F>(self, work: &'static F) -> Command
    where
        F: AsyncFn(Call<'_>) -> CommandResult + for<'a> Serve<'a>,
    {
        Command { handler: Some(Handler { work, needs_broker: false }), ..self }
    }

    /// The names of its arguments and options, as a request has them.
    pub fn argument_names(&self) -> impl Iterator<Item = &'static str> {
        self.parameters.iter().chain(self.options).map(|name| name.trim_end_matches(['?', '*', '<']))
    }

    /// Its description for the help and the reference.
    pub fn summary(&self) -> &'static str {
        match self.kind {
            Kind::Deprecated(_) => "Does nothing and exits with status 0",
            Kind::Refused(_) => "Not supported: exits with status 69",
            Kind::NotOffered => "Specific to Erlang: exits with status 64",
            _ => self.about,
        }
    }

    /// Whether the help and shell completion of a tool list it.
    pub fn is_listed(&self, tool: Tool) -> bool {
        self.belongs_to(tool) && !matches!(self.kind, Kind::NotOffered | Kind::Deprecated(_))
    }

    /// The name under which a node serves it.
    pub fn remote_name(&self) -> &'static str {
        match (self.tools, self.name) {
            ([Tool::Standby], "follow") => "standby_follow",
            ([Tool::Standby], "status") | (_, "standby_replication_status") => "standby_status",
            ([Tool::Standby], "promote") | (_, "promote_warm_standby") => "standby_promote",
            (_, name) => name,
        }
    }

    /// Whether a tool has it.
    pub fn belongs_to(&self, tool: Tool) -> bool {
        tool == Tool::Ctl && !matches!(self.tools, [Tool::Plugins | Tool::Standby])
            || self.tools.contains(&tool)
            || matches!(self.kind, Kind::Own(Own::Help | Own::Autocomplete | Own::Version))
    }
}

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
    all().chain(internal::COMMANDS).find(|command| command.handler.is_some() && command.remote_name() == name)
}

/// The command whose name is nearest to a mistyped one.
pub fn similar(tool: Tool, name: &str) -> Option<&'static str> {
    let commands = all().filter(|command| command.belongs_to(tool) && !matches!(command.kind, Kind::NotOffered));
    commands
        .map(|command| (strsim::damerau_levenshtein(command.name, name), command.name))
        .filter(|(distance, found)| *distance <= found.len().min(name.len()) / 3)
        .min()
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistyped_commands_get_a_suggestion() {
        assert_eq!(similar(Tool::Ctl, "list_queuess"), Some("list_queues"));
        assert_eq!(similar(Tool::Ctl, "statsu"), Some("status"));
        assert_eq!(similar(Tool::Ctl, "xyz"), None);
    }

    #[test]
    fn names_are_unique_and_tools_have_their_commands() {
        for (index, command) in all().enumerate() {
            // A later namesake must be reachable through tools of its own.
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
                assert!(served_as(command.remote_name()).is_some(), "{} has no handler", command.name);
            }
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
