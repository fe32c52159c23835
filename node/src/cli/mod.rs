//! The command line for operators: `warren ctl`, `diagnostics`, `queues`, `upgrade`, and the same under rabbitmqctl's
//! names.
//!
//! A command line becomes a [`Call`]: a command with its arguments checked. Most commands are then one question to a
//! node whose reply is printed; the others are in [`own`].

mod alarms;
pub mod backup;
pub(crate) mod commands;
mod connectivity;
mod definitions;
mod document;
mod error;
mod eval;
pub mod examples;
mod format;
mod jobs;
mod limits;
mod meanings;
pub mod migrate;
mod offline;
mod own;
mod plugins;
#[cfg(test)]
mod reference;
mod relocation;
mod report;
mod rolling_restart;
mod secrets;
mod target;
mod usage;

use std::collections::BTreeSet;
use std::io::{BufRead, IsTerminal, Write};
use std::time::Duration;

use serde_json::{Map, Value, json};
pub use warren_arguments::Tool;
use warren_arguments::{self as arguments, Arguments, Globals};
use warren_management::wire::{DOCUMENT, LINE, PLAN_CONVERSION, PLAN_FEATURE_FLAG, PLAN_FORGET, PROGRESS, Request};
use warren_management::{Code, Error};

use crate::admin::ZONE_COLUMN;
use crate::config::environment::{self, Environment};
use crate::process::exit::Exit;
use crate::process::output::print;
use commands::{Command, Kind};
use error::{InputError, UsageError};
use format::Formatter;
use target::{Failure, NodeReply, Target};

/// Time for commands without a limit of their own.
const FOREVER: Duration = Duration::from_secs(100 * 365 * 86_400);
/// Time to find out what a command would do.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(60);
/// A command that may take so long tells how far it is.
const LONG: Duration = Duration::from_secs(600);
/// Longest password read from standard input.
const MAX_PASSWORD: u64 = 64 * 1024;

/// Listings for which rabbitmqctl prints an empty line when they have no rows. Scripts index into that line.
const EMPTY_LINE: &[&str] = &[
    "list_global_parameters",
    "list_operator_policies",
    "list_parameters",
    "list_permissions",
    "list_policies",
    "list_topic_permissions",
    "list_user_permissions",
    "list_user_topic_permissions",
    "list_users",
    "list_vhosts",
];

/// Options that a command which has them cannot do without.
const REQUIRED: &[&str] = &["stream", "reference"];

/// A command with its arguments.
struct Call {
    command: &'static Command,
    globals: Globals,
    /// Arguments and options by name.
    args: Map<String, Value>,
    columns: Vec<String>,
    timeout: Duration,
    target: Target,
}

/// Runs a tool with the words after its name.
pub fn run(tool: Tool, words: impl IntoIterator<Item = String>) -> Exit {
    // Other tools have `-e` for `--if-empty`.
    let expand =
        |word: String| if tool == Tool::Plugins && word == "-e" { "--implicitly-enabled".into() } else { word };
    let words = words.into_iter().map(expand);
    let arguments = match arguments::parse(words) {
        Ok(arguments) => arguments,
        Err(error) => return usage::wrong(None, &error.to_string()),
    };
    let Some(name) = arguments.command.clone() else {
        return usage::tool(tool, arguments.globals.help);
    };
    let Some(command) = commands::find(tool, &name) else {
        return usage::unknown(tool, &name);
    };
    if arguments.globals.help {
        say!("{}", usage::command(tool, command));
        return Exit::Ok;
    }
    match Call::new(command, arguments) {
        Ok(call) if relocation::handles(&call) => block_on(relocation::run(&call)),
        Ok(call)
            if call.globals.dry_run
                && !matches!(command.kind, Kind::Own(commands::Own::Job(_) | commands::Own::RollingRestart)) =>
        {
            call.rehearse()
        }
        Ok(call) => call.run(tool),
        Err(Refused::Usage(error)) => usage::wrong(Some(command), &error.to_string()),
        Err(Refused::Data(why)) => {
            complain!("Error:\n{why}");
            Exit::Data
        }
    }
}

/// Arguments that were not accepted.
enum Refused {
    Usage(UsageError),
    Data(InputError),
}

