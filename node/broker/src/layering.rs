//! Keeps the imports between this crate's top-level modules pointing one way.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

type Graph = BTreeMap<String, BTreeSet<String>>;

/// The code of a file or directory, without comments and unit tests.
fn source(path: &Path) -> String {
    if path.file_stem().is_some_and(|name| name == "tests") {
        return String::new();
    }
    if path.is_dir() {
        return fs::read_dir(path).unwrap().map(|entry| source(&entry.unwrap().path())).collect();
    }
    let text = fs::read_to_string(path).unwrap();
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    code.split_inclusive('\n').filter(|line| !line.trim_start().starts_with("//")).collect()
}

fn identifiers(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_')
}

/// For each top-level module, the others that it names, directly or through a re-export in `lib.rs`.
fn imports() -> Graph {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let lib = source(&root.join("lib.rs"));
    let mut reexports = BTreeMap::new();
    for statement in lib.split(';').filter_map(|statement| statement.trim().strip_prefix("pub use ")) {
        let module = identifiers(statement).next().unwrap();
        reexports.extend(
            identifiers(statement).filter(|name| name.starts_with(char::is_uppercase)).map(|name| (name, module)),
        );
    }
    let mut graph = Graph::new();
    for entry in fs::read_dir(&root).unwrap() {
        let path = entry.unwrap().path();
        let module = path.file_stem().unwrap().to_str().unwrap();
        for rest in source(&path).split("crate::").skip(1) {
            let paths =
                rest.strip_prefix('{').map_or(vec![rest], |list| list.split(';').next().unwrap().split(',').collect());
            let names = paths.into_iter().filter_map(|path| identifiers(path.trim_start()).next());
            let modules = names.map(|name| reexports.get(name).copied().unwrap_or(name)).filter(|name| *name != module);
            graph.entry(module.to_owned()).or_default().extend(modules.map(str::to_owned));
        }
    }
    graph
}

/// The shortest chain of imports that leads from `start` back to it.
fn cycle(graph: &Graph, start: &str) -> Option<String> {
    let mut seen = BTreeSet::new();
    let mut chains = std::collections::VecDeque::from([(start, start.to_owned())]);
    while let Some((module, chain)) = chains.pop_front() {
        for next in graph.get(module).into_iter().flatten().filter(|next| seen.insert(*next)) {
            let chain = format!("{chain} -> {next}");
            if next == start {
                return Some(chain);
            }
            chains.push_back((next, chain));
        }
    }
    None
}

#[test]
fn top_level_modules_have_no_import_cycles() {
    let graph = imports();
    let cycles: Vec<String> = graph.keys().filter_map(|module| cycle(&graph, module)).collect();
    assert!(cycles.is_empty(), "pass the lower module what it needs, or give it a trait: {cycles:#?}");
}

#[test]
fn a_component_that_imported_the_broker_would_be_a_cycle() {
    for component in ["cluster", "dead_letter", "feature_flags", "metadata", "queue", "session"] {
        let mut graph = imports();
        graph.get_mut(component).unwrap().insert("node".to_owned());
        assert!(cycle(&graph, component).is_some(), "{component}");
    }
}
