//! `metadata`: prints the tree for people or programs, and follows its changes.

use std::time::Duration;

use serde_json::{Value, json};

use super::client_side::CLUSTER_QUERY_TIMEOUT;
use super::{Call, format};
use crate::admin::metadata::COLUMNS;
use crate::process::exit::Exit;
use crate::process::output::{heard, print};

pub async fn run(call: &Call) -> Exit {
    match call.text("action") {
        "watch" => watch(call).await,
        _ if call.args.contains_key("from") => {
            complain!("Error:\n--from is an option of `metadata watch` only");
            Exit::Usage
        }
        "list" | "tree" if call.formatter().is_json() => list_as_json(call).await,
        // The other actions print JSON anyway.
        _ => call.ask().await,
    }
}

async fn list_as_json(call: &Call) -> Exit {
    let reply = match call.call(call.command.name, call.timeout).await {
        Ok(reply) => reply,
        Err(failure) => return call.failed(&failure),
    };
    if reply.refusal.is_some() {
        return call.show(reply);
    }
    print(&format::rows(call.formatter(), &COLUMNS.map(str::to_owned), &reply.rows, call.headers()));
    Exit::Ok
}

/// Prints each change as a line of JSON until the process is ended. The first line has the revision at which the watch
/// starts.
async fn watch(call: &Call) -> Exit {
    let mut from = json!(call.text("from").parse::<u64>().ok());
    let mut is_first = true;
    loop {
        // The first poll does not wait, so the first line comes at once, and only if the watch can resume.
        let wait = if is_first { Duration::ZERO } else { CLUSTER_QUERY_TIMEOUT };
        let mut args = call.args.clone();
        args.insert("from".to_owned(), from.clone());
        let request = call.request(args, &call.globals.vhost, &[], wait);
        let reply = match call.target.call(call.command.name, &request, CLUSTER_QUERY_TIMEOUT).await {
            Ok(reply) => reply,
            Err(failure) => return call.failed(&failure),
        };
        if let Some(refusal) = &reply.refusal {
            return call.refused(refusal);
        }

        let revision = &reply.value["revision"];
        let beginning = is_first.then(|| json!({"revision": if from.is_null() { revision } else { &from }}));
        let changes = reply.value["changes"].as_array().into_iter().flatten();
        if !beginning.iter().chain(changes).all(|line| heard(format_args!("{line}"))) {
            return Exit::Ok;
        }
        from = Value::clone(revision);
        is_first = false;
    }
}