impl From<UsageError> for Refused {
    fn from(error: UsageError) -> Self {
        Refused::Usage(error)
    }
}

impl Call {
    fn new(command: &'static Command, arguments: Arguments) -> Result<Self, Refused> {
        let Arguments { mut globals, words, options, .. } = arguments;
        let mut args = Map::new();
        // This command's option of that name is older: the address that clients have for the node.
        if command.name == "check_port_connectivity"
            && let Some(address) = globals.address.take()
        {
            args.insert("address".to_owned(), Value::from(address));
        }
        for (name, value) in options {
            if !command.options.contains(&name) {
                return Err(UsageError::UnknownOptions { options: vec![format!("--{name}")] }.into());
            }
            let value = if value == "true" { Value::Bool(true) } else { Value::String(value) };
            args.insert(name.to_owned(), value);
        }
        if command.name == "forget_cluster_node" && args.remove("offline").is_some_and(|offline| offline != "false") {
            return Err(UsageError::OfflineRemoval.into());
        }
        if globals.formatter == Some(Formatter::Erlang) && command.name != "cluster_status" {
            return Err(UsageError::UnsupportedFormatter { name: "erlang".to_owned() }.into());
        }
        if command.name == "change_cluster_node_type"
            && words.first().is_some_and(|kind| kind != "disc" && kind != "disk")
        {
            return Err(UsageError::NodeType.into());
        }
        if command.name == "join_cluster" && args.remove("ram").is_some_and(|ram| ram != "false") {
            return Err(UsageError::RamNode.into());
        }
        if let Some(missing) = REQUIRED.iter().find(|name| command.options.contains(name) && !args.contains_key(**name))
        {
            return Err(UsageError::MissingOption { option: missing }.into());
        }
        if command.remote_name().starts_with("standby_") {
            args.insert("vhosts".to_owned(), json!(globals.vhosts));
        }
        let rest = bind(command, &words, &mut args)?;
        alarms::limit(command.name, &mut args)?;
        if command.name == "add_signing_key" {
            let key = signing_key(&mut args).map_err(Refused::Data)?;
            args.insert("key".to_owned(), key);
        }
        let columns = match command.kind {
            Kind::Listing { columns, default } => {
                let all = default.is_empty() || args.get("by-source") == Some(&Value::Bool(true));
                arguments::columns(rest, columns, if all { columns } else { default })?
            }
            _ if !rest.is_empty() => return Err(UsageError::TooManyArguments.into()),
            _ => Vec::new(),
        };
        for (name, value) in command.defaults {
            args.entry(*name).or_insert_with(|| Value::from(*value));
        }
        if let Some(Value::String(priority)) = args.get("priority")
            && priority.parse::<i64>().is_err()
        {
            return Err(UsageError::InvalidNumber { option: "priority", text: priority.clone() }.into());
        }
        for name in ["limit", "per-connection-delay", "iterations", "number", "duration"]
            .into_iter()
            .filter(|name| command.options.contains(name))
        {
            if let Some(Value::String(text)) = args.get(name)
                && text.parse::<u32>().is_err()
            {
                return Err(UsageError::InvalidNumber { option: name, text: text.clone() }.into());
            }
        }
        if let Some(Value::String(format)) = args.get("format")
            && command.name != "cipher_suites"
            && !format.eq_ignore_ascii_case("json")
        {
            return Err(UsageError::UnsupportedFormat { name: format.clone() }.into());
        }
        if let Some(Value::String(unit)) = args.get("unit")
            && !args.contains_key("within")
            && document::unit(unit).is_none()
        {
            return Err(UsageError::UnsupportedUnit { name: unit.clone() }.into());
        }
        let target = Target::new(&globals, &Environment::new(&environment::process)).map_err(Refused::Data)?;
        let timeout = globals.timeout.or(command.timeout.map(Duration::from_secs)).unwrap_or(FOREVER);
        Ok(Call { command, globals, args, columns, timeout, target })
    }

