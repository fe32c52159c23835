//! Generates the tables of keys in `docs/reference/configuration.md`, and checks that the file has them.

use super::{Key, topics};

const HEADER: &str = "| key | default | meaning |\n|---|---|---|\n";

fn table_row(key: &Key) -> String {
    let part =
        |part: &str| if part.contains('|') { format!("{{{}}}", part.replace('|', ",")) } else { part.to_owned() };
    let name = |pattern: &str| format!("`{}`", pattern.split('.').map(part).collect::<Vec<_>>().join("."));
    let names: Vec<String> = key.patterns().map(name).collect();

    let default = if key.default.is_empty() { key.unset.to_owned() } else { format!("`{}`", key.default) };
    format!("| {} | {default} | {} |\n", names.join(", "), key.meaning)
}

/// The document with the first table below each topic's heading replaced. The prose around them is written by hand.
fn updated(mut document: String) -> String {
    for (heading, tables) in topics() {
        let section = document.find(&format!("\n## {heading}\n")).unwrap_or_else(|| panic!("no section {heading}"));
        let start = section + document[section..].find(HEADER).expect("a table follows") + HEADER.len();
        let old = document[start..].split_inclusive('\n').take_while(|line| line.starts_with('|'));
        let end = start + old.map(str::len).sum::<usize>();

        let new: String = tables.iter().copied().flatten().map(table_row).collect();
        document.replace_range(start..end, &new);
    }
    document
}

#[test]
fn the_reference_of_keys_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/configuration.md");
    let found = std::fs::read_to_string(path).unwrap();
    let expected = updated(found.clone());
    assert_eq!(found.matches(HEADER).count(), topics().count(), "each topic has one table");

    if std::env::var_os("WARREN_UPDATE_DOCS").is_some() {
        return std::fs::write(path, expected).unwrap();
    }
    for (found, expected) in found.lines().zip(expected.lines()) {
        assert_eq!(
            found, expected,
            "docs/reference/configuration.md is out of date: run this test with WARREN_UPDATE_DOCS=1"
        );
    }
}
