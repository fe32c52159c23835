//! The row that describes a command, and the builder that the tables of commands use.

use serde_json::Value;
use warren_management::Code;
use warren_management::wire::Request;

use crate::admin::dispatch::{Call, Handler, Serve};
use crate::admin::response::CommandResult;
use crate::cli::alarms::Question;
use crate::cli::document::{self, Unit};
use crate::cli::input::Input;
use crate::cli::validation::Refused;
use crate::cli::{Tool, limits, plugins};
use crate::process::exit::Exit;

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
    ListLimits(limits::Owner),
    /// Everything that can be asked, for a report.
    Report,
    /// Whether the node's ports can be reached from here.
    CheckPortConnectivity,
    /// Commands that begin so, for shells.
    Autocomplete,
    /// Values of configuration files, encrypted and decrypted.
    Secret(Secret),
    /// Reads or changes the enabled plugins.
    Plugins(plugins::Action),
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

/// The requests that the command line sends for a command whose [`Kind`] only says how to print.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// Sends one request.
    Single,
    /// Prints the warnings of the conversion's plan first.
    Convert,
    /// Names the links that the promotion would start first.
    Promote,
    /// Depends on the action of `metadata`: `watch` polls for changes, and the others send one request.
    Metadata,
    /// Starts and watches a relocation with `--replicas`, and sends one request otherwise.
    Rebalance,
    /// Starts and watches a relocation.
    Decommission,
}

/// What a command does with `--dry-run`, once its arguments have passed validation.
#[derive(Clone, Copy)]
pub enum DryRun {
    /// Refuses the option, unless the command only reads, and so can simply run.
    Unsupported,
    /// Has the node run the command on a copy of the metadata.
    Rehearsal,
    /// Runs this query instead. It is a request of its own, because an older node would ignore an option and make the
    /// change.
    Query(&'static Command),
    /// Prints what the import of definitions would do.
    ImportPlan,
    /// Prints the feature flags that would be enabled, with their callbacks.
    FlagPlan,
    /// Prints what a queue's conversion would change.
    ConversionPlan,
    /// Prints what the removal of a node would delete.
    RemovalPlan,
    /// Prints what joining a cluster would delete.
    JoinPlan,
    /// Runs the command's own code, which reads the option.
    Own,
}

/// How the text of a command's banner is adapted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BannerStyle {
    /// Passwords in URIs are hidden.
    Plain,
    /// There is no banner if the argument `file` selects standard output, which must have only the document.
    WritesFile,
    /// This text is the banner if the argument `file` selects standard input.
    ReadsFile(&'static str),
}

/// Checks or rewrites arguments in a way that is particular to one command.
pub type Prepare = fn(&mut Input<'_>) -> Result<(), Refused>;

/// Checks the values of a request without a node.
pub type Validate = fn(&Request) -> warren_management::Result<()>;

/// A command.
#[derive(Clone, Copy)]
pub struct Command {
    /// Its name.
    pub name: &'static str,
    /// The name under which a node serves the command.
    pub remote_name: &'static str,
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
    /// How the banner is adapted to the arguments.
    pub banner_style: BannerStyle,
    /// Runs once the arguments have their names.
    pub prepare: Option<Prepare>,
    /// The requests that the command line sends.
    pub flow: Flow,
    /// What `--dry-run` does.
    pub dry_run: DryRun,
    /// Those checks of the request that need no node, for `--validate`.
    pub validate: Option<Validate>,
    /// Whether its rows come from the node's copy of the metadata, which may be out of date without a majority.
    pub lists_metadata: bool,
    /// Writes a [`Kind::Document`] for people.
    pub sections: fn(&Value, &Unit) -> String,
    /// Writes the reply as an Erlang term. `None` if the command refuses `--formatter erlang`.
    pub erlang: Option<fn(&Value) -> String>,
    /// Whether a table without rows is one empty line, as in rabbitmqctl. Scripts index into that line.
    pub blank_if_empty: bool,
    /// Whether the command is a check, which repeats the JSON of a failure on standard error.
    pub is_check: bool,
    /// The refusals for which rabbitmqctl's command has another exit status than the usual one.
    pub exits: &'static [(Code, Exit)],
    /// How it is recorded.
    pub audit: Audit,
    /// What a node does for it. `None` if the command line needs no node, or asks for other commands.
    pub handler: Option<Handler>,
}

/// A command that changes something, and so is recorded.
pub(super) const fn command(
    name: &'static str,
    parameters: &'static [&'static str],
    banner: &'static str,
    kind: Kind,
) -> Command {
    Command {
        name,
        remote_name: name,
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
        banner_style: BannerStyle::Plain,
        prepare: None,
        flow: Flow::Single,
        dry_run: if matches!(kind, Kind::Own(Own::Job(_) | Own::RollingRestart)) {
            DryRun::Own
        } else {
            DryRun::Unsupported
        },
        validate: None,
        lists_metadata: false,
        sections: document::plain,
        erlang: None,
        blank_if_empty: false,
        is_check: false,
        exits: &[],
        audit: Audit::Operation,
        handler: None,
    }
}

/// A command that only reads.
pub(super) const fn query(
    name: &'static str,
    parameters: &'static [&'static str],
    banner: &'static str,
    kind: Kind,
) -> Command {
    Command { audit: Audit::ReadOnly, ..command(name, parameters, banner, kind) }
}

