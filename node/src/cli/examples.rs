//! The example at the end of the help of each command that clap parses. The operators' tools and `perf` have their own.

use clap::Command;

const RABBITMQ: &str = "http://guest:guest@localhost:15672";

/// The arguments of an example, for the words that name its command.
fn arguments(command: &str) -> Option<String> {
    Some(match command {
        "server" => "--config w1.conf --node w1@localhost".into(),
        "local-cluster" => String::new(),
        "try" => "--faults -- python worker.py".into(),
        "migrate mnesia" => "/var/lib/rabbitmq/mnesia/rabbit@old --dry-run".into(),
        "migrate definitions" | "migrate diff" => format!("--from {RABBITMQ} --to w1@localhost"),
        "migrate cutover" => "plan.json --until consumers".into(),
        "transfer" => format!("--source {RABBITMQ} --target amqp://guest:guest@localhost:5673 --dry-run"),
        "backup create" | "backup verify" => "nightly".into(),
        "backup list" => "/mnt/backups".into(),
        "backup restore" => "nightly --vhost shop".into(),
        "messages export" | "messages import" => "orders orders.jsonl".into(),
        "messages salvage" => "data/w1@localhost saved.jsonl --queue orders".into(),
        _ => return None,
    })
}

/// Adds the examples to the subcommands of `parent`, which is called by the words of `path`.
pub fn add(parent: Command, path: &str) -> Command {
    parent.mut_subcommands(|command| {
        let path = format!("{path} {}", command.get_name());
        let Some(arguments) = path.strip_prefix("warren ").and_then(arguments) else { return add(command, &path) };
        let before = command.get_after_help().map(|text| format!("{text}\n\n")).unwrap_or_default();
        command.after_help(format!("{before}Example:\n  {path} {arguments}").trim_end().to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Tool;

    fn check(command: &Command) {
        if command.has_subcommands() {
            return command.get_subcommands().for_each(check);
        }
        if Tool::from_subcommand(command.get_name()).is_none() {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let (_, line) = help.split_once("Example:\n  ").unwrap_or_else(|| panic!("{}", command.get_name()));
            crate::parser().try_get_matches_from(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn every_command_has_an_example_that_it_accepts() {
        check(&crate::parser());
    }
}
