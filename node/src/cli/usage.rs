//! Usage texts and what is said about wrong command lines.

use super::arguments::takes_value;
use super::commands::{self, Command, DryRun, Flow, Kind, Own};
use super::{Tool, meanings, suggestion};
use crate::process::exit::Exit;

/// The options of all commands, apart from those whose description depends on the command.
const GLOBAL_OPTIONS: &str = "Global options:
  -n, --node <node>        The node to ask (default: $WARREN_NODENAME, else rabbit@ this host)
  -l, --longnames          Completes a node's name with the full host name
  --data-dir <directory>   The data directory that has the node's admin socket
  --erlang-cookie <text>   The cluster's secret, for a node on another machine
  --cookie-file <file>     A file with that secret
  -p, --vhost <name>       The virtual host, if the command works in one (default: /)
  -t, --timeout <seconds>  How long to wait for the node, or `infinity`
  -q, --quiet              Prints no banner
  --no-table-headers       Prints no header row
  -s, --silent             Prints neither";

/// A command's name, arguments and options.
fn synopsis(command: &Command) -> String {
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
pub fn command(tool: Tool, command: &Command) -> String {
    let mut text = brief(tool, command);
    if let Some(width) = command.options.iter().copied().map(|option| spelling(option).len()).max() {
        text.push_str("\n\nOptions:");
        for option in command.options {
            let meaning = meanings::describe(command, option).unwrap_or_default();
            text.push_str(&format!("\n  {:<width$}  {meaning}", spelling(option)));
        }
    }
    text.push_str("\n\n");
    text.push_str(&global_options(command));
    let timeout = command.timeout.map_or_else(|| "none".to_owned(), |seconds| format!("{seconds} s"));
    text.push_str(&format!("\n\nDefault timeout: {timeout}"));

    if command.is_listed(tool) {
        text.push_str("\n\nExample:\n  ");
        text.push_str(&example(tool, command));
    }
    text
}

/// The options that every command accepts, with what they do for this command.
fn global_options(command: &Command) -> String {
    let mut text = GLOBAL_OPTIONS.to_owned();
    let address = match command.kind {
        Kind::Own(Own::CheckPortConnectivity) => "The host to connect to, as the node's clients know it",
        _ => "The node's peer address as host:port, if its name does not lead there",
    };
    text += &format!("\n  --address <address>      {address}");
    text += "\n  --formatter <name>       Output format: table, pretty_table, json, json_stream, csv, string";
    if command.erlang.is_some() {
        text += ", erlang";
    }

    let rehearsal = match command.dry_run {
        DryRun::Unsupported if command.flow == Flow::Rebalance => "With --replicas, only lists the moves",
        DryRun::Unsupported if command.only_reads() => "Has no effect: the command changes nothing",
        DryRun::Unsupported => "Is refused: the command has no dry run",
        DryRun::FlagPlan => "Only lists the flags that would be enabled",
        DryRun::ConversionPlan => "Only shows what the conversion would change",
        DryRun::RemovalPlan | DryRun::JoinPlan => "Only shows what would be deleted",
        DryRun::Rehearsal | DryRun::Query(_) | DryRun::ImportPlan | DryRun::Own => {
            "Asks the cluster what would happen, and changes nothing"
        }
    };
    text += &format!("\n  --dry-run, --preview     {rehearsal}");
    text + "\n  --validate               Only checks the input, as far as that needs no node"
}

/// A command line to copy. It names the tool that was asked, because `grow` and `shrink` differ between tools.
fn example(tool: Tool, command: &Command) -> String {
    format!("warren {} {} {}", tool.subcommand(), command.name, command.example).trim_end().to_owned()
}

/// A command's usage line, columns and summary. The help begins with them, and scripts read them there.
fn brief(tool: Tool, command: &Command) -> String {
    let tool = tool.subcommand();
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
    let mut text = format!("Usage: warren {} [--node <node>] [options] <command> [<arguments>]\n", tool.subcommand());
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
        "--validate",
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
            say!("{}", command(tool, found));
            Exit::Ok
        }
        None => unknown(tool, name),
    }
}

