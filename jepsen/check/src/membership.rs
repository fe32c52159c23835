//! Members of groups: in the end they are who was asked for.

use std::collections::BTreeSet;

use serde_json::Value;

use super::outcome::CheckResult;
use super::spans::{spans, text};
use crate::record::{Kind, Record};

/// Whether every group ends with the members that it is to have.
pub fn check(records: &[&Record]) -> CheckResult {
    let mut outcome = CheckResult::new();
    for span in spans(records, &["member"]) {
        let what = span.text("what");
        outcome.add(&format!("{what}-attempts"), 1);
        outcome.add(&format!("{what}-oks"), u64::from(span.is_ok()));
    }
    let last = records.iter().filter(|record| record.f == "members" && record.kind == Kind::Ok);
    for record in last.filter(|record| record.value["final"] == true) {
        outcome.add("groups", 1);
        let members = set(&record.value["members"]);
        let desired = set(&record.value["desired"]);
        if members != desired {
            let group = text(&record.value, "queue");
            outcome.wrong(format!("{group} has the members {members:?} and is to have {desired:?}"), record.index);
        }
    }
    if outcome.count("groups") == 0 {
        outcome.unsure("no group told its members at the end");
    }
    outcome
}

fn set(list: &Value) -> BTreeSet<String> {
    let name = |member: &Value| member.as_str().map_or_else(|| member.to_string(), str::to_owned);
    list.as_array().into_iter().flatten().map(name).collect()
}
