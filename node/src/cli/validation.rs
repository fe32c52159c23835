//! Checks a parsed command line against its command's row, and makes a [`Call`] of it.

use std::io::{BufRead, IsTerminal, Write};
use std::time::Duration;

use serde_json::{Map, Value};
use warren_arguments::{self as arguments, Arguments};

use super::commands::{Command, DryRun, Kind, Own};
use super::error::{InputError, UsageError};
use super::format::Formatter;
use super::hidden_input::HiddenInput;
use super::input::Input;
use super::target::Target;
use super::{Call, FOREVER, Tool, document};
use crate::config::environment::{self, Environment};
use crate::process::exit::Exit;

/// Longest password read from standard input.
const MAX_PASSWORD: u64 = 64 * 1024;

/// Options that a command which has them cannot do without.
pub const REQUIRED: &[&str] = &["stream", "reference"];

/// Arguments that were not accepted.
pub enum Refused {
    Usage(UsageError),
    Data(InputError),
}

impl From<UsageError> for Refused {
    fn from(error: UsageError) -> Self {
        Refused::Usage(error)
    }
}

impl Call {
    pub(super) fn new(tool: Tool, command: &'static Command, arguments: Arguments) -> Result<Self, Refused> {
        let Arguments { mut globals, words, options, .. } = arguments;
        let mut args = Map::new();
        for (name, value) in options {
            if !command.options.contains(&name) {
                return Err(UsageError::UnknownOptions { options: vec![format!("--{name}")] }.into());
            }
            let value = if value == "true" { Value::Bool(true) } else { Value::String(value) };
            args.insert(name.to_owned(), value);
        }
        if globals.formatter == Some(Formatter::Erlang) && command.erlang.is_none() {
            return Err(UsageError::UnsupportedFormatter { name: "erlang".to_owned() }.into());
        }
        if let Some(missing) = REQUIRED.iter().find(|name| command.options.contains(name) && !args.contains_key(**name))
        {
            return Err(UsageError::MissingOption { option: missing }.into());
        }

        let command = match command.dry_run {
            DryRun::Query(query) if globals.dry_run && !globals.validate => query,
            _ => command,
        };
        let rest = bind(command, &words, &mut args)?;
        if let Some(prepare) = command.prepare {
            prepare(&mut Input { globals: &mut globals, words: &words, args: &mut args })?;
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
        check_values(command, &args)?;

        let mut target = Target::new(&globals, &Environment::new(&environment::process)).map_err(Refused::Data)?;
        // An upgrade or a rollback meets the node in both releases, and carries neither passwords nor messages.
        if matches!(command.kind, Kind::Own(Own::RollingRestart)) {
            target.allow_plaintext();
        }
        let timeout = globals.timeout.or(command.timeout.map(Duration::from_secs)).unwrap_or(FOREVER);
        Ok(Call { tool, command, globals, args, columns, timeout, target })
    }

    /// A password that was not given is a line of standard input.
    pub(super) fn read_password(&mut self) -> Result<(), Exit> {
        let missing = self.command.parameters.iter().filter_map(|name| name.strip_suffix('<'));
        let missing: Vec<&str> = missing.filter(|name| !self.args.contains_key(*name)).collect();
        for name in missing {
            let label = if name == "url" { "URL" } else { "Password" };
            let stdin = std::io::stdin();
            let _hidden = HiddenInput::begin();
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

/// Checks the values of options that several commands share.
fn check_values(command: &Command, args: &Map<String, Value>) -> Result<(), UsageError> {
    if let Some(Value::String(priority)) = args.get("priority")
        && priority.parse::<i64>().is_err()
    {
        return Err(UsageError::InvalidNumber { option: "priority", text: priority.clone() });
    }
    if let Some(Value::String(revision)) = args.get("from")
        && revision.parse::<u64>().is_err()
    {
        return Err(UsageError::InvalidNumber { option: "from", text: revision.clone() });
    }
    for name in ["limit", "per-connection-delay", "iterations", "number", "duration", "wait-for-consumers"]
        .into_iter()
        .filter(|name| command.options.contains(name))
    {
        // The value `true` has become a flag by now.
        if let Some(text) = args.get(name).map(|value| value.as_str().unwrap_or("true"))
            && text.parse::<u32>().is_err()
        {
            return Err(UsageError::InvalidNumber { option: name, text: text.to_owned() });
        }
    }
    if let Some(Value::String(unit)) = args.get("unit")
        && !args.contains_key("within")
        && document::unit(unit).is_none()
    {
        return Err(UsageError::UnsupportedUnit { name: unit.clone() });
    }
    Ok(())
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
