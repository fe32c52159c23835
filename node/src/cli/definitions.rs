//! `export_definitions` and `import_definitions`.

use std::io::{Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use serde_json::{Value, json};
use warren_broker::definitions::hash_warnings::HashWarnings;
use warren_broker::definitions::{Document, Rehearsal};
use warren_management::health::quoted;
use warren_management::wire::PLAN_IMPORT;
use warren_management::{Code, Error};

use super::Call;
use super::format::Formatter;
use crate::boot::definitions::read;
use crate::config::components::node_config_of;
use crate::config::settings::Settings;
use crate::process::exit::Exit;
use crate::process::output::print;

/// Bytes of standard input, at most: as of a file.
const MAX_INPUT: u64 = 192 << 20;

/// Writes the cluster's definitions to a file, or to standard output, which then has nothing else.
pub async fn export(call: &Call) -> Exit {
    let file = call.text("file");
    // Check the path first, to spare the node an export that could not be saved.
    if file != "-" && Path::new(file).is_dir() {
        complain!("Error:\n`{file}` is a directory");
        return Exit::Data;
    }
    let reply = match call.call(call.command.name, call.timeout).await {
        Ok(reply) => reply,
        Err(failure) => return call.failed(&failure),
    };
    if let Some(refusal) = &reply.refusal {
        return call.refused(refusal);
    }
    match HashWarnings::of_export(&reply.text) {
        Ok(warnings) => warnings.lines(usize::MAX).iter().for_each(|line| complain!("Warning: {line}")),
        Err(error) => complain!("Warning: the password hashes of the export were not checked: {error}"),
    }
    if file == "-" {
        print(&reply.text);
        return Exit::Ok;
    }
    if let Err(error) = store(Path::new(file), &reply.text) {
        complain!("Error:\ncannot write `{file}`: {error}");
        return Exit::Data;
    }
    if call.formatter().is_json() { done(call, json!({})) } else { Exit::Ok }
}

/// Through a file beside it: an export that breaks off leaves no half of one.
fn store(path: &Path, text: &str) -> std::io::Result<()> {
    let mut part = path.as_os_str().to_owned();
    part.push(".part");
    let part = Path::new(&part);
    // The file holds password hashes, so it is not readable by all users.
    let created = std::fs::File::options().write(true).create(true).truncate(true).mode(0o640).open(part);
    let written = created.and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()
    });
    let stored = written.and_then(|()| std::fs::rename(part, path));
    if stored.is_err() {
        let _ = std::fs::remove_file(part);
    }
    stored
}

/// Reads the file, or standard input. A failure is printed.
fn read_input(call: &Call) -> Result<String, Exit> {
    let file = call.text("file");
    let text = match file {
        "" | "-" => {
            let mut text = Vec::new();
            let read = std::io::stdin().lock().take(MAX_INPUT + 1).read_to_end(&mut text);
            read.and_then(|_| match text.len() as u64 {
                ..=MAX_INPUT => warren_config::encoding::to_string_with_mark(&text),
                _ => Err(std::io::Error::other(format!("longer than {MAX_INPUT} bytes"))),
            })
        }
        file => read(Path::new(file)),
    };
    let what = if file.is_empty() || file == "-" { "standard input" } else { file };
    text.map_err(|error| {
        complain!("Error:\ncannot read `{what}`: {error}");
        Exit::Data
    })
}

/// `import_definitions --dry-run`.
pub async fn rehearse(call: &Call) -> Exit {
    let text = match read_input(call) {
        Ok(text) => text,
        Err(exit) => return exit,
    };
    let reply = match call.call_with(PLAN_IMPORT, call.timeout, [("document", Value::from(text))]).await {
        Ok(reply) => reply,
        Err(failure) => return call.failed(&failure),
    };

    let plan = &reply.value;
    lines(&plan["skipped"]).chain(lines(&plan["notices"])).for_each(|line| complain!("Warning: {line}"));
    if !call.formatter().is_json() {
        lines(&plan["written"]).for_each(|object| print(&format!("Would import {object}\n")));
        print_policy_changes(plan);
        print_updates(plan);
    }
    if let Some(refusal) = &reply.refusal {
        return call.refused_with(&naming_file(call, refusal), plan);
    }
    call.say_would_succeed(plan);
    Exit::Ok
}

