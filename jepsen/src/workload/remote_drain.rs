//! Empties queues as an ordinary client, which cannot list what they hold.
//!
//! A queue that seems empty may still hold messages for a consumer whose node is unreachable, or dead letters on their
//! way. So a missing message is lost only once its queues have been found empty for the whole recovery limit.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use super::OperationError;
use super::drain::{How, take_all};
use super::queues::Scribe;
use crate::check::spans::text;
use crate::context::Context;
use crate::history::{Kind, Record};
use crate::host::NodeIndex;
use crate::run::progress;

/// Pause between two rounds that bring nothing.
const PAUSE: Duration = Duration::from_secs(1);
/// Longest time for one queue in one round. A longer backlog takes more rounds.
const ROUND_LIMIT: Duration = Duration::from_secs(60);

/// Drains a workload's queues 0, 1, ..., and records either that they are empty or why that is not known.
pub(super) async fn drain(context: &Arc<Context>, workload: &'static str, queues: usize) {
    let limit = Duration::from_secs(context.options.recovery_limit);
    let endpoints = context.endpoints().len();
    let mut endpoint = 0;
    let mut fewest_missing = usize::MAX;
    let mut stall = Stall::default();

    loop {
        let began = Instant::now();
        let taken = round(context, workload, endpoint, queues).await;
        let missing = context.recorder.look(|history| unsettled(history, workload));
        let scribe = Scribe::new(context, workload, endpoint);
        if missing < fewest_missing {
            fewest_missing = missing;
            stall = Stall::default();
        }

        if matches!(taken, Ok(0)) {
            if missing == 0 || stall.empty >= limit {
                return (0..queues).for_each(|queue| scribe.ok("drain", json!({"queue": queue, "messages_ready": 0})));
            }
            if stall.empty.is_zero() {
                progress::say(context, &format!("{workload}: waiting up to {limit:?} for {missing} missing messages"));
            }
            sleep(PAUSE).await;
            stall.empty += PAUSE;
            continue;
        }

        // Each endpoint gets a turn, however short the limit is.
        if stall.unfinished >= limit && stall.unfinished_rounds > endpoints {
            let why = taken.map_or_else(|error| error.to_string(), |_| "messages keep coming".to_owned());
            return scribe.info("drain", json!({}), why);
        }
        if taken.is_err() {
            endpoint = (endpoint + 1) % endpoints;
            sleep(PAUSE).await;
        }
        stall.unfinished += began.elapsed();
        stall.unfinished_rounds += 1;
    }
}

/// The rounds since a missing message last arrived.
#[derive(Default)]
struct Stall {
    /// The time after those that found all queues empty.
    empty: Duration,
    /// The time of all others, and their number.
    unfinished: Duration,
    unfinished_rounds: usize,
}

/// Takes all that is ready, and returns how many messages that were.
async fn round(
    context: &Arc<Context>,
    workload: &'static str,
    endpoint: NodeIndex,
    queues: usize,
) -> Result<usize, OperationError> {
    let mut taken = 0;
    for queue in 0..queues {
        // Only the reply to a get shows that a queue is empty: a subscription is as silent if the queue has no leader.
        taken += match take_all(context, workload, endpoint, queue..queue + 1, How::Get, Instant::now() + ROUND_LIMIT)
            .await
        {
            Err(OperationError::Session(error)) if error.is_missing_queue() => 0,
            result => result?,
        };
    }
    Ok(taken)
}

/// How many of a workload's confirmed messages no consumer has acknowledged.
pub(super) fn unsettled(history: &[Record], workload: &str) -> usize {
    let values = |f: &'static str| {
        let records = history.iter().filter(move |record| record.f == f && record.workload == workload);
        records.filter(|record| record.kind == Kind::Ok).map(|record| text(&record.value, "value"))
    };
    let acknowledged: HashSet<&str> = values("ack").collect();
    values("enqueue").filter(|value| !acknowledged.contains(value)).count()
}