    fn run(mut self, tool: Tool) -> Exit {
        match self.command.kind {
            Kind::Deprecated(notice) => {
                say!("{notice}");
                return Exit::Ok;
            }
            Kind::Refused(why) => {
                complain!("Error:\n{why}");
                return Exit::Unavailable;
            }
            Kind::NotOffered => {
                complain!("Error:\nthis command is not available in Warren");
                return Exit::Usage;
            }
            Kind::Own(commands::Own::Help) => return usage::help(tool, self.text("command")),
            Kind::Own(commands::Own::Autocomplete) => {
                print(&usage::beginning(tool, self.text("prefix")));
                return Exit::Ok;
            }
            _ => {}
        }
        if let Err(exit) = self.read_password() {
            return exit;
        }
        self.banner();
        block_on(async {
            match self.command.kind {
                Kind::Own(own) => own::run(&self, own).await,
                _ if self.command.name == "metadata" && self.text("action") == "watch" => own::watch(&self).await,
                _ if self.command.name == "convert" => self.convert().await,
                _ if self.command.remote_name() == "standby_promote" => self.promote().await,
                _ => self.ask().await,
            }
        })
    }

    /// Does nothing, and that successfully, since the arguments are right. A command that has a plan prints it.
    fn rehearse(&self) -> Exit {
        let plan = match self.command.name {
            "enable_feature_flag" => PLAN_FEATURE_FLAG,
            "convert" => PLAN_CONVERSION,
            "forget_cluster_node" => PLAN_FORGET,
            _ => return Exit::Ok,
        };
        block_on(async {
            match self.call(plan, self.timeout.min(DRY_RUN_TIMEOUT)).await {
                // A node before 0.6.0 has no such plan, but does have the command.
                Ok(NodeReply { refusal: Some(refusal), .. }) if plan == PLAN_FORGET => {
                    complain!("Failed to find out what would be deleted:\n{}", refusal.message);
                }
                Ok(NodeReply { refusal: Some(refusal), .. }) => complain!("It would be refused:\n{}", refusal.message),
                Ok(reply) if plan != PLAN_FEATURE_FLAG => self.warn(&reply),
                Ok(reply) => {
                    let formatter = self.globals.formatter.unwrap_or(Formatter::Table);
                    let columns = ["name", "node", "callbacks"].map(str::to_owned);
                    print(&format::rows(formatter, &columns, &reply.rows, self.headers()));
                    self.warn(&reply);
                }
                Err(failure) => {
                    self.failed(&failure);
                }
            }
            Exit::Ok
        })
    }

    /// Warns of what will change, and converts. A refusal is left to the conversion: a node before 0.4.0 has no plan.
    async fn convert(&self) -> Exit {
        match self.call(PLAN_CONVERSION, self.timeout.min(DRY_RUN_TIMEOUT)).await {
            Ok(plan) => self.warn(&plan),
            Err(failure) => return self.failed(&failure),
        }
        self.ask().await
    }

    /// Names the links that a standby is about to start, and promotes it. A refusal is left to the promotion.
    async fn promote(&self) -> Exit {
        if self.args.get("drill") != Some(&Value::Bool(true)) {
            let status = match self.call("standby_status", self.timeout).await {
                Ok(status) => status.value,
                Err(failure) => return self.failed(&failure),
            };
            for link in status[DOCUMENT]["remote_links"].as_array().into_iter().flatten().filter_map(Value::as_str) {
                complain!("The {link} would start, and can move another broker's live messages; --drill keeps it off.");
            }
        }
        self.ask().await
    }

    async fn ask(&self) -> Exit {
        match self.call(self.command.remote_name(), self.timeout).await {
            Ok(reply) => self.show(reply),
            Err(failure) => self.failed(&failure),
        }
    }

    async fn call(&self, command: &str, timeout: Duration) -> Result<NodeReply, Failure> {
        self.call_with(command, timeout, []).await
    }

    /// A call with more arguments than the command line has.
    async fn call_with<const N: usize>(
        &self,
        command: &str,
        timeout: Duration,
        more: [(&str, Value); N],
    ) -> Result<NodeReply, Failure> {
        let mut args = self.args.clone();
        args.extend(more.map(|(name, value)| (name.to_owned(), value)));
        let shows_progress = self.timeout >= LONG && !self.globals.quiet && !self.globals.silent;
        if shows_progress {
            args.insert(PROGRESS.to_owned(), Value::Bool(true));
        }
        self.target.call(command, &self.request(args, &self.globals.vhost, &self.columns, timeout), timeout).await
    }

