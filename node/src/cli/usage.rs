//! Usage texts and what is said about wrong command lines.

use super::arguments::takes_value;
use super::commands::{self, Command, Kind};
use super::{Tool, meanings};
use crate::exit::Exit;

/// A command's name, arguments and options.
pub fn synopsis(command: &Command) -> String {
    let mut line = command.name.to_owned();
    for parameter in command.parameters {
        let name = parameter.trim_end_matches(['?', '*', '<']);
        line.push_str(&match parameter.chars().last() {
            Some('?' | '<') => format!(" [<{name}>]"),
            Some('*') => format!(" [<{name}> ...]"),
            _ => format!(" <{name}>"),
        });
    }
    for option in command.options {
        let shown = spelling(option);
        line.push_str(&if super::REQUIRED.contains(option) { format!(" {shown}") } else { format!(" [{shown}]") });
    }
    line
}

/// An option as it is typed.
fn spelling(option: &str) -> String {
    let value = if takes_value(option) { " <value>" } else { "" };
    format!("--{option}{value}")
}

/// The help of a command.
pub fn command(command: &Command) -> String {
    let mut text = brief(command);
    if let Some(width) = command.options.iter().copied().map(|option| spelling(option).len()).max() {
        text.push_str("\n\nOptions:");
        for option in command.options {
            let meaning = meanings::describe(command, option).unwrap_or_default();
            text.push_str(&format!("\n  {:<width$}  {meaning}", spelling(option)));
        }
    }
    text
}

/// A command's usage line, columns and summary. The help begins with them, and scripts read them there.
fn brief(command: &Command) -> String {
    let tool = if command.tools == [Tool::Plugins] { "plugins" } else { "ctl" };
    let mut line = format!(
        "Usage: warren {tool} [--node <node>] [--timeout <seconds>] [--quiet] [--silent] {}",
        synopsis(command)
    );
    if let Kind::Listing { columns, .. } = command.kind {
        line.push_str(" [--no-table-headers] [<column> ...]\n\nColumns: ");
        line.push_str(&columns.join(", "));
    }
    format!("{line}\n\n{}.", command.summary())
}

/// The commands of a tool.
fn overview(tool: Tool) -> String {
    let mut text = String::from(
        "Usage: warren ctl|diagnostics|plugins|queues|upgrade [--node <node>] [options] <command> [<arguments>]\n",
    );
    for (title, group) in commands::groups() {
        let mut listed = group.iter().filter(|command| command.is_listed(tool)).peekable();
        if listed.peek().is_some() {
            text.push_str(&format!("\n{title}:\n"));
        }
        text.extend(listed.map(|command| format!("  {:<33} {}\n", command.name, command.summary())));
    }
    text.push_str("\n`help <command>` shows a command's arguments.");
    text
}

/// The commands of a tool that begin so, a line each; the options of all commands where it begins with a dash.
pub fn beginning(tool: Tool, prefix: &str) -> String {
    const OPTIONS: &[&str] = &[
        "--dry-run",
        "--formatter",
        "--help",
        "--longnames",
        "--no-table-headers",
        "--node",
        "--quiet",
        "--silent",
        "--timeout",
        "--vhost",
    ];
    let mut names: Vec<&str> = match prefix.starts_with('-') {
        true => OPTIONS.to_vec(),
        false => commands::all().filter(|command| command.is_listed(tool)).map(|command| command.name).collect(),
    };
    names.retain(|name| name.starts_with(prefix));
    names.sort_unstable();
    names.iter().map(|name| format!("{name}\n")).collect()
}

/// A tool without a command.
pub fn tool(tool: Tool, asked: bool) -> Exit {
    if asked {
        say!("{}", overview(tool));
        return Exit::Ok;
    }
    complain!("{}", overview(tool));
    Exit::Usage
}

/// `help [command]`.
pub fn help(tool: Tool, name: &str) -> Exit {
    if name.is_empty() {
        say!("{}", overview(tool));
        return Exit::Ok;
    }
    match commands::find(tool, name) {
        Some(found) => {
            say!("{}", command(found));
            Exit::Ok
        }
        None => unknown(tool, name),
    }
}

/// A command that does not exist.
pub fn unknown(tool: Tool, name: &str) -> Exit {
    match commands::similar(tool, name) {
        Some(similar) => complain!("Command '{name}' not found. Did you mean '{similar}'?"),
        None => complain!("Command '{name}' not found."),
    }
    Exit::Usage
}

/// Wrong arguments.
pub fn wrong(of: Option<&Command>, why: &str) -> Exit {
    complain!("Error (argument validation): {why}");
    if let Some(of) = of {
        complain!("{}", brief(of));
    }
    Exit::Usage
}
