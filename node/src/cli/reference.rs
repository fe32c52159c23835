//! Generates the command index of `docs/cli.md`, and checks that the file has it.

use super::commands::{all, groups};

const MARKER: &str =
    "<!-- Generated from node/src/cli/commands. To update: WARREN_UPDATE_DOCS=1 cargo test --lib reference -->\n";

/// The names of each group's commands. Everything else about them is in `help`.
fn index() -> String {
    let mut text = String::new();
    for (title, commands) in groups() {
        let names: Vec<String> = commands.iter().map(|command| format!("`{}`", command.name)).collect();
        text += &format!("\n## {title}\n\n{}\n", names.join(", "));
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
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/cli.md");
    let document = std::fs::read_to_string(path).unwrap();
    let (introduction, found) = document.split_once(MARKER).expect("docs/cli.md has the marker");
    if std::env::var_os("WARREN_UPDATE_DOCS").is_some() {
        std::fs::write(path, format!("{introduction}{MARKER}{}", index())).unwrap();
    } else {
        assert!(found == index(), "docs/cli.md is out of date: run this test with WARREN_UPDATE_DOCS=1");
    }
}