    /// A list of a virtual host, for commands that show several.
    async fn list(&self, command: &str, vhost: &str, columns: &[String]) -> Result<NodeReply, Failure> {
        let request = self.request(Map::new(), vhost, columns, self.timeout);
        self.target.call(command, &request, self.timeout).await
    }

    fn request(&self, args: Map<String, Value>, vhost: &str, columns: &[String], timeout: Duration) -> Request {
        Request {
            node: self.target.node.to_string(),
            args,
            vhost: vhost.to_owned(),
            columns: columns.to_vec(),
            timeout_ms: u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX),
        }
    }

    /// Prints a reply.
    fn show(&self, reply: NodeReply) -> Exit {
        if let Some(refusal) = &reply.refusal
            && reply.rows.is_empty()
        {
            return self.refused_with(refusal, &reply.value);
        }
        let formatter = self.formatter();
        let text = match self.command.kind {
            Kind::Listing { .. }
                if reply.rows.is_empty()
                    && formatter == Formatter::Table
                    && EMPTY_LINE.contains(&self.command.name) =>
            {
                "\n".to_owned()
            }
            Kind::Listing { .. } => format::rows(formatter, &self.columns, &reply.rows, self.headers()),
            Kind::Grid(_) | Kind::Result(_) if formatter.is_json() && reply.value.get(DOCUMENT).is_some() => {
                format::document(formatter, &reply.value[DOCUMENT])
            }
            Kind::Grid(columns) => {
                let mut columns: Vec<String> = columns.iter().map(|column| (*column).to_owned()).collect();
                if reply.rows.iter().any(|row| row.contains_key(ZONE_COLUMN)) {
                    columns.insert(columns.len().min(1), ZONE_COLUMN.to_owned());
                }
                if formatter.is_for_programs() {
                    // Programs get what has no room in the grid, too.
                    let more = reply.rows.iter().flat_map(|row| row.keys()).filter(|key| !key.contains(' '));
                    let more: BTreeSet<&String> = more.filter(|key| !columns.contains(key)).collect();
                    columns.extend(more.into_iter().cloned().collect::<Vec<_>>());
                }
                format::rows(formatter, &columns, &reply.rows, self.headers())
            }
            Kind::Lines => {
                let lines = reply.rows.iter().filter_map(|row| row.get(LINE).and_then(Value::as_str));
                lines.flat_map(|line| [line, "\n"]).collect()
            }
            Kind::Document if formatter == Formatter::Erlang => format::erlang::cluster_status(&reply.value),
            Kind::Document if formatter.is_for_programs() => format::document(formatter, &reply.value),
            Kind::Document => {
                let unit = document::unit(self.text("unit")).unwrap_or(("bytes", 1.0));
                document::sections(self.command.name, &reply.value, &unit)
            }
            Kind::Result(text) => format::text(formatter, &self.fill(text, &reply.value)),
            Kind::Done(_) if formatter.is_json() => {
                format!("{}\n", json!({"result": "ok", "node": self.target.node.as_str()}))
            }
            Kind::Done(text) if !text.is_empty() && !self.globals.quiet && !self.globals.silent => {
                format::text(formatter, &self.fill(text, &reply.value))
            }
            _ => String::new(),
        };
        print(&text);
        self.warn(&reply);
        match &reply.refusal {
            // What programs read is the list alone.
            Some(refusal) => self.complain_of(refusal),
            None => Exit::Ok,
        }
    }

    /// Prints what a command that succeeded has left undone, even with `--silent`.
    fn warn(&self, reply: &NodeReply) {
        if let (Kind::Done(_) | Kind::Listing { .. } | Kind::Result(_) | Kind::Own(_), Some(warnings)) =
            (&self.command.kind, reply.value["warnings"].as_array())
        {
            for warning in warnings.iter().filter_map(Value::as_str) {
                complain!("Warning: {warning}");
            }
        }
    }

    fn refused(&self, refusal: &Error) -> Exit {
        self.refused_with(refusal, &Value::Null)
    }

    /// `details`: what else programs are told.
    fn refused_with(&self, refusal: &Error, details: &Value) -> Exit {
        if self.formatter() == Formatter::Json {
            let mut told = json!({"result": "error", "message": refusal.message});
            for (key, value) in details.as_object().into_iter().flatten() {
                told[key] = value.clone();
            }
            say!("{told}");
            if self.is_check() {
                self.repeat_failure(&told);
                return self.exit_of(refusal);
            }
        }
        self.complain_of(refusal)
    }

    /// Repeats the JSON of a failed check on standard error, where scripts that were written for RabbitMQ parse it. A
    /// reader of both outputs together must get only one document.
    fn repeat_failure(&self, document: &Value) {
        if self.is_check() && self.formatter().is_json() && !crate::process::output::is_joined() {
            complain!("{document}");
        }
    }

    fn is_check(&self) -> bool {
        self.command.name.starts_with("check_")
    }

    fn complain_of(&self, refusal: &Error) -> Exit {
        complain!("Error:\n{}", refusal.message);
        self.exit_of(refusal)
    }

    /// The same refusal means different things to different commands.
    fn exit_of(&self, refusal: &Error) -> Exit {
        match (refusal.code, self.command.name) {
            (
                Code::NoSuchVhost,
                "set_permissions"
                | "clear_permissions"
                | "list_permissions"
                | "set_topic_permissions"
                | "clear_topic_permissions"
                | "list_topic_permissions",
            ) => Exit::Unavailable,
            (
                Code::Invalid,
                "set_permissions"
                | "set_permissions_globally"
                | "set_topic_permissions"
                | "set_vhost_limits"
                | "set_user_limits"
                | "quorum_status"
                | "delete_queue"
                | "set_policy"
                | "set_operator_policy"
                | "set_parameter"
                | "clear_parameter"
                | "set_global_parameter",
            ) => Exit::Unavailable,
            (
                Code::Invalid,
                "add_vhost" | "update_vhost_metadata" | "set_log_level" | "enable_feature_flag" | "peek",
            ) => Exit::Usage,
            (Code::NotFound, "enable_feature_flag") => Exit::Usage,
            (Code::NotFound, "peek" | "list_stream_group_consumers" | "activate_stream_consumer" | "reset_offset") => {
                Exit::Unavailable
            }
            (Code::NoSuchVhost, "restart_vhost") => Exit::Software,
            (code, _) => code.into(),
        }
    }

    fn failed(&self, failure: &Failure) -> Exit {
        let node = &self.target.node;
        let (text, exit) = match failure {
            Failure::Unreachable(why) => {
                (format!("unable to perform an operation on node '{node}': {why}"), Exit::Unavailable)
            }
            Failure::Authentication(why) => {
                (format!("authentication failed for node '{node}': {why}"), Exit::Unavailable)
            }
            Failure::Timeout => (
                format!(
                    "operation {} on node {node} timed out. Timeout value used: {}",
                    self.command.name,
                    self.timeout.as_millis()
                ),
                Exit::Timeout,
            ),
        };
        if self.formatter() == Formatter::Json {
            say!("{}", json!({"result": "error", "message": text}));
        }
        complain!("Error:\n{text}");
        exit
    }

    fn formatter(&self) -> Formatter {
        self.globals.formatter.unwrap_or(match self.command.kind {
            Kind::Grid(_) => Formatter::PrettyTable,
            Kind::Listing { .. } => Formatter::Table,
            _ => Formatter::Text,
        })
    }

    fn headers(&self) -> bool {
        self.globals.headers && !self.globals.silent
    }

    /// The lines before the result.
    fn banner(&self) {
        let hidden = self.globals.quiet
            || self.globals.silent
            || self.formatter().is_for_programs()
            // Standard output is the document.
            || (self.command.name == "export_definitions" && self.text("file") == "-");
        if !hidden && self.command.name == "import_definitions" && matches!(self.text("file"), "" | "-") {
            say!("Importing definitions in JSON from standard input ...");
        } else if !hidden && !self.command.banner.is_empty() {
            let redact = if self.command.name == "set_parameter" {
                warren_client::redact_unchecked
            } else {
                warren_client::redact
            };
            say!("{}", redact(&self.fill(self.command.banner, &Value::Null)));
        }
    }

    /// Fills in `{name}` from the arguments, the reply, and what all commands have.
    fn fill(&self, template: &str, reply: &Value) -> String {
        let mut out = String::with_capacity(template.len() + 32);
        let mut rest = template;
        while let Some((before, after)) = rest.split_once('{') {
            out.push_str(before);
            let Some((name, after)) = after.split_once('}') else { break };
            rest = after;
            match name {
                "node" => out.push_str(self.target.node.as_str()),
                "vhost" => out.push_str(&self.globals.vhost),
                "vhost_scope" if self.flag("across-all-vhosts") => out.push_str("all vhosts"),
                "vhost_scope" => out.extend(["vhost ", self.globals.vhost.as_str()]),
                "timeout" => out.push_str(&self.timeout.as_secs().to_string()),
                "timeout_ms" => out.push_str(&self.timeout.as_millis().to_string()),
                _ => match (self.args.get(name), reply.get(name)) {
                    (Some(argument), _) => out.push_str(&format::cell("", argument)),
                    (None, Some(Value::String(text))) => out.push_str(text),
                    (None, Some(value)) => out.push_str(&format::cell("", value)),
                    (None, None) => {}
                },
            }
        }
        out.push_str(rest);
        out
    }

    fn text(&self, name: &str) -> &str {
        self.args.get(name).and_then(Value::as_str).unwrap_or_default()
    }

    fn flag(&self, name: &str) -> bool {
        self.args.get(name).and_then(Value::as_bool).unwrap_or_default()
    }

    /// A password that was not given is a line of standard input.
    fn read_password(&mut self) -> Result<(), Exit> {
        let missing = self.command.parameters.iter().filter_map(|name| name.strip_suffix('<'));
        let missing: Vec<&str> = missing.filter(|name| !self.args.contains_key(*name)).collect();
        for name in missing {
            let label = if name == "url" { "URL" } else { "Password" };
            let stdin = std::io::stdin();
            if stdin.is_terminal() {
                let mut prompt = std::io::stderr();
                let _ = write!(prompt, "{label}: ").and_then(|()| prompt.flush());
            }
            let mut line = String::new();
            let read = std::io::Read::take(stdin.lock(), MAX_PASSWORD).read_line(&mut line);
            let password = line.trim_end_matches(['\r', '\n']);
            if !matches!(read, Ok(1..)) || password.is_empty() {
                complain!("Error:\n{label} is not provided via argument or stdin");
                return Err(Exit::Data);
            }
            self.args.insert(name.to_owned(), Value::from(password));
        }
        Ok(())
    }
}