/// A command that does not exist.
pub fn unknown(tool: Tool, name: &str) -> Exit {
    match suggestion::command(Some(tool), name) {
        Some(similar) => complain!("Command '{name}' not found. Did you mean '{similar}'?"),
        None => complain!("Command '{name}' not found."),
    }
    complain!("`warren {} help` lists the commands.", tool.subcommand());
    Exit::Usage
}

/// Wrong arguments.
pub fn wrong(tool: Tool, of: Option<&Command>, why: &str) -> Exit {
    complain!("Error (argument validation): {why}");
    if let Some(of) = of {
        complain!("{}", brief(tool, of));
    }
    Exit::Usage
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Call, Refused, arguments};

    /// Splits a line as a shell does. Whatever a shell could interpret must be in single quotes.
    fn shell_words(line: &str) -> Vec<String> {
        assert!(line.matches('\'').count().is_multiple_of(2), "a quote is not closed: {line}");
        let mut words = vec![String::new()];
        let mut quoted = false;
        for c in line.chars() {
            match c {
                '\'' => quoted = !quoted,
                ' ' if !quoted => words.push(String::new()),
                _ => {
                    assert!(quoted || c.is_ascii_alphanumeric() || "-_.,:@/".contains(c), "{c} needs quotes: {line}");
                    words.last_mut().unwrap().push(c);
                }
            }
        }
        words
    }

    fn help_of(tool: Tool, name: &str) -> String {
        command(tool, commands::find(tool, name).unwrap())
    }

    #[test]
    fn every_listed_command_has_an_example_that_it_accepts() {
        // The validation of `add_signing_key` reads the file.
        let key = tempfile::NamedTempFile::new().unwrap();
        let with_key = |word: String| if word == "key.pem" { key.path().display().to_string() } else { word };
        for tool in Tool::ALL {
            for listed in commands::all().filter(|command| command.is_listed(tool)) {
                let text = help_of(tool, listed.name);
                let (_, line) = text.split_once("\n\nExample:\n  ").expect(listed.name);
                let mut words = shell_words(line).into_iter().map(with_key);
                assert_eq!(words.next().as_deref(), Some("warren"), "{line}");
                assert_eq!(Tool::from_subcommand(&words.next().unwrap()), Some(tool), "{line}");
                let parsed = arguments::parse(words).unwrap_or_else(|error| panic!("{line}: {error}"));
                assert_eq!(parsed.command.as_deref(), Some(listed.name), "{line}");
                match Call::new(tool, commands::find(tool, listed.name).unwrap(), parsed) {
                    Ok(_) => {}
                    Err(Refused::Usage(error)) => panic!("{line}: {error}"),
                    Err(Refused::Data(error)) => panic!("{line}: {error}"),
                }
            }
        }
    }

    #[test]
    fn options_and_the_example_follow_the_usage_line_and_the_summary() {
        let usage = "Usage: warren ctl [--node <node>] [--timeout <seconds>] [--quiet] [--silent] log_tail \
                     [--number <value>]\n\nPrints the last lines of the log file.";
        let options = "Options:\n  --number <value>  Number of lines (default: 10)";
        let globals = global_options(commands::find(Tool::Ctl, "log_tail").unwrap());
        let example = "Example:\n  warren ctl log_tail --number 50";
        assert_eq!(brief(Tool::Ctl, commands::find(Tool::Ctl, "log_tail").unwrap()), usage);
        assert_eq!(
            help_of(Tool::Ctl, "log_tail"),
            format!("{usage}\n\n{options}\n\n{globals}\n\nDefault timeout: 60 s\n\n{example}")
        );
    }

    #[test]
    fn a_command_without_arguments_is_its_own_example() {
        let globals = global_options(commands::find(Tool::Diagnostics, "ping").unwrap());
        let end = format!("responds.\n\n{globals}\n\nDefault timeout: 60 s\n\nExample:\n  warren diagnostics ping");
        assert!(help_of(Tool::Diagnostics, "ping").ends_with(&end));
    }

    #[test]
    fn a_command_that_is_not_listed_has_no_example() {
        assert!(!help_of(Tool::Ctl, "rename_cluster_node").contains("Example:"));
    }
}