impl Command {
    pub(super) const fn about(self, about: &'static str) -> Command {
        Command { about, ..self }
    }

    pub(super) const fn within(self, seconds: u64) -> Command {
        Command { timeout: Some(seconds), ..self }
    }

    pub(super) const fn of(self, tools: &'static [Tool]) -> Command {
        Command { tools, ..self }
    }

    pub(super) const fn options(self, options: &'static [&'static str]) -> Command {
        Command { options, ..self }
    }

    pub(super) const fn defaults(self, defaults: &'static [(&'static str, &'static str)]) -> Command {
        Command { defaults, ..self }
    }

    pub(super) const fn meanings(self, meanings: &'static [(&'static str, &'static str)]) -> Command {
        Command { meanings, ..self }
    }

    pub(super) const fn example(self, example: &'static str) -> Command {
        Command { example, ..self }
    }

    pub(super) const fn served_as(self, remote_name: &'static str) -> Command {
        Command { remote_name, ..self }
    }

    pub(super) const fn banner_style(self, banner_style: BannerStyle) -> Command {
        Command { banner_style, ..self }
    }

    pub(super) const fn prepare(self, prepare: Prepare) -> Command {
        Command { prepare: Some(prepare), ..self }
    }

    pub(super) const fn flow(self, flow: Flow) -> Command {
        Command { flow, ..self }
    }

    pub(super) const fn dry_run(self, dry_run: DryRun) -> Command {
        Command { dry_run, ..self }
    }

    pub(super) const fn validate(self, validate: Validate) -> Command {
        Command { validate: Some(validate), ..self }
    }

    pub(super) const fn lists_metadata(self) -> Command {
        Command { lists_metadata: true, ..self }
    }

    pub(super) const fn sections(self, sections: fn(&Value, &Unit) -> String) -> Command {
        Command { sections, ..self }
    }

    pub(super) const fn erlang(self, write: fn(&Value) -> String) -> Command {
        Command { erlang: Some(write), ..self }
    }

    pub(super) const fn blank_if_empty(self) -> Command {
        Command { blank_if_empty: true, ..self }
    }

    pub(super) const fn check(self) -> Command {
        Command { is_check: true, ..self }
    }

    pub(super) const fn exits(self, exits: &'static [(Code, Exit)]) -> Command {
        Command { exits, ..self }
    }

    pub(super) const fn in_vhost(self) -> Command {
        Command { audit: Audit::InVhost, ..self }
    }

    pub(super) const fn own_entries(self) -> Command {
        Command { audit: Audit::OwnEntries, ..self }
    }

    /// Sets the handler of a command that is refused unless the broker runs.
    pub(super) const fn runs<F>(self, work: &'static F) -> Command
    where
        // The first bound only tells a closure the type of its argument.
        F: AsyncFn(Call<'_>) -> CommandResult + for<'a> Serve<'a>,
    {
        Command { handler: Some(Handler { work, needs_broker: true }), ..self }
    }

    /// Sets the handler of a command that also works while the node boots or its app is stopped.
    pub(super) const fn runs_anytime<F>(self, work: &'static F) -> Command
    where
        F: AsyncFn(Call<'_>) -> CommandResult + for<'a> Serve<'a>,
    {
        Command { handler: Some(Handler { work, needs_broker: false }), ..self }
    }

    /// The names of its arguments and options, as a request has them.
    pub fn argument_names(&self) -> impl Iterator<Item = &'static str> {
        self.parameters.iter().chain(self.options).map(|name| name.trim_end_matches(['?', '*', '<']))
    }

    /// Whether it sends one request that changes nothing, or does nothing at all.
    pub fn only_reads(&self) -> bool {
        match self.kind {
            Kind::Deprecated(_) | Kind::Refused(_) | Kind::NotOffered => true,
            Kind::Own(_) => false,
            _ => self.audit == Audit::ReadOnly,
        }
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

    /// Whether a tool has it.
    pub fn belongs_to(&self, tool: Tool) -> bool {
        tool == Tool::Ctl && !matches!(self.tools, [Tool::Plugins | Tool::Standby])
            || self.tools.contains(&tool)
            || matches!(self.kind, Kind::Own(Own::Help | Own::Autocomplete | Own::Version))
    }
}