/// Takes the key of `add_signing_key` from the option that has it. A file is read on this machine.
fn signing_key(args: &mut Map<String, Value>) -> Result<Value, InputError> {
    match ["json", "pem", "pem-file"].map(|name| args.remove(name)) {
        [Some(key), None, None] | [None, Some(key), None] => Ok(key),
        [None, None, Some(Value::String(file))] => std::fs::read_to_string(&file)
            .map(Value::from)
            .map_err(|error| InputError::UnreadableFile { path: file.into(), error }),
        _ => Err(InputError::NoSingleSigningKey),
    }
}

/// Does what a command has to wait for.
fn block_on(work: impl Future<Output = Exit>) -> Exit {
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(work),
        Err(error) => {
            complain!("Error:\n{error}");
            Exit::Software
        }
    }
}

/// Names the words by the command's parameters; returns what is left, which may be columns.
fn bind<'w>(command: &Command, words: &'w [String], args: &mut Map<String, Value>) -> Result<&'w [String], Refused> {
    let mut rest = words;
    for parameter in command.parameters {
        let name = parameter.trim_end_matches(['?', '*', '<']);
        if parameter.ends_with('*') {
            args.insert(name.to_owned(), rest.iter().map(String::as_str).collect());
            rest = &[];
            continue;
        }
        match rest.split_first() {
            Some((word, after)) => {
                args.insert(name.to_owned(), Value::from(word.as_str()));
                rest = after;
            }
            None if parameter.ends_with(['?', '<']) => {}
            None => return Err(UsageError::NotEnoughArguments.into()),
        }
    }
    for name in ["user", "name", "queue"] {
        if args.get(name).is_some_and(|value| value.as_str() == Some("")) {
            return Err(Refused::Data(InputError::EmptyArgument { name }));
        }
    }
    Ok(rest)
}