/// Puts the file's name, which the node does not know, into the command that a refusal recommends.
fn naming_file(call: &Call, refusal: &Error) -> Error {
    let file = Some(call.text("file")).filter(|file| !file.is_empty()).unwrap_or("-");
    let updates = call.args.get("update-arguments") == Some(&Value::Bool(true));
    let option = if updates { " --update-arguments" } else { "" };
    refusal.clone().naming_command(&format!("warren ctl import_definitions {}{option}", quoted(file)))
}

fn lines(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

fn print_policy_changes(plan: &Value) {
    for queue in plan["queues"].as_array().into_iter().flatten() {
        let show = |value: &Value| if value.is_null() { "unset".to_owned() } else { value.to_string() };
        let changes = queue["changes"].as_array().into_iter().flatten().map(|change| {
            let key = change["key"].as_str().unwrap_or_default();
            format!("{key}: {} -> {} (by policy)", show(&change["from"]), show(&change["to"]))
        });
        let remarks = ["notice", "warning"].into_iter().filter_map(|field| queue[field].as_str().map(str::to_owned));
        let summary: String =
            changes.chain(remarks).flat_map(|line| ["  ".to_owned(), line, "\n".to_owned()]).collect();

        let noun = if queue["type"] == "exchange" { "Exchange" } else { "Queue" };
        print(&format!("{noun} {} in vhost {}:\n{summary}", queue["name"], queue["vhost"]));
    }
}

fn print_updates(reply: &Value) {
    for queue in reply["updated_queues"].as_array().into_iter().flatten() {
        let summary = super::document::summary(queue, "  ");
        print(&format!("Queue {} in vhost {}:\n{summary}", queue["name"], queue["vhost"]));
    }
}

/// `import_definitions --validate`: imports the document into empty metadata in this process.
pub async fn validate(call: &Call) -> Exit {
    match read_input(call) {
        Ok(text) => import_alone(call, &text).await.map_or_else(|error| call.refused(&error), |()| Exit::Ok),
        Err(exit) => exit,
    }
}

async fn import_alone(call: &Call, text: &str) -> Result<(), Error> {
    let document = Document::parse(text.as_bytes()).map_err(|fault| Error::new(Code::Invalid, fault.to_string()))?;

    // The node's configuration is unknown here, so whatever a configuration can allow is allowed.
    let mut config = node_config_of(&call.target.node, &Settings::default(), Path::new(""), "");
    config.queues.unlimited_wildcards = true;
    config.max_global_parameter_size = None;
    config
        .flags
        .permits
        .extend(["transient_nonexcl_queues", "queue_master_locator"].map(|name| (name.to_owned(), true)));

    let rehearsal = Rehearsal::of_unknown_cluster(config).map_err(Error::internal)?;
    // What it leaves out is no fault: a binding may lead to a queue that the cluster has.
    rehearsal
        .import(&document)
        .await
        .map(drop)
        .map_err(|error| Error::new(Code::Unavailable, format!("the import would fail: {error}")))
}

/// Has the node import a file, or standard input, and waits until all of it is there.
pub async fn import(call: &Call) -> Exit {
    let text = match read_input(call) {
        Ok(text) => text,
        Err(exit) => return exit,
    };
    let reply = match call.call_with(call.command.name, call.timeout, [("document", Value::from(text))]).await {
        Ok(reply) => reply,
        Err(failure) => return call.failed(&failure),
    };
    if let Some(refusal) = &reply.refusal {
        return call.refused(&naming_file(call, refusal));
    }
    lines(&reply.value["notices"]).for_each(|notice| complain!("Warning: {notice}"));

    if !call.formatter().is_json() {
        print_updates(&reply.value);
    }
    done(call, reply.value)
}

/// Says that it was done, unless nobody wants to know.
fn done(call: &Call, told: Value) -> Exit {
    match call.formatter() {
        Formatter::Json | Formatter::JsonStream => {
            let mut text = json!({"result": "ok", "node": call.target.node.as_str()});
            if let (Value::Object(text), Value::Object(told)) = (&mut text, told) {
                text.extend(told);
            }
            print(&format!("{text}\n"));
        }
        _ if call.globals.quiet || call.globals.silent => {}
        formatter if told["unchanged"] == true => {
            print(&super::format::text(formatter, "The definitions are unchanged: nothing was imported"));
        }
        formatter => {
            let text = format!("Successfully imported definitions: {} objects", told["objects"]);
            print(&super::format::text(formatter, &text));
        }
    }
    Exit::Ok
}
