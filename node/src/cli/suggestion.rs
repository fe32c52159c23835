//! Finds the command that an unknown word probably stands for.

use strsim::damerau_levenshtein as edits;

use super::Tool;
use super::commands::{self, Audit, Command, Kind};

/// One edit turns a shorter verb into another word, such as `get` into `set`, or `top` into `stop`.
const MIN_MISSPELT_VERB: usize = 6;

/// What to type instead of `word`. The suggestion names its tool, unless that is the `called` one.
pub fn command(called: Option<Tool>, word: &str) -> Option<String> {
    let word = word.to_ascii_lowercase().replace('-', "_");
    let tools = called.into_iter().chain(Tool::ALL);
    let offered =
        tools.flat_map(|tool| commands::all().filter(move |row| row.belongs_to(tool)).map(move |row| (tool, row)));

    // Of equally near commands the first wins, so the called tool is preferred, and then `ctl`.
    let (tool, row) = offered.filter(|(_, row)| may_mean(&word, row)).min_by_key(|(_, row)| edits(row.name, &word))?;
    Some(if called == Some(tool) { row.name.to_owned() } else { format!("warren {} {}", tool.subcommand(), row.name) })
}

/// What to type instead of `warren WORD`. `None` if the word is nearer to a subcommand, which the parser suggests.
pub fn without_tool(word: &str, parser: &clap::Command) -> Option<String> {
    let nearest = commands::all().map(|row| edits(row.name, word)).min()?;
    let is_subcommand = parser.get_subcommands().any(|subcommand| edits(subcommand.get_name(), word) <= nearest);
    if is_subcommand { None } else { command(None, word) }
}

/// People run a suggestion without much thought. So a command that changes something is suggested only for a word that
/// has the command's verb.
fn may_mean(word: &str, row: &Command) -> bool {
    if matches!(row.kind, Kind::NotOffered) || edits(row.name, word) > row.name.len().min(word.len()) / 3 {
        return false;
    }
    let [typed, verb] = [word, row.name].map(|name| name.split('_').next().unwrap_or(name));
    row.audit == Audit::ReadOnly || edits(typed, verb) <= usize::from(verb.len() >= MIN_MISSPELT_VERB)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_suggested_under_a_tool_that_has_it() {
        for (tool, word, expected) in [
            (Tool::Ctl, "list_queuess", "list_queues"),
            (Tool::Ctl, "statsu", "status"),
            (Tool::Ctl, "delte_queue", "delete_queue"),
            (Tool::Ctl, "enable", "warren plugins enable"),
            (Tool::Queues, "list-users", "warren ctl list_users"),
        ] {
            assert_eq!(command(Some(tool), word).as_deref(), Some(expected));
        }
    }

    #[test]
    fn a_harmless_word_leads_to_no_command_that_changes_something() {
        for word in ["declare_queue", "create_queue", "create_user", "get_policy", "top", "rest", "xyz"] {
            let suggested = command(Some(Tool::Ctl), word);
            let is_harmless =
                |name: &str| commands::find(Tool::Ctl, name).is_some_and(|row| row.audit == Audit::ReadOnly);
            assert!(suggested.as_deref().is_none_or(is_harmless), "{word}: {suggested:?}");
        }
    }
}
