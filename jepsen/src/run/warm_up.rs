//! The time before the first fault, in which the clients have to show that they can work at all.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{QUIET, progress, stalls};
use crate::check::neighbours::ROUND_TRIP;
use crate::check::user_queues;
use crate::context::Context;
use crate::history::{Kind, Record};

/// The record which says `why` the run ended before its first fault.
pub(crate) const FAILED: &str = "warm-up-failed";

/// How long the clients may take to be served for the first time.
const LIMIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Lets the clients work without faults. If some are never served, it records why and returns false.
pub(super) async fn pass(context: &Context) -> bool {
    let began = Instant::now();
    let began_ns = context.recorder.now();
    sleep(QUIET).await;

    let unserved = |history: &[Record]| {
        let since_start = &history[history.partition_point(|record| record.time < began_ns)..];
        unserved_clients(context.options.nodes, since_start)
    };
    while let Some(clients) = context.recorder.look(unserved) {
        if began.elapsed() >= LIMIT {
            let seconds = began.elapsed().as_secs();
            let unstalled = stalls::unstalled_between(context, began_ns, context.recorder.now());
            let stalled = seconds.saturating_sub(unstalled.as_secs());
            let why = format!("in {seconds} s without a fault, of which the host stalled for {stalled} s, {clients}");
            progress::say(context, &format!("ending before the first fault: {why}"));
            context.note(FAILED, json!({"why": why}));
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}

/// Describes a node whose bystander was never served, or a workload that has published without any confirm.
fn unserved_clients(nodes: usize, history: &[Record]) -> Option<String> {
    for node in 0..nodes {
        let round_trips = history.iter().filter(|record| record.f == ROUND_TRIP && record.node == Some(node));
        if let Some(error) = last_error_unless_served(round_trips) {
            return Some(format!("node {} never served its bystander ({error})", node + 1));
        }
    }

    // An imported queue may refuse all publishes by design.
    let publishes =
        || history.iter().filter(|record| record.f == "enqueue" && record.workload != user_queues::WORKLOAD);
    let workloads: BTreeSet<&str> = publishes().map(|record| record.workload.as_str()).collect();
    workloads.into_iter().find_map(|workload| {
        let error = last_error_unless_served(publishes().filter(|record| record.workload == workload))?;
        Some(format!("no publish of the workload {workload} was confirmed ({error})"))
    })
}

fn last_error_unless_served<'a>(records: impl Iterator<Item = &'a Record>) -> Option<&'a str> {
    let mut error = "no answer";
    for record in records {
        if record.kind == Kind::Ok {
            return None;
        }
        error = record.error.as_deref().unwrap_or(error);
    }
    Some(error)
}
