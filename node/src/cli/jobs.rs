//! Starts a redrive, move or deletion of messages, shows its progress, and cancels it on Ctrl-C.

use std::time::Duration;

use serde_json::{Map, Value, json};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;
use warren_management::{Code, Error};
use warren_queue_jobs::{Action, Job, State};

use super::{Call, format, usage};
use crate::process::exit::Exit;
use crate::process::output::print;

const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between two questions doubles from the first to the second, at which progress is shown.
const MIN_INTERVAL: Duration = Duration::from_millis(25);
const MAX_INTERVAL: Duration = Duration::from_secs(1);

pub async fn run(call: &Call, action: Action) -> Exit {
    match spec(call, action) {
        Ok(spec) => follow(call, &spec).await.map_or_else(|exit| exit, |job| report(call, &job)),
        Err(error) => usage::wrong(call.tool, Some(call.command), &error.message),
    }
}

/// An empty option is not an absent one: an unset variable in a script must not select everything.
fn spec(call: &Call, action: Action) -> Result<Value, Error> {
    let option = |name: &str| call.args.get(name).map(|value| value.as_str().unwrap_or("true"));
    let invalid = |name: &str, form: &str| Error::new(Code::Invalid, format!("--{name} must be {form}"));
    let number = |name: &str| option(name).map(str::parse::<u64>).transpose().map_err(|_| invalid(name, "a number"));
    let mut headers = Map::new();
    for header in option("header").into_iter().flat_map(|all| all.split('\0')) {
        let (name, value) = header.split_once('=').ok_or_else(|| invalid("header", "NAME=VALUE"))?;
        if headers.insert(name.to_owned(), value.into()).is_some() {
            return Err(invalid("header", "given once for each name"));
        }
    }
    let mut spec = json!({
        "action": action, "to": option("to"), "count": number("count")?, "rate": number("rate")?,
        "reason": option("reason"), "origin": option("origin"), "headers": headers, "dry_run": call.globals.dry_run,
    });

    // Leave absent ids out, since a node refuses a field that it does not know.
    for (name, field) in [("message-id", "message_id"), ("correlation-id", "correlation_id")] {
        match option(name) {
            Some("") => return Err(invalid(name, "an id, not an empty string")),
            Some(ids) if ids.contains('\0') => return Err(invalid(name, "given only once")),
            Some(id) => spec[field] = id.into(),
            None => {}
        }
    }
    Ok(spec)
}

async fn ask(call: &Call, command: &str, name: &str, value: &str) -> Result<Job, Exit> {
    let reply = call.call_with(command, call.timeout.min(CALL_TIMEOUT), [(name, value.into())]).await;
    let reply = reply.map_err(|failure| call.failed(&failure))?;
    let job = reply.refusal.map_or_else(|| serde_json::from_value(reply.value).map_err(Error::internal), Err);
    job.map_err(|error| call.refused(&error))
}

async fn follow(call: &Call, spec: &Value) -> Result<Job, Exit> {
    // Install the handler before the job starts, so that Ctrl-C always cancels the job.
    let mut interrupts = signal(SignalKind::interrupt()).map_err(|error| call.refused(&Error::internal(error)))?;
    let began = Instant::now();
    let mut interval = MIN_INTERVAL;
    let mut job = ask(call, "start_job", "spec", &spec.to_string()).await?;
    while job.state == State::Running && !call.args.contains_key("no-wait") {
        if began.elapsed() >= call.timeout {
            return Err(call.refused(&Error::new(Code::Timeout, format!("job {} is still running", job.id))));
        }
        if interval == MAX_INTERVAL && !call.globals.quiet && !call.globals.silent {
            let blocked = if job.blocked { "; blocked by a resource alarm" } else { "" };
            complain!("{} of {} scanned, {} processed{blocked}", job.scanned, job.total, job.processed);
        }
        let is_interrupted = tokio::time::timeout(interval, interrupts.recv()).await.is_ok();
        let asked = ask(call, if is_interrupted { "cancel_job" } else { "get_job" }, "id", &job.id).await;
        job = asked.inspect_err(|_| complain!("`warren queues list_jobs` shows whether the job is still running."))?;
        interval = (interval * 2).min(MAX_INTERVAL);
    }
    Ok(job)
}

/// Succeeds only if nothing that was selected is left, so that a script can rely on it.
fn report(call: &Call, job: &Job) -> Exit {
    let verb = match job.spec.action {
        _ if job.spec.dry_run => "Would take",
        Action::Redrive => "Redrove",
        Action::Move => "Moved",
        Action::Delete => "Deleted",
    };
    match job.state {
        _ if call.formatter().is_for_programs() => print(&format::document(call.formatter(), &json!(job))),
        State::Running => say!("Started job {}", job.id),
        _ => say!("{verb} {} of {} messages", job.processed, job.total),
    }
    if let Some(held) = job.messages_unacknowledged {
        complain!("Consumers hold {held} of the queue's messages. A job skips those, and an export includes them.");
    }
    for (reason, count) in &job.skip_reasons {
        complain!("Skipped {count}: {reason}");
    }
    if job.possible_duplicates > 0 {
        complain!("Warning: {} of them may also have been consumed from the queue", job.possible_duplicates);
    }
    match &job.error {
        Some(error) => complain!("Error:\n{error}"),
        None if job.state == State::Cancelled => complain!("The job was cancelled"),
        None if job.skipped == 0 => return Exit::Ok,
        None => {}
    }
    Exit::Unavailable
}
