//! What the documents say about files and dependencies is true of the tree.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use regex::Regex;

fn root() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent();
    root.expect("the crate lies in the workspace").to_owned()
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The texts between back quotes in the first column of a document's tables.
fn first_columns(document: &str) -> BTreeSet<String> {
    document
        .lines()
        .filter_map(|line| line.strip_prefix("| `"))
        .filter_map(|line| line.split(" | ").next())
        .flat_map(|cell| cell.split(", "))
        .map(|name| name.trim_matches('`').to_owned())
        .collect()
}

#[test]
fn every_dependency_has_its_reason() {
    let manifest = read(&root().join("Cargo.toml"));
    let declared: BTreeSet<String> = manifest
        .lines()
        .skip_while(|line| *line != "[workspace.dependencies]")
        .skip(1)
        .take_while(|line| !line.starts_with('['))
        .filter_map(|line| line.split(" = ").next())
        .filter(|name| !name.is_empty() && !name.starts_with('#') && !name.starts_with("warren-"))
        .map(str::to_owned)
        .collect();
    let explained = first_columns(&read(&root().join("docs/dependencies.md")));
    let without_reason: Vec<_> = declared.difference(&explained).collect();
    let gone: Vec<_> = explained.difference(&declared).collect();
    assert!(
        without_reason.is_empty() && gone.is_empty(),
        "without a reason: {without_reason:?}; no longer used: {gone:?}"
    );
}

#[test]
fn links_between_documents_lead_to_files() {
    let docs = fs::read_dir(root().join("docs")).expect("there is a docs folder");
    let mut documents: Vec<PathBuf> = docs.map(|entry| entry.unwrap().path()).collect();
    documents.extend(["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"].map(|name| root().join(name)));
    let mut broken = Vec::new();
    for document in documents {
        let text = read(&document);
        for link in text.split("](").skip(1) {
            let target = link.split([')', '#']).next().unwrap_or_default();
            if target.is_empty() || target.contains("://") {
                continue;
            }
            let file = document.parent().expect("a file has a folder").join(target);
            if !file.exists() {
                broken.push(format!("{} -> {target}", document.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

/// The Rust files at or under `path`, without tests and fuzz targets.
fn product_files(path: &Path) -> Vec<PathBuf> {
    let name = path.file_name().expect("it has a name").to_string_lossy();
    if name.starts_with("fuzz") || name.trim_end_matches(".rs").ends_with("tests") {
        return Vec::new();
    }
    if !path.is_dir() {
        return name.ends_with(".rs").then(|| path.to_owned()).into_iter().collect();
    }
    let entries = fs::read_dir(path).expect("the directory is readable");
    entries.flat_map(|entry| product_files(&entry.expect("the entry is readable").path())).collect()
}

/// Counts the files under `node/` whose identifiers or strings name a frontend, its description included. Left out are
/// its own crate, comments, tests, stored records, and clients that dial out: the tools, shovels and federation.
#[test]
fn a_frontend_is_named_in_ten_files_at_most() {
    let frontends = [
        ("amqp091", r"amqp.?0.?9.?1"),
        ("amqp10", r"amqp.?1.?0|amqp 1"),
        ("mqtt", r"mqtt"),
        ("stomp", r"stomp"),
        // The word alone is the queue type, which works without the frontend and shares its codec.
        (
            "stream",
            r#"warren_stream\b|rabbitmq_stream|stream.protocol|(Protocol|Plugin)::Stream|Self::Stream => "stream""#,
        ),
    ];
    let left_out = [
        r"(?m)^\s*//.*",
        r"(?s)#\[cfg\(test\)\]\nmod tests \{.*",
        // Records of the metadata.
        r"QueueKind::MqttQos0|MqttShare|MqttSession|MqttRetained",
        // The forms of a stored message, and its properties.
        r"Content::Amqp091|into_amqp091|dead_lettered_amqp10",
        r"amqp091::\{?((Properties|PropertiesRef|ShortStr)(, )?)+\}?;",
        // The TLS options with which shovels dial out.
        r"amqp10_client|amqp(091|10)_tls",
    ];
    let left_out = Regex::new(&left_out.map(|pattern| format!("({pattern})")).join("|")).unwrap();
    let node = root().join("node");
    let mut files = product_files(&node);
    files.retain(|file| !file.starts_with(node.join("tools")) && !file.starts_with(node.join("services/shovel")));
    let code: Vec<String> = files.iter().map(|file| left_out.replace_all(&read(file), "").into_owned()).collect();
    for (frontend, names) in frontends {
        // The list of descriptions names them all.
        let names = Regex::new(&format!(r"(?i){names}|frontends!\(")).unwrap();
        let own = node.join("frontends").join(frontend);
        let naming = files.iter().zip(&code).filter(|(file, code)| !file.starts_with(&own) && names.is_match(code));
        let naming: Vec<_> = naming.map(|(file, _)| file).collect();
        println!("{frontend}: {} {naming:#?}", naming.len());
        assert!((1..=10).contains(&naming.len()), "{frontend} is named in {} files", naming.len());
    }
}
