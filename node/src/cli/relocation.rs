//! Starts a rebalance of replicas or a decommission, and watches it. The cluster goes on if this process ends.

use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;
use warren_management::relocation::{PLAN, REBALANCE, STATUS, State, Status};
use warren_management::{Code, Error};

use super::commands::Flow;
use super::format::{self, Formatter};
use super::target::NodeReply;
use super::{Call, usage};
use crate::process::exit::Exit;
use crate::process::output::print;

const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// It is well below the time for which a decommissioned node lingers.
const POLL: Duration = Duration::from_millis(250);
/// How long the node may be away, as it is for a restart.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(300);

/// Whether [`run`] has to take the call.
pub fn handles(call: &Call) -> bool {
    call.command.flow == Flow::Decommission
        || (call.command.flow == Flow::Rebalance && (call.flag("replicas") || call.flag("no-wait")))
}

pub async fn run(call: &Call) -> Exit {
    if call.command.flow == Flow::Rebalance && !call.flag("replicas") {
        return usage::wrong(call.tool, Some(call.command), "--no-wait needs --replicas");
    }
    let outcome = if call.globals.dry_run { rehearse(call).await } else { relocate(call).await };
    outcome.err().unwrap_or(Exit::Ok)
}

/// Prints the reply's warnings, or its refusal.
async fn ask(call: &Call, command: &str) -> Result<NodeReply, Exit> {
    let reply = call.call(command, call.timeout.min(CALL_TIMEOUT)).await.map_err(|failure| call.failed(&failure))?;
    if let Some(refusal) = &reply.refusal {
        return Err(call.refused(refusal));
    }
    for warning in reply.value["warnings"].as_array().into_iter().flatten().filter_map(|warning| warning.as_str()) {
        complain!("Warning: {warning}");
    }
    Ok(reply)
}

async fn rehearse(call: &Call) -> Result<(), Exit> {
    let moves = ask(call, PLAN).await?.rows;
    let columns = ["vhost", "name", "type", "from", "to", "bytes"].map(str::to_owned);
    print(&format::rows(call.globals.formatter.unwrap_or(Formatter::Table), &columns, &moves, call.headers()));

    let bytes: u64 = moves.iter().filter_map(|row| row.get("bytes")?.as_u64()).sum();
    tell(call, &format!("{} moves would copy {bytes} bytes", moves.len()));
    Ok(())
}

async fn relocate(call: &Call) -> Result<(), Exit> {
    // The banner has room for one node, and the progress names them all.
    if call.args.get("more-members").and_then(|names| names.as_array()).is_none_or(Vec::is_empty) {
        call.banner();
    }
    let started = ask(call, if call.flag("replicas") { REBALANCE } else { call.command.name }).await?;
    let mut status: Status =
        serde_json::from_value(started.value).map_err(|error| call.refused(&Error::internal(error)))?;
    if !call.flag("no-wait") {
        status = watch(call, status).await.map_err(|error| call.refused(&error))?;
    }

    if call.formatter().is_for_programs() {
        print(&format::document(call.formatter(), &json!(status)));
    } else if !call.globals.silent {
        say!("{}", status.describe());
    }
    Ok(())
}

/// Shows each change of the progress until the relocation is done.
async fn watch(call: &Call, mut status: Status) -> Result<Status, Error> {
    let began = Instant::now();
    let mut heard_at = began;
    let mut shown = String::new();
    while status.state != State::Done {
        let progress = status.describe();
        if status.state == State::Cancelled {
            return Err(Error::new(Code::Unavailable, progress));
        }
        if call.globals.timeout.is_some_and(|limit| began.elapsed() >= limit) || heard_at.elapsed() >= ABSENCE_TIMEOUT {
            let advice =
                "It continues: repeat the command on any running node to watch it, or end it with cancel_moves";
            return Err(Error::new(Code::Timeout, format!("{progress}\n{advice}")));
        }
        if progress != shown {
            tell(call, &progress);
            shown = progress;
        }

        tokio::time::sleep(POLL).await;
        let reply = call.call(STATUS, call.timeout.min(CALL_TIMEOUT)).await.ok();
        let Some(latest) = reply.and_then(|reply| serde_json::from_value::<Status>(reply.value).ok()) else { continue };
        // Another id means another relocation, unless both remove the same node. A decommission gets a new id when it
        // is repeated with a further option such as `--allow-fewer-replicas`.
        if latest.id != status.id && (latest.node.is_none() || latest.node != status.node) {
            return Err(Error::new(Code::Unavailable, "it has ended, and another rebalance or decommission has begun"));
        }
        status = latest;
        heard_at = Instant::now();
    }
    Ok(status)
}

fn tell(call: &Call, progress: &str) {
    if !call.globals.quiet && !call.globals.silent {
        complain!("{progress}");
    }
}
