//! The commands from their arguments to their output, against fixtures, an HTTP mock and a target in memory.

mod defaults;
mod erlang;
mod fake_target;
mod follow;
mod http;
mod import;
mod mnesia;
mod recovery;
mod transform;

use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver};

use clap::Parser;
use serde_json::{Value, json};

use crate::definitions::{Definitions, document};
use crate::{Command, Console, Kind};
use fake_target::FakeTarget;

#[derive(Parser)]
struct Migrate {
    #[command(subcommand)]
    command: Command,
}

struct Output {
    status: u8,
    out: String,
    err: String,
}

impl Output {
    #[track_caller]
    fn expect(self, status: u8, message: &str) -> Self {
        assert!(self.status == status && self.err.contains(message), "status {}: {}", self.status, self.err);
        self
    }

    fn definitions(&self) -> Definitions {
        document::parse(self.out.as_bytes(), &self.err).unwrap()
    }
}

fn run_until(line: &str, target: &mut FakeTarget, stop: &Receiver<()>) -> Output {
    let command = match Migrate::try_parse_from(format!("migrate {line}").split_whitespace()) {
        Ok(parsed) => parsed.command,
        Err(error) => return Output { status: 64, out: String::new(), err: error.to_string() },
    };
    let mut out = Vec::new();
    let mut err = Vec::new();
    let status = command.run(target, stop, &mut Console { out: &mut out, err: &mut err }) as u8;
    Output { status, out: String::from_utf8(out).unwrap(), err: String::from_utf8(err).unwrap() }
}

fn run_on(line: &str, target: &mut FakeTarget) -> Output {
    run_until(line, target, &mpsc::channel().1)
}

fn run(line: &str) -> Output {
    run_on(line, &mut FakeTarget::default())
}

/// An unpacked archive of `fixtures/`.
struct Fixture(tempfile::TempDir);

impl Fixture {
    fn new(name: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let archive = format!("{}/fixtures/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        let tar = std::process::Command::new("tar").args(["xzmf", &archive]).current_dir(&directory).status();
        assert!(tar.unwrap().success());
        Fixture(directory)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.path(name)).unwrap()
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        std::fs::write(self.path(name), bytes).unwrap();
    }

    fn command(&self, options: &str) -> String {
        format!("mnesia {} {options}", self.path("mnesia").display())
    }

    fn run(&self, options: &str) -> Output {
        run(&self.command(options))
    }
}

/// A whole document with these sections, and by default the virtual host `v`.
fn document(mut sections: Value) -> String {
    for (kind, name) in Kind::SECTIONS {
        let default = if kind == Kind::Vhost { json!([{"name": "v", "tags": []}]) } else { json!([]) };
        sections.as_object_mut().unwrap().entry(name).or_insert(default);
    }
    sections.to_string()
}

fn definitions(sections: Value) -> Definitions {
    document::parse(document(sections).as_bytes(), "the test").unwrap()
}

fn queue(name: &str) -> Value {
    queue_with(name, json!({}))
}

fn queue_with(name: &str, arguments: Value) -> Value {
    json!({"vhost": "v", "name": name, "arguments": arguments})
}

fn exchange(name: &str, kind: &str) -> Value {
    json!({"vhost": "v", "name": name, "type": kind})
}

fn binding(source: &str, queue: &str) -> Value {
    json!({"vhost": "v", "source": source, "destination": queue, "destination_type": "queue", "routing_key": ""})
}

fn policy(name: &str, pattern: &str, priority: i64, definition: Value) -> Value {
    json!({"vhost": "v", "name": name, "pattern": pattern, "priority": priority, "definition": definition})
}

#[test]
fn an_option_that_would_have_no_effect_is_a_usage_error() {
    let mnesia = [
        "",
        "--out f --to n",
        "--out f --dry-run",
        "--out f --report f",
        "--out f --on-conflict skip",
        "--out f --node-map a=b",
        "--out f --address h:1",
        "--out f --typed --skip-users",
        "--out f --typed --mirrored-to quorum",
        "--dry-run --on-conflict skip",
        "--dry-run --node-map a=b",
        "--dry-run --keep-ha-keys --on-conflict skip",
        "--to n --typed",
        "--to n --obfuscate",
        "--to n --keep-cluster-id",
        "--to n --timeout nan",
    ];
    for options in mnesia {
        assert_eq!(run(&format!("mnesia missing {options}")).status, 64, "{options}");
    }
    for options in ["--follow", "--follow --out f", "--to n --state f", "--to n --interval 1", "--out f --state f"] {
        run(&format!("definitions --from url {options}")).expect(64, "error:");
    }
    run("diff --from url").expect(64, "--to");
}
