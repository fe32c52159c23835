//! Generates the command index of `docs/reference/commands.md`, and checks that the file has it.

use super::Tool;
use super::commands::{all, groups};

const MARKER: &str =
    "<!-- Generated from node/src/cli/commands. To update: WARREN_UPDATE_DOCS=1 cargo test --lib reference -->\n";

/// A table for each group, with each command's tools and description. Arguments and options are in `help`.
fn index() -> String {
    let mut text = String::new();
    for (title, commands) in groups() {
        text += &format!("\n## {title}\n\n| Command | Tools | Description |\n|---|---|---|\n");
        for command in commands {
            let tools: Vec<&str> =
                Tool::ALL.into_iter().filter(|tool| command.belongs_to(*tool)).map(Tool::subcommand).collect();
            let tools = if tools.len() == Tool::ALL.len() { "all".to_owned() } else { tools.join(", ") };
            text += &format!("| `{}` | {tools} | {} |\n", command.name, command.summary().replace('|', "\\|"));
        }
    }
    text
}

#[test]
fn every_command_has_a_description() {
    for command in all() {
        assert!(!command.summary().is_empty(), "{} has no description", command.name);
    }
}

#[test]
fn the_command_reference_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/commands.md");
    let document = std::fs::read_to_string(path).unwrap();
    let (introduction, found) = document.split_once(MARKER).expect("docs/reference/commands.md has the marker");
    if std::env::var_os("WARREN_UPDATE_DOCS").is_some() {
        std::fs::write(path, format!("{introduction}{MARKER}{}", index())).unwrap();
    } else {
        assert!(found == index(), "docs/reference/commands.md is out of date: run this test with WARREN_UPDATE_DOCS=1");
    }
}
