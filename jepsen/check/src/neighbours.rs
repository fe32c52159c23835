//! A client whose own node and queue are well is served, whatever happens to other nodes and to the links between them.
//!
//! Each node has one such *bystander*, with an unreplicated queue on that node. It needs no other node and no change of
//! the metadata, so it is owed service even while its node is cut off.

use crate::conditions::{Conditions, tick_of};
use crate::faults::Faults;
use crate::outcome::CheckResult;
use crate::record::{Kind, Record};
use crate::waits::{self, Request};

/// The workload that the bystanders' records name.
pub const WORKLOAD: &str = "bystanders";
/// A bystander's operation: it publishes a message, awaits the confirm, and takes the message out again. It ends as
/// `fail` if the node refuses, closes the connection or lacks the message, and as `info` if the node is silent.
pub const ROUND_TRIP: &str = "round-trip";

/// A bystander waits for no failover. This much is left for a busy node, in ns.
pub const LIMIT_NS: u64 = 3_000_000_000;
/// A stall of this length can make either end of a connection give up, in ns.
const HARMFUL_STALL_NS: u64 = 1_000_000_000;

/// Finds the bystanders that were held up or turned away while their node was well.
pub fn check(records: &[&Record], conditions: &Conditions, faults: &Faults) -> CheckResult {
    let mut outcome = CheckResult::new();
    let requests = waits::requests(records, ROUND_TRIP);
    let mut all_periods = Vec::new();
    for node in 0..conditions.nodes() {
        let own: Vec<Request<'_>> = requests.iter().filter(|request| request.node == node).copied().collect();
        let periods = conditions.well_periods(node);
        for period in &periods {
            for wait in waits::overdue(own.iter(), period, LIMIT_NS, conditions) {
                let what = format!("a bystander on node {}, which is well, waits for {}", node + 1, wait.describe());
                outcome.wrong(what, wait.at);
            }
        }

        // Only a failure that follows a success is judged by itself. Later ones are part of a wait.
        for pair in own.windows(2).filter(|pair| pair[0].is_served) {
            let Some(failure) = pair[1].ended.filter(|ended| ended.kind == Kind::Fail) else { continue };
            let since_ns = pair[0].asked.time;
            let was_well = periods.iter().any(|period| {
                period.ticks.contains(&tick_of(since_ns)) && period.ticks.contains(&(tick_of(failure.time) + 1))
            });
            if was_well && conditions.standstill_ns(since_ns, failure.time) < HARMFUL_STALL_NS {
                let why = failure.error.as_deref().unwrap_or_default();
                outcome.wrong(format!("a bystander on node {}, which is well, fails: {why}", node + 1), failure.index);
            }
        }
        all_periods.extend(periods);
    }

    let served = requests.iter().filter(|request| request.is_served).count();
    outcome.tell("round-trips", served);
    outcome.tell(waits::BY_FAULT, waits::longest_by_fault(&requests, &all_periods, LIMIT_NS, faults));
    if served == 0 {
        outcome.unsure("no bystander was served");
    }
    outcome
}
