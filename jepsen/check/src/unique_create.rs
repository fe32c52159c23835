//! Of several who create one name with different arguments, one wins and the others are told.

use std::collections::{BTreeMap, BTreeSet};

use super::outcome::CheckResult;
use super::spans::{Span, spans};
use crate::record::{Kind, Record};

/// Reply codes that tell a loser that the name is taken.
const TOLD: [&str; 2] = ["406", "409"];

/// Whether in each life of a name one set of arguments won.
pub fn check(records: &[&Record]) -> CheckResult {
    let mut outcome = CheckResult::new();
    let mut names: BTreeMap<&str, Vec<Span<'_>>> = BTreeMap::new();
    for span in spans(records, &["create", "destroy"]) {
        names.entry(span.text("name")).or_default().push(span);
    }
    for (name, all) in names {
        one_name(name, &all, &mut outcome);
    }
    if outcome.count("winners") == 0 {
        outcome.unsure("nothing was created");
    }
    outcome
}

fn one_name(name: &str, all: &[Span<'_>], outcome: &mut CheckResult) {
    let destroys: Vec<&Span<'_>> = all.iter().filter(|span| span.asked.f == "destroy" && span.may_be()).collect();
    let mut lives: BTreeMap<String, Vec<&Span<'_>>> = BTreeMap::new();
    for span in all.iter().filter(|span| span.asked.f == "create") {
        lives.entry(span.value("incarnation").to_string()).or_default().push(span);
    }
    for creates in lives.values() {
        let won: Vec<&&Span<'_>> = creates.iter().filter(|span| span.is_ok()).collect();
        outcome.add("winners", won.iter().map(|span| span.text("arguments")).collect::<BTreeSet<_>>().len() as u64);
        for (at, one) in won.iter().enumerate() {
            let other = won[..at].iter().find(|other| differ(one, other) && !parted(one, other, &destroys));
            if let Some(other) = other {
                let a = other.text("arguments");
                let b = one.text("arguments");
                outcome.add("two-winners", 1);
                outcome.wrong(format!("{name} was created with {a} and with {b}"), one.last().index);
            }
        }
        losers(name, creates, outcome);
    }
}

fn differ(one: &Span<'_>, other: &Span<'_>) -> bool {
    one.value("arguments") != other.value("arguments")
}

/// Whether a name may have been destroyed between the two.
fn parted(one: &Span<'_>, other: &Span<'_>, destroys: &[&Span<'_>]) -> bool {
    let begin = one.begin().min(other.begin());
    let end = one.end().max(other.end());
    destroys.iter().any(|destroy| destroy.begin() < end && destroy.end() > begin)
}

fn losers(name: &str, creates: &[&Span<'_>], outcome: &mut CheckResult) {
    for span in creates.iter().filter(|span| span.kind() == Kind::Fail) {
        outcome.add("losers", 1);
        let error = span.last().error.as_deref().unwrap_or("");
        let told = TOLD.iter().any(|code| error.contains(code));
        if !told && error.contains("not connected") {
            continue;
        }
        let arguments = span.text("arguments");
        if !told {
            outcome.add("not-told", 1);
            outcome.wrong(
                format!("{name} with {arguments} is refused with `{error}`, not with 406 or 409"),
                span.last().index,
            );
        } else if !creates
            .iter()
            .any(|other| differ(span, other) && other.may_be() && other.begin() < span.last().index)
        {
            outcome.add("lost-to-nobody", 1);
            outcome.wrong(format!("{name} with {arguments} is refused, and nobody else has it"), span.last().index);
        }
    }
}
