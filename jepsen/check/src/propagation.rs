//! A change of bindings that one node confirmed takes effect on every node that is connected to the cluster, however
//! indirectly.
//!
//! A `bind` or an `unbind` names a routing key that no other round uses. A `route` says whether a node routed a message
//! with that key.

use std::collections::BTreeMap;

use super::conditions::Conditions;
use super::faults::Faults;
use super::outcome::CheckResult;
use super::run_rules::is_settled;
use super::spans::{Span, spans};
use crate::record::Record;

/// How long a change may take to reach the other nodes, in ns.
pub const PROPAGATION_NS: u64 = 2_000_000_000;

/// Whether each node routes by the last confirmed change, wherever no fault explains that it does not.
pub fn check(records: &[&Record], conditions: &Conditions, faults: &Faults) -> CheckResult {
    let nodes = conditions.nodes();
    let mut outcome = CheckResult::new();
    let mut changes: BTreeMap<&str, Vec<Span<'_>>> = BTreeMap::new();
    for change in spans(records, &["bind", "unbind"]) {
        changes.entry(change.text("key")).or_default().push(change);
    }
    for route in spans(records, &["route"]).iter().filter(|route| route.is_ok()) {
        let key = route.text("key");
        let asked = route.asked;
        let replied = route.last();
        let begun = changes.get(key).into_iter().flatten().filter(|change| change.begin() < replied.index);
        let Some(change) = begun.max_by_key(|change| change.begin()) else { continue };
        let Some(node) = asked.node else { continue };
        let due = change.is_ok() && change.last().time + PROPAGATION_NS <= asked.time;
        if !due || !is_settled(nodes, asked.time, replied.time, faults) || !faults.connects(nodes, node, asked.time) {
            continue;
        }

        let is_stale = replied.value["routed"] != (change.asked.f == "bind");
        if is_stale && conditions.unstalled_ns(change.last().time, asked.time) < PROPAGATION_NS {
            outcome.add("stale-after-a-stall", 1);
            continue;
        }
        outcome.add("judged", 1);
        outcome.add("judged-during-a-cut", u64::from(faults.at(asked.time).any(|fault| !fault.cut.is_empty())));
        if is_stale {
            outcome.wrong(format!("node {} routes as before the {} of {key}", node + 1, change.asked.f), replied.index);
        }
    }
    if outcome.count("judged") == 0 {
        outcome.unsure("no message was routed long enough after a change and a fault");
    }
    outcome
}
